// Assembles the worker, which runs on every node. The worker connects tasks to the executor, the
// overlay networks, the published ports and the local store. The local store lets tasks start
// without a manager.

import { hostname } from 'node:os'
import { join } from 'node:path'
import { reasonOf } from '../../core/base/error.ts'
import type { TaskId } from '../../core/base/id.ts'
import { emptyHostTable, type HostTable } from '../../core/dispatch/host-table.ts'
import { type MeshNode, noMeshChange } from '../../core/dispatch/mesh.ts'
import {
  emptyOverlay,
  noOverlayChange,
  type OverlayNode,
  type OverlayState,
} from '../../core/dispatch/overlay.ts'
import type { Assignments } from '../../core/dispatch/protocol.ts'
import { planShutdown } from '../../core/machine/task-order.ts'
import { WorkerMachine } from '../../core/machine/worker.ts'
import { nodeDomainId } from '../../core/object/domains/node-domain.ts'
import { webUiId } from '../../core/object/domains/web-ui.ts'
import type { NetworkDescription } from '../../core/object/node.ts'
import { isEnded, type TaskReport } from '../../core/object/task.ts'
import { noOrders } from '../../core/object/volume/storage-order.ts'
import type { NodeVolumes } from '../../core/object/volume/volume.ts'
import { startWorker } from '../../net/base/assets.ts'
import { linuxFeatures } from '../../net/linux/features.ts'
import { openDataPlane } from '../../net/overlay/data-plane.ts'
import type { DataPlane } from '../../net/overlay/plane.ts'
import { isAccessSelection } from '../../net/wire/log-messages.ts'
import type { MuxStream } from '../../net/wire/mux-stream.ts'
import { parseHostPort } from '../base/addresses.ts'
import { hostTimeMs, withoutSteps } from '../base/date-watch.ts'
import type { Executor } from '../containers/executor.ts'
import { stopInTurns } from '../containers/shutdown-order.ts'
import { FloatingAddresses } from '../floating/floating-addresses.ts'
import type { NodeIdentity } from '../keys/identity.ts'
import type { NodeKeys } from '../keys/node-keys.ts'
import { createContainerServices } from '../network/container-services.ts'
import { readNodeNetwork } from '../network/node-network.ts'
import { createOverlayKeeper, type OverlayKeeper } from '../network/overlay-keeper.ts'
import { createOverlayLinks } from '../network/overlay-links.ts'
import {
  createStandaloneContainers,
  type StandaloneContainers,
} from '../network/standalone-containers.ts'
import { UnreachableNodes } from '../network/unreachable-nodes.ts'
import { AuthClient } from '../outbound/auth-client.ts'
import { realDisk } from '../storage/disk.ts'
import { createLockingStore, type LockingStore } from '../storage/locking-store.ts'
import { meshKinds } from '../traffic/messages.ts'
import { createDeviceFile, type DeviceFile } from '../worker/device-file.ts'
import { EarlierLogs } from '../worker/earlier-logs.ts'
import { createLeaseKeeper, type LeaseKeeper } from '../worker/lease-keeper.ts'
import { createTaskFiles, type HostedTaskFiles } from '../worker/task-files.ts'
import { type UsagePort, WorkerHost } from '../worker/worker-host.ts'
import { AccessLogs } from './access-logs.ts'
import { DescriptionKeeper } from './node-description.ts'
import type { NodeOptions } from './node-options.ts'
import { NodeStorage } from './node-volumes.ts'
import { createDeviceProbe, createPathProbe, type PathProbe } from './path-probe.ts'
import { PathWatch } from './path-watch.ts'
import type { PeerServices } from './peer-services.ts'

export interface NodeWorkerParts {
  readonly identity: () => NodeIdentity
  readonly nodeKeys: NodeKeys
  readonly services: Pick<
    PeerServices,
    'images' | 'attachments' | 'tunnels' | 'streams' | 'storageReports' | 'holdings' | 'isManager'
  >
  readonly usage: UsagePort
  /** Returns the port for peer connections, once the node is listening. */
  readonly listenPort: () => number | undefined
  /** Reports whether this node is a manager with autolock enabled. */
  readonly isLocking: () => boolean
  /** Returns the reason why clients should not be led to this node, if there is one. */
  readonly obstacle: () => string | undefined
  readonly isLocked: () => boolean
  readonly serveWebUi: (stream: MuxStream) => Promise<void>
  /** Serves a client of the domain for nodes. */
  readonly serveNodes: (stream: MuxStream) => Promise<void>
  /** Returns the size of the cluster and its heartbeat period, which is longer on metered links. */
  readonly cluster: () => { readonly nodeCount: number; readonly heartbeatMs: number }
  /** Called when the node's description or other data in its session request has changed. */
  readonly onChange: () => void
  readonly onReport: (reports: readonly TaskReport[], volumes?: NodeVolumes) => void
  /** Called with the worker nodes that accept peer connections. */
  readonly onMeshNodes: (nodes: readonly MeshNode[]) => void
  /** Adds the addresses at which this node reaches a manager. */
  readonly locate: (node: OverlayNode) => OverlayNode
}

/** How long a leaving node waits for active connections to its published ports. */
const leaveDrainMs = 7_000
/** How long the tables from the disk wait after a restart for this node to reach a manager. */
const sessionWaitMs = 1_500
/** How long they wait for the private keys of sites, which an autolocked manager gets once it is unlocked. */
const keysWaitMs = 15_000
/** Limits all nodes together to five reports of download progress a second. */
const progressPauseMsPerNode = 200

export class NodeWorker {
  readonly executor: Executor
  readonly networks: OverlayKeeper
  readonly unreachable: UnreachableNodes
  readonly standalone: StandaloneContainers
  readonly description: DescriptionKeeper
  readonly paths: PathWatch
  readonly lease: LeaseKeeper
  readonly host: WorkerHost
  readonly storage: NodeStorage
  readonly #options: NodeOptions
  readonly #parts: NodeWorkerParts
  readonly #files: HostedTaskFiles
  readonly #store: LockingStore
  readonly #deviceFile: DeviceFile
  readonly #accessLogs: AccessLogs
  readonly #earlierLogs: EarlierLogs
  readonly #authClient: AuthClient
  readonly #floating: FloatingAddresses
  #overlay: OverlayState = emptyOverlay
  /** The nodes that this node dials for published ports, and for copies of volumes. */
  readonly #dialed: Record<'mesh' | 'storage', readonly MeshNode[]> = { mesh: [], storage: [] }
  #hosts: HostTable = emptyHostTable
  #isListed = false
  #isAssigned = false

  constructor(options: NodeOptions, parts: NodeWorkerParts) {
    const { stateDirectory, filesDirectory, traffic, damages, clock, log } = options
    const { nodeKeys, services } = parts
    const ownId = parts.identity().nodeId
    const machine = new WorkerMachine()
    this.#options = options
    this.#parts = parts
    this.#files = createTaskFiles({
      directory: join(filesDirectory, ownId),
      content: (id) => machine.file(id),
      node: () => this.description.templateNode(),
      log,
    })
    this.executor = options.makeExecutor(ownId, this.#files, {
      bring: (...request) => services.images.bring(...request),
      findManifest: async (...request) => services.images.findManifest?.(...request),
    })
    const { executor } = this
    this.storage = new NodeStorage(options, {
      isLeaseOver: () => this.lease.overMs() > 0,
      ownId,
      clusterId: parts.identity().clusterId,
      services,
      executor,
    })
    this.paths = new PathWatch({ probe: this.#createProbe(), onChange: parts.onChange, clock })
    this.#floating = new FloatingAddresses({
      ...options,
      nodeId: ownId,
      clusterId: parts.identity().clusterId,
      obstacle: () => parts.obstacle() ?? this.description.fault,
      // A locked manager serves published ports, but has no keys for HTTPS.
      isReserve: parts.isLocked,
      onChange: parts.onChange,
    })
    this.description = new DescriptionKeeper({
      floating: () => this.#floating.reports,
      executor,
      clock,
      log,
      listenPort: parts.listenPort,
      onChange: parts.onChange,
      readNetwork: () => readNetwork(parts.identity()),
      ports: () => traffic.status(),
      unansweredTasks: () => traffic.failures().unanswered,
      servingTaskIds: () => this.host.servingTaskIds(),
      paths: () => this.paths.report,
      machine: options.machine,
      watchMachine: options.watchMachine,
    })
    const names = createContainerServices({
      clock,
      log,
      onChange: traffic.noteDnsChange,
      isServedOn: () => traffic.isServedOn,
    })
    this.unreachable = new UnreachableNodes(clock, parts.onChange)
    this.networks = createOverlayKeeper({
      ownId,
      executor,
      clock,
      log,
      links: createOverlayLinks(),
      openPlane: (udpPort) => this.#openPlane(udpPort),
      services: names,
      locate: parts.locate,
      onSilence: (nodeId, isSilent) => this.unreachable.setSilent(nodeId, isSilent),
    })
    const steady = withoutSteps(clock)
    this.#accessLogs = new AccessLogs({
      directory: join(stateDirectory, 'access-logs'),
      clock,
      log,
    })
    this.#authClient = new AuthClient(() => steady.nowMs())
    traffic.setNode({
      dnsTable: names.dnsTable,
      wantTunnel: (nodeId) => services.tunnels.want(nodeId),
      checkTunnels: () => services.tunnels.recheck(),
      relay: async (stream) => {
        const { nodeId, header } = Object(stream.header)
        if (nodeId !== webUiId) return services.tunnels.relay(stream)
        if (stream.kind === meshKinds.ping) return stream.end()
        return header?.taskId === nodeDomainId ? parts.serveNodes(stream) : parts.serveWebUi(stream)
      },
      onAccess: (batch) => this.#accessLogs.add(batch),
      askOutside: this.#authClient.ask,
    })
    this.#store = createLockingStore({
      disk: realDisk,
      directory: join(stateDirectory, 'worker'),
      damages,
      clock,
      log,
      storageKey: nodeKeys.storageKey,
      memoryDirectory: `${join(filesDirectory, ownId)}.kept`,
      isLocking: parts.isLocking,
    })
    const directory = join(stateDirectory, 'worker', 'logs')
    this.#earlierLogs = new EarlierLogs({ disk: realDisk, directory, executor, log })
    this.#deviceFile = createDeviceFile({
      path: `${filesDirectory}.${ownId}.devices`,
      damages,
      log,
    })
    this.host = this.#createHost(machine)
    this.lease = createLeaseKeeper({
      path: `${filesDirectory}.${ownId}.lease`,
      isNeeded: () => machine.isLeasing,
      onRenewed: () => this.host.setLease(true),
      onEnded: () => this.host.setLease(false),
      clock,
      log,
      damages,
    })
    this.standalone = createStandaloneContainers({
      ownId,
      attachments: services.attachments,
      runtime: executor.standalone,
      keeper: this.networks,
      clock,
      log,
    })
  }

  /** The state of the overlay networks that this node is attached to. */
  get overlay(): OverlayState {
    return this.#overlay
  }

  /** Starts the tasks that are stored on disk, and monitors the tasks that are already running. */
  async open({ isLocked }: { readonly isLocked: boolean }): Promise<void> {
    await this.executor.hide?.(this.#parts.isLocking())
    this.host.restore(await this.#store.load())
    this.host.setLocked(isLocked)
    this.lease.start()
    this.host.start()
    this.executor.reclaimFrom?.(() => this.host.finished())
    this.description.start()
    await this.#floating.open()
  }

  /** Adjusts what the worker stores on disk after autolock has been enabled or disabled. */
  async followLock(): Promise<void> {
    await this.executor.hide?.(this.#parts.isLocking())
    await this.#store.followLock()
  }

  /**
   * Stops all tasks after this node has been removed from the cluster. The cluster has rescheduled
   * the tasks on other nodes.
   */
  dropTasks(): void {
    const nothing = { tasks: [], removed: [], files: [], removedFiles: [] }
    const changes = { overlay: noOverlayChange, mesh: noMeshChange }
    this.assign({ isComplete: true, ...nothing, ...changes })
  }

  /** Applies the leader's assignments. */
  assign(assignments: Assignments): void {
    this.paths.assign(assignments)
    this.#floating.assign(assignments)
    this.host.assign(assignments)
    // A task may be running already, as after an upgrade. Errors recur when a task starts.
    this.executor.volumes
      .notice(assignments.tasks, new AbortController().signal)
      .catch(() => undefined)
    if (!assignments.isComplete) return
    // The node may have records of volume groups even though it has no stored orders.
    if (assignments.storage === undefined) this.storage.assign(noOrders, { isRestored: false })
    this.#accessLogs.cleanUpSoon()
    this.#isAssigned = true
    if (this.#isListed) this.#offerTables()
  }

  /**
   * Puts the tables into effect after a restart. The tables from the disk are enough to serve
   * clients, but a session also brings current tables and a path to nodes behind NAT.
   */
  #noteListed(): void {
    this.#isListed = true
    const { traffic, clock } = this.#options
    if (this.#isAssigned) this.#offerTables()
    else clock.after(sessionWaitMs, () => this.#offerTables())
    clock.after(keysWaitMs, () => traffic.noteListed())
  }

  /** Tables that lack a site's secrets would end that site, which the traffic process still serves. */
  #offerTables(): void {
    if (!this.host.lacksSiteSecrets) this.#options.traffic.noteListed()
  }

  /** Reads the log of a task's container, or the access log of a service. */
  readonly logs: Executor['logs'] = (id, options, signal) =>
    isAccessSelection(options)
      ? this.#accessLogs.read(id, options, signal)
      : this.#earlierLogs.read(id, options, signal)

  /**
   * Returns functions that restore kernel settings after other programs have removed them. Each
   * function returns the names of the settings that it restored.
   */
  repairers(): readonly (() => readonly string[])[] {
    // Overlay links are repaired first, because the other settings depend on them.
    return [this.networks, this.#options.traffic, this.executor].flatMap(
      ({ repair }) => repair ?? [],
    )
  }

  /**
   * Stops the worker and leaves containers running. The caller closes the executor later, after it
   * has closed the peer connections.
   */
  async close(): Promise<void> {
    this.lease.close()
    this.paths.close()
    this.unreachable.close()
    this.#authClient.close()
    this.host.close()
    await Promise.all([
      this.#closeTraffic(),
      this.description.close(),
      this.#floating.close(),
      this.storage.close(),
      this.#store.close(),
    ])
  }

  async #closeTraffic(): Promise<void> {
    await this.standalone.close()
    await this.networks.close()
    await this.#options.traffic.release()
    await this.#accessLogs.close()
  }

  /** Stops all containers at machine shutdown, dependents before their dependencies. */
  async stopAll(signal: AbortSignal): Promise<void> {
    this.#floating.release()
    // Close the worker host first, because it would otherwise restart the stopped containers.
    this.host.close()
    await this.storage.close()
    const turns = planShutdown(
      this.host.running().map(({ task }) => task),
      this.host.tasks(),
    )
    await this.executor
      .stopAll(signal, stopInTurns(turns, this.#options.clock))
      .catch((error: unknown) => {
        this.#options.log('warn', 'containers.not-stopped', { error: reasonOf(error) })
      })
    await this.storage.sendFinalRounds(signal)
  }

  /**
   * Drains the published ports and removes the task containers when the node leaves the cluster.
   */
  async removeContainers(): Promise<void> {
    this.#floating.release()
    this.host.close()
    await this.storage.close()
    await this.#drainPorts()
    const { signal } = new AbortController()
    const containers = await this.executor.list(signal).catch(() => [])
    const remove = (id: TaskId): Promise<void> => this.executor.remove(id, signal)
    await Promise.allSettled(containers.map((container) => remove(container.taskId)))
    await this.storage.sendFinalRounds(signal)
    await this.storage.release()
  }

  /**
   * Removes the worker's files that are outside the state directory. Call this method after
   * `close`.
   */
  async erase(): Promise<void> {
    await this.#files.erase()
    await this.#floating.erase()
    await this.#accessLogs.erase()
    this.lease.erase()
    this.#deviceFile.erase()
    this.#store.erase()
    await this.executor.erase?.()
    await this.executor.hide?.(false)
  }

  /**
   * If Docker reports another hostname, the agent probably runs in a container and does not see the
   * engine's files. All paths then remain unchecked.
   */
  #isEngineElsewhere(): boolean {
    // The name is empty until the engine has responded.
    const name = this.description.templateNode().hostname
    return this.executor.kind === 'docker' && name !== '' && name !== hostname()
  }

  #createProbe(): PathProbe {
    const probe = createPathProbe({ clock: this.#options.clock })
    return async (paths) =>
      this.#isEngineElsewhere()
        ? paths.map((path) => ({ path, kind: 'unchecked' }))
        : await this.description.hardware.around(probe)(paths)
  }

  #createHost(machine: WorkerMachine): WorkerHost {
    const { traffic, whenListening, clock, log, onFatal } = this.#options
    const { usage, onReport } = this.#parts
    const { executor, networks, description } = this
    const probe = createDeviceProbe({ clock })
    return new WorkerHost({
      machine,
      devices: {
        probe: async (paths) => (this.#isEngineElsewhere() ? new Map() : await probe(paths)),
        load: this.#deviceFile.load,
        save: this.#deviceFile.save,
      },
      executor,
      earlierLogs: this.#earlierLogs,
      usage,
      whenListening,
      clock,
      log,
      onFatal,
      report: (reports, volumes) => {
        // A task may have ended because its device or directory has disappeared.
        if (reports.some(({ status }) => isEnded(status.state))) void this.paths.refresh()
        onReport(reports, volumes)
      },
      ingress: {
        setTable: (rows, nodes, trustedIds = 'all') => {
          this.#parts.services.tunnels.setTrusted(trustedIds)
          this.#setDialed('mesh', nodes)
          traffic.setPorts(rows.filter(isServable))
          description.watchPorts()
        },
        setHosts: (table) => {
          this.#hosts = table
          this.#accessLogs.setHosts(table)
          traffic.setHosts(table)
          description.watchPorts()
        },
        drain: (taskId, deadlineMs) => traffic.drain(taskId, deadlineMs),
        refusing: () => traffic.failures().refusing,
        whenServing: () => traffic.whenServing(),
      },
      onWriters: this.#parts.onChange,
      store: (memory) => this.#store.store(memory),
      onStorage: (orders, from) => {
        this.#setDialed('storage', orders.peers ?? [])
        this.storage.assign(orders, from)
      },
      overlay: {
        ...networks,
        setState: (state) => {
          this.#overlay = state
          networks.setState(state)
          this.unreachable.setNodes(state.nodes)
          this.standalone.setState(state)
        },
      },
      node: () => description.templateNode(),
      leaseOverMs: () => this.lease.overMs(),
      progressPauseMsMin: () => {
        const { nodeCount, heartbeatMs } = this.#parts.cluster()
        return Math.max(2 * heartbeatMs, nodeCount * progressPauseMsPerNode)
      },
      onEngine: () => description.engineFound(),
      onListed: () => this.#noteListed(),
      onEngineLost: (reason) => description.engineLost(reason),
    })
  }

  #setDialed(purpose: 'mesh' | 'storage', nodes: readonly MeshNode[]): void {
    this.#dialed[purpose] = nodes
    this.#parts.onMeshNodes([...this.#dialed.mesh, ...this.#dialed.storage])
  }

  async #drainPorts(): Promise<void> {
    const { traffic, clock } = this.#options
    const deadlineMs = hostTimeMs(clock) + leaveDrainMs
    const pools = [...((await traffic.statistics())?.ports ?? []), ...this.#hosts.upstreams]
    traffic.setPorts([])
    traffic.setHosts(emptyHostTable)
    const ids = new Set(pools.flatMap(({ backends }) => backends.map(({ taskId }) => taskId)))
    await Promise.all([...ids].map((id) => traffic.drain(id, deadlineMs)))
  }

  /**
   * Opens the overlay data plane. It listens on all addresses, because the node's address may
   * change.
   */
  #openPlane(udpPort: number | undefined): Promise<DataPlane> {
    const { clock, log, onFatal } = this.#options
    const { identity, nodeKeys } = this.#parts
    const port = udpPort ?? parseHostPort(identity().listenAddress).port
    return openDataPlane({
      ownId: identity().nodeId,
      keys: () => nodeKeys.keysFor(identity().certificate),
      hasAes: linuxFeatures().hasAes,
      listen: { port },
      steadyMs: clock.steadyMs,
      nowMs: clock.nowMs,
      startWorker,
      onFatal,
      log,
    })
  }
}

function readNetwork({
  address,
  listenAddress,
  dataPathAddress,
}: NodeIdentity): NetworkDescription {
  const { port } = parseHostPort(listenAddress)
  const { hasAes, missing } = linuxFeatures()
  const path = dataPathAddress === undefined ? {} : { dataPathAddress }
  return readNodeNetwork({ advertised: address, port, hasAes, missing, ...path })
}

function isServable<Row extends { readonly protocol: string }>(
  row: Row,
): row is Row & { readonly protocol: 'tcp' | 'udp' } {
  return row.protocol === 'tcp' || row.protocol === 'udp'
}
