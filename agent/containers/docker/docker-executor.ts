// Implements the executor interface on Docker. Each call becomes one or a few API requests.
//
// Containers are identified by their node and task labels, never by name alone, so containers of
// other nodes are never touched. The executor only caches IDs in memory, and reads everything again
// after the agent or Docker restarts.

import { defined } from '../../../core/base/defined.ts'
import { CodedError, hasCode, reasonOf } from '../../../core/base/error.ts'
import type { NodeId, TaskId } from '../../../core/base/id.ts'
import type { Log } from '../../../core/base/log-record.ts'
import { list as array, type JsonRecord, record, text } from '../../../core/base/loose-json.ts'
import { hostAccessOf } from '../../../core/object/host-access.ts'
import { isLanSide } from '../../../core/object/lan.ts'
import { type Task, taskName } from '../../../core/object/task.ts'
import { formatTaskFailure } from '../../../core/object/task-failure.ts'
import { decideDestruction, type Verdict } from '../../../core/object/volume/destruction.ts'
import { createAsyncQueue } from '../../../net/base/async-queue.ts'
import { createSemaphore } from '../../../net/base/semaphore.ts'
import type { Clock } from '../../base/clock.ts'
import type { Forwarding } from '../../firewall/forwarding.ts'
import type { ContainerConfig, PlacedFile } from '../container-config.ts'
import { wholeSeconds } from '../create-json.ts'
import { type DiskReclaimer, removedLogNotice } from '../disk-reclaimer.ts'
import type {
  Executor,
  ExecutorEvent,
  Exit,
  LogEntry,
  LogOptions,
  Started,
  StartOptions,
} from '../executor.ts'
import { createImagePulls, type ImagePulls, missingImage } from '../image-pulls.ts'
import { platformOfTask } from '../images/platform.ts'
import { nodeLabel, taskLabel } from '../labels.ts'
import type { Neighbors } from '../neighbor-images.ts'
import { makeNestedDirectories, moveEarlierData, type NestedVolume } from '../nested-volumes.ts'
import type { PullResult } from '../pull-source.ts'
import { ReplicaVolumes } from '../replica-volumes.ts'
import { stopTogether } from '../shutdown-order.ts'
import { createStartGate, type StartGate } from '../start-gate.ts'
import {
  configOfTask,
  imageOf,
  type OwnPaths,
  slotLabelsOf,
  type TaskFiles,
} from '../task-container.ts'
import { explainUlimitError } from '../ulimits.ts'
import { type PlacedVolumes, VolumeKeeper } from '../volume-keeper.ts'
import type { VolumeMemory } from '../volume-memory.ts'
import { checkBindSources } from './bind-sources.ts'
import { ContainerRecord, identifyEngineRun } from './container-record.ts'
import { defaultGatewaysOf } from './default-gateway.ts'
import { requestBuilderFor } from './docker-cdi.ts'
import { DockerClient } from './docker-client.ts'
import type { ContainerRequest } from './docker-container.ts'
import { containerRootOf, parseDescription } from './docker-describe.ts'
import { EngineEvents } from './docker-events.ts'
import { DockerHealth } from './docker-health.ts'
import { dockerImages, platformQuery } from './docker-images.ts'
import {
  existing,
  type InspectedContainer,
  type OverlayOf,
  parseInspect,
  startedOf,
} from './docker-inspect.ts'
import { logQuery, parseFrames, parseLines } from './docker-logs.ts'
import {
  type EndpointPlan,
  endpointsAtCreation,
  HelperNetworks,
  withChosenMacFirst,
  withInterfaceNames,
} from './docker-network.ts'
import { createDockerReclaimer, isNoSpaceMessage } from './docker-space.ts'
import { createDockerStandaloneRuntime } from './docker-standalone.ts'
import {
  findEarlierVolumes,
  findMountableNested,
  slotContainers,
  storageOf,
  subpathMount,
  volumePathsOf,
} from './docker-storage.ts'
import { dockerVolumes, listMounting } from './docker-volumes.ts'
import { explainExecFormat } from './exec-format.ts'
import { createWithRotation } from './log-rotation.ts'
import { bypassResolvConf, hasResolverBug } from './resolver-bug.ts'
import { awaitSwarmContainers } from './swarm-containers.ts'

export interface DockerExecutorOptions {
  /** The path of Docker's socket, or `unix://PATH`. */
  readonly socket: string
  /** The node that owns the containers. Containers of other nodes are ignored. */
  readonly nodeId: NodeId
  readonly log: Log
  readonly clock: Clock
  /**
   * Writes secrets and configs to this node. If this option is absent, tasks that use secrets or
   * configs are rejected.
   */
  readonly files?: TaskFiles
  /** Other nodes, which may have images that this node lacks. */
  readonly neighbors?: Neighbors
  /** The record of the volumes that tasks have used on this node. */
  readonly volumeMemory?: VolumeMemory
  readonly ownPaths?: OwnPaths
  /** Controls IPv6 forwarding on this host. */
  readonly forwarding?: Forwarding
  /** The file that keeps the record of interrupted and removed containers across restarts. */
  readonly recordPath?: string
}

/**
 * The limit on concurrent create and start requests. A higher limit would help little: 8 concurrent
 * requests were only 1.3 times as fast as one request at a time.
 */
const startsMax = 3
/** The limit on concurrent removals. */
const removalsMax = 4
/** The limit on concurrent inspect requests. */
const inspectsMax = 4
/**
 * The maximum number of unread events for a reader of `watch`. A reader that falls further behind
 * must list the containers again.
 */
const watchEventsMax = 4_096

/**
 * Creates an executor for the Docker engine at the given socket. It does not connect until the
 * first call.
 */
export function createDockerExecutor(options: DockerExecutorOptions): Executor {
  return new DockerExecutor(options).port()
}

class DockerExecutor {
  readonly #options: DockerExecutorOptions
  readonly #client: DockerClient
  readonly #events: EngineEvents
  readonly #health: DockerHealth
  readonly #images: ImagePulls
  readonly #networks: HelperNetworks
  readonly #volumes: VolumeKeeper
  readonly #replicas: ReplicaVolumes
  readonly #starts = createSemaphore(startsMax)
  readonly #gate: StartGate
  readonly #removals = createSemaphore(removalsMax)
  readonly #inspects = createSemaphore(inspectsMax)
  readonly #containerIds = new Map<TaskId, string>()
  readonly #record: ContainerRecord
  readonly #reclaimer: DiskReclaimer
  readonly #closing = new AbortController()
  #finished: () => readonly Task[] = () => []

  constructor(options: DockerExecutorOptions) {
    const client = new DockerClient(options.socket.replace(/^unix:\/\//, ''))
    this.#options = options
    this.#client = client
    this.#events = new EngineEvents({ ...options, client })
    this.#health = new DockerHealth({
      client,
      events: this.#events,
      clock: options.clock,
      signal: this.#closing.signal,
    })
    this.#images = createImagePulls({ ...options, source: dockerImages(client, options.clock) })
    this.#networks = new HelperNetworks(client, options.nodeId, options.forwarding)
    const memory = options.volumeMemory
    const source = dockerVolumes(client)
    this.#gate = createStartGate({ starts: this.#starts, clock: options.clock })
    this.#volumes = new VolumeKeeper({ source, clock: options.clock, ...defined({ memory }) })
    this.#replicas = new ReplicaVolumes({
      keeper: this.#volumes,
      containersOf: (task, signal) =>
        slotContainers(client, slotLabelsOf(task, options.nodeId), signal),
      log: options.log,
    })
    this.#record = new ContainerRecord({ path: options.recordPath, log: options.log })
    this.#reclaimer = createDockerReclaimer({
      client,
      record: this.#record,
      finished: () => this.#finished(),
      signal: this.#closing.signal,
      clock: options.clock,
      log: options.log,
    })
  }

  port(): Executor {
    return {
      kind: 'docker',
      describe: async (signal) => {
        const info = await this.#client.call({ method: 'GET', path: '/info' }, signal)
        return parseDescription(info)
      },
      prepare: (task, signal, onWait) =>
        this.#attempt(() => this.#prepare(task, signal, onWait), signal),
      downloadOf: (id) => this.#images.downloadOf(id),
      start: (task, signal, options) => {
        const start = (): Promise<Started> => this.#start(task, signal, options)
        return this.#volumes.gate.admit(task, () => this.#attempt(start, signal), signal)
      },
      wait: (id, signal) => this.#wait(id, signal),
      stop: (task, graceNs, signal) => this.#stop(task, graceNs, signal),
      stopAll: (signal, order) => this.#stopAll(signal, order),
      release: async (id) => this.#options.files?.remove(id),
      remove: (id, signal, task) => this.#remove(id, signal, task),
      health: (id, signal) =>
        this.#inspects.run(
          async () => this.#mustInspect(id, await this.#idOf(id, signal), signal),
          signal,
        ),
      checkEarly: (id, container) => this.#health.checkEarly(id, container),
      list: (signal) => this.#list(signal),
      logs: (id, logOptions, signal) => this.#logs(id, logOptions, signal),
      watch: (signal) => this.#watch(signal),
      ensureNetwork: async (plan, signal) =>
        void (await this.#attempt(() => this.#networks.ensure(plan, signal), signal)),
      removeNetwork: (id, signal) => this.#networks.remove(id, signal),
      networks: async (signal) =>
        (await this.#networks.list(signal)).map(({ id }) => id).filter((id) => !isLanSide(id)),
      networkConfig: async (name, signal) =>
        array(await this.#client.call({ method: 'GET', path: '/networks' }, signal))
          .map(record)
          .find(({ Name, ConfigOnly }) => Name === name && ConfigOnly === true),
      repair: () => this.#networks.repair(),
      standalone: createDockerStandaloneRuntime(this.#client, this.#networks),
      volumes: this.#volumes,
      volumeHost: () => ({
        keeper: this.#volumes,
        containers: (signal) => listMounting(this.#client, this.#options.nodeId, signal),
        pidOf: async (id, signal) => (await this.#inspect(id, signal))?.started.container.pid ?? 0,
        stop: (id, signal) => this.#stopContainer(id, signal),
        fetchImage: (task, signal) => this.#fetchImage(task, signal),
      }),
      reclaimFrom: (finished) => {
        this.#finished = finished
        this.#reclaimer.watch()
      },
      erase: () => this.#record.erase(),
      close: async () => {
        this.#volumes.freezer.close()
        this.#reclaimer.close()
        this.#closing.abort(new CodedError('unavailable', 'the executor is closed'))
        await this.#events.close()
        await this.#client.close()
      },
    }
  }

  /**
   * Runs an operation for a task, and repeats it after freeing space if Docker's disk is full. Throws
   * `unavailable` if the operation fails while Docker is shutting down, because Docker then still
   * serves open connections and reports arbitrary errors.
   */
  #attempt<T>(operation: () => Promise<T>, signal: AbortSignal): Promise<T> {
    const explain = async (error: unknown): Promise<never> => {
      if (signal.aborted || hasCode(error, 'disk-full', 'unavailable')) throw error
      const reason = reasonOf(error)
      if (isNoSpaceMessage(reason)) throw new CodedError('disk-full', reason, { cause: error })
      if (!(await this.#isEngineEnding(signal))) throw error
      throw new CodedError('unavailable', `Docker is shutting down: ${reason}`, { cause: error })
    }
    return this.#reclaimer.withRoom(0, () => operation().catch(explain))
  }

  async #prepare(
    task: Task,
    signal: AbortSignal,
    onWait?: (reason: string) => void,
  ): Promise<{ containerId: string }> {
    const adopted = await this.#adopt(task, signal)
    // An existing container that has several networks and has never been started is recreated. An
    // earlier attempt to create it may have been interrupted before all networks were connected.
    const isWhole = adopted?.state !== 'created' || task.networks.length < 2
    if (adopted !== undefined && isWhole) return { containerId: adopted.id }
    if (adopted !== undefined) await this.#remove(task.id, signal)
    const files = await this.#placeFiles(task, signal)
    const { nodeId, ownPaths } = this.#options
    const config = configOfTask(task, { nodeId, files, ownPaths })
    const engineVersion = await this.#client.engineVersion(signal)
    const endpoints = withChosenMacFirst(await this.#endpointsOf(config, signal), engineVersion)
    const requestOf = await requestBuilderFor(task.serviceLabels, () => this.#client.setup(signal))
    const request = requestOf(config, { engineVersion, endpoints })
    const pulled = await this.#images.ensure(task, signal)
    // The container must not exist during this wait, because a restarted agent would start it.
    const { clock } = this.#options
    await awaitSwarmContainers(task, { client: this.#client, clock, signal, onWait })
    await checkBindSources(task, signal)
    // Volumes are created only after the image has been pulled. A volume that was created earlier
    // would be unused during a long pull, and might be removed.
    const image = pulled.name ?? config.image
    const { whole, volumes, nested } = await this.#placeVolumes(task, image, signal)
    const { mounts = [] } = configOfTask(whole, { nodeId, files, ownPaths })
    const extended = { ...config, mounts: [...mounts, ...nested.map(subpathMount)] }
    const isExtended = whole !== task || nested.length > 0
    const complete = isExtended ? requestOf(extended, { engineVersion, endpoints }) : request
    const named = pulled.name === undefined ? complete : withImage(complete, pulled.name)
    const create = (): Promise<string> =>
      this.#starts.run(() => this.#create(task, named, pulled), signal)
    const containerId = await this.#volumes.gate.admit(whole, create, signal)
    this.#containerIds.set(task.id, containerId)
    try {
      await this.#volumes.confirm(volumes)
      await makeNestedDirectories(volumes, nested)
      const atOnce = endpointsAtCreation(endpoints, engineVersion).length
      for (const endpoint of endpoints.slice(atOnce)) {
        await this.#networks.connect(containerId, endpoint, { engineVersion, signal })
      }
      signal.throwIfAborted()
    } catch (error) {
      // The request that creates the container is never aborted, because Docker could still create
      // the container and nothing would remove it. If the caller aborts, the request is allowed to
      // finish and the container is removed here.
      await this.#remove(task.id, neverAborted)
      await this.#volumes.undo(volumes, neverAborted)
      throw error
    }
    return { containerId }
  }

  /** Creates the task's volumes. `whole` is the task with the replica volumes of its image. */
  async #placeVolumes(
    task: Task,
    image: string,
    signal: AbortSignal,
  ): Promise<{
    readonly whole: Task
    readonly volumes: PlacedVolumes
    readonly nested: readonly NestedVolume[]
  }> {
    const placed = await this.#volumes.place(task, signal)
    const { mounts = [] } = task.spec.container
    const hasVolumes = task.keepsImageVolumes || mounts.some(({ type }) => type === 'volume')
    const paths = hasVolumes ? await volumePathsOf(this.#client, image, signal) : []
    const nested = await findMountableNested(this.#client, { paths, mounts, placed }, signal)
    const whole = await this.#replicas.mount(task, { paths, nested }, signal)
    const volumes = whole === task ? placed : await this.#volumes.place(whole, signal)
    return { whole, volumes, nested }
  }

  async #fetchImage(task: Task, signal: AbortSignal): Promise<void> {
    const pulled = await this.#images.ensure(task, signal)
    const path = `/images/${encodeURIComponent(pulled.name ?? imageOf(task.spec.container))}/json`
    const inspect = (): Promise<unknown> => this.#client.call({ method: 'GET', path }, signal)
    if ((await this.#ignoring('not-found', inspect)) === undefined) throw missingImage(task, pulled)
  }

  /**
   * Returns the container's endpoints on overlay networks. The Docker networks that represent those
   * overlays must already exist.
   */
  async #endpointsOf(
    { endpoints, ports }: ContainerConfig,
    signal: AbortSignal,
  ): Promise<readonly EndpointPlan[]> {
    const places = await Promise.all(
      endpoints.map(async ({ networkId, addresses, mac, lan }) => {
        const helper = lan
          ? await this.#networks.ensureLan(lan, signal)
          : networkId && (await this.#networks.find(networkId, signal))
        if (helper === undefined) {
          throw new CodedError('not-found', `network ${networkId} does not exist on this node`)
        }
        return { ...helper, addresses, ...(mac === '' ? {} : { mac }) }
      }),
    )
    // Reject host ports if all networks are internal. Docker would start the container without
    // binding the ports, and would report no error.
    if (places.length > 0 && places.every(({ isInternal }) => isInternal)) checkNoHostPorts(ports)
    return endpoints.some(({ lan }) => lan) ? withInterfaceNames(places) : places
  }

  readonly #overlayOf: OverlayOf = (engineId) => this.#networks.overlayOf(engineId)

  async #create(task: Task, request: ContainerRequest, pulled: PullResult): Promise<string> {
    const create = async (body: JsonRecord): Promise<string> => {
      const answer = await this.#client.slowCall(
        {
          method: 'POST',
          path: '/containers/create',
          query: { name: request.name, ...platformQuery(platformOfTask(task)) },
          body,
          ...defined({ version: request.version }),
        },
        neverAborted,
      )
      return text(record(answer)['Id'])
    }
    // The container has never run, so its anonymous volumes hold only files of the image.
    const remove = (id: string): Promise<void> =>
      this.#removeContainer(id, decideDestruction({ type: 'temporary' }), neverAborted)
    try {
      const client = this.#client
      return await createWithRotation(request.body, {
        client,
        create,
        remove,
        signal: neverAborted,
      })
    } catch (error) {
      if (hasCode(error, 'conflict')) {
        const adopted = await this.#adopt(task, neverAborted)
        if (adopted !== undefined) return adopted.id
      }
      if (!hasCode(error, 'not-found') || pulled.failure === undefined) throw error
      throw missingImage(task, pulled)
    }
  }

  /**
   * Returns the container that has the task's name, if any. Throws `conflict` if the labels of that
   * container name another task or node.
   */
  async #adopt(task: Task, signal: AbortSignal): Promise<InspectedContainer | undefined> {
    const name = taskName(task)
    const found = await this.#inspect(name, signal)
    if (found === undefined) return undefined
    if (found.nodeId !== this.#options.nodeId || found.taskId !== task.id) {
      throw new CodedError(
        'conflict',
        `a container named ${name} already exists and does not belong to this task; rename it with "docker rename ${name} NEW_NAME"`,
      )
    }
    this.#containerIds.set(task.id, found.id)
    return found
  }

  async #placeFiles(task: Task, signal: AbortSignal): Promise<readonly PlacedFile[]> {
    const { secrets = [], configs = [] } = task.spec.container
    const { files } = this.#options
    const resolvConf = files && (await this.#resolvConfOf(task, signal))
    if (secrets.length === 0 && configs.length === 0 && resolvConf === undefined) return []
    if (files !== undefined) {
      const isRemapped = hostAccessOf(task.serviceLabels).namespaces?.user !== 'host'
      const root = isRemapped ? containerRootOf(await this.#client.setup(signal)) : undefined
      return await files.place(task, { root, resolvConf })
    }
    const names = [...secrets.map((s) => s.secretName), ...configs.map((c) => c.configName)]
    throw new CodedError(
      'not-supported',
      `task ${task.id} needs ${names.join(', ')}, but this node has no directory for secrets and configs`,
    )
  }

  /** Returns a replacement resolv.conf for the task, or undefined if Docker's own file works. */
  async #resolvConfOf(task: Task, signal: AbortSignal): Promise<string | undefined> {
    const helpers = await Promise.all(
      task.networks.map(({ networkId }) => this.#networks.find(networkId, signal)),
    )
    const networks = helpers.filter((helper) => helper !== undefined)
    const resolvConf = bypassResolvConf(task.spec.container, networks)
    if (resolvConf === undefined) return undefined
    const { ServerVersion } = await this.#client.setup(signal)
    return hasResolverBug(text(ServerVersion)) ? resolvConf : undefined
  }

  async #start(task: Task, signal: AbortSignal, options?: StartOptions): Promise<Started> {
    // A prune removes the container of a task that waits for its start, and the container's networks.
    const before = await this.#ignoring('not-found', async () =>
      this.#mustInspect(task.id, await this.#idOf(task.id, signal), signal),
    )
    if (before === undefined) throw missing(task.id, { isGone: true })
    const { id } = before
    // Docker would restart an exited container, but a task runs only once unless a client restarts it.
    const isAgain = options?.isAgain === true && before.state === 'ended'
    if (before.state !== 'created' && !isAgain) return startedOf(before, this.#overlayOf)
    if (isAgain) this.#record.forget(task.id, id)
    // The task's secrets and configs are written again, because the machine may have rebooted since
    // `prepare` ran. A reboot clears in-memory files and can leave disks unmounted.
    await this.#placeFiles(task, signal)
    if (!isAgain) await this.#replicas.beforeStart(task, signal)
    const placed = await this.#volumes.place(task, signal)
    if (placed.size > 0 && !isAgain) {
      const { nodeId, log } = this.#options
      const slot = { containerId: id, labels: slotLabelsOf(task, nodeId) }
      await moveEarlierData(task, await findEarlierVolumes(this.#client, slot, signal), {
        placed,
        log,
      })
    }
    const start = async (): Promise<void> => {
      try {
        await this.#client.slowCall({ method: 'POST', path: `/containers/${id}/start` }, signal)
      } catch (error) {
        if (!(error instanceof CodedError) || error.code === 'unavailable') throw error
        const { ulimits = [] } = task.spec.container ?? {}
        const reason = explainUlimitError(error.message, ulimits) ?? error.message
        throw new CodedError('engine', formatTaskFailure({ type: 'start', reason }), {
          cause: error,
          detail: { isGone: error.code === 'not-found' },
        })
      }
    }
    const describe = async (): Promise<Started> =>
      startedOf(await this.#mustInspect(task.id, id, signal), this.#overlayOf)
    return await this.#gate.run({ start, describe }, signal)
  }

  async #stop(task: Task, graceNs: number, signal: AbortSignal): Promise<void> {
    await this.#ignoring('not-found', async () => {
      const id = await this.#idOf(task.id, signal)
      await this.#client.slowCall(
        { method: 'POST', path: `/containers/${id}/stop`, query: { t: wholeSeconds(graceNs) } },
        signal,
      )
    })
  }

  /**
   * Stops only the containers that belong to tasks. Docker shuts down after the agent has stopped,
   * and then stops the other containers itself.
   */
  async #stopAll(signal: AbortSignal, order = stopTogether): Promise<void> {
    const found = await this.#list(signal)
    const running = found.filter(({ state }) => state === 'running')
    for (const { containerId } of running) this.#record.noteExit(containerId, true)
    await order(
      running.map(({ taskId, containerId }) => ({
        taskId,
        stop: () => this.#stopContainer(containerId, signal),
      })),
    )
  }

  /** Without a timeout in the request, Docker uses the container's own grace period. */
  async #stopContainer(id: string, signal: AbortSignal): Promise<void> {
    await this.#client.slowCall({ method: 'POST', path: `/containers/${id}/stop` }, signal)
  }

  async #remove(taskId: TaskId, signal: AbortSignal, task?: Task | 'unknown'): Promise<void> {
    const verdict = await this.#replicas.beforeRemoval(task, signal)
    await this.#ignoring('not-found', async () => {
      const id = await this.#idOf(taskId, signal)
      await this.#removals.run(() => this.#removeContainer(id, verdict, signal), signal)
    })
    this.#record.forget(taskId, this.#containerIds.get(taskId))
    this.#containerIds.delete(taskId)
    await this.#options.files?.remove(taskId)
  }

  async #removeContainer(id: string, volumes: Verdict, signal: AbortSignal): Promise<void> {
    const query = { force: true, v: volumes.type === 'destroy' }
    try {
      await this.#client.slowCall({ method: 'DELETE', path: `/containers/${id}`, query }, signal)
    } catch (error) {
      // A `conflict` error means that an earlier call was aborted, and Docker is still removing the
      // container as that call requested.
      if (!hasCode(error, 'conflict')) throw error
      await this.#client.slowCall(
        { method: 'POST', path: `/containers/${id}/wait`, query: { condition: 'removed' } },
        signal,
      )
    }
  }

  /**
   * Waits for the container to exit. The container is not inspected until the event stream is open,
   * so that no exit is missed. The container is inspected again after each reconnection, because
   * events are lost while the stream is down.
   */
  async #wait(taskId: TaskId, signal: AbortSignal): Promise<Exit> {
    const id = await this.#idOf(taskId, signal)
    return await new Promise<Exit>((resolve, reject) => {
      const finish = (act: () => void): void => {
        stop()
        signal.removeEventListener('abort', abort)
        act()
      }
      const abort = (): void => finish(() => reject(signal.reason))
      const look = (fallback?: Exit): void => {
        this.#ended(taskId, id, fallback, signal).then(
          (exit) => exit !== undefined && finish(() => resolve(exit)),
          // The container may still be running while Docker is unreachable, so the wait continues.
          (error) => hasCode(error, 'unavailable', 'timeout') || finish(() => reject(error)),
        )
      }
      const stop = this.#events.listen((event) => {
        if (event.type === 'connected') look()
        if (event.type !== 'died' && event.type !== 'destroyed') return
        if (event.containerId !== id) return
        look(event.type === 'died' ? { exitCode: event.exitCode, isOomKilled: false } : undefined)
      })
      signal.addEventListener('abort', abort, { once: true })
      if (signal.aborted) abort()
    })
  }

  /** Returns the container's exit status, or undefined if it is still running. */
  async #ended(
    taskId: TaskId,
    id: string,
    fallback: Exit | undefined,
    signal: AbortSignal,
  ): Promise<Exit | undefined> {
    const found = await this.#inspects.run(() => this.#inspect(id, signal), signal)
    if (found?.state === 'ended') return found.exit
    if (found !== undefined) return undefined
    if (fallback !== undefined) return fallback
    throw missing(taskId)
  }

  async *#watch(signal: AbortSignal): AsyncIterable<ExecutorEvent> {
    const queue = createAsyncQueue<ExecutorEvent | Promise<ExecutorEvent>>({
      signal,
      itemsMax: watchEventsMax,
      summary: { type: 'connected' },
    })
    const stop = this.#events.listen((event) => {
      if ('taskId' in event && this.#isCopy(event.taskId, event.containerId)) return
      if (event.type === 'died') queue.push(this.#exitedEvent(event.taskId, event, signal))
      else if (event.type === 'health')
        queue.push({ type: 'health', taskId: event.taskId, health: event.health })
      else if (event.type === 'disconnected')
        // If Docker does not respond, the networks are checked when the containers are listed again.
        this.#checkNetworks(event.containerId, queue.push, signal).catch(() => undefined)
      else if (event.type !== 'destroyed') queue.push(event)
    })
    try {
      for await (const event of queue) yield event
    } finally {
      stop()
    }
  }

  async #checkNetworks(
    containerId: string,
    report: (event: ExecutorEvent) => void,
    signal: AbortSignal,
  ): Promise<void> {
    if (!this.#containerIds.values().some((id) => id === containerId)) return
    const found = await this.#inspects.run(() => this.#inspect(containerId, signal), signal)
    if (found?.state !== 'running') return
    const started = startedOf(found, this.#overlayOf)
    report({ type: 'networksSeen', taskId: found.taskId, started })
  }

  /** Reports whether a container only has the labels of the task's container. */
  #isCopy(taskId: TaskId, containerId: string): boolean {
    return (this.#containerIds.get(taskId) ?? containerId) !== containerId
  }

  async #exitedEvent(
    taskId: TaskId,
    event: { readonly containerId: string; readonly exitCode: number },
    signal: AbortSignal,
  ): Promise<ExecutorEvent> {
    const { containerId, exitCode } = event
    const isInterrupted = await this.#isEngineEnding(signal)
    const found = isInterrupted
      ? undefined
      : await this.#inspects
          .run(() => this.#inspect(containerId, signal), signal)
          .catch(() => undefined)
    if (found !== undefined && found.state !== 'ended') {
      return { type: 'restarted', taskId, started: startedOf(found, this.#overlayOf) }
    }
    if (!signal.aborted) this.#record.noteExit(containerId, isInterrupted)
    const exit = this.#record.explain(containerId, found?.exit ?? { exitCode, isOomKilled: false })
    return { type: 'exited', taskId, exit }
  }

  /** Reports whether Docker is shutting down or has restarted since the containers were listed. */
  async #isEngineEnding(signal: AbortSignal): Promise<boolean> {
    // If systemd holds the socket, a request waits for the next run of Docker instead of failing.
    const lost = new AbortController()
    const stop = this.#events.listen(({ type }) => type === 'lost' && lost.abort())
    const either = AbortSignal.any([signal, lost.signal])
    try {
      const identify = (): Promise<string> => identifyEngineRun(this.#client.socketPath, either)
      return this.#record.isNewRun(await this.#inspects.run(identify, either))
    } catch (error) {
      return lost.signal.aborted || hasCode(error, 'unavailable')
    } finally {
      stop()
    }
  }

  async #list(signal: AbortSignal): ReturnType<Executor['list']> {
    const run = await identifyEngineRun(this.#client.socketPath, signal)
    const ids = await this.#find([`${nodeLabel}=${this.#options.nodeId}`], signal)
    await this.#networks.list(signal)
    const all = await Promise.all(
      ids.map((id) => this.#inspects.run(() => this.#inspect(id, signal), signal)),
    )
    const found = all.filter((container) => container !== undefined)
    this.#containerIds.clear()
    // Docker lists the newest container first, so the original prevails over its copies.
    for (const container of found) this.#containerIds.set(container.taskId, container.id)
    const endedIds = found.filter(({ state }) => state === 'ended').map(({ id }) => id)
    this.#record.noteList(run, endedIds)
    const alive = found.filter(({ state }) => state !== 'ended')
    await this.#options.files?.sweep(new Set(alive.map((container) => container.taskId)))
    return found
      .filter(
        (container) => container.taskId !== '' && !this.#isCopy(container.taskId, container.id),
      )
      .map((container) => ({
        ...container,
        exit: this.#record.explain(container.id, container.exit),
      }))
      .map((container) => existing(container, this.#overlayOf))
  }

  async *#logs(
    taskId: TaskId,
    options: LogOptions,
    signal: AbortSignal,
  ): AsyncIterable<readonly LogEntry[]> {
    const reclaimedAtMs = this.#record.reclaimedAtMs(taskId)
    if (reclaimedAtMs !== undefined) {
      const notice = removedLogNotice(reclaimedAtMs, options)
      if (notice.length > 0) yield notice
      return
    }
    const id = await this.#idOf(taskId, signal)
    const { isTty } = await this.#mustInspect(taskId, id, signal)
    const { body } = await this.#client.stream(
      { method: 'GET', path: `/containers/${id}/logs`, query: logQuery(options) },
      signal,
    )
    try {
      yield* isTty ? parseLines(body) : parseFrames(body)
    } catch (error) {
      // Aborting is the normal way to stop following a log, so it is not an error.
      if (!signal.aborted) throw error
    }
  }

  async #idOf(taskId: TaskId, signal: AbortSignal): Promise<string> {
    const known = this.#containerIds.get(taskId)
    if (known !== undefined) return known
    const labels = [`${taskLabel}=${taskId}`, `${nodeLabel}=${this.#options.nodeId}`]
    const id = (await this.#find(labels, signal)).at(-1)
    if (id === undefined) throw missing(taskId)
    this.#containerIds.set(taskId, id)
    return id
  }

  async #find(labels: readonly string[], signal: AbortSignal): Promise<readonly string[]> {
    const query = { all: true, filters: { label: labels } }
    const answer = await this.#client.call(
      { method: 'GET', path: '/containers/json', query },
      signal,
    )
    return array(answer).map((container) => text(record(container)['Id']))
  }

  async #inspect(idOrName: string, signal: AbortSignal): Promise<InspectedContainer | undefined> {
    return await this.#ignoring('not-found', async () => {
      const path = `/containers/${idOrName}/json`
      const answer = await this.#client.call({ method: 'GET', path }, signal)
      const found = parseInspect(answer, defaultGatewaysOf)
      const storage = found.state === 'created' ? undefined : await storageOf(answer)
      const health = this.#health.healthOf(found)
      const error = await explainExecFormat(this.#client, found, signal)
      const exit = { ...found.exit, ...defined({ error }) }
      return { ...found, health, exit, started: { ...found.started, ...defined({ storage }) } }
    })
  }

  async #mustInspect(taskId: TaskId, id: string, signal: AbortSignal): Promise<InspectedContainer> {
    const found = await this.#inspect(id, signal)
    if (found !== undefined) return found
    this.#containerIds.delete(taskId)
    throw missing(taskId)
  }

  async #ignoring<T>(code: 'not-found', act: () => Promise<T>): Promise<T | undefined> {
    try {
      return await act()
    } catch (error) {
      if (hasCode(error, code)) return undefined
      throw error
    }
  }
}

/**
 * Throws `failed-precondition` if any host port is published, because a container that is only on
 * internal networks cannot be reached through such a port.
 */
function checkNoHostPorts([port]: ContainerConfig['ports']): void {
  if (port === undefined) return
  throw new CodedError(
    'failed-precondition',
    `port ${port.targetPort}/${port.protocol} cannot be published in host mode because all networks of the task are internal; publish it in ingress mode, or add a network that is not internal`,
  )
}

const neverAborted = new AbortController().signal

function missing(taskId: TaskId, detail: CodedError['detail'] = {}): CodedError {
  return new CodedError('not-found', `task ${taskId} has no container on this node`, { detail })
}

/**
 * Returns the request with its image reference replaced by the name that the image has on this
 * node.
 */
function withImage(request: ContainerRequest, name: string): ContainerRequest {
  return { ...request, body: { ...request.body, Image: name } }
}
