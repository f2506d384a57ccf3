// Tests that the warnings that release 0.3.0 has stored in revisions are shown without passwords.

import t from 'tap'
import { redactWarning } from '../../../core/spec/released-warnings.ts'
import { formatHistory } from '../../../core/stack/history-json.ts'
import { commitWarnings } from '../../../core/status/stack-conditions.ts'
import { Site } from '../stack/support/site.ts'

const stored = [
  'skep.backup.command=dump -p7345 on the container of service a is ignored: it conflicts with the value "7345".',
  'skep.backup.target=s3://a:7345@b on volume data of service a is ignored: the value must be a name.',
  'Service a changes skep.backup.command from "a" to "b" 7345".',
  'Service a loses the label skep.host.forward-auth="http://a/?t=7345", so the default applies.',
  'Service a keeps skep.backup.keep="7d", skep.backup.command="7345" during the rollback.',
  'a.yml:5: services.a.environment.PIN: 07345 is read as the number 3813; put it in quotes',
  `a.yml:5: services.a.command[1]: $A-7345 is interpreted as \${A-7345}`,
  `a.yml:5: x-shared.KEY: $A:-7345 is interpreted as \${A:-7345}`,
  'a.yml:5: the tag !7345 is ignored; if it is text, put the whole value in quotes',
]

t.test('neither the history nor the status shows a password in a stored warning', async (t) => {
  const { history, cluster } = new Site().settle({ web: 'web:1' }, { warnings: stored })
  const old = { ...history, rollout: { ...history.rollout, warnings: stored } }
  const json = formatHistory(cluster.view, old, { shown: (text) => text, hasAuthors: true })
  for (const shown of [
    json.Revisions.at(-1)?.Warnings,
    json.Rollout.Warnings,
    commitWarnings(old),
  ]) {
    t.equal(shown?.length, stored.length)
    t.notMatch(shown?.join('\n'), '7345')
  }
})

t.test('the errors of Docker and of older leaders are cut at the value', async (t) => {
  for (const [start, rest] of [
    ['expanding env failed: expanding env "KEY', '=7345{{": unclosed action'],
    ['expanding map entry "o"', '="password=7345{{": unclosed action'],
    ['site a is not served: it proxies to', ' "http://a:7345@b", but'],
    ['label skep.host.forward-auth:', ' "ftp://a/7345" is not an HTTP or HTTPS URL'],
  ])
    t.equal(redactWarning(`${start}${rest}\n`), `${start} (the value is hidden).\n`)
})

t.test('a warning without such a value stays complete', async (t) => {
  for (const text of [
    'Service a loses the label skep.backup.command, so its backups no longer run that command.',
    'Service a keeps skep.backup.target="offsite", skep.host.auth="secret:users" during the rollback.',
    'skep.backup.target=offsite on volume data of service a is ignored.',
    `a.yml:5: services.a.command: $A-... is interpreted as \${A-...}`,
  ])
    t.equal(redactWarning(text), text)
})
