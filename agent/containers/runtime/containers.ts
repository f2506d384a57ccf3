// Manages the containers of this node. All state of a container is stored in its directory:
//
//   containers/ID/
//     config.json, ...     durable configuration and desired state (container-files.ts)
//     status, bell         the launcher's status file, and the FIFO that notifies the agent (launch.ts)
//     boot                 the ID of the boot to which the status belongs
//     log, log.1, ...      the container's output
//     log-sent             how much of the output was sent to a log server (drivers/log-forwarder.ts)
//     upper, work, root    the container's writable layer and its mount point
//
// Containers keep running without the agent. At startup, the agent reads these directories and
// adopts the running containers (see container-supervisor.ts).

import type { Socket } from 'node:net'
import { join, relative } from 'node:path'
import { CodedError, reasonOf } from '../../../core/base/error.ts'
import type { NetworkId } from '../../../core/base/id.ts'
import type { Log } from '../../../core/base/log-record.ts'
import { type JsonRecord, record, text } from '../../../core/base/loose-json.ts'
import { Groups } from '../../../core/base/maps.ts'
import { SIGKILL } from '../../../net/linux/constants.ts'
import type { Terminal } from '../../../net/linux/terminal.ts'
import type { Clock } from '../../base/clock.ts'
import { mkdirSync } from '../../base/startup-files.ts'
import { isAbsent } from '../../storage/disk.ts'
import type { DurableFiles } from '../../storage/durable-files.ts'
import type { ContainerEndpoint, ContainerLimits } from '../container-config.ts'
import type { LogEntry } from '../executor.ts'
import { platformOf } from '../images/platform.ts'
import { taskLabel } from '../labels.ts'
import { stopTogether } from '../shutdown-order.ts'
import type { Cgroups } from './cgroup.ts'
import type { ContainerState, ResolvedConfig } from './container.ts'
import { ContainerAccess, type ContainerUsage, type FileViewOptions } from './container-access.ts'
import { ContainerFiles, type StoredContainer } from './container-files.ts'
import {
  ContainerSupervisor,
  type StartOptions,
  type StopOptions,
  waitForExit,
} from './container-supervisor.ts'
import { LogForwarding } from './drivers/log-forwarding.ts'
import type { VolumeMounts } from './drivers/volume-mounts.ts'
import type { ExecRequest, Execution } from './exec.ts'
import {
  checkIdle,
  createdState,
  type HeldContainer,
  holdContainer,
  isRunning,
} from './held-container.ts'
import { HiddenParts } from './hidden-parts.ts'
import type { SourceFiles, SourceLookup } from './host-sources.ts'
import { makeFifo } from './launcher/file-program.ts'
import { launchFiles } from './launcher/launch-status.ts'
import { killLauncher } from './launcher/launcher.ts'
import type { ReadOptions } from './log-reader.ts'
import { type ConfigChange, updateHostsEntries } from './network/hosts-entries.ts'
import { isolateGuests } from './network/joined-network.ts'
import type { NetworkUser } from './network/lost-networks.ts'
import type { Networks } from './network/networks.ts'
import { type PlanSources, prepareDefaultFilter } from './plan.ts'
import type { ProcessInfo } from './processes.ts'
import type { AppArmor } from './security/apparmor.ts'
import type { Selinux } from './security/selinux.ts'
import type { ContainerFileView } from './stopped-files.ts'
import type { Volume, VolumeStore } from './volumes.ts'

/** The properties of an image that the runtime needs. */
export interface RuntimeImage {
  readonly id: string
  /** The layer directories, top layer first. */
  readonly layers: readonly string[]
  /** The image's configuration, which names its platform. */
  readonly document?: { readonly json: JsonRecord }
}

export interface ImageSource {
  readonly find: (reference: string) => RuntimeImage | undefined
  readonly hold: (imageId: string, holder: string) => void
  readonly release: (imageId: string, holder: string) => void
  /** Protects the image from removal for its space until a container holds it. */
  readonly spare: (imageId: string) => void
  /**
   * Replaces the records of which containers use which images. This function is called at startup
   * to restore any records that were lost in a power failure. `holders` maps each container to the
   * ID of its image, or to undefined if the image is unknown.
   */
  readonly settleHolders: (holders: ReadonlyMap<string, string | undefined>) => void
  /** The directory that contains all layer directories. */
  readonly layersDirectory: string
}

export interface ContainersOptions {
  readonly directory: string
  readonly files: DurableFiles
  /**
   * An in-memory directory for the data that a manager must not write to disk while autolock is
   * enabled.
   */
  readonly memoryDirectory: string
  readonly images: ImageSource
  readonly volumes: VolumeStore
  readonly mounts: VolumeMounts
  readonly networks: Networks
  readonly cgroups: Cgroups
  readonly appArmor: AppArmor
  readonly selinux: Selinux
  readonly clock: Clock
  readonly log: Log
}

export interface Container {
  readonly config: ResolvedConfig
  readonly state: ContainerState
}

export type ContainerEvent = {
  readonly type: 'created' | 'started' | 'ended' | 'changed' | 'removed'
  readonly container: Container
}

/** Something that was done to a container. The API reports these actions as events. */
export type ContainerAction =
  | { readonly type: 'kill'; readonly signal: number }
  | { readonly type: 'stop' | 'pause' | 'unpause' }
  | { readonly type: 'connect' | 'disconnect'; readonly networkId: NetworkId | undefined }

type ActionListener = (action: ContainerAction, container: Container) => void

/** An empty cgroup that belongs to no known container is removed once it is this old. */
const unknownCgroupMsMin = 60_000
/**
 * The delay before another attempt to rewrite the container files. The files are rewritten when the
 * autolock setting changes.
 */
const hideAgainMs = 60_000
/** The name of an anonymous volume starts with this many characters of its container's ID. */
const ownerLength = 32

export class Containers {
  readonly #options: ContainersOptions
  readonly #files: ContainerFiles
  readonly #held = new Map<string, HeldContainer>()
  /** The containers, indexed by the task ID in their label. */
  readonly #ofTasks = new Groups<string | undefined, string, HeldContainer>()
  /** The containers that are being created, by name. */
  readonly #making = new Map<string, ResolvedConfig>()
  /**
   * The IDs of containers whose directories are unreadable. The list also contains an empty string
   * if the containers could not be listed at all. That entry matches every container ID.
   */
  readonly #damaged: readonly string[]
  readonly #listeners = new Set<(event: ContainerEvent) => void>()
  readonly #actionListeners = new Set<ActionListener>()
  #hasUsualFilter = false
  readonly #hidden: HiddenParts
  readonly #supervisor: ContainerSupervisor
  readonly #access: ContainerAccess
  readonly #forwarding: LogForwarding
  /** A request returns only after the other containers can resolve the names that it has changed. */
  readonly #hostsUpdated: (change?: ConfigChange) => Promise<void>
  #following: Promise<void> = Promise.resolve()
  #cancelHiding: (() => void) | undefined
  #isGoingDown = false

  /** Adopts the containers of an earlier agent process. Running containers are not interrupted. */
  constructor(options: ContainersOptions) {
    this.#options = options
    const { directory, files, images, networks } = options
    mkdirSync(directory, { recursive: true, mode: 0o700 })
    this.#hidden = new HiddenParts(options)
    this.#files = new ContainerFiles(directory, { files, hidden: this.#hidden })
    const sourcesOf = (config: ResolvedConfig): PlanSources => this.#sourcesOf(config)
    const directoryOf = (id: string): string => this.directoryOf(id)
    this.#access = new ContainerAccess({ ...options, directoryOf, sourcesOf })
    this.#forwarding = new LogForwarding({ ...options, directoryOf })
    this.#supervisor = new ContainerSupervisor({
      ...options,
      files: this.#files,
      sourcesOf,
      platformOf: ({ image }) => platformOf({ platform: images.find(image.id)?.document?.json }),
      running: () => this.#configs('running'),
      held: this.#held,
      onChange: (type, held) => {
        if (type === 'started') this.#forwarding.start(held.config, { isRunning: true })
        else this.#forwarding.noteExit(held.config.id)
        this.#emit(type, held)
      },
      onSignal: (signal, held) => this.#report({ type: 'kill', signal }, held),
    })
    const { containers, gone, damaged, isWhole } = this.#files.open()
    this.#damaged = isWhole ? damaged : [...damaged, '']
    for (const id of damaged) {
      // A container whose files are unreadable is killed. The agent cannot track such a container,
      // so it could not prevent a second copy from starting while the first still runs.
      if (killLauncher(this.directoryOf(id))) void this.#supervisor.removeCgroups(id)
    }
    for (const stored of containers) {
      const held = holdContainer(stored)
      this.#hold(held)
      this.#supervisor.adopt(held, stored)
      // If the log options were kept only in memory and are lost, the log server is unknown.
      if (held.state.startedAtMs !== undefined && !stored.missing.includes('log options')) {
        this.#forwarding.start(held.config, { isRunning: isRunning(held) })
      }
    }
    isolateGuests(this.#held, options)
    const active = [...this.#held.values()].filter(
      (held) => isRunning(held) || held.begun !== undefined,
    )
    options.mounts.adopt(active.map(({ config }) => config))
    const holders = new Map([
      ...containers.map(({ config }) => [config.id, config.image.id] as const),
      ...damaged.map((id) => [id, undefined] as const),
    ])
    if (isWhole) images.settleHolders(holders)
    this.#removeOldCgroups(gone)
    networks.rebuildLost(containers.map(userOf))
    networks.settle()
    this.#hostsUpdated = updateHostsEntries(this, networks, options.log)
  }

  /**
   * Removes leftover cgroups. A cgroup of an unknown container is removed only if it is old. A
   * recent cgroup may belong to a container that another agent on this machine is starting.
   */
  #removeOldCgroups(gone: readonly string[]): void {
    const { cgroups, clock } = this.#options
    for (const id of gone) cgroups.remove(id)
    for (const id of cgroups.list(clock.nowMs() - unknownCgroupMsMin)) {
      if (!this.#held.has(id)) cgroups.remove(id)
    }
  }

  /** Stops watching the containers and leaves them running. */
  close(): void {
    this.#cancelHiding?.()
    this.#forwarding.close()
    for (const held of this.#held.values()) held.notifyFifo?.close()
    this.#listeners.clear()
  }

  /** Finds a container by ID, name or unique ID prefix. */
  find(reference: string): Container | undefined {
    const exact = this.#held.get(reference)
    if (exact !== undefined) return viewOf(exact)
    const name = reference.replace(/^\//, '')
    const all = [...this.#held.values()]
    const named = all.find(({ config }) => config.name === name)
    if (named !== undefined) return viewOf(named)
    const begun = all.filter(({ config }) => name !== '' && config.id.startsWith(name))
    const [only] = begun
    return begun.length === 1 && only !== undefined ? viewOf(only) : undefined
  }

  /** Like `find`, but throws `not-found` with Docker's message. */
  mustFind(reference: string): Container {
    const found = this.find(reference)
    if (found === undefined) throw noSuchContainer(reference)
    return found
  }

  list(): readonly Container[] {
    return [...this.#held.values()].map(viewOf)
  }

  /** Returns the containers that are labelled with this task ID. */
  ofTask(id: string): readonly Container[] {
    return this.#ofTasks.get(id).map(viewOf)
  }

  #hold(held: HeldContainer): void {
    const { id, labels } = held.config
    this.#held.set(id, held)
    this.#ofTasks.set(labels[taskLabel], id, held)
  }

  /** Registers a listener for all changes. Returns a function that removes the listener. */
  listen(listener: (event: ContainerEvent) => void): () => void {
    this.#listeners.add(listener)
    return () => this.#listeners.delete(listener)
  }

  /** Registers a listener for actions. Returns a function that removes the listener. */
  onAction(listener: ActionListener): () => void {
    this.#actionListeners.add(listener)
    return () => this.#actionListeners.delete(listener)
  }

  directoryOf(id: string): string {
    return this.#files.at(id)
  }

  /**
   * Returns the create request in the JSON of Docker's API, or an empty object if it is unknown.
   * Throws `not-found`.
   */
  requestOf(id: string): JsonRecord {
    return this.#require(id).request
  }

  /**
   * Reports whether the user wants the container to run. Returns undefined if the container has
   * never been started and never been stopped. Throws `not-found`.
   */
  isWanted(id: string): boolean | undefined {
    return this.#require(id).isWanted
  }

  /**
   * Reports whether a container with unreadable files might use the volume. For an anonymous
   * volume, the container ID in the volume's name is compared. A named volume could belong to any
   * container.
   */
  mayBelongToDamaged({ name, isAnonymous }: Pick<Volume, 'name' | 'isAnonymous'>): boolean {
    return this.#damaged.some((id) => !isAnonymous || name.startsWith(id.slice(0, ownerLength)))
  }

  /** Returns the configurations of all containers, or only of those with the given status. */
  #configs(status?: ContainerState['status']): readonly ResolvedConfig[] {
    const all = [...this.#held.values()]
    const found = status === undefined ? all : all.filter(({ state }) => state.status === status)
    return found.map(({ config }) => config)
  }

  #require(id: string): HeldContainer {
    const held = this.#held.get(id)
    if (held !== undefined) return held
    throw noSuchContainer(id)
  }

  #emit(type: ContainerEvent['type'], held: HeldContainer): void {
    const event = { type, container: viewOf(held) }
    for (const listener of [...this.#listeners]) listener(event)
  }

  #report(action: ContainerAction, held: HeldContainer): void {
    for (const listener of this.#actionListeners) listener(action, viewOf(held))
  }

  #sourcesOf(config: ResolvedConfig): PlanSources {
    const { images, cgroups, appArmor, selinux, volumes } = this.#options
    const image = images.find(config.image.id)
    if (image === undefined) {
      throw new CodedError('not-found', `No such image: ${config.image.reference}`)
    }
    const { layersDirectory } = images
    const layers = image.layers.map((layer) => relative(layersDirectory, layer))
    const directory = this.directoryOf(config.id)
    return { directory, layersDirectory, layers, cgroups, appArmor, selinux, volumes }
  }

  /**
   * Creates a container without starting it, and resolves when it is on disk. Throws `conflict` if
   * the name is taken, or `disk-full`. A failure leaves nothing behind.
   */
  async create(config: ResolvedConfig, request: JsonRecord = {}): Promise<Container> {
    const { images, volumes } = this.#options
    const { id, name, image } = config
    this.#checkName(name)
    const found = images.find(image.id)
    if (found === undefined) {
      throw new CodedError('not-found', `No such image: ${image.reference}`)
    }
    this.#making.set(name, config)
    try {
      images.hold(image.id, id)
      await this.#files.prepare(id)
      if (!this.#hasUsualFilter) prepareDefaultFilter(this.#options.cgroups)
      this.#hasUsualFilter = true
      await makeFifo(join(this.directoryOf(id), launchFiles.notify))
      for (const mount of config.mounts) {
        if (mount.type !== 'volume' || mount.noCopy === true) continue
        await volumes.fill(mount.name, { layers: found.layers, path: mount.target })
      }
      await this.#files.create(config, request)
    } catch (error) {
      await this.#discard(id)
      // On a full disk the creation is repeated, so the search for space must not take this image.
      images.spare(image.id)
      images.release(image.id, id)
      throw error
    } finally {
      this.#making.delete(name)
    }
    const held = holdContainer({
      config,
      request,
      end: undefined,
      isWanted: undefined,
      missing: [],
    })
    this.#hold(held)
    this.#emit('created', held)
    return viewOf(held)
  }

  /**
   * Removes the files of a container whose creation failed. If the removal fails too, the agent
   * removes the files when it next starts.
   */
  async #discard(id: string): Promise<void> {
    try {
      await this.#files.remove(id)
      await this.#files.clear(id)
    } catch (error) {
      this.#options.log('warn', 'container.files-kept', { container: id, error: reasonOf(error) })
    }
  }

  /**
   * Prepares the container's mounts in advance, which `start` would otherwise do. This can take long
   * if a file server does not respond. Pass the result to `start`.
   */
  async prepareMounts(id: string, lookup: SourceLookup): Promise<SourceFiles> {
    return await this.#supervisor.prepareMounts(this.#require(id), lookup)
  }

  /**
   * Starts the container unless it is already running, and resolves when its program runs. On
   * failure, throws an error with the code `engine`. The message uses Docker's wording if possible.
   * If the program cannot be executed, the exit code is 126 or 127.
   */
  async start(id: string, options: StartOptions = {}): Promise<Container> {
    const policy = this.#options.selinux.pending()
    if (policy !== undefined) await policy
    const held = this.#require(id)
    await held.begun
    if (this.#isGoingDown) throw new CodedError('unavailable', 'this machine is being shut down')
    if (held.state.status === 'running') return viewOf(held)
    checkIdle(held)
    const missing = this.#hidden.missingOf(held.config.id)
    if (missing.length > 0) {
      const text = `container ${held.config.name} cannot be started: with autolock enabled, its ${missing.join(', ')} had been kept only in memory, and this machine has rebooted since`
      throw new CodedError('failed-precondition', text)
    }
    held.isStarting = true
    held.state = createdState
    try {
      await this.#supervisor.start(held, options)
    } finally {
      held.isStarting = false
      for (const wake of [...held.waiting]) wake()
    }
    const started = viewOf(held)
    await this.#hostsUpdated()
    return started
  }

  /**
   * Resolves when the container has exited, or immediately if it is not running. Throws `not-found`.
   */
  async wait(id: string, signal: AbortSignal): Promise<ContainerState> {
    return await waitForExit(this.#require(id), signal)
  }

  /**
   * Sends a signal to the container's main process. SIGKILL and the stop signal also resume a
   * paused container. Throws `conflict` if the container is not running.
   */
  kill(id: string, signal: number): void {
    this.#supervisor.kill(this.#require(id), signal)
  }

  /**
   * Sends the stop signal, and SIGKILL after the grace period. Resolves when the container has
   * exited, or immediately if it already has.
   */
  async stop(id: string, options: StopOptions): Promise<void> {
    const held = this.#require(id)
    const wasActive = held.isStarting || isRunning(held)
    await this.#supervisor.stop(held, options)
    if (wasActive) this.#report({ type: 'stop' }, held)
  }

  /**
   * Stops all containers for a machine shutdown, each with its own signal and grace period. No
   * container can be started afterwards. Listeners are not notified, so that they do not start
   * replacements. Each container's state records the shutdown as the reason.
   */
  async stopAll(signal: AbortSignal, order = stopTogether): Promise<void> {
    this.#isGoingDown = true
    this.#listeners.clear()
    const all = [...this.#held.values()]
    // A container that exits while it waits for its turn has also been ended by the shutdown.
    for (const held of all) held.isShutDown = true
    await order(
      all.map((held) => ({
        taskId: held.config.labels[taskLabel],
        stop: () => this.#supervisor.stopForShutdown(held, signal),
      })),
    )
  }

  /**
   * Removes the container permanently. A running container is killed first. A missing container is
   * not an error. If `isForced` is false, throws `conflict` for a running container.
   */
  async remove(id: string, signal: AbortSignal, options: RemoveOptions = {}): Promise<void> {
    const held = this.#held.get(id)
    if (held === undefined) return
    const { hasVolumes = false, isForced = true } = options
    if (!isForced && (held.isStarting || held.state.status === 'running')) {
      throw new CodedError(
        'conflict',
        `container ${id} is running; stop it first, or force its removal`,
      )
    }
    await this.#supervisor.stop(held, { graceMs: 0, stopSignal: SIGKILL, signal })
    held.removing ??= this.#remove(held, hasVolumes).catch((error: unknown) => {
      held.removing = undefined
      throw error
    })
    await held.removing
  }

  async #remove(held: HeldContainer, hasVolumes: boolean): Promise<void> {
    const { images, volumes, log } = this.#options
    const { id, image, mounts } = held.config
    await this.#forwarding.finish(held.config)
    await this.#options.mounts.release(id)
    await this.#files.remove(id)
    this.#held.delete(id)
    this.#ofTasks.set(held.config.labels[taskLabel], id, undefined)
    images.release(image.id, id)
    for (const mount of hasVolumes ? mounts : []) {
      if (mount.type !== 'volume' || !mount.name.startsWith(id.slice(0, ownerLength))) continue
      const isFree = this.usersOf(mount.name).length === 0
      if (!isFree || volumes.find(mount.name)?.isAnonymous !== true) continue
      await volumes.remove(mount.name).catch((error: unknown) => {
        log('warn', 'volume.not-removed', { volume: mount.name, error: reasonOf(error) })
      })
    }
    this.#emit('removed', held)
    await this.#hostsUpdated()
    // The directory is deleted last, so that after a crash the next agent can finish the cleanup.
    await held.cleared
    // An earlier agent may have exited before it removed the cgroups.
    await this.#supervisor.removeCgroups(id)
    await this.#files.clear(id).catch((error: unknown) => {
      log('warn', 'container.files-kept', { container: id, error: reasonOf(error) })
    })
  }

  /**
   * Returns the IDs of the containers that use a volume, including containers that are being
   * created.
   */
  usersOf(volumeName: string): readonly string[] {
    return [...this.#configs(), ...this.#making.values()]
      .filter(({ mounts }) =>
        mounts.some((each) => each.type === 'volume' && each.name === volumeName),
      )
      .map(({ id }) => id)
  }

  /**
   * Connects a running or stopped container to another network. Throws `not-found` or a kernel error.
   */
  async connect(id: string, endpoint: ContainerEndpoint): Promise<void> {
    const held = this.#require(id)
    const { networks } = this.#options
    networks.connect(held.config, endpoint, held.state.pid)
    try {
      await this.#rewrite(held, { endpoints: [...held.config.endpoints, endpoint] })
    } catch (error) {
      networks.disconnect(endpoint, held.state.pid)
      throw error
    }
    if (isRunning(held)) this.#report({ type: 'connect', networkId: endpoint.networkId }, held)
  }

  /** Disconnects the container from a network, if it is connected. */
  async disconnect(id: string, networkId: NetworkId | undefined): Promise<void> {
    const held = this.#require(id)
    const leaves = (endpoint: ContainerEndpoint): boolean => endpoint.networkId === networkId
    const { endpoints } = held.config
    for (const endpoint of endpoints.filter(leaves)) {
      this.#options.networks.disconnect(endpoint, held.state.pid)
    }
    await this.#rewrite(held, { endpoints: endpoints.filter((endpoint) => !leaves(endpoint)) })
    if (endpoints.some(leaves)) this.#report({ type: 'disconnect', networkId }, held)
  }

  /**
   * Changes a container's configuration and writes it to disk. The change is reverted if the write
   * fails.
   */
  async #rewrite(
    held: HeldContainer,
    change: Partial<Pick<ResolvedConfig, 'name' | 'endpoints' | 'limits'>>,
  ): Promise<void> {
    const { name, endpoints, limits } = held.config
    const configs = { before: held.config, after: { ...held.config, ...change } }
    held.config = configs.after
    try {
      await unlessRemoved(held, this.#files.change(held))
    } catch (error) {
      const before: typeof change = { name, endpoints, limits }
      const keys = Object.keys(change) as (keyof typeof change)[]
      const undone = Object.fromEntries(keys.map((key) => [key, before[key]]))
      held.config = { ...held.config, ...undone }
      throw error
    }
    this.#emit('changed', held)
    await this.#hostsUpdated(configs)
  }

  /** Renames the container. Throws `conflict` if the name is taken. */
  async rename(id: string, name: string): Promise<void> {
    const held = this.#require(id)
    this.#checkName(name)
    await this.#rewrite(held, { name })
  }

  /** Replaces the stored create request. */
  async changeRequest(id: string, request: JsonRecord): Promise<void> {
    const held = this.#require(id)
    await unlessRemoved(held, this.#files.changeRequest({ config: held.config, request }))
    held.request = request
  }

  /** Records on disk whether the user wants the container to run. */
  async setWanted(id: string, isWanted: boolean): Promise<void> {
    const held = this.#require(id)
    held.isWanted = isWanted
    await this.#files.setWanted(id, isWanted).catch((error: unknown) => {
      // On a slow disk, a short container with --rm can be removed before this write has ended.
      if (held.removing === undefined) throw error
    })
  }

  #checkName(name: string): void {
    const other = [...this.#held.values()].find(({ config }) => config.name === name)
    const id = other?.config.id ?? this.#making.get(name)?.id
    if (id === undefined) return
    const text = `Conflict. The container name "/${name}" is already in use by container "${id}". You have to remove (or rename) that container to be able to reuse that name.`
    throw new CodedError('conflict', text)
  }

  /**
   * Changes the resource limits of a running or stopped container. Throws `failed-precondition` if a
   * limit cannot be set.
   */
  async limit(id: string, limits: ContainerLimits): Promise<void> {
    const held = this.#require(id)
    if (held.state.status === 'running') this.#options.cgroups.limit(id, limits)
    await this.#rewrite(held, { limits })
  }

  logs(id: string, options: ReadOptions, signal: AbortSignal): AsyncIterable<LogEntry> {
    return this.#access.logs(this.#require(id), options, signal)
  }

  usage(id: string): ContainerUsage {
    return this.#access.usage(this.#require(id))
  }

  /**
   * Lists all processes in the container, including exec processes. Throws `conflict` if the
   * container is not running.
   */
  processes(id: string): readonly ProcessInfo[] {
    return this.#access.processes(this.#require(id))
  }

  /**
   * Opens the master side of a running container's terminal, for input and resizing. The terminal's
   * output is read from the container's log. Throws `failed-precondition` if there is no terminal.
   */
  terminal(id: string): Terminal {
    return this.#access.terminal(this.#require(id))
  }

  /** See `ContainerAccess.input`. */
  input(id: string): Socket | undefined {
    return this.#access.input(this.#require(id))
  }

  /** Opens the files of a running or stopped container. The caller must close the result. */
  async files(id: string, options: FileViewOptions): Promise<ContainerFileView> {
    return await this.#access.files(this.#require(id), options)
  }

  /**
   * Pauses or resumes the container. Throws `conflict` if it is already in that state or is not
   * running.
   */
  freeze(id: string, isFrozen: boolean): void {
    const held = this.#require(id)
    this.#access.freeze(held, isFrozen)
    this.#report({ type: isFrozen ? 'pause' : 'unpause' }, held)
  }

  isFrozen(id: string): boolean {
    return this.#access.isFrozen(this.#require(id))
  }

  /**
   * Runs an additional program in the container. Throws `conflict` if the container is not running.
   * Also throws if the program's user account cannot be found.
   */
  async exec(id: string, request: ExecRequest): Promise<Execution> {
    return await this.#access.exec(this.#require(id), request)
  }

  /**
   * Removes sensitive configuration from the disk when autolock is enabled on this node, or writes
   * the configuration back when autolock is disabled. A failed write is logged and retried later.
   */
  async hide(isHiding: boolean): Promise<void> {
    this.#hidden.isHiding = isHiding
    const done = this.#following.then(() => this.#applyAutolock())
    this.#following = done.catch(() => undefined)
    await done
  }

  async #applyAutolock(): Promise<void> {
    const { clock, log } = this.#options
    this.#cancelHiding?.()
    let isDone = true
    for (const [id, held] of [...this.#held]) {
      if (this.#hidden.isSettled(held.config)) continue
      try {
        if (held.state.status === 'ended') await this.#files.end(held.config, held.state)
        await this.#files.applyAutolock(held)
      } catch (error) {
        // The container was removed in the meantime, together with its sensitive files.
        if (isAbsent(error)) continue
        log('error', 'container.hiding-not-followed', { container: id, error: reasonOf(error) })
        isDone = false
      }
    }
    if (!isDone) {
      const again = (): void => void this.hide(this.#hidden.isHiding)
      this.#cancelHiding = clock.after(hideAgainMs, again)
    } else if (!this.#hidden.isHiding) this.#hidden.erase()
  }
}

export interface RemoveOptions {
  /** Whether to remove the container's anonymous volumes too. The default is false. */
  readonly hasVolumes?: boolean
  /** Whether to remove a container that is running or starting. The default is true. */
  readonly isForced?: boolean
}
/**
 * Returns the network settings of a stored container. The result includes the network name from the
 * request that created the container. If the runtime's list of networks is lost, that name is used
 * as a last resort to rebuild the list.
 */
function userOf({ config, request }: StoredContainer): NetworkUser {
  const mode = text(record(request['HostConfig'])['NetworkMode'])
  return { config, network: ['default', 'bridge'].includes(mode) ? '' : mode }
}

function viewOf({ config, state }: HeldContainer): Container {
  return { config, state }
}

function noSuchContainer(id: string): CodedError {
  return new CodedError('not-found', `No such container: ${id}`)
}

/** Waits for a write to the container's directory. Throws `not-found` if a removal has overtaken it. */
function unlessRemoved(held: HeldContainer, write: Promise<void>): Promise<void> {
  return write.catch((error: unknown) => {
    throw held.removing === undefined ? error : noSuchContainer(held.config.id)
  })
}
