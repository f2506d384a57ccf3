// The in-memory Raft log. It holds every entry after the last compaction, and the index and term of
// the last compacted entry.
//
//   compacted      | entries
//   1 ... base     | base+1 ... last
//
// This module does not know which entries are durable. That is tracked in state.ts.

import { assert, present } from '../base/assert.ts'
import type { Entry } from './types.ts'

export interface RaftLog {
  /** The index and term of the last compacted entry. */
  baseIndex: number
  baseTerm: number
  entries: Entry[]
}

/** Creates a log whose entries directly follow `base`. */
export function makeLog(base: { index: number; term: number }, entries: readonly Entry[]): RaftLog {
  entries.forEach((entry, at) => {
    assert(
      entry.index === base.index + 1 + at,
      `entry ${entry.index} directly follows the previous entry`,
    )
  })
  return { baseIndex: base.index, baseTerm: base.term, entries: [...entries] }
}

export function lastIndex(log: RaftLog): number {
  return log.baseIndex + log.entries.length
}

export function lastTerm(log: RaftLog): number {
  return log.entries.at(-1)?.term ?? log.baseTerm
}

/**
 * Returns the term of the entry at `index`, or undefined if the entry is compacted or past the end
 * of the log.
 */
export function termAt(log: RaftLog, index: number): number | undefined {
  if (index === log.baseIndex) return log.baseTerm
  return log.entries[index - log.baseIndex - 1]?.term
}

export function entryAt(log: RaftLog, index: number): Entry | undefined {
  return log.entries[index - log.baseIndex - 1]
}

/** Returns the entries from `from` to `to`, inclusive. Both must be in the log. */
export function slice(log: RaftLog, from: number, to: number): Entry[] {
  assert(from > log.baseIndex, `entry ${from} is not compacted`)
  assert(to <= lastIndex(log), `entry ${to} exists`)
  return log.entries.slice(from - log.baseIndex - 1, to - log.baseIndex)
}

/**
 * Returns consecutive entries, starting at `from`, up to the limits on count and size. The first
 * entry is included even if it is too large.
 */
export function batch(
  log: RaftLog,
  from: number,
  max: { readonly entries: number; readonly sizeBytes: number },
): Entry[] {
  assert(from > log.baseIndex, `entry ${from} is not compacted`)
  const start = from - log.baseIndex - 1
  let end = start
  let sizeBytes = 0
  while (end < log.entries.length && end - start < max.entries) {
    sizeBytes += present(log.entries[end], 'an entry').sizeBytes
    if (sizeBytes > max.sizeBytes && end > start) break
    end++
  }
  return log.entries.slice(start, end)
}

export function append(log: RaftLog, entry: Entry): void {
  assert(entry.index === lastIndex(log) + 1, `entry ${entry.index} follows ${lastIndex(log)}`)
  assert(entry.term >= lastTerm(log), `term ${entry.term} is not below ${lastTerm(log)}`)
  log.entries.push(entry)
}

/** Removes the entry at `from` and all later entries. */
export function truncate(log: RaftLog, from: number): void {
  assert(from > log.baseIndex, `entry ${from} is not compacted`)
  log.entries.length = Math.min(log.entries.length, from - log.baseIndex - 1)
}

/** Discards all entries up to and including `to`. */
export function compact(log: RaftLog, to: number): void {
  if (to <= log.baseIndex) return
  const term = present(termAt(log, to), `the term of entry ${to}`)
  log.entries.splice(0, to - log.baseIndex)
  log.baseIndex = to
  log.baseTerm = term
}

/** Discards the whole log because a snapshot replaces it. */
export function reset(log: RaftLog, base: { index: number; term: number }): void {
  log.baseIndex = base.index
  log.baseTerm = base.term
  log.entries = []
}

/**
 * Returns the last position at or before `index` whose term is at most `term`. This is the last
 * position at which two diverging logs can still match.
 */
export function lastAtMost(
  log: RaftLog,
  index: number,
  term: number,
): { readonly index: number; readonly term: number } {
  for (let at = Math.min(index, lastIndex(log)); at > log.baseIndex; at--) {
    const here = present(termAt(log, at), `the term of entry ${at}`)
    if (here <= term) return { index: at, term: here }
  }
  return { index: log.baseIndex, term: log.baseTerm }
}

/**
 * Reports whether the other log is at least as up-to-date as this log, by Raft's election
 * restriction.
 */
export function isUpToDate(log: RaftLog, other: { lastIndex: number; lastTerm: number }): boolean {
  const term = lastTerm(log)
  return other.lastTerm > term || (other.lastTerm === term && other.lastIndex >= lastIndex(log))
}
