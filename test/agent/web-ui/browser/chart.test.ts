// Tests the lines and labels of charts.

import t from 'tap'
import { linePath, placeMarkers, roundUp } from '../../../../agent/web-ui/browser/chart.ts'

t.test(
  'a line is interrupted at a missing value, and an isolated point becomes a dot',
  async (t) => {
    t.equal(linePath([0, 1, null, 2, null], 2), 'M0,100L25,50M75,0h0')
    t.equal(linePath([null, null], 1), '')
  },
)

t.test(
  'the more severe of two overlapping labels is shown, and duplicate or old events are omitted',
  async (t) => {
    const bends = [
      { atMs: -1, tone: 'move', text: 'too old' },
      { atMs: 200, tone: 'move', text: '2.3.1' },
      { atMs: 900, tone: 'bad', text: 'n3 down' },
      { atMs: 901, tone: 'bad', text: 'n3 down' },
      { atMs: 1005, tone: 'move', text: '2.4.0' },
    ] as const
    const placed = placeMarkers({ bends, points: Array(11).fill(0), stepMs: 100, endMs: 1000 })
    t.same(
      placed.map(({ text, at, hasRoom }) => [text, Math.round(at), hasRoom]),
      [
        ['n3 down', 90, true],
        ['2.4.0', 100, false],
        ['2.3.1', 20, true],
      ],
    )
  },
)

t.test('the maximum of an axis is a round number', async (t) => {
  t.same(
    [0.01, 0.3, 0.56, 1, 1.01, 273e3, 6.1e9, 8.2e9].map(roundUp),
    [0.01, 0.3, 0.6, 1, 2, 300e3, 8e9, 10e9],
  )
})
