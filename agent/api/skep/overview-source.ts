// Collects the data for the cluster overview from this agent's current state. A manager knows the
// whole cluster, even without a leader. Any other agent knows only its own node, and the reason why
// it cannot see the rest of the cluster. A worker also asks its manager for a verdict.

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import { type Node, nodeName } from '../../../core/object/node.ts'
import type {
  Isolation,
  LeaderReport,
  ManagerAnswer,
  Verdict,
} from '../../../core/status/condition.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import type { OverviewInput } from '../../../core/status/overview-tracker.ts'
import { ownView } from '../../../core/status/own-view.ts'
import { verdictOf } from '../../../core/status/verdict.ts'
import type { View } from '../../../core/store/view.ts'
import { localOffsetMs, zoneOffset } from '../../base/time-zones.ts'
import { stackStatus } from '../access/stack-status.ts'
import { stackView } from '../access/stack-view.ts'
import type { ControlApi, OwnNode } from '../backend.ts'
import { type ClusterRequestContext, stackOf, unscoped } from '../cluster-context.ts'
import { withOwnClock } from './own-clock.ts'

export interface ViewSource {
  /**
   * Queries the leader for its position in the Raft log, its clock time and the nodes that it can
   * reach. A worker queries its manager instead. The promise resolves even if there is no leader.
   */
  readonly catchUp: () => Promise<void>
  /** Returns the current data for the overview without making any network request. */
  readonly now: () => OverviewInput
  /** Works like `now`, but first runs the diagnostic checks of `agent doctor` on this machine. */
  readonly examined: () => Promise<OverviewInput>
}

/**
 * Creates the data source of the overview. The source remembers when it first saw each ongoing
 * state, so that the reported start time of that state does not change between calls.
 */
export function createViewSource(backend: ControlApi): ViewSource {
  let isLeaderHeard = true
  let unreachable: ReadonlySet<NodeId> | undefined
  let leaderReport: LeaderReport | undefined
  let answer: ManagerAnswer | undefined
  let firstSeen = new Map<string, number>()
  const inputOf = (examined?: OwnNode): OverviewInput => {
    const seen = new Map<string, number>()
    const since = (what: string, atMs: number): number => {
      seen.set(what, firstSeen.get(what) ?? atMs)
      return firstSeen.get(what) ?? atMs
    }
    const known = knownCluster(backend)
    const input =
      known === undefined
        ? nodeOverviewInput(backend, { own: examined ?? backend.own(), since })
        : clusterOverviewInput(backend, { ...known, isLeaderHeard, unreachable, examined, since })
    const managerVerdict = answer && { ...answer, sinceMs: since(keyOf(answer), input.nowMs) }
    firstSeen = seen
    const answers = defined(known === undefined ? { managerVerdict } : { leaderReport })
    return { ...input, ...answers, bugs: backend.bugs }
  }
  return {
    catchUp: async () => {
      try {
        await backend.read()
        const report = await backend.leaderReport()
        // A node's report arrives with its session, so the state must be newer than the list of
        // sessions.
        await backend.read()
        leaderReport = report
        isLeaderHeard = true
      } catch (error) {
        if (!(error instanceof CodedError)) throw error
        leaderReport = { type: 'failed' }
        isLeaderHeard = error.code !== 'no-leader' && error.code !== 'timeout'
      }
      unreachable = isLeaderHeard ? undefined : await probeManagers(backend)
      answer = await askManager(backend)
    },
    now: () => inputOf(),
    examined: async () => inputOf(await backend.examineOwn()),
  }
}

/** Creates the data source for one client. The role `deploy` sees the nodes and its own stack. */
export function createClientSource(call: ClusterRequestContext): ViewSource {
  const [source, stack] = [createViewSource(unscoped(call.api).backend), stackOf(call)]
  if (stack === undefined) return source
  const narrow = (input: OverviewInput): OverviewInput => ({
    ...input,
    view: stackView(input.view, stack),
    stack,
    findStatus: () => stackStatus(input.view, stack, conditionsOf(input.view, input)),
  })
  return { ...source, now: () => narrow(source.now()), examined: async () => narrow(source.now()) }
}

/**
 * Computes this manager's verdict on the cluster for a worker. Throws `unavailable` if this node
 * does not have the cluster state.
 */
export async function judgeCluster(backend: ControlApi, workerId: NodeId): Promise<Verdict> {
  const notManager = new CodedError('unavailable', 'the manager has not loaded the cluster state')
  if (knownCluster(backend) === undefined) throw notManager
  const source = createViewSource(backend)
  await source.catchUp()
  const input = source.now()
  if (input.alone !== undefined) throw notManager
  // A manager with a full disk cannot store its own description, so its current one is used.
  const own = input.view.get('node', backend.state().nodeId ?? '')
  const { node } = backend.own()
  const view = own === undefined ? input.view : withMachineOf(input.view, own, node)
  return verdictOf(conditionsOf(view, input), workerId)
}

function keyOf(answer: ManagerAnswer): string {
  return `verdict ${answer.type === 'verdict' ? answer.verdict.problemCount > 0 : answer.type}`
}

async function askManager(backend: ControlApi): Promise<ManagerAnswer> {
  if (knownCluster(backend) !== undefined) {
    // This answer is used only if the node is demoted before its status is computed.
    return { type: 'failed', reason: 'this node has just changed its role' }
  }
  try {
    const verdict = await backend.verdict()
    return verdict === undefined ? { type: 'unsupported' } : { type: 'verdict', verdict }
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    return { type: 'failed', reason: error.message }
  }
}

/** A manager that does not respond within this time is reported as unreachable. */
const probeMsMax = 3_000

/**
 * Returns the other managers that do not respond to this manager. Normally the leader tracks which
 * managers are reachable. Without a leader, each manager has to be contacted directly.
 */
async function probeManagers(backend: ControlApi): Promise<ReadonlySet<NodeId> | undefined> {
  const others = knownCluster(backend)
    ?.view.all('node')
    .filter(({ id, memberId }) => memberId !== undefined && id !== backend.state().nodeId)
  if (others === undefined || others.length === 0) return undefined
  try {
    const usage = await backend.usage()
    const signal = AbortSignal.timeout(probeMsMax)
    const results = await Promise.all(others.map(({ id }) => usage.isReachable(id, signal)))
    return new Set(others.filter((_, at) => !results[at]).map(({ id }) => id))
  } catch (error) {
    // The node has left its cluster in the meantime.
    if (error instanceof CodedError) return undefined
    throw error
  }
}

type Since = (what: string, atMs: number) => number

/**
 * Returns the cluster state if this node is a manager that has loaded its Raft log. Returns
 * undefined otherwise.
 */
function knownCluster(backend: ControlApi): ReturnType<ControlApi['stale']> | undefined {
  const { state, isManager } = backend.state()
  if (state !== 'active' || !isManager) return undefined
  const known = backend.stale()
  return known.view.cluster() === undefined ? undefined : known
}

function clusterOverviewInput(
  backend: ControlApi,
  known: ReturnType<ControlApi['stale']> & {
    readonly isLeaderHeard: boolean
    /** The result of `probeManagers`, if it has run since the leader was lost. */
    readonly unreachable: ReadonlySet<NodeId> | undefined
    readonly examined: OwnNode | undefined
    readonly since: Since
  },
): OverviewInput {
  const { view, ageMs, isLeaderHeard, unreachable, examined, since } = known
  const { nowMs, wrongClocks } = backend.leaderTime()
  const own = view.get('node', backend.state().nodeId ?? '')
  const silentManagers = new Map<NodeId, number>()
  const managerHosts = new Map<NodeId, string>()
  const isLed = ageMs === 0 && isLeaderHeard
  const workerKeyIds: NodeId[] = []
  let leaderId: NodeId | undefined
  for (const { id, memberId } of view.all('node')) {
    const status = memberId === undefined ? undefined : backend.managerStatus(id)
    if (status?.isLeader === true) leaderId = id
    const host = memberId === undefined ? undefined : backend.peerHost(id)
    if (host !== undefined) managerHosts.set(id, host)
    const isSilent = isLed ? status?.reachability === 'unreachable' : unreachable?.has(id) === true
    if (isSilent) silentManagers.set(id, since(id, nowMs - ageMs))
    else if (!isLed && memberId !== undefined && backend.usesWorkerKey(id)) workerKeyIds.push(id)
  }
  return {
    view:
      examined !== undefined && own !== undefined ? withMachineOf(view, own, examined.node) : view,
    ownName: own === undefined ? '' : nodeName(own),
    ...(isLed || unreachable !== undefined ? { silentManagers } : {}),
    managerHosts,
    ...backend.voting(),
    untrustedNodes: backend.untrustedNodes().map(({ id, applicant }) => ({
      id,
      sinceMs: since(`untrusted:${id}`, nowMs),
      ...(applicant && { remark: applicant.remark ?? '' }),
    })),
    nowMs,
    wrongClocks: withOwnClock(wrongClocks, { nodeId: own?.id, dateMs: backend.nowMs(), nowMs }),
    utcOffsetMs: localOffsetMs(nowMs),
    zoneOffset,
    ...(isLed ? {} : { leaderlessSinceMs: since('leaderless', nowMs - ageMs), workerKeyIds }),
    ...(isLed && leaderId !== undefined ? { leaderId } : {}),
  }
}

/**
 * Replaces the stored results of this machine's diagnostic checks (`agent doctor`) with fresh
 * results. The stored results may be minutes old, and a user who has just fixed a problem expects
 * it to disappear.
 */
function withMachineOf(view: View, own: Node, fresh: Node): View {
  if (own.description === undefined) return view
  const { fullDisk: _disk, findings: _findings, ...lasting } = own.description
  const { fullDisk, findings } = fresh.description ?? {}
  const description = { ...lasting, ...(fullDisk && { fullDisk }), ...(findings && { findings }) }
  const examined = { ...own, description }
  const all = (kind: Parameters<View['all']>[0]) =>
    view.all(kind).map((object) => (object === own ? examined : object))
  return { ...view, all: all as View['all'] }
}

function nodeOverviewInput(
  backend: ControlApi,
  { own, since }: { own: OwnNode; since: Since },
): OverviewInput {
  const nowMs = backend.nowMs()
  const node = { ...own.node, updatedAtMs: since('node', nowMs) }
  return {
    view: ownView(node, own.tasks),
    ownName: nodeName(node),
    wrongClocks: withOwnClock([], { nodeId: node.id, dateMs: nowMs, nowMs }),
    nowMs,
    utcOffsetMs: localOffsetMs(nowMs),
    alone: isolationOf(backend, { own, since }),
  }
}

function isolationOf(
  backend: ControlApi,
  { own, since }: { own: OwnNode; since: Since },
): Isolation {
  const { state, error: reason = '', remoteManagers, deferredJoin } = backend.state()
  const nowMs = backend.nowMs()
  if (deferredJoin) return { type: 'joining', sinceMs: since('joining', nowMs), ...deferredJoin }
  if (state === 'inactive') return { type: 'outside', sinceMs: since(state, nowMs) }
  if (state === 'locked') return { type: 'locked', sinceMs: since(state, nowMs) }
  if (state === 'error') return { type: 'failed', sinceMs: since(state, nowMs), reason }
  if (own.cutOffMs === undefined) return { type: 'worker' }
  const addresses = [...remoteManagers.map(({ address }) => address), ...(own.httpsRoutes ?? [])]
  return { type: 'cut-off', sinceMs: since('cut-off', nowMs - own.cutOffMs), addresses }
}
