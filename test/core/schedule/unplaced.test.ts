// Tests the text of a task without a node, which released agents store and expect word for word.

import t from 'tap'
import { formatUnplaced, parseUnplaced } from '../../../core/schedule/unplaced.ts'

const counts = 'insufficient resources on 2 nodes'

for (const [unplaced, text] of [
  [{ type: 'unsuitable', counts: '', advice: '' }, 'no suitable node'],
  [{ type: 'unsuitable', counts, advice: '' }, `no suitable node (${counts})`],
  [
    { type: 'unsuitable', counts, advice: 'n1 (1 GiB): too small' },
    `no suitable node (${counts}): n1 (1 GiB): too small`,
  ],
  [
    { type: 'unchecked', advice: 'n1 is silent' },
    'no suitable node (paths not checked yet): n1 is silent',
  ],
] as const) {
  t.test(`"${text}" is written and read as ${unplaced.type}`, async (t) => {
    t.equal(formatUnplaced(unplaced), text)
    t.strictSame(parseUnplaced(text), unplaced)
  })
}

t.test('an error that only quotes the text is not decoded', async (t) => {
  t.equal(parseUnplaced('waits for db to start, which has stopped: no suitable node'), undefined)
})
