// Sends an endless transfer over a simulated link whose queue has no limit.

import t from 'tap'
import { pacedLink } from '../../../net/cluster/paced-link.ts'
import { bulkRecordBytes, type RecordLink } from '../../../net/wire/mux.ts'
import { manualClock } from '../../support/memory-net.ts'

interface Line {
  readonly bytesPerMs: (nowMs: number) => number
  readonly roundTripMs: number
}

/** Returns the used share of the link, and the longest wait in its queue after `fromMs`. */
function transfer({ bytesPerMs, roundTripMs }: Line, { fromMs = 0, untilMs = 60_000 } = {}) {
  const clock = manualClock()
  const flying: { readonly bytes: number; readonly acknowledgedAtMs: number }[] = []
  let [freeAtMs, busyMs, queueMsMax, deliveredBytes, pendingBytes] = [0, 0, 0, 0, 0]
  const send: RecordLink['send'] = ({ length: bytes }, onSent) => {
    const nowMs = clock.steadyMs()
    const tookMs = bytes / bytesPerMs(nowMs)
    freeAtMs = Math.max(freeAtMs, nowMs) + tookMs
    busyMs += tookMs
    if (nowMs >= fromMs) queueMsMax = Math.max(queueMsMax, freeAtMs - nowMs)
    pendingBytes += bytes
    flying.push({ bytes, acknowledgedAtMs: freeAtMs + roundTripMs })
    clock.after(0, onSent)
  }
  const progress = () => {
    while ((flying[0]?.acknowledgedAtMs ?? Infinity) <= clock.steadyMs()) {
      const { bytes = 0 } = flying.shift() ?? {}
      deliveredBytes += bytes
      pendingBytes -= bytes
    }
    return { deliveredBytes, pendingBytes, roundTripMsMin: roundTripMs }
  }
  const link = pacedLink({ send } as RecordLink, progress, clock)
  const record = new Uint8Array(bulkRecordBytes)
  const next = (): void => link.send(record.subarray(0, link.dataBytesMax?.()), next)
  next()
  clock.advance(untilMs)
  return { usedShare: busyMs / freeAtMs, queueMsMax }
}

for (const [kbit, roundTripMs] of [
  [128, 100],
  [256, 400],
  [1_000, 0],
  [2_000, 600],
] as const) {
  t.test(
    `a link of ${kbit} kbit/s and ${roundTripMs} ms is used, with a short queue`,
    async (t) => {
      const { usedShare, queueMsMax } = transfer({ bytesPerMs: () => kbit / 8, roundTripMs })
      t.ok(usedShare > 0.9, `${usedShare} of the link is used`)
      t.ok(queueMsMax < 1_500, `data waits up to ${queueMsMax} ms`)
    },
  )
}

t.test('a fast local link is used fully from the start', async (t) => {
  const { usedShare } = transfer({ bytesPerMs: () => 125_000, roundTripMs: 0.2 }, { untilMs: 500 })
  t.ok(usedShare > 0.98, `${usedShare} of the link is used`)
})

t.test('the queue becomes short again after the link has slowed down', async (t) => {
  const line = { bytesPerMs: (nowMs: number) => (nowMs < 10_000 ? 500 : 32), roundTripMs: 100 }
  const { queueMsMax } = transfer(line, { fromMs: 25_000 })
  t.ok(queueMsMax > 0 && queueMsMax < 1_500, `data waits up to ${queueMsMax} ms`)
})
