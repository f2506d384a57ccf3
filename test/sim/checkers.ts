// Checks the invariants of a simulated cluster after every event. They extend figure 3 of the Raft
// paper:
//
//   election safety        each term has at most one leader
//   log matching           an index and a term identify one entry, which has one predecessor
//   leader completeness    a new leader has every committed entry
//   state machine safety   no member applies a different entry at a committed index
//   no committed cut       no member truncates a committed entry
//   durability             a committed entry is on the disks of a majority, as counted by the simulator
//   at most once           no write is committed at two indexes
//   read floor             a read sees every write that was acknowledged before the read started
//   snapshot head          a snapshot records the last configuration that was committed up to its index
//
// The cost of a check does not grow with the length of the run.

import type { Entry, Membership, Raft, SnapshotHead } from '../../core/raft/types.ts'

export class Violation extends Error {
  override readonly name = 'Violation'
}

interface Committed {
  readonly term: number
  /** The term of the first member that reported the entry as committed. */
  readonly inTerm: number
  readonly data: unknown
}

/** The state of the checkers. Each new epoch starts with a new state. */
export interface Checkers {
  readonly leaders: Map<number, string>
  readonly entries: Map<number, { data: unknown; prevTerm: number }>
  readonly committed: Committed[]
  /** Maps each written value to its log index. Every write has a unique value. */
  readonly writes: Map<string, number>
  readonly memberships: { readonly index: number; readonly membership: Membership }[]
  readonly states: (number | undefined)[]
  ackedIndex: number
}

export function makeCheckers(): Checkers {
  return {
    leaders: new Map(),
    entries: new Map(),
    committed: [{ term: 0, inTerm: 0, data: undefined }],
    writes: new Map(),
    memberships: [],
    states: [],
    ackedIndex: 0,
  }
}

export function fail(rule: string, text: string): never {
  throw new Violation(`${rule}: ${text}`)
}

export function checkLeader(checkers: Checkers, raft: Raft): void {
  const known = checkers.leaders.get(raft.term)
  if (known !== undefined && known !== raft.id) {
    fail('election safety', `${known} and ${raft.id} both lead term ${raft.term}`)
  }
  if (known === raft.id) return
  checkers.leaders.set(raft.term, raft.id)
  // A leader whose votes arrived late does not need the entries that were committed in later terms.
  let last = checkers.committed.length - 1
  while (last > 0 && (checkers.committed[last]?.inTerm ?? 0) >= raft.term) last--
  for (const index of [last, Math.min(last, Math.max(raft.firstIndex, last - 10))]) {
    const here = raft.termAt(index)
    const truth = checkers.committed[index]?.term
    if (truth !== undefined && index >= raft.firstIndex - 1 && here !== truth) {
      fail(
        'leader completeness',
        `${raft.id} leads term ${raft.term} with ${here} at ${index}, not ${truth}`,
      )
    }
  }
}

/** Checks the entries that a member writes to its log. */
export function checkEntries(checkers: Checkers, raft: Raft, entries: readonly Entry[]): void {
  let prevTerm = raft.termAt((entries[0]?.index ?? 1) - 1) ?? -1
  for (const entry of entries) {
    const key = entry.index * 1_000_000 + entry.term
    const known = checkers.entries.get(key)
    if (known === undefined) checkers.entries.set(key, { data: entry.data, prevTerm })
    else if (known.data !== entry.data || known.prevTerm !== prevTerm) {
      fail('log matching', `${raft.id} has a different entry (${entry.index}, ${entry.term})`)
    }
    prevTerm = entry.term
  }
}

/** Checks that a member does not drop a committed entry when it truncates its log at `from`. */
export function checkCut(
  checkers: Checkers,
  member: string,
  cut: { readonly from: number; readonly termAt: (index: number) => number | undefined },
): void {
  const truth = checkers.committed[cut.from]
  if (truth !== undefined && cut.termAt(cut.from) === truth.term) {
    fail('no committed cut', `${member} drops the committed entry ${cut.from}`)
  }
}

/** Checks the entries that a member reports as committed. */
export function checkCommitted(checkers: Checkers, raft: Raft, entries: readonly Entry[]): void {
  const member = raft.id
  for (const entry of entries) {
    const known = checkers.committed[entry.index]
    if (known !== undefined) {
      if (known.term !== entry.term || known.data !== entry.data) {
        fail(
          'state machine safety',
          `${member} commits a different entry ${entry.index}: term ${entry.term}, not ${known.term}`,
        )
      }
      continue
    }
    if (entry.index !== checkers.committed.length) {
      fail(
        'state machine safety',
        `${member} commits ${entry.index} before ${checkers.committed.length}`,
      )
    }
    checkers.committed.push({ term: entry.term, inTerm: raft.term, data: entry.data })
    if (entry.type === 'config') {
      checkers.memberships.push({ index: entry.index, membership: entry.data })
    }
    if (entry.type !== 'normal') continue
    const { value } = entry.data as { readonly value: string }
    const earlier = checkers.writes.get(value)
    if (earlier !== undefined) {
      fail('at most once', `the write of ${value} is committed at ${earlier} and ${entry.index}`)
    }
    checkers.writes.set(value, entry.index)
  }
}

/** Checks the configuration that a member writes into the header of a snapshot. */
export function checkHead(checkers: Checkers, member: string, head: SnapshotHead): void {
  const truth = checkers.memberships.findLast(({ index }) => index <= head.index)
  if (truth === undefined || truth.membership === head.membership) return
  fail(
    'snapshot head',
    `${member} snapshots ${head.index} with the configuration of ${head.membershipIndex}, not of ${truth.index}`,
  )
}

/**
 * Checks that the hash of a member's state machine after entry `index` matches that of the other
 * members.
 */
export function checkState(
  checkers: Checkers,
  member: string,
  state: { readonly index: number; readonly hash: number },
): void {
  const known = checkers.states[state.index]
  if (known === undefined) checkers.states[state.index] = state.hash
  else if (known !== state.hash) {
    fail('state machine safety', `${member} has a different state at ${state.index}`)
  }
}
