// Tests the sum of a pull's layers, and how it is shown.

import t from 'tap'
import { createLayerTally, type LayerReport } from '../../../core/object/image-download.ts'
import { createRateMeter, formatTransfer } from '../../../core/status/transfer-progress.ts'

t.test('the total is a lower bound until Docker has stated the size of each layer', async (t) => {
  const tally = createLayerTally('docker.io')
  const steps: readonly (readonly [LayerReport, string | undefined])[] = [
    [{ layer: '1.27', status: 'Pulling from library/nginx' }, undefined],
    [{ layer: 'a', status: 'Already exists' }, undefined],
    [{ layer: 'b', status: 'Pulling fs layer' }, '0 kB from r'],
    [{ layer: 'c', status: 'Waiting' }, '0 kB from r'],
    [
      { layer: 'b', status: 'Downloading', currentBytes: 25e5, totalBytes: 30e6 },
      '2.5 MB of at least 30 MB from r',
    ],
    [{ layer: 'b', status: 'Download complete' }, '30 MB of at least 30 MB from r'],
    [{ layer: 'b', status: 'Extracting', currentBytes: 1, totalBytes: 30e6 }, undefined],
    [
      { layer: 'c', status: 'Downloading', currentBytes: 1e6, totalBytes: 20e6 },
      '31 MB of 50 MB from r',
    ],
    [{ layer: 'c', status: 'Pull complete' }, '50 MB of 50 MB from r'],
  ]
  for (const [report, want] of steps) {
    const count = tally(report)
    t.equal(count && formatTransfer(count, 'from r'), want, report.status)
  }
})

t.test(
  'a rate ignores resumed bytes, follows a change, and starts again with the count',
  async (t) => {
    const meter = createRateMeter()
    t.equal(meter(5e6, 0), undefined)
    t.equal(meter(6e6, 1_000), 1e6)
    const still = Array.from({ length: 15 }, (_, second) => meter(6e6, 2_000 + second * 1_000))
    t.strictSame([still[0], still.at(-1)], [5e5, 0])
    t.equal(meter(0, 17_000), undefined)
    t.equal(meter(1e3, 18_000), 1e3)
  },
)
