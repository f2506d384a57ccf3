// Measures the memory of the Raft log with 100,000 small entries, which a single voter proposes,
// persists, commits and keeps until a snapshot. The result includes the 100-byte payload of each
// entry. The baseline is an array of the payloads alone.

import { present } from '../../core/base/assert.ts'
import { numberedRandom } from '../../core/base/random.ts'
import { bootstrapState } from '../../core/raft/bootstrap.ts'
import { raftLimits } from '../../core/raft/limits.ts'
import { createRaft } from '../../core/raft/raft.ts'
import type { Raft, RaftUpdate } from '../../core/raft/types.ts'
import { collectGarbage } from '../../net/native/garbage.ts'
import { type Measurement, median, printMeasurements } from './support/measurements.ts'

const count = 100_000
const dataBytes = 100
const batch = 100
const rounds = 7
const mega = 1_000_000

const command = (number: number): Uint8Array => new Uint8Array(dataBytes).fill(number % 256)

function heapMb(): number {
  collectGarbage()
  const { heapUsed, arrayBuffers } = process.memoryUsage()
  return (heapUsed + arrayBuffers) / mega
}

/** Immediately confirms every write that the member requests. */
function settle(raft: Raft, update: RaftUpdate): void {
  let next: RaftUpdate | undefined = update
  while (next?.save !== undefined) next = raft.step({ type: 'persisted', operation: next.save.id })
}

function filledRaft(): Raft {
  const membership = { members: [{ id: 'a', address: 'a:1', isVoter: true }], removed: [] }
  const epoch = { counter: 1, id: 'epoch-1', parent: undefined }
  const raft = createRaft(
    {
      id: 'a',
      heartbeatTicks: 10,
      electionTicks: 50,
      limits: raftLimits,
      random: numberedRandom(1),
    },
    bootstrapState({ membership, epoch }),
  )
  settle(raft, raft.step({ type: 'started' }))
  settle(raft, raft.step({ type: 'ticked', ticks: 1 }))
  for (let done = 0; done < count; done += batch) {
    const entries = Array.from({ length: batch }, (_, at) => ({
      data: command(done + at),
      sizeBytes: dataBytes,
    }))
    settle(raft, raft.step({ type: 'proposed', entries }))
  }
  return raft
}

function costMb(make: () => unknown): number {
  const before = heapMb()
  const kept = make()
  const cost = heapMb() - before
  present(kept, 'what was measured')
  return cost
}

const measured = Array.from({ length: rounds }, () => ({
  raft: costMb(filledRaft),
  bare: costMb(() => Array.from({ length: count }, (_, at) => command(at))),
}))
const measurements: Measurement[] = [
  {
    what: `heap of ${count} entries of ${dataBytes} bytes`,
    value: median(measured.map(({ raft }) => raft)),
    unit: 'MB',
    beside: { name: 'the bytes alone', value: median(measured.map(({ bare }) => bare)) },
  },
]
printMeasurements('The log in memory', measurements)
