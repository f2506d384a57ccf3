// Implements the executor interface on the embedded runtime.
//
// A container is found by its task label. The runtime is part of this process, so it can never
// become unreachable, and `watch` never reports `lost`.

import { arch, availableParallelism, cpus, hostname, machine, totalmem } from 'node:os'
import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import {
  asId,
  makeContainerId,
  type NetworkId,
  type NodeId,
  type TaskId,
} from '../../../core/base/id.ts'
import type { Log } from '../../../core/base/log-record.ts'
import { record } from '../../../core/base/loose-json.ts'
import { seededRandom } from '../../../core/base/random.ts'
import { nsPerMs } from '../../../core/base/time.ts'
import { nodeSideOf } from '../../../core/object/lan.ts'
import type { NodeDescription } from '../../../core/object/node.ts'
import type { Task } from '../../../core/object/task.ts'
import { formatTaskFailure } from '../../../core/object/task-failure.ts'
import { createAsyncQueue } from '../../../net/base/async-queue.ts'
import { createSemaphore } from '../../../net/base/semaphore.ts'
import type { Clock } from '../../base/clock.ts'
import type { NodeTraits } from '../../base/node-traits.ts'
import { version } from '../../base/version.ts'
import { cdiSupportOf, selectDevices, withEdits } from '../cdi/edits.ts'
import type { PlacedFile } from '../container-config.ts'
import { formatCreateRequest } from '../create-json.ts'
import type { DiskReclaimer } from '../disk-reclaimer.ts'
import type {
  Executor,
  ExecutorEvent,
  ExistingContainer,
  Exit,
  LogEntry,
  LogOptions,
  MountingContainer,
  NetworkPlan,
  Started,
  StartOptions,
} from '../executor.ts'
import { joinedLabel, nodeLabel, serviceNameLabel, taskLabel } from '../labels.ts'
import { findNestedVolumes, makeNestedDirectories } from '../nested-volumes.ts'
import { ReplicaVolumes } from '../replica-volumes.ts'
import { createStartGate, type StartGate } from '../start-gate.ts'
import { configOfTask, type OwnPaths, type TaskFiles } from '../task-container.ts'
import { VolumeKeeper } from '../volume-keeper.ts'
import type { VolumeMemory } from '../volume-memory.ts'
import type { ContainerState } from './container.ts'
import type { Container } from './containers.ts'
import { checkLogDriver } from './drivers/log-formats.ts'
import { logDrivers, volumeDrivers } from './drivers/supported.ts'
import { namedVolumesOf } from './named-volumes.ts'
import { resolveConfig } from './resolve-config.ts'
import type { Runtime } from './runtime.ts'
import { createStandaloneRuntime } from './standalone-containers.ts'
import { inheritNestedData, slotContainers, storageOf, withoutNested } from './task-storage.ts'

export interface EmbeddedExecutorOptions {
  readonly runtime: Runtime
  readonly nodeId: NodeId
  readonly clock: Clock
  readonly log: Log
  readonly files?: TaskFiles
  /** The record of the volumes that tasks have used on this node. */
  readonly volumeMemory?: VolumeMemory
  readonly ownPaths?: OwnPaths
  readonly traits?: NodeTraits
  /** Frees disk space for new containers. */
  readonly reclaimer?: Pick<DiskReclaimer, 'withRoom'>
}

const nanoPerCpu = 1_000_000_000
/**
 * The maximum number of unread events for a reader of `watch`. A reader that falls further behind
 * must list the containers again.
 */
const watchEventsMax = 4_096
/**
 * The maximum number of containers to create at once. The same limit applies separately to starting
 * containers. Both operations are mostly kernel work that can use all processors. On a small
 * machine, a higher limit would starve the event loop and delay heartbeats.
 */
const startsMax = Math.min(8, 2 * availableParallelism())

export function createEmbeddedExecutor(options: EmbeddedExecutorOptions): Executor {
  return new EmbeddedExecutor(options).port()
}

class EmbeddedExecutor {
  readonly #options: EmbeddedExecutorOptions
  readonly #volumes: VolumeKeeper
  readonly #replicas: ReplicaVolumes
  readonly #creations = createSemaphore(startsMax)
  readonly #starts: StartGate

  constructor(options: EmbeddedExecutorOptions) {
    const { runtime, clock, volumeMemory: memory } = options
    this.#starts = createStartGate({ starts: createSemaphore(startsMax), clock })
    this.#options = options
    const source = namedVolumesOf(runtime, clock)
    this.#volumes = new VolumeKeeper({ source, clock, ...defined({ memory }) })
    this.#replicas = new ReplicaVolumes({
      keeper: this.#volumes,
      containersOf: async (task) => slotContainers(options, task),
      log: options.log,
    })
  }

  port(): Executor {
    const { runtime, files, traits } = this.#options
    const { containers, networks } = runtime
    return {
      kind: 'embedded',
      describe: async () => describeNode(traits),
      prepare: (task, signal) => this.#prepare(task, signal),
      downloadOf: (id) => runtime.images.downloadOf?.(id),
      start: (task, signal, options) =>
        this.#volumes.gate.admit(task, () => this.#start(task, signal, options), signal),
      wait: async (id, signal) => exitOf(await containers.wait(this.#mustFind(id), signal)),
      stop: async (task, graceNs, signal) => {
        const id = this.#find(task.id)?.config.id
        if (id !== undefined) await containers.stop(id, { graceMs: graceNs / nsPerMs, signal })
      },
      stopAll: (signal, order) => containers.stopAll(signal, order),
      release: async (id) => files?.remove(id),
      remove: async (taskId, signal, task) => {
        const hasVolumes = (await this.#replicas.beforeRemoval(task, signal)).type === 'destroy'
        const id = this.#find(taskId)?.config.id
        if (id !== undefined) await containers.remove(id, signal, { hasVolumes })
        await files?.remove(taskId)
      },
      health: async (id) => this.#existingOf(this.#containerOf(id)),
      checkEarly: (id) => {
        const container = this.#find(id)
        if (container !== undefined) runtime.health.checkEarly(container)
      },
      list: () => this.#list(),
      logs: (id, logOptions, signal) => this.#logs(id, logOptions, signal),
      watch: (signal) => watch(runtime, (each) => this.#isOfTask(each), signal),
      ensureNetwork: async (plan) => networks.ensure(networkOf(plan)),
      removeNetwork: async (id: NetworkId) => {
        // A task's container that has not been started does not need the network. The worker sets
        // the network up again before it starts a container.
        const isUser = (container: Container): boolean =>
          container.state.status === 'running' ||
          (container.state.status === 'created' && taskOf(container) === '')
        const configs = containers
          .list()
          .filter(isUser)
          .map(({ config }) => config)
        await networks.remove(id, configs)
      },
      networks: async () => networks.overlays(),
      networkConfig: async (name) => networks.findLocal(name)?.local.config,
      standalone: createStandaloneRuntime(runtime, this.#options.log),
      volumes: this.#volumes,
      volumeHost: () => ({
        keeper: this.#volumes,
        containers: async () => containers.list().map((each) => this.#mountingOf(each)),
        pidOf: async (id) => containers.find(id)?.state.pid ?? 0,
        stop: (id, signal) =>
          containers.stop(id, { graceMs: containers.mustFind(id).config.stopGraceMs, signal }),
        fetchImage: async (task, signal) => void (await runtime.images.ensure(task, signal)),
      }),
      hide: (isHiding) => containers.hide(isHiding),
      // Closing the executor does not close the runtime. The daemon owns the runtime and keeps it
      // open after the node leaves the cluster.
      close: async () => this.#volumes.freezer.close(),
    }
  }

  async #prepare(task: Task, signal: AbortSignal): Promise<{ readonly containerId: string }> {
    const known = this.#find(task.id)
    if (known !== undefined) return { containerId: known.config.id }
    const { runtime, reclaimer } = this.#options
    const image = await runtime.images.ensure(task, signal)
    await runtime.checkVolumes(task.spec.container.mounts ?? [], signal)
    const paths = image.config.volumes
    const nested = findNestedVolumes(task.spec.container.mounts ?? [], paths)
    const whole = await this.#replicas.mount(task, { paths, nested }, signal)
    const create = (): Promise<{ readonly containerId: string }> =>
      this.#creations.run(() => this.#create(whole, image, signal), signal)
    const { gate } = this.#volumes
    return await gate.admit(whole, () => reclaimer?.withRoom(0, create) ?? create(), signal)
  }

  async #create(
    task: Task,
    image: Awaited<ReturnType<Runtime['images']['ensure']>>,
    signal: AbortSignal,
  ): Promise<{ readonly containerId: string }> {
    const { runtime, nodeId, ownPaths, clock } = this.#options
    const { containers, networks } = runtime
    const edits = (await selectDevices(task.serviceLabels, cdiSupportOf('embedded')))?.edits
    const asked = configOfTask(task, { nodeId, files: await this.#placeFiles(task), ownPaths })
    signal.throwIfAborted()
    const nested = findNestedVolumes(asked.mounts ?? [], image.config.volumes)
    const resolved = resolveConfig(edits === undefined ? asked : withEdits(asked, edits), {
      image: withoutNested(image, nested),
      nowMs: clock.nowMs(),
      id: makeContainerId(seededRandom(clock.randomBytes(16))),
      hostnameOf: (id) => containers.find(id)?.config.hostname,
      ownAddress: () => networks.claim(containers.list().map((each) => each.config)),
    })
    const cdi = edits && { nodes: edits.nodes, hooks: edits.hooks }
    const config = { ...resolved, ...defined({ cdi }) }
    checkLogDriver(config)
    const volumes = await this.#volumes.place(task, signal)
    await runtime.makeVolumes(config, asked.mounts ?? [])
    const request = formatCreateRequest(asked)
    // NetworkMode is omitted from the stored request, because the container's network is determined
    // by its resolved configuration.
    const HostConfig = { ...record(request['HostConfig']), NetworkMode: undefined }
    await containers.create(config, { ...request, HostConfig })
    try {
      await this.#volumes.confirm(volumes)
      await makeNestedDirectories(volumes, nested)
    } catch (error) {
      await containers.remove(config.id, signal, { hasVolumes: true })
      await this.#volumes.undo(volumes, signal)
      throw error
    }
    return { containerId: config.id }
  }

  async #placeFiles(task: Task): Promise<readonly PlacedFile[]> {
    const { secrets = [], configs = [] } = task.spec.container
    if (secrets.length === 0 && configs.length === 0) return []
    const { files } = this.#options
    if (files !== undefined) return files.place(task)
    throw new CodedError('not-supported', 'this node has no directory for secrets and configs')
  }

  async #start(task: Task, signal: AbortSignal, options?: StartOptions): Promise<Started> {
    const id = this.#mustFind(task.id)
    const { containers } = this.#options.runtime
    const found = containers.find(id)
    // A task runs only once, unless a client restarts it.
    const isAgain = options?.isAgain === true && found?.state.status === 'ended'
    if (found !== undefined && found.state.status !== 'created' && !isAgain)
      return this.#startedOf(found)
    // The task's secrets, configs and volumes are set up again, because the machine may have
    // rebooted since `prepare` ran. A reboot clears in-memory files and can leave disks unmounted.
    const ownFiles = (await this.#placeFiles(task)).map(({ source }) => source)
    if (!isAgain) await this.#replicas.beforeStart(task, signal)
    const placed = await this.#volumes.place(task, signal)
    if (!isAgain) await inheritNestedData(this.#options, task, placed)
    const isAtMostOnce = task.spec.restart?.condition === 'none'
    try {
      // A server that does not respond must not delay the starts of other containers.
      const sourceFiles = await containers.prepareMounts(id, { ownFiles, signal })
      const start = (): Promise<Container> => containers.start(id, { isAtMostOnce, sourceFiles })
      return await this.#starts.run({ start, describe: (each) => this.#startedOf(each) }, signal)
    } catch (error) {
      if (!(error instanceof CodedError) || signal.aborted) throw error
      if (error.code === 'disk-full') throw error
      const text = formatTaskFailure({ type: 'start', reason: error.message })
      throw new CodedError('engine', text, { cause: error })
    }
  }

  async #list(): Promise<readonly ExistingContainer[]> {
    const { runtime, nodeId, files } = this.#options
    const own = runtime.containers
      .list()
      .filter(({ config }) => config.labels[nodeLabel] === nodeId)
    const found = await Promise.all(
      own.filter((each) => this.#isOfTask(each)).map((each) => this.#existingOf(each)),
    )
    const alive = found.filter(({ state }) => state !== 'ended')
    await files?.sweep(new Set(alive.map(({ taskId }) => taskId)))
    return found
  }

  async *#logs(
    id: TaskId,
    options: LogOptions,
    signal: AbortSignal,
  ): AsyncIterable<readonly LogEntry[]> {
    const { containers } = this.#options.runtime
    for await (const entry of containers.logs(this.#mustFind(id), options, signal)) yield [entry]
  }

  /** Reports whether the container belongs to a task, and is not only a copy with the same labels. */
  #isOfTask(container: Container): boolean {
    const [taskId, { id }] = [taskOf(container), container.config]
    return taskId !== '' && (this.#find(taskId)?.config.id ?? id) === id
  }

  #find(id: TaskId): Container | undefined {
    const { runtime, nodeId } = this.#options
    return runtime.containers
      .ofTask(id)
      .filter(({ config }) => config.labels[nodeLabel] === nodeId)
      .sort((a, b) => a.config.createdAtMs - b.config.createdAtMs)[0]
  }

  /** Returns the ID of the task's container. Throws `not-found`. */
  #mustFind(id: TaskId): string {
    return this.#containerOf(id).config.id
  }

  #containerOf(id: TaskId): Container {
    const found = this.#find(id)
    if (found !== undefined) return found
    throw new CodedError('not-found', `task ${id} has no container on this node`)
  }

  async #startedOf({ config, state }: Container): Promise<Started> {
    // No warning is needed if the kernel cannot enforce the memory reservation, because the
    // scheduler has already taken the reservation into account.
    const { memoryReservationBytes: _reservation, ...limits } = config.limits
    const discarded = this.#options.runtime.cgroups.discarded(limits)
    const endpoints = config.endpoints.flatMap(({ networkId, addresses, mac }) =>
      networkId === undefined ? [] : [{ networkId, addresses, mac }],
    )
    return {
      ...(discarded.length === 0 ? {} : { warning: discarded.join('; ') }),
      container: { id: config.id, pid: state.pid, exitCode: state.exitCode },
      ports: this.#options.runtime.networks.portsOf(config.id).map(({ port }) => port),
      addresses:
        nodeSideOf(endpoints)?.addresses ?? config.endpoints.flatMap(({ addresses }) => addresses),
      endpoints,
      resolvers: config.dns.nameservers,
      ...defined({ storage: await storageOf(config, this.#options.ownPaths?.volumes) }),
      hasHealthCheck: config.health !== undefined,
    }
  }

  #mountingOf(container: Container): MountingContainer {
    const { id, name, labels, mounts, image, entrypoint, command } = container.config
    return {
      id,
      name,
      taskId: labels[nodeLabel] === this.#options.nodeId ? taskOf(container) : undefined,
      serviceName: labels[serviceNameLabel] ?? '',
      image: image.reference,
      command: [...entrypoint, ...command].join(' '),
      isRunning: container.state.status === 'running',
      mounts: mounts.flatMap((mount) => {
        if (mount.type === 'tmpfs') return []
        const source = mount.type === 'bind' ? mount.source : mount.name
        return { source, target: mount.target, isReadOnly: mount.isReadOnly }
      }),
    }
  }

  async #existingOf(container: Container): Promise<ExistingContainer> {
    const { config, state } = container
    return {
      taskId: taskOf(container),
      containerId: config.id,
      state: state.status,
      ...defined({ joined: config.labels[joinedLabel] }),
      health: this.#options.runtime.health.statusOf(config.id),
      ...defined({ failedCheck: this.#options.runtime.health.failedCheckOf(config.id) }),
      ...(state.status === 'ended' ? { exit: exitOf(state) } : {}),
      ...(state.status === 'running' ? { started: await this.#startedOf(container) } : {}),
    }
  }
}

/** Returns the ID of the container's task, or '' for a standalone container. */
function taskOf({ config }: Container): TaskId {
  return asId<TaskId>(config.labels[taskLabel] ?? '')
}

function networkOf({
  id,
  name,
  bridge,
  mtu,
  isInternal,
  subnets,
}: NetworkPlan): Parameters<Runtime['networks']['ensure']>[0] {
  return { id, name, bridge, mtu, isInternal, subnets }
}

function exitOf({ exitCode, isOomKilled, error, cause }: ContainerState): Exit {
  return { exitCode, isOomKilled, ...defined({ error, cause }) }
}

function describeNode(
  { labels, generic }: NodeTraits = { labels: {}, generic: [] },
): Omit<NodeDescription, 'runtime' | 'agentVersion'> {
  const plugins = [
    ...logDrivers.map((name) => ({ type: 'Log', name })),
    ...['bridge', 'host', 'null', 'overlay'].map((name) => ({ type: 'Network', name })),
    ...volumeDrivers.map((name) => ({ type: 'Volume', name })),
  ]
  return {
    hostname: hostname(),
    platform: { architecture: machine() || arch(), os: 'linux' },
    resources: { nanoCpus: cpus().length * nanoPerCpu, memoryBytes: totalmem(), generic },
    engine: { version, labels, plugins },
  }
}

/** Yields container exits and health changes until the signal aborts. */
async function* watch(
  runtime: Runtime,
  isOfTask: (container: Container) => boolean,
  signal: AbortSignal,
): AsyncIterable<ExecutorEvent> {
  const connected: ExecutorEvent = { type: 'connected' }
  const queue = createAsyncQueue<ExecutorEvent>({
    signal,
    first: [connected],
    itemsMax: watchEventsMax,
    summary: connected,
  })
  const stopContainers = runtime.containers.listen(({ type, container }) => {
    const taskId = taskOf(container)
    if (type === 'ended' && isOfTask(container))
      queue.push({ type: 'exited', taskId, exit: exitOf(container.state) })
  })
  const stopHealth = runtime.onHealth((container, health) => {
    const taskId = taskOf(container)
    if (isOfTask(container)) queue.push({ type: 'health', taskId, health })
  })
  try {
    yield* queue
  } finally {
    stopContainers()
    stopHealth()
  }
}
