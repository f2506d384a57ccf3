// Assembles this machine's cluster node from its components. A node is always a worker. It also
// runs as a manager if it has the manager role and its keys are unlocked.
//
//   manager <-> raft storage                 worker <-> executor, published ports
//     ^   session router <----- session client -----^
//     |      ^    (own manager, or any other)       |
//     '------+------ peers: one port, all nodes ----'

import type { Duplex } from 'node:stream'
import { present } from '../../core/base/assert.ts'
import { incidentMs } from '../../core/base/bugs.ts'
import { defined } from '../../core/base/defined.ts'
import { equal } from '../../core/base/equal.ts'
import { CodedError, hasCode, reasonOf } from '../../core/base/error.ts'
import type { NodeId, TaskId } from '../../core/base/id.ts'
import { shellWord } from '../../core/base/shell-word.ts'
import type { Command, CommandAnswer } from '../../core/command/command.ts'
import { nonVoterIdsOf } from '../../core/dispatch/members.ts'
import type { OverlayState } from '../../core/dispatch/overlay.ts'
import type { Labels } from '../../core/object/meta.ts'
import type {
  FoundPath,
  MachineState,
  ManagerStatus,
  NodeDescription,
} from '../../core/object/node.ts'
import type { LeaderTime } from '../../core/object/node-clock.ts'
import type { Task } from '../../core/object/task.ts'
import { heartbeatMsOf } from '../../core/object/traffic-profile.ts'
import { isVoter } from '../../core/raft/membership.ts'
import type { Restored } from '../../core/raft/types.ts'
import type { Reconnect } from '../../core/spec/cluster-json.ts'
import type { View } from '../../core/store/view.ts'
import type { Voting } from '../../core/store/voters.ts'
import type { IsStale } from '../../net/cluster/open-connections.ts'
import { createPeers, type Peers } from '../../net/cluster/peers.ts'
import { isForDataPlane } from '../../net/overlay/adopt-stream.ts'
import type { CertificateRole } from '../../net/secure/certificate.ts'
import type { Identity } from '../../net/secure/handshake.ts'
import type { SessionOpen } from '../../net/wire/session-messages.ts'
import { createKeyService } from '../access/key-service.ts'
import { levelFeatures, version } from '../base/version.ts'
import type { NamedVolumes } from '../containers/executor.ts'
import type { TaskControl } from '../containers/task-control.ts'
import { labelsCharactersMax, withManagers } from '../keys/address-notes.ts'
import { eraseState, type NodeIdentity } from '../keys/identity.ts'
import { KeyRotation } from '../keys/key-rotation.ts'
import type { ManagerKeys } from '../keys/manager-keys.ts'
import { NodeCertificates } from '../keys/node-certificates.ts'
import { createTrust, type Trust } from '../keys/trust.ts'
import { certificateHandlers, createCertificateService } from '../manager/certificate-service.ts'
import { addHandlers, type HandlerTable } from '../manager/handler-table.ts'
import { createJoinService } from '../manager/join-service.ts'
import type { Manager } from '../manager/manager.ts'
import { ManagerLifecycle, type ManagerStart } from '../manager/manager-lifecycle.ts'
import { createMemberTablePublisher, type MemberTablePublisher } from '../manager/member-table.ts'
import { createNameService, type NameService } from '../manager/name-service.ts'
import { createStatusService, type StatusService } from '../manager/status-service.ts'
import type { StandaloneContainers } from '../network/standalone-containers.ts'
import type { TaskLog } from '../peers/log-merge.ts'
import type { LogRequest } from '../peers/node-logs.ts'
import type { PortReports } from '../peers/port-reports.ts'
import { LazyUsage } from '../usage/lazy-usage.ts'
import { announceRestart } from '../worker/restart-announcement.ts'
import { SessionClient } from '../worker/session-client.ts'
import { AddressFollower } from './address-follower.ts'
import type { BackupParts } from './backup.ts'
import { CloneWatch } from './clone-watch.ts'
import { EpochExchange } from './epoch-exchange.ts'
import { freeVolume } from './free-volume.ts'
import { HttpsPath } from './https-path.ts'
import { createLeaderJobs, type LeaderJobs } from './leader-jobs.ts'
import { createLostNodeCaller, isMissingNode, type LostNodeCaller } from './lost-nodes.ts'
import { ManagerRecovery, type RecoverRequest } from './manager-recovery.ts'
import { ManagerSearch } from './manager-search.ts'
import { Membership } from './membership.ts'
import { newManagers } from './new-managers.ts'
import type { Described } from './node-description.ts'
import type { NodeOptions, NodeParts } from './node-options.ts'
import { createUpgradeParts, type UpgradeParts } from './node-upgrade-parts.ts'
import type { NodeStorage } from './node-volumes.ts'
import { NodeWorker } from './node-worker.ts'
import { PeerAddresses } from './peer-addresses.ts'
import { PeerServices } from './peer-services.ts'
import { reconnect } from './reconnect.ts'
import type { Reconnection, RecoveryPlan } from './requests.ts'
import { createServiceImages, type ServiceImages } from './service-images.ts'
import { swarmTexts } from './swarm-texts.ts'
import { createTableCatchUp, type TableCatchUp } from './table-catch-up.ts'
import { TrustRepair, type UntrustedNode } from './trust-repair.ts'
import { createWebUi } from './web-ui.ts'

type ManagerRoutes = Pick<NodeDescription, 'outsideAddresses' | 'isTunneled'>

const pollMs = 50
/**
 * How long a request to enable autolock waits for the manager key to be rotated. After this time,
 * the request returns even if the rotation is unfinished.
 */
const keyChangeMsMax = 5_000

export class ClusterNode {
  readonly jobs: LeaderJobs
  readonly trust: Trust
  /** The resource usage of this node, its tasks and the other nodes. */
  readonly usage: LazyUsage
  /** Asks the leader or this node's manager on behalf of `agent status`. */
  readonly status: StatusService
  readonly names: NameService
  readonly #options: NodeOptions
  readonly #parts: NodeParts
  readonly #incarnation: string
  /** The handlers for messages and requests from other nodes. */
  readonly #handlers: HandlerTable = { messages: {}, requests: {}, streams: {} }
  readonly #peers: Peers
  readonly #https: HttpsPath
  readonly #addresses: PeerAddresses
  readonly #services: PeerServices
  readonly #worker: NodeWorker
  readonly #session: SessionClient
  readonly #certificates: NodeCertificates
  readonly #rotation: KeyRotation
  readonly #memberTable: MemberTablePublisher
  readonly #tableCatchUp: TableCatchUp
  readonly #trustRepair: TrustRepair
  readonly #epochs: EpochExchange
  readonly #clones: CloneWatch
  readonly #lifecycle: ManagerLifecycle
  readonly #membership: Membership
  #heartbeatMs = 0
  #sessionFailure: string | undefined
  /** How the last request for a session has described the way to the managers. */
  #reportedRoutes: ManagerRoutes = {}
  readonly #recovery: ManagerRecovery
  readonly #lostNodes: LostNodeCaller
  readonly #serviceImages: ServiceImages
  readonly #closing = new AbortController()
  readonly #ownAddresses: AddressFollower
  readonly #search: ManagerSearch
  readonly #upgrades: UpgradeParts

  /**
   * The components refer to each other through callbacks, because a component often needs another
   * component that is created later.
   */
  constructor(options: NodeOptions, parts: NodeParts) {
    const { stateDirectory, socketPath, images, clock, log } = options
    const { identity, nodeKeys } = parts
    const ownId = identity.nodeId
    this.#options = options
    this.#parts = parts
    this.#incarnation = Buffer.from(clock.randomBytes(16)).toString('hex')
    this.#trustRepair = new TrustRepair({
      submit: async (command) => this.submit(command),
      cutOffMs: () => this.#session.cutOffMs,
      redial: () => this.#peers.redial(),
      disconnect: (id) => this.#peers.disconnect(id),
      clock,
      log,
      onFatal: options.onFatal,
    })
    this.trust = createTrust([identity.clusterKey, ...identity.formerKeys], identity.successions, {
      view: () => this.#manager?.machine.view,
      listener: this.#trustRepair,
    })
    this.trust.watch(() => this.#membership.followTable())
    const { trust } = this
    this.#certificates = new NodeCertificates({
      stateDirectory,
      identity,
      trust,
      nodeKeys,
      clock,
      log,
      machine: () => this.#manager?.machine,
      renewSession: () => this.#session.renew(),
    })
    this.#memberTable = createMemberTablePublisher({
      stateDirectory,
      trust,
      manager: () => this.#manager,
      clock,
      log,
    })
    this.#peers = this.#createPeers()
    this.#https = new HttpsPath({
      ownId,
      trust,
      peers: this.#peers,
      streams: () => this.#services.streams,
      search: () => this.#search,
      saved: identity.addressNotes,
      adoptOverlay: (socket) => this.#worker.networks.adoptTcp(socket, new Uint8Array(0)),
      onChange: () => {
        this.#addresses.followManagers()
        this.#followManagerAddresses()
      },
      clock,
      log,
      signal: this.#closing.signal,
    })
    this.#addresses = new PeerAddresses({
      ownId,
      https: this.#https,
      trust,
      peers: this.#peers,
      dropConnections: (isStale) => this.#dropConnections(isStale),
      saved: identity.addressNotes?.managers,
      onChange: () => this.#followManagerAddresses(),
    })
    this.#ownAddresses = this.#createAddressFollower()
    this.#search = this.#createSearch()
    this.#services = new PeerServices({
      ownId,
      peers: this.#peers,
      trust,
      images,
      socketPath,
      clock,
      log,
      isManager: () => this.isManager,
      leaderClient: () => this.#manager?.leaderClient,
      executor: () => this.#worker,
      traffic: options.traffic,
      listenPort: () => this.#ownAddresses.listenPort,
    })
    this.usage = this.#createUsage()
    const machine = (): MachineState => this.#ownAddresses.withFindings(options.machine())
    const workerOptions = { ...options, machine }
    this.#worker = new NodeWorker(workerOptions, {
      usage: this.usage,
      nodeKeys,
      identity: () => this.identity,
      services: this.#services,
      listenPort: () => this.#ownAddresses.listenPort,
      serveWebUi: createWebUi(options, { node: this, signal: this.#closing.signal }),
      serveNodes: (stream) => this.#https.serve(stream),
      isLocking: () => this.#lifecycle.isLocking,
      obstacle: () => (this.#clones.isCopy ? 'it is a clone of another node' : undefined),
      isLocked: () => this.isLocked,
      cluster: () => ({
        nodeCount: trust.table()?.rows.length ?? 1,
        heartbeatMs: this.#heartbeatMs,
      }),
      onChange: () => this.#session.renew(),
      onReport: (reports, volumes) => this.#session.report(reports, volumes),
      onMeshNodes: (nodes) => this.#addresses.setNodes(nodes),
      locate: (node) => this.#addresses.locate(node),
    })
    this.#tableCatchUp = this.#createTableCatchUp()
    this.#epochs = this.#createEpochExchange()
    this.#clones = this.#createCloneWatch()
    this.#session = this.#createSession()
    this.#upgrades = createUpgradeParts(options, {
      ownId,
      trust,
      peers: this.#peers,
      session: this.#session,
      worker: this.#worker,
      view: () => this.#manager?.machine.view,
      hasManagerKeys: () => this.#managerKeys !== undefined,
      isLocked: () => this.isLocked,
      trouble: () => this.trouble,
    })
    this.jobs = createLeaderJobs(options, {
      nodeId: ownId,
      manager: () => this.#manager,
      openedManager: () => this.#openedManager(),
      copyState: () => this.#copyState(),
      directories: () => this.storage.directories(),
      signal: this.#closing.signal,
    })
    this.#lifecycle = this.#createLifecycle()
    this.#rotation = this.#createRotation()
    this.#membership = this.#createMembership()
    this.#recovery = this.#createRecovery()
    this.#lostNodes = createLostNodeCaller({
      ownId,
      streams: this.#services.streams,
      clock,
      machine: () => this.#manager?.machine,
    })
    this.#serviceImages = createServiceImages({
      images,
      neighbors: this.#services.images,
      clock,
      log,
      isManager: () => this.#managerKeys !== undefined,
      view: () => this.#manager?.machine.view,
    })
    this.status = createStatusService({
      ownId,
      peers: this.#peers,
      clock,
      machine: () => this.#manager?.machine,
      gateway: () => this.#session.gateway,
      judge: options.judgeCluster,
    })
    this.names = createNameService({
      peers: this.#peers,
      clock,
      view: () => this.#manager?.machine.view,
      gateway: () => this.#session.gateway,
    })
    addHandlers(this.#handlers, [
      this.status.handlers,
      this.names.handlers,
      certificateHandlers(() => this.#openedManager(), { clock }),
      this.#session.handlers,
      this.#tableCatchUp.handlers,
      this.#epochs.handlers,
      this.#peers.handlers,
      this.#https.handlers,
      { streams: this.usage.streams },
      this.storage.handlers,
      ...this.#services.nodeHandlers(),
    ])
  }

  get identity(): NodeIdentity {
    return this.#certificates.identity
  }

  /** The store for the executables of an upgrade. */
  get agentFiles(): UpgradeParts['files'] {
    return this.#upgrades.files
  }

  get taskControl(): TaskControl {
    return this.#worker.host
  }

  /** Copies, moves and backs up this node's volumes. */
  get volumes(): NamedVolumes {
    return this.#worker.executor.volumes
  }

  get storage(): NodeStorage {
    return this.#worker.storage
  }

  /** Collects statistics of published ports from all nodes. */
  get ports(): PortReports {
    return this.#services.ports
  }

  /** Manages standalone containers on overlay networks. */
  get standalone(): StandaloneContainers {
    return this.#worker.standalone
  }

  /** The host names that this node cannot serve over HTTPS because it lacks their private keys. */
  get namesWithoutKey(): readonly string[] {
    return this.#worker.host.namesWithoutKey()
  }

  /** The state of the overlay networks that this node is attached to. */
  get overlay(): OverlayState {
    return this.#worker.overlay
  }

  get isManager(): boolean {
    return this.#manager !== undefined
  }

  /** The node's role among several managers. A worker or a single manager has none. */
  get quorumRole(): 'leader' | 'follower' | 'none' {
    const raft = this.#manager?.machine.raft
    if (raft === undefined || raft.membership.members.length === 1) return 'none'
    return raft.role === 'leader' ? 'leader' : 'follower'
  }

  /** The unlock key, if this node is an unlocked manager with autolock. */
  get unlockKey(): Uint8Array | undefined {
    return this.#managerKeys?.unlockKey
  }

  get isLocked(): boolean {
    return this.#lifecycle.isLocked && !this.#clones.isCopy
  }

  /** The problem that keeps this node from performing its role, if any. */
  get trouble(): string | undefined {
    return this.#membership.trouble ?? this.#trustRepair.trouble
  }

  /** The reason why this node has no session, or undefined if it has one. */
  get disconnection(): string | undefined {
    if (this.#session.isOpen) return undefined
    const isDescribed = this.#worker.description.peek() !== undefined
    const failure = isDescribed ? this.#sessionFailure : 'the container engine does not respond'
    return this.trouble ?? failure ?? 'no manager has responded'
  }

  /** The nodes that have recently failed to authenticate with this manager. */
  get untrustedNodes(): readonly UntrustedNode[] {
    return this.#trustRepair.untrustedNodes()
  }

  /** Reports whether a node is connected with its worker key. */
  usesWorkerKey(id: NodeId): boolean {
    return this.#peers.peer(id)?.certificate.role === 'worker'
  }

  /**
   * Starts the worker. Also starts the manager, unless the manager is locked. `initialState` is the
   * Raft state of a new manager.
   */
  async open(initialState?: Restored): Promise<void> {
    await this.#ownAddresses.start()
    this.#search.start()
    await this.#worker.open({ isLocked: this.isLocked })
    await this.#clones.open()
    this.#lostNodes.start()
    this.#serviceImages.start()
    if (!this.#clones.isCopy) await this.#recovery.start(initialState)
    await this.#ownAddresses.listen().catch((error: unknown) => {
      // A worker can run without listening, because other nodes can reach it through a manager.
      this.#options.log('warn', 'peers.not-listening', { reason: reasonOf(error) })
    })
    this.#worker.description.engineFound()
    this.#upgrades.start()
    this.#session.start()
    this.#search.visitContacts()
  }

  /**
   * Decrypts the manager's keys and starts the manager. Throws `bad-request` with Swarm's message if
   * the key is wrong.
   */
  unlock(key: Uint8Array): Promise<void> {
    return this.#recovery.unlock(key)
  }

  /**
   * Submits a command and resolves when it is committed. Throws an error with the code `locked`, `not-a-manager`, `no-leader` or
   * the command's own error.
   */
  submit(command: Command): Promise<CommandAnswer> {
    return this.#openedManager().leaderClient.submit(command)
  }

  /**
   * Returns a view with everything committed before this call. Throws an error with the code `locked`, `not-a-manager` or
   * `no-leader`.
   */
  read(): Promise<View> {
    return this.#openedManager().leaderClient.read()
  }

  /**
   * Returns this manager's local view without contacting the leader. Throws an error with the code `locked` or
   * `not-a-manager`.
   */
  stale(): { readonly view: View; readonly ageMs: number } {
    return this.#openedManager().leaderClient.stale()
  }

  /**
   * Returns the time in the cluster. Throws an error with the code `locked` or `not-a-manager`.
   */
  leaderTime(): LeaderTime {
    return this.#openedManager().leaderClient.leaderTime()
  }

  /** Returns this node's own status without contacting a manager. */
  own(): Partial<Described> & {
    readonly tasks: readonly Task[]
    readonly cutOffMs: number | undefined
    readonly httpsRoutes: readonly string[]
  } {
    const { description, host } = this.#worker
    const [{ cutOffMs }, httpsRoutes] = [this.#session, this.#https.routes]
    return { ...description.peek(), tasks: host.tasks(), cutOffMs, httpsRoutes }
  }

  /** Streams the logs of tasks on any node. Throws an error with the code `locked` or `not-a-manager`. */
  readLogs(
    tasks: readonly TaskId[],
    request: Pick<LogRequest, 'log' | 'signal' | 'onMissed'>,
  ): AsyncIterable<readonly TaskLog[]> {
    const { machine } = this.#openedManager()
    return this.#services.readLogs(tasks, request, () => machine.view)
  }

  /** Reports what exists at the given paths of this machine. */
  checkPaths(paths: readonly string[]): Promise<readonly FoundPath[]> {
    return this.#worker.paths.check(paths)
  }

  /** Opens a connection to another node's API. Throws an error with the code `locked`, `not-a-manager` or `unavailable`. */
  openApi(nodeId: NodeId, signal: AbortSignal): Promise<Duplex> {
    this.#openedManager()
    return this.#services.openApi(nodeId, signal)
  }

  /** Opens a connection to a node's host. Throws like `openApi`. */
  openHost(...request: Parameters<PeerServices['openHost']>): Promise<Duplex> {
    this.#openedManager()
    return this.#services.openHost(...request)
  }

  /**
   * Returns functions that restore kernel settings after other programs have removed them. Each
   * function returns the names of the settings that it restored.
   */
  repairers(): readonly (() => readonly string[])[] {
    return this.#worker.repairers()
  }

  /**
   * Records that the user has removed these local volumes. Tasks are then allowed to create empty
   * volumes with the same names. Throws `disk-full`.
   */
  async giveUpVolumes(names: readonly string[]): Promise<void> {
    // Removing the files that have replaced the data must not delete the copies of that data.
    const intact = names.filter((name) => this.volumes.data.records.get(name)?.loss === undefined)
    await this.volumes.forget(names)
    for (const name of intact) {
      try {
        await this.#services.volumeRemovals.remove(name)
      } catch (error) {
        // These errors usually mean that no task has ever used the volume.
        if (hasCode(error, 'not-found', 'conflict')) continue
        const fields = { volumes: names.join(' '), reason: reasonOf(error) }
        this.#options.log('info', 'volume.removal-unheard', fields)
        return
      }
    }
  }

  async freeVolume(name: string, signal: AbortSignal): Promise<void> {
    await freeVolume(this.#worker, name, signal)
  }

  /** Calls all nodes now, because they do not know this manager's address after a restore. */
  callLostNodes(): void {
    this.#lostNodes.callEveryone()
  }

  /** Adds the problems with this node's addresses and CDI devices to its machine's findings. */
  withFindings(state: MachineState): MachineState {
    return this.#worker.description.hardware.withFindings(this.#ownAddresses.withFindings(state))
  }

  /** Throws `conflict` with the remedy if this machine is a copy, which no manager would accept. */
  checkNotCopy(): void {
    if (this.#clones.isCopy) throw new CodedError('conflict', present(this.trouble, 'the reason'))
  }

  /** Tells this node where its managers are. Throws `bad-request` or `conflict`. */
  async reconnect(request: Reconnect): Promise<Reconnection> {
    this.checkNotCopy()
    return reconnect(request, {
      https: this.#https,
      identity: () => this.identity,
      changeIdentity: (change) => this.#changeIdentity(change),
      search: this.#search,
      trust: this.trust,
      isConnected: () => this.#isConnected(),
      isLocked: () => this.isLocked,
      clock: this.#options.clock,
    })
  }

  /** Returns the remote address of the connection to a node, if there is a connection. */
  peerHost(id: NodeId): string | undefined {
    return this.#peers.peer(id)?.host
  }

  voting(): Voting {
    const machine = this.#manager?.machine
    return machine ? { nonVoterIds: nonVoterIdsOf(machine.view, machine.raft.membership) } : {}
  }

  managerStatus(id: NodeId): ManagerStatus | undefined {
    return this.#lifecycle.statusOf(id)
  }

  /**
   * Applies the cluster's autolock setting to this manager's files. Resolves after the files have
   * been updated and every key that was stored unencrypted has been rotated. Throws `disk-full`.
   */
  async followLock(): Promise<void> {
    await this.#lifecycle.followLock()
    const { clock } = this.#options
    const deadlineMs = clock.steadyMs() + keyChangeMsMax
    // The wait has a time limit, because the rotation cannot finish without a quorum. After the
    // limit, the rotation continues in the background.
    while (this.#managerKeys?.isExposed === true && clock.steadyMs() < deadlineMs) {
      await clock.sleep(pollMs)
    }
  }

  /**
   * Recovers from a loss of quorum by making this node the only manager of a new epoch. The node
   * keeps its whole log. Throws an error with the code `locked` or `not-a-manager`. Unless the
   * recovery is forced, throws `failed-precondition` if there is a leader.
   */
  async recover(request: RecoverRequest): Promise<RecoveryPlan> {
    return this.#recovery.recover(this.#openedManager().machine, request)
  }

  /**
   * Returns this manager's identity, keys and cluster state for a backup. Throws an error with the code `locked`,
   * `not-a-manager` or `no-leader`.
   */
  async backup(): Promise<BackupParts> {
    const { leaderClient } = this.#openedManager()
    await leaderClient.read()
    // Record the backup in the cluster state before copying that state, so that a restored cluster
    // knows about the backup. The leader rejects this command if it runs an older version or its
    // disk is full. The backup continues in that case.
    await leaderClient.submit({ type: 'cluster.backedUp' }).catch((error: unknown) => {
      this.#options.log('info', 'backup.not-noted', { reason: reasonOf(error) })
    })
    return this.#copyState()
  }

  #copyState(): BackupParts {
    const { head: snapshot, objects } = this.#openedManager().machine.copy()
    return {
      madeAtMs: this.#options.clock.nowMs(),
      identity: this.identity,
      nodeKeys: this.#parts.nodeKeys.keys,
      managerKeys: present(this.#managerKeys, 'the keys of the manager').keys,
      snapshot,
      objects,
    }
  }

  /**
   * Waits until the session is open. On a manager, also waits until the Raft log is up to date.
   * Returns false on timeout.
   */
  async ready(timeoutMs: number): Promise<boolean> {
    const { clock } = this.#options
    const deadlineMs = clock.steadyMs() + timeoutMs
    const isReady = (): boolean =>
      this.#session.isOpen && (this.#managerKeys === undefined || this.#lifecycle.isCaughtUp)
    while (!isReady() && clock.steadyMs() < deadlineMs) await clock.sleep(pollMs)
    return isReady()
  }

  /**
   * Tells the managers that the agent is restarting, so that they keep this node's tasks for a
   * while. Returns within a few seconds, even if no manager responds. Call `close` afterwards.
   */
  async announceRestart(): Promise<void> {
    const { clock, log } = this.#options
    const isAlone = (this.trust.table()?.rows.length ?? 0) < 2
    if (isAlone || (this.trouble !== undefined && !this.#session.isOpen)) return
    const { gateway } = this.#session
    const others = this.trust.managers().flatMap(({ id }) => (id === gateway ? [] : [id]))
    this.#session.close()
    const sentAtMs = clock.bootMs()
    const isRecorded = await announceRestart({
      ownId: this.identity.nodeId,
      incarnation: this.#incarnation,
      managers: gateway === undefined ? others : [gateway, ...others],
      router: this.#manager?.router,
      peers: this.#peers,
      clock,
      log,
    })
    if (isRecorded) await this.#worker.lease.extendForRestart(sentAtMs)
  }

  /** Sends an alert if this node is the only manager, unless its agent will return automatically. */
  async announceStop(willReturn: () => Promise<boolean>): Promise<void> {
    await this.#manager?.announceStop(willReturn)
  }

  /**
   * Stops the node and leaves containers running. A leader first transfers leadership to another
   * manager.
   */
  async close(): Promise<void> {
    await this.#manager?.handOver()
    this.#closing.abort(new CodedError('unavailable', 'the agent is stopping'))
    this.#session.close()
    this.#rotation.close()
    this.#certificates.close()
    this.#memberTable.close()
    this.#lostNodes.close()
    this.#search.close()
    await this.#ownAddresses.close()
    this.#epochs.close()
    this.#serviceImages.close()
    this.usage.close()
    await this.#upgrades.close()
    await Promise.all([this.#worker.close(), this.#manager?.close(), this.#clones.close()])
    await this.#peers.close()
    await this.#worker.executor.close()
  }

  /**
   * Handles a machine shutdown. Containers are stopped before the managers are notified. The
   * managers start replacement tasks immediately, and the old and new tasks must not write to the
   * same storage at once. Never throws. Call `close` afterwards.
   */
  async shutDown(signal: AbortSignal): Promise<void> {
    const { log } = this.#options
    await this.#worker.stopAll(signal)
    const isAlone = (this.trust.table()?.rows.length ?? 0) < 2
    if (isAlone || this.trouble !== undefined) return
    await this.#session.leave({ isShutDown: true }).catch((error: unknown) => {
      log('warn', 'leave.unheard', { error: reasonOf(error) })
    })
  }

  /**
   * Leaves the cluster by removing the task containers, notifying the managers, stopping the node
   * and erasing its state.
   */
  async leave(): Promise<void> {
    const { images, log, stateDirectory } = this.#options
    this.#membership.leave()
    // Remove the containers before notifying the managers, because the managers then start
    // replacement tasks immediately.
    await this.#worker.removeContainers()
    if (this.trouble === undefined) {
      try {
        await this.#session.leave()
        this.#session.close()
        await this.#lifecycle.resign()
      } catch (error) {
        log('warn', 'leave.unheard', { error: reasonOf(error) })
      }
    }
    await this.#manager?.handOver()
    await this.#worker.networks.erase()
    await this.close()
    await this.#worker.erase()
    await images.keep(new Set()).catch(() => undefined)
    await eraseState(stateDirectory)
  }

  get #manager(): Manager | undefined {
    return this.#lifecycle.manager
  }

  get #managerKeys(): ManagerKeys | undefined {
    return this.#lifecycle.keys
  }

  /** Returns the running manager. Throws an error with the code `locked` or `not-a-manager`. */
  #openedManager(): Manager {
    if (this.isLocked) throw new CodedError('locked', swarmTexts.isLocked)
    if (this.#manager !== undefined) return this.#manager
    if (this.trouble !== undefined) throw new CodedError('not-a-manager', this.trouble)
    const isComing = this.#managerKeys !== undefined
    throw new CodedError('not-a-manager', isComing ? swarmTexts.isPreparing : swarmTexts.isWorker)
  }

  #createPeers(): Peers {
    const { clock, log, bugs, onFatal } = this.#options
    const joins = createJoinService({
      manager: () => this.#openedManager(),
      leaderClient: () => this.#manager?.leaderClient,
      peers: { probe: (address, timeoutMs) => this.#peers.probe(address, timeoutMs) },
      clock,
      log,
    })
    const keys = createKeyService({ node: this, serveScoped: this.#options.serveScoped, clock })
    return createPeers({
      identity: () => this.#channelIdentity(),
      trust: this.trust,
      admitGuest: joins.admitGuest,
      others: {
        isTheirs: isForDataPlane,
        take: (socket, head) => this.#worker.networks.adoptTcp(socket, head),
      },
      handlers: { ...this.#handlers, guests: joins.handlers, keys },
      onPortsConnection: (connection) => this.#services.tunnels.adopt(connection),
      agentVersion: version,
      features: levelFeatures,
      isMetered: () => this.#heartbeatMs >= heartbeatMsOf.metered,
      clock,
      log,
      clones: {
        key: () => this.#channelRole(),
        onCopy: (host) => this.#clones.noteCopy(host),
        onOriginal: (host) => this.#clones.noteOriginal(host),
        onRumor: (host) => this.#clones.checkRumor(host),
      },
      onKeyRefused: (id, address) => this.#epochs.start(id, address),
      onDialed: (id, address, ip) => this.#addresses.noteDialed(id, address, ip),
      onPeerUp: () => this.#clones.noteAdmission(),
      onPeerDown: (id, error) => {
        this.#session.peerDown(id, error)
        this.#manager?.peerDown(id)
      },
      onFault: (error, streamKind) => {
        if (streamKind === undefined) onFatal(error)
        else bugs.report(`the ${streamKind} streams from other nodes`, error, incidentMs)
      },
    })
  }

  #createAddressFollower(): AddressFollower {
    const { configured, clock, log, onFatal } = this.#options
    return new AddressFollower({
      configured,
      peers: this.#peers,
      clock,
      log,
      onFatal,
      identity: () => this.identity,
      changeIdentity: (change) => this.#changeIdentity(change),
      dropConnections: (isStale) => this.#dropConnections(isStale),
      onChange: ({ hasMoved }) => {
        this.#session.renew()
        this.#search.followAddresses()
        if (hasMoved) this.#lostNodes.callEveryone()
      },
    })
  }

  #createSearch(): ManagerSearch {
    const { clock, log, onFatal } = this.#options
    return new ManagerSearch({
      trust: this.trust,
      peers: this.#peers,
      clock,
      log,
      onFatal,
      identity: () => this.identity,
      machine: () => this.#ownAddresses.machine,
      domainAddresses: () => [...this.#https.contacts, ...this.#https.tunnels],
      isConnected: () => this.#isConnected(),
      isMissingNode: () => isMissingNode(this.#manager?.machine),
      onOwnKeys: (address) => this.#clones.checkAddress(address),
      onFound: (nodeId, address) => this.#addresses.setFound(nodeId, address),
    })
  }

  #createUsage(): LazyUsage {
    const { diskDirectories, traffic, clock, bugs } = this.#options
    return new LazyUsage({
      ownId: this.identity.nodeId,
      streams: this.#services.streams,
      clock,
      bugs,
      hostname: () => this.#worker.description.templateNode().hostname,
      view: () => this.#manager?.machine.view,
      running: () => this.#worker.host.running(),
      ports: () => traffic.status(),
      refreshPorts: () => traffic.refresh(),
      diskDirectories,
    })
  }

  #createSession(): SessionClient {
    const { clock, log } = this.#options
    const { host, lease } = this.#worker
    return new SessionClient({
      ownId: this.identity.nodeId,
      peers: this.#peers,
      clock,
      log,
      // All managers in this node's table may have been replaced while the node was away.
      managers: () => [
        ...new Set([...this.trust.managers().map(({ id }) => id), ...newManagers(this.#peers)]),
      ],
      router: () => this.#manager?.router,
      isLearner: () => {
        const raft = this.#manager?.machine.raft
        return raft !== undefined && !isVoter(raft.membership, raft.id)
      },
      openRequest: () => this.#openRequest(),
      onWelcome: (welcome) => this.#membership.welcomed(welcome),
      onAssign: (assignments) => {
        this.#worker.assign(assignments)
        this.#upgrades.assign(assignments)
        if (assignments.outsideAddresses) this.#addresses.setShared(assignments.outsideAddresses)
        if (assignments.labels) this.#saveLabels(assignments.labels)
        if (assignments.nodeDomain !== undefined) this.#https.announce(assignments.nodeDomain)
      },
      onTable: (change) => {
        if (!this.trust.takeChange(change)) this.#session.renew()
      },
      onReached: (isReached, silentMs) => {
        host.setReached(isReached, silentMs)
        this.#worker.unreachable.setSession(isReached)
        this.#clones.noteAdmission()
      },
      onLease: (sentAtMs, heartbeatMs) => {
        this.#heartbeatMs = heartbeatMs
        lease.renew(sentAtMs, heartbeatMs)
      },
      onRefused: (manager, error, isFinal) => this.#membership.refused(manager, error, isFinal),
      onFailed: (error) => {
        this.#sessionFailure = error.message
        this.#trustRepair.sessionFailed(error)
        this.#tableCatchUp.ask()
      },
    })
  }

  #createTableCatchUp(): TableCatchUp {
    const { log, onFatal } = this.#options
    return createTableCatchUp({
      trust: this.trust,
      peers: this.#peers,
      log,
      onFatal,
      raft: () => {
        const raft = this.#manager?.machine.raft
        return raft && { epochId: raft.epoch.id, hasLeader: raft.leaderId !== undefined }
      },
    })
  }

  #createEpochExchange(): EpochExchange {
    const { clock, log, onFatal } = this.#options
    return new EpochExchange({
      trust: this.trust,
      peers: this.#peers,
      epoch: () => this.#membership.managerEpoch,
      workerIdentity: () => this.#channelIdentity('worker'),
      hasSession: () => this.#session.isOpen,
      onRecovered: (epoch) => this.#membership.superseded(epoch),
      clock,
      log,
      onFatal,
    })
  }

  #createCloneWatch(): CloneWatch {
    const { stateDirectory, clock, log, onFatal } = this.#options
    return new CloneWatch({
      stateDirectory,
      identity: () => this.identity,
      trust: this.trust,
      peers: this.#peers,
      hasSession: () => this.#session.isOpen,
      onCopy: (why) => {
        this.#session.close()
        this.#membership.copied(why)
      },
      clock,
      log,
      onFatal,
    })
  }

  #createLifecycle(): ManagerLifecycle {
    const { stateDirectory, clock, log, onFatal } = this.#options
    return new ManagerLifecycle({
      stateDirectory,
      keys: this.#parts.managerKeys,
      handlers: this.#handlers,
      peers: this.#peers,
      trust: this.trust,
      worker: this.#session,
      startCpuMs: this.#options.startCpuMs ?? 0,
      clock,
      log,
      bugs: this.#options.bugs,
      onFatal,
      identity: () => this.identity,
      managerHandlers: () => [...this.#services.managerHandlers(), this.agentFiles.managerHandlers],
      onApplied: (applied) => {
        this.#options.onApplied(applied)
        this.#memberTable.publishChanges(applied)
        this.#upgrades.follow(applied)
        this.jobs.follow(applied)
      },
      onOpened: () => this.jobs.follow(),
      onStopped: (reason) => this.#membership.managerStopped(reason),
      onSealed: () => this.#followSealing(),
      isDoubted: () => this.#membership.isRejectedAsManager,
      isClosing: () => this.#closing.signal.aborted,
    })
  }

  #createRotation(): KeyRotation {
    const { clock, log, onFatal } = this.#options
    const ownId = this.identity.nodeId
    return new KeyRotation({
      nodeKeys: this.#parts.nodeKeys,
      managerKeys: () => this.#managerKeys,
      certificates: () => this.#certificates.current,
      saveCertificates: (next) => this.#membership.change(() => this.#certificates.replace(next)),
      member: () => this.trust.member(ownId),
      service: createCertificateService({
        ownId,
        peers: this.#peers,
        clock,
        manager: () => this.#manager,
        gateway: () => this.#session.gateway,
      }),
      redial: () => this.#peers.redial(),
      clock,
      log,
      onFatal,
    })
  }

  #createMembership(): Membership {
    const { clock, log, onFatal } = this.#options
    return new Membership({
      clock,
      trust: this.trust,
      certificates: this.#certificates,
      rotation: this.#rotation,
      lifecycle: this.#lifecycle,
      peers: this.#peers,
      log,
      onFatal,
      openManager: (start) => this.#openManager(start),
      renewSession: () => this.#session.moved(),
      followConnections: () => {
        this.#memberTable.distribute()
        this.#addresses.followTable()
        this.#peers.recheck()
        this.#services.tunnels.recheck()
      },
      followLock: () => {
        this.#worker.host.setLocked(false)
        return this.#followSealing()
      },
      askEpoch: (id) => this.#epochs.start(id),
      dropTasks: () => this.#worker.dropTasks(),
      isClosing: () => this.#closing.signal.aborted,
    })
  }

  #createRecovery(): ManagerRecovery {
    const { stateDirectory, damages, clock, log } = this.#options
    return new ManagerRecovery({
      stateDirectory,
      damages,
      clock,
      log,
      lifecycle: this.#lifecycle,
      membership: this.#membership,
      certificates: this.#certificates,
      rotation: this.#rotation,
      openManager: (start) => this.#openManager(start),
      onUnlocked: () => this.#worker.host.setLocked(false),
      isExcluded: () => this.#membership.isExpelled || this.#trustRepair.trouble !== undefined,
    })
  }

  /** Returns the key to present to peers: the manager's if it is unlocked, or else the worker's. */
  #channelRole(): CertificateRole {
    const isOpen = this.identity.manager !== undefined && this.#managerKeys?.isLocked === false
    return isOpen && !this.#membership.isRejectedAsManager ? 'manager' : 'worker'
  }

  #channelIdentity(role = this.#channelRole()): Identity {
    const { clusterId, nodeId, clusterKey, successions } = this.identity
    return {
      clusterId,
      nodeId,
      clusterKey,
      successions,
      incarnation: this.#incarnation,
      tenure: this.#clones.tenure,
      ...(this.#trustRepair.trouble !== undefined && { remark: this.#remark() }),
      ...this.#rotation.inUse(role),
    }
  }

  /** The managers only show this text. They never take a label from a node. */
  #remark(): string {
    const { hostname } = this.#worker.description.templateNode()
    return `${hostname} ${this.identity.addressNotes?.labels ?? ''}`.trimEnd()
  }

  #saveLabels(own: Labels): void {
    const words = Object.entries(own).map(([key, value]) => shellWord(`${key}=${value}`))
    const labels = words.join(' ').slice(0, labelsCharactersMax)
    this.#changeIdentity((identity) =>
      (identity.addressNotes?.labels ?? '') === labels || this.#closing.signal.aborted
        ? identity
        : { ...identity, addressNotes: { ...identity.addressNotes, labels } },
    ).catch((error: unknown) => {
      this.#options.log('warn', 'node.labels-not-saved', { reason: reasonOf(error) })
    })
  }

  /**
   * Builds the request that opens a session. Returns undefined until the executor has responded.
   */
  #openRequest(): Omit<SessionOpen, 'session' | 'sentAtMs'> | undefined {
    const described = this.#worker.description.describe()
    if (described === undefined) return undefined
    this.#worker.lease.endRestart()
    const { fault } = described
    const { ids } = this.#worker.unreachable
    const { secondWriters } = this.#worker.host
    this.#reportedRoutes = this.#managerRoutes()
    const description = {
      ...described.description,
      ...this.#reportedRoutes,
      ...(ids.length > 0 && { unreachableNodes: ids }),
      ...(secondWriters.length > 0 && { secondWriters }),
    }
    const { address, managerAddress } = this.identity
    const keys = this.#managerKeys
    const epoch = this.#manager?.machine.raft.epoch ?? this.identity.epoch
    const { startCpuMs } = this.#options
    const volumes = this.#worker.host.volumes()
    return {
      ...defined({ startCpuMs }),
      incarnation: this.#incarnation,
      description: this.#upgrades.describe(description),
      address,
      reports: this.#worker.host.reports(),
      fleets: this.#worker.host.fleets(),
      ...defined({ volumes }),
      tableIndex: this.#tableIndex(),
      trustedKey: this.#certificates.signer(),
      ...defined({ fault, epoch }),
      ...(keys === undefined || keys.isLocked || this.#membership.isLosingManagerKey
        ? {}
        : { manager: { key: keys.managerKey.publicKey, address: managerAddress } }),
    }
  }

  /**
   * Returns the index of this node's member table, or 0 if the table's epoch differs from the
   * node's epoch.
   */
  #tableIndex(): number {
    const table = this.trust.table()
    const isSame = (table?.epoch ?? 1) === (this.identity.epoch?.counter ?? 1)
    return table !== undefined && isSame ? table.index : 0
  }

  async #followSealing(): Promise<void> {
    await this.#worker.followLock()
    // The autolock setting has changed, so the worker may be allowed to store more data on disk.
    // Open a new session, so that the managers resend that data. The new session also triggers the
    // rotation of the manager key.
    this.#session.renew()
  }

  /** Reports whether the node has a session and, if it runs a manager, a leader. */
  #isConnected(): boolean {
    const raft = this.#manager?.machine.raft
    return this.#session.isOpen && (raft === undefined || raft.leaderId !== undefined)
  }

  #managerRoutes(): ManagerRoutes {
    const { found } = this.#addresses.managers
    return {
      ...(found.length > 0 && { outsideAddresses: found }),
      ...(this.#https.isUsed && { isTunneled: true }),
    }
  }

  /** Uses the managers' outside addresses for overlays, reports them, and saves them. */
  #followManagerAddresses(): void {
    if (this.#closing.signal.aborted) return
    this.#worker.networks.followAddresses()
    if (!equal(this.#managerRoutes(), this.#reportedRoutes)) this.#session.renew()
    this.#changeIdentity((identity) => {
      const { managers } = this.#addresses
      const { addressNotes: notes } = identity
      const met = notes && equal(notes.managers, managers) ? notes : withManagers(notes, managers)
      const addressNotes = this.#https.addTo(met)
      const isSaved = equal(notes, addressNotes) || this.#closing.signal.aborted
      return isSaved ? identity : { ...identity, addressNotes }
    }).catch((error: unknown) => {
      this.#options.log('warn', 'node.address-not-saved', { reason: reasonOf(error) })
    })
  }

  #dropConnections(isStale: IsStale): void {
    this.#peers.drop(isStale)
    this.#services.tunnels.drop(isStale)
  }

  /** Changes the identity's addresses after any role change. A failure is not fatal, but is thrown. */
  async #changeIdentity(change: (identity: NodeIdentity) => NodeIdentity): Promise<void> {
    if (change(this.identity) === this.identity) return
    let saved: Promise<void> | undefined
    await this.#membership.change(() => {
      saved = this.#certificates.setAddresses(change(this.identity))
      return saved.catch(() => undefined)
    })
    await saved
  }

  async #openManager(start?: ManagerStart): Promise<Manager> {
    await this.#ownAddresses.listen()
    const manager = await this.#lifecycle.open(start)
    this.#memberTable.publish()
    return manager
  }
}
