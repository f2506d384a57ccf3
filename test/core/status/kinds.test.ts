// Compares the table of the kinds of condition with the one in docs/monitoring.md.

import { readFileSync } from 'node:fs'
import t from 'tap'
import { conditionKinds } from '../../../core/status/kinds.ts'

const page = readFileSync(new URL('../../../docs/monitoring.md', import.meta.url), 'utf8')

t.test('the manual lists every kind of problem with the delay of its alert', async (t) => {
  const [, table = ''] = /^\| Kind \| Problem \| Alert \|\n.*\n((?:\|.*\n)+)/m.exec(page) ?? []
  const documented = table
    .trim()
    .split('\n')
    .flatMap((row) => {
      const [, names = '', , alert = ''] = row.split('|')
      const delay = /Never|Immediately|After \d+/.exec(alert)?.[0]
      return Array.from(names.matchAll(/`(.+?)`/g), ([, name]) => [name, delay])
    })
  const defined = Object.entries(conditionKinds).map(([name, { alert }]) => {
    if (alert === undefined) return [name, 'Never']
    return [name, alert.delayMs === 0 ? 'Immediately' : `After ${alert.delayMs / 60_000}`]
  })
  t.strictSame(Object.fromEntries(documented), Object.fromEntries(defined))
})
