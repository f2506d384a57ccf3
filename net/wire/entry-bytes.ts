// Entries of the log as MessagePack, encoded once in the whole cluster. A leader needs the same bytes for its disk and
// for each follower, and a follower has just been given those that its disk needs. So the last few runs of entries are
// remembered with their bytes, by the identity of the entries, which never change.
//
//   leader     save --> encoded, remembered --> append, append --> found
//   follower   append --> decoded, remembered --> save --> found

import type { Entry } from '../../core/raft/types.ts'
import { encode } from './codec.ts'
import { itemsOfEncoded, listOfEncoded } from './encoded.ts'

/** The feature of an agent that reads an append with its entries as one byte string. */
export const entryBytesFeature = 'entry-bytes'

/** Entries in a row, and their bytes one after the other. */
interface Run {
  readonly entries: readonly Entry[]
  readonly bytes: Uint8Array
}

/** A run is asked for within a round trip to a follower, or not at all. */
const runsMax = 32
const runsBytesMax = 256 * 1024

/** By their first entries, the oldest first. */
const runs = new Map<Entry, Run>()
let runsBytes = 0

/** The list, as `encode` gives it, or as it came. Throws as `encode` does. */
export function encodeEntries(entries: readonly Entry[]): Uint8Array {
  const parts: Uint8Array[] = []
  for (let at = 0; at < entries.length; ) {
    const run = knownRun(entries, at) ?? newRun(entries, at)
    parts.push(run.bytes)
    at += run.entries.length
  }
  return listOfEncoded(parts, entries.length)
}

/** These entries were read from that list, of which nobody changes a byte. */
export function rememberEntries(entries: readonly Entry[], list: Uint8Array): void {
  remember({ entries, bytes: itemsOfEncoded(list) })
}

/** A node that is a manager no more keeps none of the log, which holds secrets. */
export function forgetEntries(): void {
  runs.clear()
  runsBytes = 0
}

function knownRun(entries: readonly Entry[], from: number): Run | undefined {
  const run = runs.get(entries[from] as Entry)
  return run?.entries.every((entry, at) => entry === entries[from + at]) ? run : undefined
}

/** Up to where a known one may begin. */
function newRun(all: readonly Entry[], from: number): Run {
  const next = all.findIndex((entry, at) => at > from && runs.has(entry))
  const entries = all.slice(from, next === -1 ? all.length : next)
  const run = { entries, bytes: itemsOfEncoded(encode(entries)) }
  remember(run)
  return run
}

function remember(run: Run): void {
  const [first] = run.entries
  if (first === undefined || runs.has(first) || run.bytes.length > runsBytesMax) return
  runs.set(first, run)
  runsBytes += run.bytes.length
  for (const [oldest, { bytes }] of runs) {
    if (runs.size <= runsMax && runsBytes <= runsBytesMax) return
    runs.delete(oldest)
    runsBytes -= bytes.length
  }
}
