// Tracks the nodes' sessions on the leader. It records what the nodes report, and detects nodes that
// stop responding. assigner.ts sends the assignments.
//
//   opened --> complete assignments --> incremental assignments after each change
//   no heartbeats (dispatch/liveness.ts), or node left --> session closed, node marked down
//   restart announced --> session closed, tasks kept (object/agent-restart.ts)

import { defined } from '../base/defined.ts'
import type { NodeId, ServiceId } from '../base/id.ts'
import { nsPerMs } from '../base/time.ts'
import type { Command } from '../command/command.ts'
import { canAwaitNode } from '../control/absence.ts'
import {
  confirmsGlobalVolume,
  hasUntrackedVolumes,
  mayTrackVolumes,
} from '../control/volume/volumes.ts'
import { Liveness, reconnectMs } from '../dispatch/liveness.ts'
import { RetiredKeys } from '../dispatch/retired-keys.ts'
import { isRestarting, notRestartedMessage, restartingMessage } from '../object/agent-restart.ts'
import { defaultClusterSpec } from '../object/defaults.ts'
import { isLeased } from '../object/lease.ts'
import {
  lateBootMessage,
  leftMessage,
  nodeName,
  shutDownMessage,
  silentMessage,
  survivorsOf,
} from '../object/node.ts'
import { isEnded, type Task, type TaskReport } from '../object/task.ts'
import { timingOf } from '../object/traffic-profile.ts'
import { upgradeId } from '../object/upgrade.ts'
import { trialOf } from '../object/upgrade-state.ts'
import { hasVolumes, type NodeVolumes } from '../object/volume/volume.ts'
import type { Applied } from '../store/change.ts'
import { isInUse } from '../store/level.ts'
import { Assigner } from './assigner.ts'
import type { ManagerContext } from './manager-context.ts'
import type { ManagerEvent } from './manager-events.ts'
import { Retries } from './retries.ts'
import { UnconfirmedTasks } from './unconfirmed-tasks.ts'

type SessionOpened = Extract<ManagerEvent, { type: 'sessionOpened' }>
type SessionClosed = Extract<ManagerEvent, { type: 'sessionClosed' }>
type Reported = Extract<ManagerEvent, { type: 'reported' }>

/** Clock differences below this value are ignored. */
const skewMsMin = 2_000
/** A new leader waits at least this long for each node, because many nodes reconnect in waves. */
const reconnectMsPerNode = 150
/** The status message of a silent node that gets the grace period of a restart. */
const untrackedMessage = `${silentMessage}; its tasks have volumes and are kept for a minute`

export class Sessions {
  readonly #context: ManagerContext
  readonly #incarnations = new Map<NodeId, { readonly id: string; readonly openedAtMs: number }>()
  readonly #assigner: Assigner
  readonly #liveness: Liveness
  readonly #retiredKeys = new RetiredKeys()
  readonly #unconfirmed = new UnconfirmedTasks()
  /**
   * Volume reports that arrived before the cluster started tracking volumes. They are kept until
   * tracking starts, because nodes do not send them again.
   */
  readonly #heldVolumes = new Map<NodeId, NodeVolumes>()
  /**
   * The reports that confirm a new volume of a global service. A log entry repeats the places of that
   * volume on all nodes, so the reports of each round (fleet-pace.ts) share one entry.
   */
  readonly #confirmations = new Map<NodeId, NodeVolumes>()
  /** The time of the next liveness check, or Infinity if no nodes are being watched. */
  #judgeAtMs = Infinity
  readonly #retries: Retries
  /** True if this manager is the first leader since the machines of the site were switched on. */
  #isSiteStart = false

  constructor(context: ManagerContext) {
    this.#context = context
    this.#retries = new Retries(context.bugs)
    this.#assigner = new Assigner(context, this.#retries)
    const { committed } = context.store
    this.#liveness = new Liveness({
      heartbeatMs: () =>
        (committed.cluster() ?? { spec: defaultClusterSpec }).spec.dispatcher.heartbeatPeriodNs /
        nsPerMs,
      graceHeartbeats: () => timingOf(committed.cluster()).graceHeartbeats,
      mayBeBusy: (id) => canAwaitNode(context.store.newest, id),
    })
  }

  get wakeAtMs(): number {
    const confirmAtMs = this.#confirmations.size === 0 ? Infinity : this.#context.pace.delay(0)
    return Math.min(this.#judgeAtMs, this.#retries.wakeAtMs, this.#assigner.wakeAtMs, confirmAtMs)
  }

  /**
   * Called when this manager becomes the leader. Every node that may run tasks gets a fresh
   * grace period to open a session. A node that is restarting gets a fresh grace period for the
   * restart, because the previous leader's clock may have been very inaccurate.
   */
  begin(nowMs: number, { isSiteStart }: { readonly isSiteStart: boolean }): void {
    const { store, raft } = this.#context
    this.#isSiteStart = isSiteStart
    this.#assigner.begin(nowMs)
    const watched = store.newest
      .all('node')
      .filter(
        (node) => ['ready', 'unknown'].includes(node.status.state) || survivorsOf(node).length > 0,
      )
      .filter((node) => node.memberId !== raft.id)
    const restarting = store.newest.all('node').filter(isRestarting)
    const isRestored =
      store.newest.cluster()?.restored?.epoch === raft.epoch.counter &&
      watched.some(({ status }) => status.state === 'unknown')
    // The longer a cluster has had no leader, the less often its nodes try to reconnect.
    const wasLeaderless = isRestored || restarting.some(({ memberId }) => memberId !== undefined)
    this.#liveness.begin(
      watched.map((node) => node.id),
      nowMs,
      wasLeaderless ? reconnectMs : Math.min(reconnectMs, watched.length * reconnectMsPerNode),
    )
    for (const { id } of restarting) this.#liveness.awaitRestart(id, nowMs)
    this.#restartLeases(nowMs)
  }

  end(): void {
    this.#assigner.end()
    this.#heldVolumes.clear()
    this.#confirmations.clear()
    this.#retries.clear()
    this.#judgeAtMs = Infinity
  }

  open(event: SessionOpened, nowMs: number): void {
    const { nodeId, incarnation, isLocal, description, address } = event
    const { manager, trustedKey } = event
    const { store, isReady } = this.#context
    if (!isReady() || store.newest.get('node', nodeId) === undefined) return
    this.#incarnations.set(nodeId, { id: incarnation, openedAtMs: nowMs })
    const dropoutMs = this.#liveness.dropoutMs(nodeId, incarnation, nowMs)
    if (isLocal) this.#liveness.forget(nodeId)
    else this.#liveness.open(nodeId, { incarnation, startCpuMs: event.startCpuMs ?? 0 }, nowMs)
    this.#assigner.open(nodeId, { isLocked: event.isLocked === true }, nowMs)
    const isRetired = manager !== undefined && this.#retiredKeys.has(nodeId, manager.key)
    this.#unconfirmed.open(store.newest, nodeId, nowMs)
    this.#takeTasks(event, nowMs)
    this.#takeVolumes(event, nowMs)
    this.#record(
      {
        type: 'node.describe',
        id: nodeId,
        description,
        address,
        ...defined({ fault: event.fault, fleets: event.fleets, trustedKey, dropoutMs }),
        ...(manager === undefined || isRetired ? {} : { manager }),
      },
      nowMs,
    )
  }

  hear(nodeId: NodeId, nowMs: number): void {
    this.#liveness.hear(nodeId, nowMs)
  }

  noteLag(lagMs: number, nowMs: number): void {
    this.#liveness.noteLag(lagMs, nowMs)
  }

  report(event: Reported, nowMs: number): void {
    this.#liveness.hear(event.nodeId, nowMs)
    this.#takeTasks(event, nowMs)
    this.#takeVolumes(event, nowMs)
  }

  /** Records a node's task reports together. If that throws, each report is recorded alone. */
  #takeTasks(event: SessionOpened | Reported, nowMs: number): void {
    const { store, runOwn, bugs, isReady } = this.#context
    const { nodeId } = event
    const reports = toClusterTime(event, nowMs)
    if (reports.length === 0 || !isReady()) return
    this.#unconfirmed.take(store.newest, event, nowMs)
    try {
      runOwn({ type: 'tasks.report', nodeId, reports }, nowMs)
    } catch (error) {
      // A late report is harmless, because the state of a task never moves backwards.
      const keyOf = ({ id, status }: TaskReport): string => `${nodeId} ${id} ${status.state}`
      for (const report of reports) {
        const name = store.newest.get('task', report.id)?.serviceName
        const run = (atMs: number): void =>
          runOwn({ type: 'tasks.report', nodeId, reports: [report] }, atMs)
        const subject = `the task reports of service ${name ?? report.id}`
        this.#retries.attempt({ key: keyOf(report), subject, run }, nowMs)
      }
      const isExplained = reports.some((report) => this.#retries.has(keyOf(report)))
      if (!isExplained) bugs.report(this.#describe('task reports', nodeId), error)
    }
  }

  /** Records the state or the volumes of a node. A newer record replaces one that has thrown. */
  #record(
    command: Extract<Command, { type: 'node.describe' | 'node.state' | 'volumes.report' }>,
    nowMs: number,
  ): void {
    const run = (atMs: number): void => this.#context.runOwn(command, atMs)
    const [what, id] =
      command.type === 'volumes.report' ? ['volumes', command.nodeId] : ['state', command.id]
    this.#attempt({ what, id, run }, nowMs)
  }

  #attempt(work: { what: string; id: NodeId; run: (nowMs: number) => void }, nowMs: number): void {
    const { what, id, run } = work
    if (!this.#context.isReady()) return
    this.#retries.attempt({ key: `${what} ${id}`, subject: this.#describe(what, id), run }, nowMs)
  }

  #describe(what: string, id: NodeId): string {
    return `the ${what} of node ${nodeName(this.#context.store.newest.get('node', id) ?? { id })}`
  }

  /**
   * Records a node's report of its volumes. Call this method after the node's task reports have
   * been recorded, because the tasks' states show whether a task might still create a missing
   * volume.
   */
  #takeVolumes({ type, nodeId, volumes }: SessionOpened | Reported, nowMs: number): void {
    if (volumes === undefined) return
    const { store, isReady } = this.#context
    this.#confirmations.delete(nodeId)
    if (!isInUse(store.newest, 'volume-tracking')) this.#heldVolumes.set(nodeId, volumes)
    else if (
      type === 'reported' &&
      isReady() &&
      confirmsGlobalVolume(store.newest, nodeId, volumes)
    )
      this.#confirmations.set(nodeId, volumes)
    else this.#record({ type: 'volumes.report', nodeId, ...volumes }, nowMs)
  }

  /** Records the confirmations in one log entry. */
  confirmVolumes(nowMs: number): void {
    const { pace, runOwn, store, bugs, emit } = this.#context
    if (this.#confirmations.size === 0 || pace.delay(nowMs) > nowMs) return
    pace.beginRound()
    const reports = [...this.#confirmations].map(([nodeId, volumes]) => ({
      type: 'volumes.report' as const,
      nodeId,
      ...volumes,
    }))
    this.#confirmations.clear()
    try {
      if (reports.length > 1) runOwn({ type: 'volumes.report-all', reports }, nowMs)
    } catch (error) {
      bugs.report('the volumes of several nodes', error)
    }
    for (const report of reports) {
      const { nodeId } = report
      const isMissing = (): boolean => confirmsGlobalVolume(store.newest, nodeId, report)
      const key = `volumes ${nodeId}`
      // The common entry may have failed or been too large.
      if (isMissing() || this.#retries.has(key)) this.#record(report, nowMs)
      if (!isMissing() || this.#retries.has(key)) continue
      // Raft has refused the report, for example during a transfer of leadership. The node repeats it
      // in a new session.
      this.close(nodeId)
      emit({ type: 'endSession', nodeId })
    }
  }

  /**
   * Records the postponed volume reports. The reports are postponed until just before the first
   * service with volumes is scheduled. Older releases cannot read volume records, so recording the
   * reports earlier would needlessly prevent a downgrade. `due` lists the services that the
   * controllers process next.
   */
  releaseVolumes(due: readonly ServiceId[], nowMs: number): void {
    if (this.#heldVolumes.size === 0) return
    const { newest } = this.#context.store
    const isWanted = due
      .flatMap((id) => newest.get('service', id) ?? [])
      .some(({ spec }) => hasVolumes(spec.task))
    if (!isInUse(newest, 'volume-tracking') && !(isWanted && mayTrackVolumes(newest))) return
    const held = [...this.#heldVolumes]
    this.#heldVolumes.clear()
    for (const [nodeId, volumes] of held) {
      this.#record({ type: 'volumes.report', nodeId, ...volumes }, nowMs)
    }
  }

  isOpen(nodeId: NodeId): boolean {
    return this.#assigner.isOpen(nodeId)
  }

  /** Reports whether the task's node has a live session, in which it has confirmed the task's status. */
  isConfirmed(task: Task, nowMs: number): boolean {
    const { nodeId } = task
    if (nodeId === undefined) return true
    if (this.#liveness.isLate(nodeId, nowMs)) return false
    return this.isOpen(nodeId) && !this.#unconfirmed.has(nodeId, task, nowMs)
  }

  isLocked(nodeId: NodeId): boolean {
    return this.#assigner.isLocked(nodeId)
  }

  /** Identifies the run of the node's agent, if the node has an open session. */
  incarnationOf(nodeId: NodeId): string | undefined {
    return this.isOpen(nodeId) ? this.#incarnations.get(nodeId)?.id : undefined
  }

  ageMs(nodeId: NodeId, nowMs: number): number {
    return nowMs - (this.#incarnations.get(nodeId)?.openedAtMs ?? nowMs)
  }

  close(nodeId: NodeId): void {
    this.#assigner.close(nodeId)
    this.#incarnations.delete(nodeId)
    this.#unconfirmed.close(nodeId)
  }

  /**
   * Handles a node's announcement that it is going away. The node is marked down immediately,
   * unless only its agent is restarting.
   */
  leave(event: Pick<SessionClosed, 'nodeId' | 'isShutDown' | 'isRestart'>, nowMs: number): void {
    const { nodeId, isShutDown, isRestart } = event
    this.close(nodeId)
    if (isRestart === true) return this.#awaitRestart(nodeId, restartingMessage, nowMs)
    this.#liveness.forget(nodeId)
    const message = isShutDown === true ? shutDownMessage : leftMessage
    this.#record({ type: 'node.state', id: nodeId, state: 'down', message }, nowMs)
  }

  /** Keeps a node's tasks for the grace period of a restart. A node that is down stays down. */
  #awaitRestart(id: NodeId, message: string, nowMs: number): void {
    const { store, isReady } = this.#context
    const node = store.newest.get('node', id)
    if (!isReady() || node === undefined || node.status.state === 'down') return
    this.#liveness.awaitRestart(id, nowMs)
    if (!isRestarting(node))
      this.#record({ type: 'node.state', id, state: 'unknown', message }, nowMs)
  }

  /** Marks nodes as down or unknown if their heartbeats are overdue. */
  judge(nowMs: number): void {
    const { log, emit } = this.#context
    this.#retries.run(nowMs)
    if (nowMs >= this.#assigner.wakeAtMs) this.#assigner.follow([], nowMs)
    for (const { nodeId: id, state, silentMs } of this.#liveness.judge(nowMs)) {
      log('warn', 'node.silent', { node: id, state, silentMs })
      this.close(id)
      emit({ type: 'endSession', nodeId: id })
      this.#attempt({ what: 'state', id, run: (atMs) => this.#markSilent(id, state, atMs) }, nowMs)
    }
    this.#judgeAtMs = this.#liveness.wakeAtMs(nowMs) ?? Infinity
  }

  #markSilent(id: NodeId, state: 'down' | 'unknown', nowMs: number): void {
    const { newest } = this.#context.store
    const node = newest.get('node', id)
    // An agent on trial may crash or hang at any time, and the old agent then takes over again.
    const turn = trialOf(newest.get('upgrade', upgradeId), id)
    if (turn !== undefined && nowMs < turn.deadlineMs) {
      return this.#awaitRestart(id, restartingMessage, nowMs)
    }
    const isAnnounced = node !== undefined && isRestarting(node)
    // During an upgrade from a release that does not track volumes, a replacement task would
    // start with an empty volume. Such a release cannot announce the restart of its agent.
    const hasWaited = isAnnounced || node?.status.message === untrackedMessage
    if (!hasWaited && node?.status.state !== 'down' && hasUntrackedVolumes(newest, id)) {
      return this.#awaitRestart(id, untrackedMessage, nowMs)
    }
    const isBooting = this.#isSiteStart && this.#liveness.isAwaited(id)
    const reason = isAnnounced ? notRestartedMessage : isBooting ? lateBootMessage : silentMessage
    const message = state === 'down' ? reason : `${silentMessage} of many nodes`
    this.#record({ type: 'node.state', id, state, message }, nowMs)
  }

  /** Handles changes that were applied to the store. */
  follow(applied: readonly Applied[], nowMs: number): void {
    for (const { before, after } of applied) {
      if (before?.kind !== 'node' || after?.kind !== 'node') continue
      if (before.spec.role !== after.spec.role || before.memberId !== after.memberId)
        this.#liveness.noteRoleChange(after.id, nowMs)
    }
    this.#retiredKeys.follow(applied)
    this.#assigner.follow(applied, nowMs)
  }

  /**
   * For each node that is down, restarts the wait for the node's lease to expire. The wait is
   * measured on this leader's clock, because the previous leader's clock may have been very
   * inaccurate.
   */
  #restartLeases(nowMs: number): void {
    const { newest } = this.#context.store
    for (const { id, status } of newest.all('node')) {
      if (status.state !== 'down' || status.downAtMs === undefined) continue
      const tasks = newest.tasksOfNode(id)
      if (!tasks.some((task) => isLeased(task) && !isEnded(task.status.state))) continue
      const { message = '' } = status
      this.#record({ type: 'node.state', id, state: 'down', message }, nowMs)
    }
  }
}

/**
 * Converts the timestamps in reports to cluster time. Differences below `skewMsMin` are ignored.
 */
function toClusterTime(
  event: { readonly reports: readonly TaskReport[]; readonly sentAtMs?: number },
  nowMs: number,
): readonly TaskReport[] {
  const { reports, sentAtMs } = event
  const aheadMs = sentAtMs === undefined ? 0 : nowMs - sentAtMs
  if (Math.abs(aheadMs) < skewMsMin) return reports
  return reports.map(({ id, status }) => {
    const { atMs, runningSinceMs } = status
    const since = runningSinceMs === undefined ? {} : { runningSinceMs: runningSinceMs + aheadMs }
    return { id, status: { ...status, atMs: atMs + aheadMs, ...since } }
  })
}
