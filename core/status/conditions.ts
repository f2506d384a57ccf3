// Finds all problems of a cluster and describes them. `agent status`, `service ps`, the web UI and
// alerts all show these descriptions. Each `find` function checks one area. A problem that is
// caused by another problem is listed under its cause.
//
// A condition is reported as soon as it begins. The delay before an alert is sent is decided in
// core/alert. A normal transition, such as a deployment, is listed apart from the problems. It makes
// `agent status` exit with 1, but alerts, metrics and the web UI ignore it unless it lasts too long.

import { type Bugs, contain, fatalBugs } from '../base/bugs.ts'
import { defined } from '../base/defined.ts'
import { reasonOf } from '../base/error.ts'
import { limits } from '../base/limits.ts'
import type { View } from '../store/view.ts'
import { findAgentConditions } from './agent-conditions.ts'
import { bugCondition, findBugConditions } from './bug-conditions.ts'
import { findClockConditions } from './clock-conditions.ts'
import type { Condition, Consequence, FoundCondition, Status, StatusContext } from './condition.ts'
import { findDeviceConditions } from './device-conditions.ts'
import { findAuthorityConditions } from './domains/authority-conditions.ts'
import { findHostConditions } from './domains/host-conditions.ts'
import { findExposureNotes } from './exposure-notes.ts'
import { findFloatingConditions } from './floating-status.ts'
import { combineGroups } from './groups.ts'
import { findImageConditions } from './image-conditions.ts'
import { findKeyConditions } from './key-conditions.ts'
import type { ConditionKind } from './kinds.ts'
import { findLabelNotes } from './label-notes.ts'
import { findMachineConditions } from './machine-conditions.ts'
import { findMemberConditions } from './member-conditions.ts'
import { findNetworkConditions } from './network-conditions.ts'
import { findNodeConditions } from './node-conditions.ts'
import { findNodeEnvNotes } from './node-env-notes.ts'
import { findReachConditions } from './reach-conditions.ts'
import { findRemovedTaskNotes } from './removed-tasks.ts'
import { findScheduleConditions } from './schedule-conditions.ts'
import { findServiceConditions } from './service-conditions.ts'
import { findSocketConditions } from './socket-conditions.ts'
import { findSourceConditions } from './source-conditions.ts'
import { findStackConditions } from './stack-conditions.ts'
import { findStoppedNotes } from './stopped-notes.ts'
import { findTargetConditions } from './target-conditions.ts'
import { findTokenConditions } from './token-conditions.ts'
import { findTrafficConditions } from './traffic-conditions.ts'
import { findTrustConditions } from './trust-conditions.ts'
import { findUnprotectedConditions } from './unprotected-conditions.ts'
import { findUpgradeConditions } from './upgrade-conditions.ts'
import { findVerdictConditions } from './verdict.ts'
import { findDataConditions } from './volume/data-conditions.ts'
import { findGroupConditions } from './volume/group-conditions.ts'
import { findRenameConditions } from './volume/renamed-nodes.ts'
import { findStateBackupConditions } from './volume/state-backup-conditions.ts'
import { findStorageConditions } from './volume/storage-conditions.ts'
import { findVolumeConditions } from './volume/volume-conditions.ts'
import { findWriterConditions } from './volume/writer-conditions.ts'
import { asSentence } from './wording.ts'

interface Finder {
  /** Names the area in the report of a bug. */
  readonly area: string
  readonly kinds: readonly ConditionKind[]
  readonly find: (view: View, circumstances: StatusContext) => readonly FoundCondition[]
}

const finders: readonly Finder[] = [
  { area: 'this agent', kinds: ['agent'], find: findAgentConditions },
  { area: 'node certificates', kinds: ['node'], find: findTrustConditions },
  { area: 'nodes', kinds: ['leader', 'managers', 'node'], find: findNodeConditions },
  {
    area: 'node roles',
    kinds: ['node-left', 'node-replacement', 'node-unknown', 'role'],
    find: findMemberConditions,
  },
  { area: 'paths between nodes', kinds: ['overlay'], find: findReachConditions },
  { area: 'join tokens', kinds: ['join-token'], find: findTokenConditions },
  { area: 'access keys', kinds: ['access-key'], find: findKeyConditions },
  { area: 'the rest of the cluster', kinds: ['cluster'], find: findVerdictConditions },
  { area: 'machines', kinds: ['disk', 'machine', 'port', 'address'], find: findMachineConditions },
  { area: 'bugs', kinds: ['bug'], find: findBugConditions },
  { area: 'floating addresses', kinds: ['address'], find: findFloatingConditions },
  { area: 'networks', kinds: ['network'], find: findNetworkConditions },
  { area: 'clocks', kinds: ['clock'], find: findClockConditions },
  {
    area: 'services',
    kinds: ['task-fails', 'task-waits', 'update', 'service'],
    find: findServiceConditions,
  },
  { area: 'schedules', kinds: ['task-waits'], find: findScheduleConditions },
  { area: 'devices', kinds: ['device'], find: findDeviceConditions },
  { area: 'traffic', kinds: ['traffic', 'host'], find: findTrafficConditions },
  { area: "Docker's socket", kinds: ['service'], find: findSocketConditions },
  { area: 'image updates', kinds: ['image-update'], find: findImageConditions },
  { area: 'stacks', kinds: ['stack'], find: findStackConditions },
  { area: 'followed stacks', kinds: ['stack-source'], find: findSourceConditions },
  { area: 'volumes', kinds: ['volume'], find: findVolumeConditions },
  { area: 'renamed nodes', kinds: ['volume'], find: findRenameConditions },
  { area: 'mounts', kinds: ['volume', 'volume-outside'], find: findStorageConditions },
  { area: 'storage labels', kinds: ['volume'], find: findUnprotectedConditions },
  { area: 'removed services', kinds: [], find: findRemovedTaskNotes },
  { area: 'stopped services', kinds: [], find: findStoppedNotes },
  { area: 'exposed services', kinds: [], find: findExposureNotes },
  { area: 'labels', kinds: [], find: findLabelNotes },
  { area: 'variables from node labels', kinds: [], find: findNodeEnvNotes },
  {
    area: 'volume copies and backups',
    kinds: ['volume-copy', 'volume-failover', 'volume-move', 'volume-backup'],
    find: findGroupConditions,
  },
  {
    area: 'the data of volumes',
    kinds: ['volume-data', 'volume-set-aside'],
    find: findDataConditions,
  },
  { area: 'second writers', kinds: ['second-writer'], find: findWriterConditions },
  { area: 'host names', kinds: ['host', 'certificate'], find: findHostConditions },
  { area: 'certificate authorities', kinds: ['authority'], find: findAuthorityConditions },
  { area: 'the upgrade', kinds: ['upgrade'], find: findUpgradeConditions },
  { area: 'state backups', kinds: ['backup'], find: findStateBackupConditions },
  { area: 'alert receivers', kinds: ['alert-target'], find: findTargetConditions },
]

/**
 * Returns the cluster's current problems. The running time is proportional to the number of tasks.
 * The result can change even if the cluster state does not, because some problems depend on the
 * current time.
 */
export function conditionsOf(view: View, circumstances: StatusContext): Status {
  const { found: facts, uncheckedKinds } = runFinders(view, circumstances)
  const found = facts.filter(({ isNote }) => isNote !== true)
  const notes = facts
    .filter(({ isNote }) => isNote === true)
    .map(({ message, help, command, serviceId, rollbackStack, kind, subject }) => ({
      text: [asSentence(message), help, command]
        .filter(Boolean)
        .join(help?.startsWith('- ') ? '\n' : ' '),
      ...defined({ serviceId, rollbackStack, stack: kind === 'stack' ? subject : undefined }),
    }))
    .sort((a, b) => (a.text < b.text ? -1 : 1))
  const isTransition = ({ expectedUntilMs = -Infinity }: FoundCondition): boolean =>
    circumstances.nowMs < expectedUntilMs
  const all = combineGroups(underCauses(found.filter((each) => !isTransition(each)))).sort(byWeight)
  const transitions = combineGroups(
    found.filter(isTransition).map((each) => ({ ...withoutHints(each), isUrgent: false })),
  ).sort(byWeight)
  return {
    conditions: all.slice(0, limits.conditionsMax),
    moreCount: Math.max(0, all.length - limits.conditionsMax),
    transitions: transitions.slice(0, limits.conditionsMax),
    ...(notes.length > 0 && { notes: notes.slice(0, limits.conditionsMax) }),
    ...(uncheckedKinds.length > 0 && { uncheckedKinds }),
  }
}

/** Returns the problems of all areas. A check that throws is itself a problem. */
function runFinders(
  view: View,
  context: StatusContext,
): { readonly found: readonly FoundCondition[]; readonly uncheckedKinds: readonly string[] } {
  const failed: FoundCondition[] = []
  const unchecked = new Set<ConditionKind>()
  const found = finders.flatMap(({ area, kinds, find }) => {
    const bugs: Bugs = {
      report: (subject, error) => {
        const { bugs: outer = fatalBugs, nowMs: sinceMs } = context
        outer.report(subject, error)
        failed.push(bugCondition({ subject, reason: reasonOf(error), sinceMs }))
        for (const kind of kinds) unchecked.add(kind)
      },
    }
    const subject = `the status check of ${area}`
    return contain(bugs, subject, () => find(view, { ...context, bugs })) ?? []
  })
  // The node may already have reported the same bug.
  const isNew = ({ id }: FoundCondition, index: number): boolean =>
    failed.findIndex((each) => each.id === id) === index && !found.some((each) => each.id === id)
  return { found: [...found, ...failed.filter(isNew)], uncheckedKinds: [...unchecked] }
}

function withoutHints(found: FoundCondition): Condition {
  const {
    causeIds: _causes,
    asConsequence: _words,
    expectedUntilMs: _until,
    isNote: _isNote,
    ...condition
  } = found
  return punctuated(condition)
}

/** Returns the root causes, each with all of its direct and indirect consequences. */
function underCauses(found: readonly FoundCondition[]): Condition[] {
  const byId = new Map(found.map((each) => [each.id, each]))
  const follows = Map.groupBy(found, (each) => rootOf(each, byId))
  return [...follows].map(([root, members]) => {
    const others = members.filter((each) => each !== root).sort(byWeight)
    const all = [
      ...root.follows,
      ...others.flatMap((each) => [consequenceOf(each), ...each.follows]),
    ]
    const isUrgent = members.some((each) => each.isUrgent)
    return { ...withoutHints(root), isUrgent, follows: bounded(root, all).map(punctuated) }
  })
}

/**
 * Returns the root cause of a problem. If several problems cause each other in a cycle, each of
 * them counts as its own root cause.
 */
function rootOf(found: FoundCondition, byId: ReadonlyMap<string, FoundCondition>): FoundCondition {
  const seen = new Set<FoundCondition>()
  for (let at = found; !seen.has(at); ) {
    seen.add(at)
    const cause = at.causeIds?.map((id) => byId.get(id)).find((each) => each !== undefined)
    if (cause === undefined) return at
    at = cause
  }
  return found
}

/**
 * Adds a final period where one is missing. Many messages end with an error text from another
 * component, and such texts have no period.
 */
function punctuated<Row extends Consequence>(row: Row): Row {
  return { ...row, message: asSentence(row.message) }
}

function consequenceOf(found: FoundCondition): Consequence {
  const { id, kind, subject, message, asConsequence = message, quote, nodeId, serviceId } = found
  return {
    id,
    kind,
    subject,
    message: asConsequence,
    ...defined({ lines: found.lines, routine: found.routine, quote, nodeId, serviceId }),
  }
}

/**
 * Limits the number of consequences that are listed for a problem. The consequence that says how
 * many managers remain is always kept.
 */
function bounded(
  { id, kind }: FoundCondition,
  follows: readonly Consequence[],
): readonly Consequence[] {
  const last = follows.filter((each) => each.id === 'managers')
  const rest = follows.filter((each) => each.id !== 'managers')
  if (rest.length <= limits.consequencesMax) return [...rest, ...last]
  const moreCount = rest.length - limits.consequencesMax + 1
  const count = {
    id: `${id}:rest`,
    kind,
    subject: `${moreCount} more things`,
    message: `${moreCount} more problems have the same cause.`,
    ...defined({
      routine: rest.every(({ routine }) => routine) ? 'There are further consequences' : undefined,
    }),
  }
  return [...rest.slice(0, limits.consequencesMax - 1), count, ...last]
}

/**
 * Orders problems by importance. The lack of a leader comes first, because without a leader all
 * other information may be out of date.
 */
function byWeight(a: Condition, b: Condition): number {
  const rank = ({ kind, isUrgent }: Condition): number =>
    kind === 'leader' || kind === 'agent' ? 0 : isUrgent ? 1 : 2
  return (
    rank(a) - rank(b) ||
    impactOf(b) - impactOf(a) ||
    a.sinceMs - b.sinceMs ||
    (a.id < b.id ? -1 : 1)
  )
}

/**
 * Returns a score for the impact of a problem, including the problem's consequences. A threat to
 * quorum outweighs any number of affected services. If two problems affect the same number of
 * services, a node failure scores higher.
 */
function impactOf(condition: Condition): number {
  const all = [condition, ...condition.follows]
  const serviceCount = new Set(all.flatMap(({ serviceId }) => serviceId ?? [])).size
  const isQuorumAtRisk = all.some(({ kind }) => kind === 'managers')
  return (isQuorumAtRisk ? 1_000 : 0) + 2 * serviceCount + (condition.kind === 'node' ? 1 : 0)
}
