// Defines the stored state of an upgrade of the agents, and the two messages that drive it.
//
// The leader sends an `UpgradeOrder` with the assignments of each node that has a turn. The node
// responds with an `ExecutableReport` in its description. Both messages describe a state and are
// repeated in every new session, so a restart, an election or a lost message loses nothing.
//
// Agents of different releases exchange these messages in every upgrade and every rollback. Never
// remove a field or change its meaning. A node waits if it does not know a step, and a manager
// ignores an attempt whose state it does not know.
//
//   order:    fetch ---------------> restart ---> lead (managers only) ---> hold
//   report:     fetching, ready ----'    trial --'                            done

import type { NodeId } from '../base/id.ts'
import type { AgentFile } from './agent-file.ts'
import type { Meta } from './meta.ts'

/** The ID of the only upgrade object. */
export const upgradeId = 'upgrade'

export const monitorMsDefault = 30_000
/** The time from the first session of an agent on trial until its alarm ends it. */
export const trialMsMax = 120_000
/** The longest monitoring period. It leaves half of `trialMsMax` for elections and reconnections. */
export const monitorMsMax = trialMsMax / 2

/** The number of workers on trial concurrently, which is the most that a late failure can affect. */
export const batchSizeMax = 20
/** The workers' turns suffice for one batch on trial, the next batch, and as many slow downloads. */
export const turnsMax = 3 * batchSizeMax

/** A report has no code, so agents of all releases give this reason if their order has disappeared. */
export const withdrawnReason = 'the managers had ended the trial'

export interface UpgradeOrder {
  /** Identifies the attempt. A node that is tried again gets a new ID. */
  readonly id: string
  readonly step: 'fetch' | 'restart' | 'lead' | 'hold'
  readonly file: AgentFile
  /** True if the file is the node's own previous executable, which the managers do not have. */
  readonly isRollback: boolean
  /** How long the new agent must hold its session in the step `hold`. */
  readonly monitorMs: number
}

/**
 * `ready` means that the file is on the node's disk, and `unable` that the node cannot replace its
 * executable at all. `interrupted` means that the trial ended but the file is not to blame: the agent
 * was stopped on purpose, or the old agent could not reach a manager either.
 */
export const attemptStates = [
  'fetching',
  'ready',
  'trial',
  'done',
  'failed',
  'interrupted',
  'unable',
] as const

export interface AttemptReport {
  /** The ID of the order. */
  readonly id: string
  readonly state: (typeof attemptStates)[number]
  readonly receivedBytes: number
  /** Why the attempt failed, or why the node is unable. */
  readonly reason?: string
  /** The installed executable, to which a rollback returns. It is sent with `ready`. */
  readonly installed?: AgentFile
}

/** A node's report on its executable. Agents that cannot upgrade themselves do not send it. */
export interface ExecutableReport {
  readonly platform: string
  readonly commitSeconds: number
  /** The time that the node needs at most to restart into a new executable. */
  readonly restartMsMax: number
  readonly attempt?: AttemptReport
}

/** The attempt of a node that is being upgraded. */
export interface Turn {
  readonly nodeId: NodeId
  /** The serial number of the upgrade that began the turn. A trial outlasts a replaced upgrade. */
  readonly serial: number
  readonly order: UpgradeOrder
  readonly fromVersion: string
  readonly receivedBytes: number
  readonly previous?: AgentFile
  /** Absent if a leader of version 0.3.0 or earlier began the turn. */
  readonly startedAtMs?: number
  /** The addresses that the node could hold before its trial. A starting agent does not report them. */
  readonly floatingAddresses?: readonly string[]
  /** The time at which the upgrade pauses unless the node has made progress. */
  readonly deadlineMs: number
  /** Set once the deadline of a trial has passed. The turn remains, because the node may return. */
  readonly isOverdue?: true
}

export interface NestedTurn extends Turn {
  /** The node's real entry of `replacements`, while that of this turn is stored in advance. */
  readonly lastReplacement?: Replacement
}

export type NodeResult =
  | { readonly type: 'done'; readonly fromVersion: string; readonly receivedBytes: number }
  | { readonly type: 'skipped' }
  /** The node cannot be upgraded. `reason` includes the remedy. */
  | { readonly type: 'unable'; readonly reason: string }
  /** `window` has the node's closed update window, and the time of day at which it opens. */
  | {
      readonly type: 'postponed'
      readonly retryAtMs: number
      readonly window?: { readonly text: string; readonly opensAtMs: number }
    }

export interface Failure {
  readonly nodeId: NodeId
  readonly reason: string
  readonly sinceMs: number
  /** True if the node has returned from its trial to its old executable. */
  readonly isRolledBack: boolean
  /** Set if the node has passed its trial, and has crashed afterwards. */
  readonly isCrash?: true
}

/** Records that an upgrade has replaced a node's executable. */
export interface Replacement {
  readonly serial: number
  readonly sha256: string
  readonly previous: AgentFile
}

/** Read `turn`, `pause` and `replacements` through upgrade-state.ts, which explains their form. */
export interface Upgrade extends Meta<string> {
  readonly kind: 'upgrade'
  /** A number that grows with each upgrade and each rollback. */
  readonly serial: number
  /** One file for each platform. The list is empty in a rollback and after a cancellation. */
  readonly files: readonly AgentFile[]
  /** In a rollback, the serial number of the upgrade that is undone. */
  readonly rollbackOf?: number
  readonly monitorMs: number
  /** The nodes to upgrade. If the field is absent, all present and future nodes are upgraded. */
  readonly nodeIds?: readonly NodeId[]
  /** The nodes that the user allows to get an older file. */
  readonly downgradeIds?: readonly NodeId[]
  readonly isCancelled?: true
  /** True if the nodes do not wait for their update windows. */
  readonly isUrgent?: true
  /** The time of day at which the first update window of each postponed node opens. */
  readonly firstOpenings?: Readonly<Record<string, number>>
  readonly pause?: Failure & {
    readonly others?: readonly Failure[]
    readonly turns?: readonly NestedTurn[]
  }
  /** The number of workers that had passed when a pause was last ended. The batches then grow anew. */
  readonly passedBeforePause?: number
  /** The nodes whose crashes have paused this upgrade. They do not pause it again. */
  readonly crashedIds?: readonly NodeId[]
  /** The unreachable managers that keep the next manager from restarting. */
  readonly blocked?: { readonly nodeIds: readonly NodeId[]; readonly sinceMs: number }
  readonly turn?: Turn & { readonly others?: readonly NestedTurn[] }
  readonly results: Readonly<Record<string, NodeResult>>
  /** The last replacement on each node. These records outlast the upgrade that made them. */
  readonly replacements: Readonly<Record<string, Replacement>>
}

export interface UpgradeStart {
  readonly type: 'start'
  readonly files: readonly AgentFile[]
  readonly nodeIds?: readonly NodeId[]
  readonly monitorMs?: number
  readonly isDowngradeAllowed: boolean
}

/** A user's request to start or steer an upgrade. */
export type UpgradeChange = { readonly isUrgent?: true } & (
  | UpgradeStart
  /** Ends a pause, and tries the postponed and unable nodes again. The nodes in `skipIds` keep their executables. */
  | { readonly type: 'resume'; readonly skipIds: readonly NodeId[]; readonly monitorMs?: number }
  | { readonly type: 'rollback'; readonly monitorMs?: number }
  | { readonly type: 'cancel' }
)

/** Reports whether the node may have left its installed executable. */
export function isOnTrial(turn: Turn): boolean {
  return turn.order.step !== 'fetch'
}

type Build = Pick<AgentFile, 'version' | 'commitSeconds'>

/** Reports whether a build is newer than another, by version and then by the date of the commit. */
export function isNewerBuild(build: Build, other: Build): boolean {
  return (
    (compareVersions(build.version, other.version) || build.commitSeconds - other.commitSeconds) > 0
  )
}

export function isBefore040(version = '0.0.0'): boolean {
  return isBeforeRelease(version, '0.4.0')
}

function isBeforeRelease(version: string, release: string): boolean {
  return isNewerBuild({ version: `${release}-0`, commitSeconds: 0 }, { version, commitSeconds: 0 })
}

interface VersionChange {
  readonly From: string
  readonly To: string
}

/** Returns a node that goes back to a version before the release. */
export function findDowngraded(
  nodes: readonly VersionChange[],
  release: string,
): VersionChange | undefined {
  return nodes.find(
    ({ From, To }) => To !== '' && isBeforeRelease(To, release) && !isBeforeRelease(From, release),
  )
}

/** Names what the nodes lose if they return to a version before 0.4.0. */
export function downgradeWarnings(
  nodes: readonly VersionChange[],
  mayHaveBackups: boolean,
): readonly string[] {
  const back = findDowngraded(nodes, '0.4.0')
  if (back === undefined) return []
  const ofBackups = `Version ${back.To} reports a backup as damaged if one directory has more than 600,000 entries. Such a backup is intact, so restore it with version 0.4.0 or later, or with restic.`
  return [
    'Versions before 0.4.0 refuse API versions above 1.46, so restart long-running Docker clients afterwards.',
    'Workers before 0.4.0 have no overlay path to a manager behind NAT, and do not copy images with a digest from other workers. With autolock, tasks may wait for "agent unlock".',
    ...(mayHaveBackups ? [ofBackups] : []),
  ]
}

/** Compares versions by the precedence rules of Semantic Versioning 2.0.0, section 11. */
function compareVersions(one: string, other: string): number {
  const split = (version: string): readonly string[] => /^([^-+]*)-?([^+]*)/.exec(version) ?? []
  const [, release = '', suffix = ''] = split(one)
  const [, otherRelease = '', otherSuffix = ''] = split(other)
  return (
    compareParts(release, otherRelease) ||
    Number(suffix === '') - Number(otherSuffix === '') ||
    compareParts(suffix, otherSuffix)
  )
}

function compareParts(one: string, other: string): number {
  const [parts, others] = [one.split('.'), other.split('.')]
  for (const [at, part] of parts.entries()) {
    const rival = others[at]
    if (rival === undefined) return 1
    if (part === rival) continue
    const [isNumber, isRivalNumber] = [/^\d+$/.test(part), /^\d+$/.test(rival)]
    if (isNumber && isRivalNumber) return Number(part) - Number(rival)
    return Number(isRivalNumber) - Number(isNumber) || (part < rival ? -1 : 1)
  }
  return parts.length - others.length
}
