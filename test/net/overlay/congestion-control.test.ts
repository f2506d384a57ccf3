// Tests when a connection switches from cubic to bbr.

import t from 'tap'
import { needsBbr, noSamples, samplePath } from '../../../net/overlay/congestion-control.ts'

/**
 * Each sample holds the time and the total numbers of sent, retransmitted and duplicate segments.
 */
const paths = [
  { name: 'a short path that loses nothing', rttMs: 0.2, samples: [[0, 50_000, 0]], want: false },
  { name: 'a long path', rttMs: 20, samples: [[0, 100, 0]], want: true },
  {
    name: 'a single delayed acknowledgement',
    rttMs: 20,
    samples: [[0, 2, 0]],
    want: false,
  },
  {
    name: 'one burst of loss, seen by two samples',
    rttMs: 0.2,
    samples: [
      [0, 900, 90],
      [250, 9_000, 180],
      [500, 90_000, 181],
    ],
    want: false,
  },
  {
    name: 'one burst of loss, sampled frequently',
    rttMs: 0.2,
    samples: [
      [0, 900, 9],
      [1, 1_800, 18],
      [2, 2_700, 27],
      [3, 3_600, 36],
    ],
    want: false,
  },
  {
    name: 'sustained loss',
    rttMs: 0.2,
    samples: [
      [0, 900, 9],
      [250, 1_800, 18],
      [500, 2_700, 27],
    ],
    want: true,
  },
  {
    name: 'reordered segments',
    rttMs: 0.2,
    samples: [
      [0, 900, 9, 9],
      [250, 1_800, 18, 18],
      [500, 2_700, 27, 27],
    ],
    want: false,
  },
  {
    name: 'loss in addition to reordering',
    rttMs: 0.2,
    samples: [
      [0, 900, 9, 4],
      [250, 1_800, 18, 8],
      [500, 2_700, 27, 12],
    ],
    want: true,
  },
  {
    name: 'negligible loss',
    rttMs: 0.2,
    samples: [
      [0, 50_000, 9],
      [250, 99_000, 18],
      [500, 150_000, 27],
    ],
    want: false,
  },
] as const

for (const { name, rttMs, samples, want } of paths) {
  t.test(`${name}: ${want ? 'bbr' : 'cubic'}`, async (t) => {
    let seen = noSamples
    let isBbr = false
    for (const [atMs, sent, retransmitted, duplicates = 0] of samples) {
      const info = { roundTripMsMin: rttMs, sent, retransmitted, duplicates }
      seen = samplePath(info, seen, atMs)
      isBbr ||= needsBbr(info, seen)
    }
    t.equal(isBbr, want)
  })
}
