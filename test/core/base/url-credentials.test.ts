// Tests that errors about a URL do not repeat its credentials.

import t from 'tap'
import { parseHost } from '../../../agent/cli/daemon-host.ts'
import { withoutCredentials } from '../../../core/base/url-credentials.ts'
import { checkUrl } from '../../../core/spec/acme.ts'

t.test('a URL keeps only its scheme, host and path', async (t) => {
  for (const [url, shown] of [
    ['https://a.example:8/b', 'https://a.example:8/b'],
    ['https://me:p@s://?s@a.example/b?token=1', 'https://...@a.example/b?...'],
    ['me:pass@a.example', '...@a.example'],
  ] as const)
    t.equal(withoutCredentials(url), shown)
})

t.test('the errors about a host and an ACME directory hide credentials', async (t) => {
  t.throws(() => parseHost('ssh://me:pass@a.example'), /"ssh:\/\/\.{3}@a.example"/)
  t.throws(() => checkUrl('http://a.example/?token=1', 'URL'), /"http:\/\/a.example\/\?\.{3}"/)
})
