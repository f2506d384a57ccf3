// Tests which counters the replay window accepts.

import t from 'tap'
import { below, numberedRandom } from '../../../core/base/random.ts'
import { ReplayWindow, replayWindowSize } from '../../../net/overlay/replay-window.ts'

const table = [
  { name: 'the next counter is fresh', given: [0], ask: 1, want: true },
  { name: 'a repeated counter is rejected', given: [0, 1], ask: 1, want: false },
  { name: 'a reordered counter is fresh', given: [0, 2], ask: 1, want: true },
  {
    name: 'the oldest counter in the window is fresh',
    given: [5_000],
    ask: 5_001 - replayWindowSize,
    want: true,
  },
  {
    name: 'a counter below the window is rejected',
    given: [5_000],
    ask: 5_000 - replayWindowSize,
    want: false,
  },
  {
    name: 'a counter after a large jump is fresh',
    given: [1, 2 ** 40],
    ask: 2 ** 40 + 1,
    want: true,
  },
  {
    name: 'a counter from before a large jump is rejected',
    given: [1, 2 ** 40],
    ask: 2,
    want: false,
  },
  {
    name: 'old bits are cleared when the ring wraps',
    given: [31, 31 + 65 * 32],
    ask: 32 + 64 * 32,
    want: true,
  },
]

for (const { name, given, ask, want } of table) {
  t.test(name, async (t) => {
    const window = new ReplayWindow()
    for (const counter of given) window.accept(counter)
    t.equal(window.isFresh(ask), want)
  })
}

t.test('in any order, each counter within the window passes once', async (t) => {
  const random = numberedRandom(7)
  const window = new ReplayWindow()
  const seen = new Set<number>()
  let highest = -1
  for (let turn = 0; turn < 200_000; turn++) {
    const counter = Math.max(0, highest + 100 - below(random, 2_600))
    const isNew = !seen.has(counter) && counter > highest - replayWindowSize
    if (window.isFresh(counter) !== isNew) {
      t.fail(`counter ${counter}, highest ${highest}`)
      return
    }
    if (!isNew) continue
    window.accept(counter)
    seen.add(counter)
    highest = Math.max(highest, counter)
  }
  t.equal(window.highest, highest)
})
