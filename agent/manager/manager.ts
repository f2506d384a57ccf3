// Assembles a manager from its parts: the Raft log on disk, the manager state machine, the code
// that runs that machine (manager-host.ts), and the handlers for requests from other nodes. A node
// opens a manager when the node creates a cluster, starts with readable manager keys, is unlocked,
// or is promoted.

import type { Bugs } from '../../core/base/bugs.ts'
import { defined } from '../../core/base/defined.ts'
import { equal } from '../../core/base/equal.ts'
import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { seededRandom } from '../../core/base/random.ts'
import { slowMsOf } from '../../core/dispatch/liveness.ts'
import { ManagerMachine } from '../../core/machine/manager.ts'
import { nodeOfMember } from '../../core/object/node.ts'
import type { ClusterObject } from '../../core/object/object.ts'
import { timingOf, trafficProfileLabel } from '../../core/object/traffic-profile.ts'
import { recoverState } from '../../core/raft/bootstrap.ts'
import { raftLimits } from '../../core/raft/limits.ts'
import { createRaft } from '../../core/raft/raft.ts'
import type { Raft, Restored, StopReason } from '../../core/raft/types.ts'
import type { Applied } from '../../core/store/change.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import { bootId } from '../base/boot-id.ts'
import type { Clock } from '../base/clock.ts'
import { earliestDateMs } from '../base/date-watch.ts'
import { zoneOffset } from '../base/time-zones.ts'
import type { Trust } from '../keys/trust.ts'
import type { DataKeys } from '../storage/data-key.ts'
import { realDisk } from '../storage/disk.ts'
import { openRaftStorage, type RaftStorage } from '../storage/raft-storage.ts'
import { recordStart, type Start } from '../storage/starts.ts'
import { levelsOf } from '../storage/state-directory.ts'
import { type Alerts, startAlerts } from './alerts.ts'
import { type DiskSpaceWatcher, watchDiskSpace } from './disk-space.ts'
import type { Handlers } from './handler-table.ts'
import { type HostCertificates, startHostCertificates } from './host-certificates.ts'
import { LeaderClient } from './leader-client.ts'
import { watchLeadership } from './leadership-watch.ts'
import { ManagerHost } from './manager-host.ts'
import { createNodeTags, type NodeTags } from './node-tags.ts'
import { RaftTransport } from './raft-transport.ts'
import { type Leader, type LocalWorker, SessionRouter } from './session-router.ts'
import { sessionWelcome } from './session-welcome.ts'
import { createTableUpdates, type TableUpdates } from './table-updates.ts'

export interface ManagerOptions {
  /** The state directory. */
  readonly directory: string
  readonly nodeId: NodeId
  readonly memberId: string
  readonly dataKeys: DataKeys
  /** The initial Raft state for a member that has no log yet. */
  readonly initialState: Restored | undefined
  /** If set, this member recovers the cluster as its only manager, in a new epoch. */
  readonly recovery: Recovery | undefined
  readonly peers: Peers
  readonly trust: Trust
  /** The worker that runs in this process. */
  readonly worker: LocalWorker
  /** The CPU time that this process needed to start, which shows whether the machine is slow. */
  readonly startCpuMs?: number
  readonly clock: Clock
  readonly log: Log
  readonly bugs: Bugs
  readonly onApplied: (applied: readonly Applied[]) => void
  readonly onStopped: (fate: StopReason) => void
  readonly onFatal: (error: unknown) => void
}

export interface Recovery {
  readonly epochId: string
  /** The address of this manager as host:port. */
  readonly address: string
  readonly isForced: boolean
}

/**
 * The tick length depends on the traffic profile. By default, these values give a heartbeat every
 * 200 ms and an election after 500 to 1000 ms. A slow machine waits longer.
 */
const heartbeatTicks = 2
const electionTicks = 5
const handOverMsMax = 1_000
const pollMs = 20

/**
 * Opens the log and creates the manager. Throws `damaged-data` if the log is damaged or has been
 * replaced by an older copy, because the member may then have forgotten votes and acknowledgements.
 */
export async function openManager(options: ManagerOptions): Promise<Manager> {
  const { directory, memberId, clock, log } = options
  const space = watchDiskSpace(clock)
  let raft: Raft | undefined
  let machine: ManagerMachine | undefined
  const storage = await openRaftStorage({
    disk: realDisk,
    directory: `${directory}/raft`,
    keys: options.dataKeys,
    soon: clock.soon,
    log,
    onFatal: options.onFatal,
    onSpace: space.changed,
    snapshotsInUse: () => raft?.snapshotsInUse ?? [],
    olderKept: () => machine?.view.cluster()?.spec.raft.keepOldSnapshots ?? 0,
    levels: levelsOf(realDisk, directory),
  })
  try {
    const start = await recordStart(realDisk, directory, {
      hardState: storage.restored?.hardState,
      bootId: bootId(),
    })
    const restored = await restore(storage, start, options)
    const random = seededRandom(clock.randomBytes(16))
    const slowMs = slowMsOf(options.startCpuMs ?? 0)
    const slowTicks = (): number => Math.floor(slowMs / timingOf(machine?.view.cluster()).tickMs)
    raft = createRaft(
      { id: memberId, heartbeatTicks, electionTicks, slowTicks, limits: raftLimits, random },
      restored,
    )
    const snapshot = await readObjects(storage)
    machine = new ManagerMachine({
      raft,
      random,
      zoneOffset,
      bugs: options.bugs,
      earliestMs: earliestDateMs,
      isRecoveryForced: options.recovery?.isForced ?? false,
      hasBooted: start.hasBooted && options.recovery === undefined,
      ...defined({ snapshot }),
    })
    return new Manager(options, { machine, storage, space })
  } catch (error) {
    space.stop()
    await storage.close()
    throw error
  }
}

export class Manager {
  readonly machine: ManagerMachine
  readonly storage: RaftStorage
  readonly host: ManagerHost
  readonly router: SessionRouter
  readonly leaderClient: LeaderClient
  readonly tags: NodeTags
  readonly #clock: Clock
  readonly #tableUpdates: TableUpdates
  readonly #space: DiskSpaceWatcher
  readonly #transport: RaftTransport
  readonly #certificates: HostCertificates
  readonly #alerts: Alerts

  /** Connects the manager's components. Use `openManager` to create a manager. */
  constructor(
    options: ManagerOptions,
    parts: Pick<Manager, 'machine' | 'storage'> & { readonly space: DiskSpaceWatcher },
  ) {
    const { nodeId, peers, trust, clock, log } = options
    const { machine, storage, space } = parts
    this.machine = machine
    this.storage = storage
    this.#clock = clock
    this.#space = space
    this.#transport = new RaftTransport({
      memberId: () => options.memberId,
      membership: () => machine.raft.membership,
      peers: () => peers,
      isMetered: () => machine.view.cluster()?.spec.labels[trafficProfileLabel] === 'metered',
      level: () => storage.level,
      readPiece: (snapshotId, range) => storage.readPiece(snapshotId, range),
      receive: (from, message) =>
        this.host.dispatch({ type: 'received', nowMs: clock.nowMs(), from, message }),
      clock,
      log,
    })
    const noteRole = watchLeadership(log, clock.steadyMs)
    this.host = new ManagerHost({
      machine,
      storage,
      clock,
      log,
      onFatal: options.onFatal,
      send: (outgoing) => this.#transport.send(outgoing),
      assign: (id, assignments) => this.router.assign(id, assignments),
      endSession: (id) => this.router.endSession(id),
      tell: (effect) => this.#alerts.tell(effect),
      onLeader: () => {
        noteRole(machine.raft)
        this.leaderClient.leaderChanged()
        this.router.leaderChanged()
      },
      onStopped: options.onStopped,
    })
    this.host.watch(options.onApplied)
    this.tags = createNodeTags(machine.view)
    this.host.watch(this.tags.follow)
    this.#tableUpdates = createTableUpdates(trust)
    const leader = (): Leader => leaderOf(machine)
    this.router = new SessionRouter({
      ownId: nodeId,
      peers,
      leader,
      clock,
      log,
      local: options.worker,
      isManager: (id) => trust.member(id)?.keys.manager !== undefined,
      isKnown: (id) => machine.view.get('node', id) !== undefined,
      statusOf: (id) => machine.view.get('node', id)?.status,
      isQuorate: () => machine.isQuorate,
      slotAtMs: () =>
        machine.raft.membership.members.length > 1 ? this.host.phaseMs(heartbeatTicks) : undefined,
      dispatch: (event) => this.host.dispatch(event),
      ...sessionWelcome({ nodeId, trust, machine, peers, clock, tables: this.#tableUpdates }),
    })
    // Nodes compute the duration of their lease and the lifetime of their keys from cluster
    // settings. A node receives these settings only when it opens a session, so all sessions must
    // be reopened when the settings change.
    this.host.watch((applied) => {
      if (changesWelcome(applied)) this.router.leaderChanged()
    })
    this.leaderClient = new LeaderClient({
      host: this.host,
      leader,
      clock,
      peers,
      slowMs: slowMsOf(options.startCpuMs ?? 0),
      electionMs: () => machine.raft.electionTicks * timingOf(machine.view.cluster()).tickMs,
      reachable: () => {
        const { members } = machine.raft.membership
        return members.map(({ id }) => id).filter((id) => machine.isReachable(id))
      },
    })
    this.#certificates = startHostCertificates({
      nodeId,
      host: this.host,
      leaderClient: this.leaderClient,
      clock,
      log,
      isDiskFull: space.isFull,
      bugs: options.bugs,
    })
    this.#alerts = startAlerts({ machine, host: this.host, clock, log, bugs: options.bugs })
    space.follow(storage, (isFull) => this.#followSpace(isFull, options))
  }

  /** The handlers for the messages and requests that other nodes send to a manager. */
  get handlers(): Handlers {
    const [router, client, transport] = [this.router, this.leaderClient, this.#transport]
    return {
      requests: {
        ...router.handlers.requests,
        ...client.handlers.requests,
        ...transport.handlers.requests,
      },
      messages: { ...router.handlers.messages, ...transport.handlers.messages },
    }
  }

  /**
   * Transfers leadership if this manager is the leader and another voter exists. Waits at most one
   * second.
   */
  async handOver(): Promise<void> {
    const { raft } = this.machine
    const others = raft.membership.members.filter(({ id, isVoter }) => isVoter && id !== raft.id)
    if (raft.role !== 'leader' || others.length === 0) return
    const clock = this.#clock
    const deadlineMs = clock.steadyMs() + handOverMsMax
    this.host.dispatch({ type: 'transferRequested', nowMs: clock.nowMs() })
    while (raft.role === 'leader' && clock.steadyMs() < deadlineMs) await clock.sleep(pollMs)
  }

  /** Must be called when the last connection to a node has closed. */
  peerDown(nodeId: NodeId): void {
    this.router.detach(nodeId)
    for (const { id } of this.machine.raft.membership.members) {
      if (nodeOfMember(id) !== nodeId) continue
      this.host.dispatch({ type: 'unreachable', nowMs: this.#clock.nowMs(), member: id })
    }
  }

  /** See `Alerts.announceStop`. */
  async announceStop(willReturn: () => Promise<boolean>): Promise<void> {
    await this.#alerts.announceStop(willReturn)
  }

  async close(): Promise<void> {
    this.#certificates.close()
    this.#alerts.close()
    this.leaderClient.close()
    this.#tableUpdates.close()
    this.#space.stop()
    this.#transport.close()
    this.host.close()
    await this.storage.close()
  }

  #followSpace(
    isFull: boolean,
    { directory, log }: Pick<ManagerOptions, 'directory' | 'log'>,
  ): void {
    const remedy = 'free some space, or repair a read-only disk; the agent retries every second'
    if (isFull) log('error', 'disk.full', { folder: directory, remedy })
    else log('info', 'disk.has-room', { folder: directory })
    this.host.dispatch({ type: isFull ? 'diskFull' : 'diskFreed', nowMs: this.#clock.nowMs() })
  }
}

/** Reports whether the changes affect the settings that nodes receive when they open a session. */
function changesWelcome(applied: readonly Applied[]): boolean {
  const periods = (object: ClusterObject | undefined): readonly number[] =>
    object?.kind === 'cluster'
      ? [object.spec.dispatcher.heartbeatPeriodNs, object.spec.ca.nodeCertExpiryNs]
      : []
  return applied.some(
    ({ before, after }) => before !== undefined && !equal(periods(before), periods(after)),
  )
}

function leaderOf(machine: ManagerMachine): Leader {
  if (machine.isReady) return { type: 'self' }
  const { leaderId, id } = machine.raft
  if (leaderId === undefined || leaderId === id) return { type: 'none' }
  return { type: 'other', nodeId: nodeOfMember(leaderId) }
}

async function restore(
  storage: RaftStorage,
  start: Start,
  options: ManagerOptions,
): Promise<Restored> {
  const { restored } = storage
  if (start.rewound !== undefined) {
    throw new CodedError(
      'damaged-data',
      `${options.directory}: ${start.rewound}; the disk holds an older state than this node had before, so the node may have forgotten votes that it cast; remove the node from the cluster and join it again`,
      { detail: { hasOwnRemedy: true } },
    )
  }
  const { initialState, recovery } = options
  if (restored !== undefined) {
    if (recovery === undefined) return restored
    const { epochId, address } = recovery
    const recovered = recoverState(restored, { id: options.memberId, address, epochId })
    await storage.begin(recovered)
    return recovered
  }
  if (initialState === undefined) {
    throw new CodedError(
      'damaged-data',
      `${options.directory}/raft: the Raft log of this manager is missing`,
    )
  }
  await storage.begin(initialState)
  return initialState
}

/**
 * Opens the Raft log of a manager that is not running. The caller can write to the log and then
 * close it.
 */
export function openIdleLog(
  directory: string,
  keys: DataKeys,
  { soon }: Pick<Clock, 'soon'>,
): Promise<RaftStorage> {
  return openRaftStorage({
    disk: realDisk,
    directory: `${directory}/raft`,
    keys,
    soon,
    log: () => undefined,
    onFatal: () => undefined,
    onSpace: () => undefined,
    snapshotsInUse: () => [],
    levels: levelsOf(realDisk, directory),
  })
}

/**
 * Writes the initial Raft log of a new manager, replacing the log of any earlier attempt. Call this
 * before the identity file marks the node as a manager. Otherwise the manager could start without a
 * log. It would then assume that its log was lost, and would never vote. Throws `disk-full`.
 */
export async function beginLog(
  initialState: Restored,
  { directory, dataKeys, clock }: Pick<ManagerOptions, 'directory' | 'dataKeys' | 'clock'>,
): Promise<void> {
  await realDisk.remove(`${directory}/raft`)
  const storage = await openIdleLog(directory, dataKeys, clock)
  try {
    await storage.begin(initialState)
  } finally {
    await storage.close()
  }
}

async function readObjects(
  storage: RaftStorage,
): Promise<{ index: number; objects: readonly ClusterObject[] } | undefined> {
  const snapshot = storage.restored?.snapshot
  if (snapshot === undefined) return undefined
  const objects: ClusterObject[] = []
  for await (const value of storage.readSnapshot(snapshot.id)) objects.push(value as ClusterObject)
  return { index: snapshot.index, objects }
}
