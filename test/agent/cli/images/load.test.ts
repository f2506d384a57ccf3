// Tests what `image load` says about an archive.

import t from 'tap'
import { startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'

for (const [what, lines, expected] of [
  ['an image', '{"stream":"Loaded image: web:1\\n"}\n', { out: 'Loaded image: web:1\n', err: '' }],
  [
    'no image',
    '',
    { out: '', err: 'WARNING: The archive contains no image, so nothing was loaded.\n' },
  ],
] as const) {
  t.test(`the command says that an archive contains ${what}`, async (t) => {
    const server = await startApiServer({
      'POST /images/load': () => ({ body: Buffer.from(lines) }),
    })
    t.teardown(server.close)
    t.has(await run(['-H', server.host, 'image', 'load']), { exitCode: 0, ...expected })
  })
}
