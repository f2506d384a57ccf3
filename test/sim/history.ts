// Checks whether a recorded history of reads and writes of one register is linearizable.
//
// Every write has a unique value, so each read identifies the write that it saw, and no search is
// needed (Gibbons and Korach, "Testing Shared Memories", 1997, theorem 4.6). A write and all reads
// of its value form a cluster. The cluster's zone is the interval between the earliest end and the
// latest start of its operations. If the end comes first, the zone is forward, and the register
// must hold the value throughout the zone. Otherwise the zone is backward, and all its operations
// overlap within it.
//
// A history is linearizable if and only if no two forward zones overlap, no backward zone lies
// within a forward zone, and no read ends before its write starts. history.test.ts compares this
// algorithm with a brute-force search on small random histories.

export interface Operation {
  readonly kind: 'read' | 'write'
  /** The value that was read or written. It is undefined for a read before the first write. */
  readonly value: string | undefined
  readonly beginMs: number
  /**
   * Infinity if no response arrived. Such an operation may take effect at any time after its start,
   * or never.
   */
  readonly endMs: number
}

interface Zone {
  readonly value: string | undefined
  readonly from: number
  readonly to: number
  readonly isForward: boolean
}

/** Returns the reason why the history is not linearizable, or undefined if it is linearizable. */
export function findAnomaly(operations: readonly Operation[]): string | undefined {
  const clusters = new Map<string | undefined, { write: Operation; reads: Operation[] }>()
  const birth: Operation = { kind: 'write', value: undefined, beginMs: -2, endMs: -1 }
  clusters.set(undefined, { write: birth, reads: [] })
  for (const write of operations) {
    if (write.kind === 'write') clusters.set(write.value, { write, reads: [] })
  }
  for (const read of operations) {
    if (read.kind === 'write' || read.endMs === Number.POSITIVE_INFINITY) continue
    const cluster = clusters.get(read.value)
    if (cluster === undefined) return `a read saw ${read.value}, which was never written`
    if (read.endMs < cluster.write.beginMs) return `a read saw ${read.value} before it was written`
    cluster.reads.push(read)
  }
  const zones: Zone[] = []
  for (const [value, { write, reads }] of clusters) {
    // A write that has no response and was never read may not have happened.
    if (reads.length === 0 && write.endMs === Number.POSITIVE_INFINITY) continue
    const earliestEnd = Math.min(write.endMs, ...reads.map((read) => read.endMs))
    const latestBegin = Math.max(write.beginMs, ...reads.map((read) => read.beginMs))
    const isForward = earliestEnd < latestBegin
    const [from, to] = isForward ? [earliestEnd, latestBegin] : [latestBegin, earliestEnd]
    zones.push({ value, from, to, isForward })
  }
  return findOverlap(zones)
}

function findOverlap(zones: readonly Zone[]): string | undefined {
  const forward = zones.filter((zone) => zone.isForward).sort((a, b) => a.from - b.from)
  for (let at = 1; at < forward.length; at++) {
    const [before, zone] = [forward[at - 1], forward[at]]
    if (before === undefined || zone === undefined || zone.from >= before.to) continue
    return `${describe(before)} and ${describe(zone)} overlap`
  }
  for (const zone of zones) {
    if (zone.isForward) continue
    const around = lastBeginningBefore(forward, zone.from)
    if (around !== undefined && around.from < zone.from && zone.to < around.to) {
      return `${describe(zone)} lies within ${describe(around)}`
    }
  }
  return undefined
}

function lastBeginningBefore(forward: readonly Zone[], at: number): Zone | undefined {
  let [low, high] = [0, forward.length]
  while (low < high) {
    const middle = (low + high) >> 1
    if ((forward[middle]?.from ?? 0) < at) low = middle + 1
    else high = middle
  }
  return forward[low - 1]
}

function describe(zone: Zone): string {
  const way = zone.isForward ? 'value' : 'moment of'
  return `${way} ${zone.value ?? 'nothing'} (${zone.from.toFixed(2)}-${zone.to.toFixed(2)} ms)`
}
