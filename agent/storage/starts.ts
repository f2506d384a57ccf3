// Detects a Raft log that has been replaced by an older copy. The file `starts` records how many
// times this member was started and how far its log had progressed. If the log is behind the
// recorded position, the member may have forgotten a vote that it cast.
//
// This check cannot detect that the whole state directory was replaced by an older copy. The other
// managers detect that case through the member's incarnation number, which increases at each
// startup.

import { CodedError, hasCode } from '../../core/base/error.ts'
import type { HardState } from '../../core/raft/types.ts'
import type { Disk } from './disk.ts'
import { loadState, saveState } from './files.ts'

/** The result of comparing this startup of the member with the previous startup. */
export interface Start {
  /** The number of times that the member has been started, including this time. */
  readonly count: number
  /** True if the machine has booted since the previous startup. */
  readonly hasBooted: boolean
  /**
   * If the log is older than it was at the previous startup, this field describes the evidence.
   * Such a member must not vote.
   */
  readonly rewound: string | undefined
}

interface StartRecord {
  readonly count: number
  readonly bootId: string
  readonly incarnation: number
  readonly term: number
  readonly commit: number
}

/**
 * Compares the log's position with its position at the previous startup, and durably records this
 * startup. `hardState` is undefined if no log exists yet. If the log's position has moved
 * backwards, the record of the previous startup is kept until `forgetStarts` is called.
 */
export async function recordStart(
  disk: Disk,
  directory: string,
  found: { readonly hardState: HardState | undefined; readonly bootId: string },
): Promise<Start> {
  const path = `${directory}/starts`
  const state = await loadState(disk, path)
  const before = state.type === 'value' ? checkRecord(state.value, path) : undefined
  const { hardState, bootId } = found
  const now = {
    incarnation: hardState?.incarnation.counter ?? 0,
    term: hardState?.term ?? 0,
    commit: hardState?.commit ?? 0,
  }
  const count = (before?.count ?? 0) + 1
  const rewound = findRewind(before, now)
  const hasBooted = before !== undefined && before.bootId !== bootId
  if (rewound !== undefined) return { count, hasBooted, rewound }
  try {
    await saveState(disk, path, { value: { count, bootId, ...now } })
  } catch (error) {
    // A full disk must not keep the agent from starting. The previous record remains valid, because
    // the log's position only advances.
    if (before === undefined || !hasCode(error, 'disk-full')) throw error
  }
  return { count, hasBooted, rewound }
}

/** Removes the startup record when the member leaves, rejoins or is deliberately recovered. */
export async function forgetStarts(disk: Disk, directory: string): Promise<void> {
  await disk.remove(`${directory}/starts`)
  await disk.syncDirectory(directory)
}

function findRewind(
  before: StartRecord | undefined,
  now: { readonly incarnation: number; readonly term: number; readonly commit: number },
): string | undefined {
  if (before === undefined) {
    return now.incarnation > 1
      ? `the log was started ${now.incarnation} times, but the file "starts" is missing`
      : undefined
  }
  for (const name of ['incarnation', 'term', 'commit'] as const) {
    if (now[name] >= before[name]) continue
    return `the log is at ${name} ${now[name]}, but it was at ${before[name]} at the last start`
  }
  return undefined
}

function checkRecord(value: unknown, path: string): StartRecord {
  const record = (value ?? {}) as Record<string, unknown>
  const { count, bootId, incarnation, term, commit } = record
  const numbers = [count, incarnation, term, commit]
  if (numbers.every((each) => typeof each === 'number') && typeof bootId === 'string') {
    return value as StartRecord
  }
  throw new CodedError(
    'damaged-data',
    `${path} lacks a field; restore the state directory from a backup`,
    { detail: { path, reason: 'it lacks a field' } },
  )
}
