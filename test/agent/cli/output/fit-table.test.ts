// Tests how tables and prose are fitted to a terminal.

import { ok } from 'node:assert/strict'
import t from 'tap'
import { fitTable } from '../../../../agent/cli/output/fit-table.ts'
import { formatList } from '../../../../agent/cli/output/list.ts'
import { splitHeadline, wrapLine } from '../../../../agent/cli/output/wrap.ts'
import { fc } from '../../../support/fast-check.ts'

const nodeId = 'drlqm4v5lmx6m4cwds4hoozbq'

function fit(rows: readonly string[], width = 120): readonly string[] {
  return fitTable(`${rows.join('\n').replaceAll('|', '\t')}\n`, width)
    .trimEnd()
    .split('\n')
}

t.test('a table that fits keeps the layout of Docker', async (t) => {
  t.strictSame(fit(['ID|CREATED', 'a|2 days ago']), ['ID        CREATED', 'a         2 days ago'])
})

t.test('a list of tasks fits 120 columns, and shows each error below its task', async (t) => {
  const rows = [
    'ID|NAME|IMAGE|NODE|DESIRED STATE|CURRENT STATE|ERROR|PORTS',
    `ofe474u26th5|till_checkout.${nodeId}|example.com/acme/storefront:1.14.2|shop-berlin-02|Running|Running about an hour ago||`,
    `msse19sjfbnb| \\_ till_checkout.${nodeId}|nginx:1.27|shop-berlin-02|Shutdown|Failed 10 hours ago|"task: non-zero exit (1)"|`,
  ]
  t.strictSame(fit(rows), [
    'ID            NAME                    IMAGE                         NODE            DESIRED STATE  CURRENT STATE   PORTS',
    'ofe474u26th5  till_checkout.drl…      ….com/acme/storefront:1.14.2  shop-berlin-02  Running        Running 1h ago',
    'msse19sjfbnb   \\_ till_checkout.drl…  nginx:1.27                    shop-berlin-02  Shutdown       Failed 10h ago',
    '  ERROR: "task: non-zero exit (1)"',
  ])
  t.strictSame(fit(rows, 40), fit(rows), 'a terminal that is too narrow gets the usual table')
})

t.test('lists and sentences of any length fit, and lose no word', async (t) => {
  const words = fc.array(fc.stringMatching(/^[a-z_]{1,24}$/), { maxLength: 30, size: 'max' })
  const rows = fc.array(fc.tuple(words, words, words), { minLength: 1 })
  const property = fc.property(rows, fc.integer({ min: 80, max: 200 }), (given, width) => {
    const cells = given.map(([a, b, c]) => `${nodeId}|${a.join(',')}|${b.join(' ')}|${c.join(' ')}`)
    const lines = fit(['ID|LABELS|CHANGES|MESSAGE', ...cells], width)
    const shown = new Set(lines.join(' ').split(/[ ,]+/))
    ok(
      lines.every(({ length }) => length <= width),
      lines.join('\n'),
    )
    ok([nodeId, ...given.flat(2)].every((word) => shown.has(word)))
  })
  t.doesNotThrow(() => fc.assert(property))
})

t.test('pipes, templates and --no-trunc get one whole line for each row', async (t) => {
  const form = { typeName: 'row', headings: { What: 'WHAT' }, table: 'table {{.What}}' }
  const What = 'word '.repeat(40).trim()
  const list = { form, format: form.table, rows: [{ fields: { What } }] }
  t.notMatch(formatList(list, 120), What)
  t.match(formatList(list), What)
  t.match(formatList({ ...list, isWhole: true }, 120), What)
  t.match(formatList({ ...list, format: 'table {{ .What }}' }, 120), What)
})

t.test('a wrapped line keeps its indentation, and a command stays whole', async (t) => {
  t.strictSame(wrapLine('  - To move it, run "agent volume mv data node-2". Then wait.', 30), [
    '  - To move it, run',
    '    "agent volume mv data node-2".',
    '    Then wait.',
  ])
})

t.test('a long headline ends after a sentence or a clause, but not inside quotes', async (t) => {
  const [cause, rest] = ['shop_db has failed on node-1', 'word '.repeat(30).trim()]
  t.strictSame(splitHeadline(`${cause}. It waits.`), [`${cause}. It waits.`])
  t.strictSame(splitHeadline(`${cause}. So, ${rest}`), [`${cause}.`, `So, ${rest}`])
  t.strictSame(splitHeadline(`${cause}: "a. b" ${rest}`), [`${cause}:`, `"a. b" ${rest}`])
  t.strictSame(splitHeadline(rest), [rest])
})
