// Tests how the action panel condenses the output of a command.

import t from 'tap'
import { condensed } from '../../../../agent/web-ui/browser/run-action.ts'

t.test(
  'a progress line replaces its predecessor, however the output is split into chunks',
  async (t) => {
    const output =
      'web scaled to 2\noverall progress: 1 out of 2 tasks\n1/2: \n2/2: no node\noverall progress: 2 out of 2 tasks\nverify: Waiting\nverify: converged\n'
    const want =
      'web scaled to 2\noverall progress: 2 out of 2 tasks\n2/2: no node\nverify: converged\n'
    t.equal(condensed(output), want)
    t.equal(
      [...output].reduce((shown, character) => condensed(shown + character), ''),
      want,
    )
  },
)

t.test('only the last lines of a long output are kept', async (t) => {
  t.equal(condensed(`${'a\n'.repeat(99)}b\n`), `${'a\n'.repeat(11)}b\n`)
})
