// Containers of this node, each a folder that says all there is to know:
//
//   containers/ID/
//     config.json, ...     what it is, and is to be, also after a loss of power (container-files.ts)
//     launcher             the program that started it, and is still its parent
//     status, bell         the launcher's status file, and the fifo by which it notifies the agent (launch.ts)
//     boot                 the boot of this machine that the status belongs to
//     log, log.1, ...      what it wrote
//     upper, work, root    its own files over the image's
//
// Containers run whether or not an agent does. One that starts reads the folders and adopts what runs
// (container-supervisor.ts).

import { mkdirSync } from 'node:fs'
import { join, relative } from 'node:path'
import { CodedError, reasonOf } from '../../../core/base/error.ts'
import type { NetworkId } from '../../../core/base/id.ts'
import type { Log } from '../../../core/base/log-record.ts'
import { type JsonRecord, record, text } from '../../../core/base/loose-json.ts'
import { Groups } from '../../../core/base/maps.ts'
import { SIGKILL } from '../../../net/linux/constants.ts'
import { makeFifo } from '../../../net/linux/spawn.ts'
import type { Clock } from '../../base/clock.ts'
import { isAbsent } from '../../storage/disk.ts'
import type { DurableFiles } from '../../storage/durable-files.ts'
import type { ContainerEndpoint, ContainerLimits } from '../container-config.ts'
import type { LogEntry } from '../executor.ts'
import { taskLabel } from '../labels.ts'
import type { Cgroups } from './cgroup.ts'
import type { ContainerState, ResolvedConfig } from './container.ts'
import { ContainerAccess, type ContainerUsage } from './container-access.ts'
import { ContainerFiles, type StoredContainer } from './container-files.ts'
import { ContainerSupervisor, type StopOptions, waitForExit } from './container-supervisor.ts'
import type { ExecRequest, Execution } from './exec.ts'
import { checkIdle, createdState, type HeldContainer, holdContainer } from './held-container.ts'
import { HiddenParts } from './hidden-parts.ts'
import { launchFiles } from './launcher/launch-status.ts'
import { endLauncher } from './launcher/launcher.ts'
import type { ReadOptions } from './log-reader.ts'
import type { NetworkUser } from './network/lost-networks.ts'
import type { Networks } from './network/networks.ts'
import { type PlanSources, prepareUsualFilter } from './plan.ts'
import type { ProcessFacts } from './processes.ts'
import type { AppArmor } from './security/apparmor.ts'
import type { Selinux } from './security/selinux.ts'
import type { StoppedFiles } from './stopped-files.ts'
import type { ContainerTerminal } from './terminal.ts'
import type { Volume, VolumeStore } from './volumes.ts'

/** What the runtime needs of images. */
export interface RuntimeImage {
  readonly id: string
  /** Unpacked folders, the top one first. */
  readonly layers: readonly string[]
}

export interface ImageSource {
  readonly find: (reference: string) => RuntimeImage | undefined
  readonly hold: (imageId: string, holder: string) => void
  readonly release: (imageId: string, holder: string) => void
  /**
   * All holders, with the images that they need, as a start finds them; undefined: nobody knows which.
   * What a loss of power has made of the notes is put right.
   */
  readonly settleHolders: (holders: ReadonlyMap<string, string | undefined>) => void
  /** Where the folders of all layers are. */
  readonly layersDirectory: string
}

export interface ContainersOptions {
  readonly directory: string
  readonly files: DurableFiles
  /** For what must not be on the disk of a node whose manager locks. */
  readonly memoryDirectory: string
  readonly images: ImageSource
  readonly volumes: VolumeStore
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

/** Empty cgroups of this age that belong to no container here are removed. */
const unknownCgroupMsMin = 60_000
/** Until the disk is tried again that could not take what it may have of a container. */
const hideAgainMs = 60_000
/** Anonymous volumes begin with so much of the id of the container that they were made for. */
const ownerLength = 32

export class Containers {
  readonly #options: ContainersOptions
  readonly #files: ContainerFiles
  readonly #held = new Map<string, HeldContainer>()
  /** The same by the task that their label names. */
  readonly #ofTasks = new Groups<string | undefined, string, HeldContainer>()
  /** Those that are being made, by their names. */
  readonly #making = new Map<string, ResolvedConfig>()
  /** Ids of those whose folder cannot be read; '' stands for any. */
  readonly #damaged: readonly string[]
  readonly #listeners = new Set<(event: ContainerEvent) => void>()
  #hasUsualFilter = false
  readonly #hidden: HiddenParts
  readonly #supervisor: ContainerSupervisor
  readonly #access: ContainerAccess
  #following: Promise<void> = Promise.resolve()
  #cancelHiding: (() => void) | undefined
  #isGoingDown = false

  /** Takes over what an earlier agent has left: running containers go on as they are. */
  constructor(options: ContainersOptions) {
    this.#options = options
    const { directory, files, images, networks } = options
    mkdirSync(directory, { recursive: true, mode: 0o700 })
    this.#hidden = new HiddenParts(options)
    this.#files = new ContainerFiles(directory, { files, hidden: this.#hidden })
    const sourcesOf = (config: ResolvedConfig): PlanSources => this.#sourcesOf(config)
    const directoryOf = (id: string): string => this.directoryOf(id)
    this.#access = new ContainerAccess({ ...options, directoryOf, sourcesOf })
    this.#supervisor = new ContainerSupervisor({
      ...options,
      files: this.#files,
      hidden: this.#hidden,
      sourcesOf,
      running: () => this.#configs('running'),
      onChange: (type, held) => this.#emit(type, held),
    })
    const { containers, gone, damaged, isWhole } = this.#files.open()
    this.#damaged = isWhole ? damaged : [...damaged, '']
    for (const id of damaged) {
      // What nobody knows cannot be kept from running twice.
      if (endLauncher(this.directoryOf(id))) void this.#supervisor.removeCgroups(id)
    }
    for (const stored of containers) {
      const held = holdContainer(stored)
      this.#hold(held)
      this.#supervisor.adopt(held, stored)
    }
    const holders = new Map([
      ...containers.map(({ config }) => [config.id, config.image.id] as const),
      ...damaged.map((id) => [id, undefined] as const),
    ])
    if (isWhole) images.settleHolders(holders)
    this.#removeOldCgroups(gone)
    networks.recall(containers.map(userOf))
    networks.settle()
  }

  /**
   * By their names, for there may be other agents on this machine, and theirs are not ours to remove; of
   * those the ones that are just being filled must stay.
   */
  #removeOldCgroups(gone: readonly string[]): void {
    const { cgroups, clock } = this.#options
    for (const id of gone) cgroups.remove(id)
    for (const id of cgroups.list(clock.nowMs() - unknownCgroupMsMin)) {
      if (!this.#held.has(id)) cgroups.remove(id)
    }
  }

  /** Lets go of all, as they are. */
  close(): void {
    this.#cancelHiding?.()
    for (const held of this.#held.values()) held.notifyFifo?.close()
    this.#listeners.clear()
  }

  // Which there are

  /** By id, the beginning of an id that no other has, or name. */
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

  list(): readonly Container[] {
    return [...this.#held.values()].map(viewOf)
  }

  /** Those whose label names this task. */
  ofTask(id: string): readonly Container[] {
    return this.#ofTasks.get(id).map(viewOf)
  }

  #hold(held: HeldContainer): void {
    const { id, labels } = held.config
    this.#held.set(id, held)
    this.#ofTasks.set(labels[taskLabel], id, held)
  }

  /** Tells of all changes; returns how to stop that. */
  listen(listener: (event: ContainerEvent) => void): () => void {
    this.#listeners.add(listener)
    return () => this.#listeners.delete(listener)
  }

  directoryOf(id: string): string {
    return this.#files.at(id)
  }

  /** What was asked for, in the JSON of Docker's API; empty if nobody knows. Throws not-found. */
  requestOf(id: string): JsonRecord {
    return this.#must(id).request
  }

  /** Whether a person wants it to run; undefined: nobody has said. Throws not-found. */
  isWanted(id: string): boolean | undefined {
    return this.#must(id).isWanted
  }

  /**
   * True for a volume that a container which cannot be read may need yet: one without a name is called by
   * its container, any other may be of any.
   */
  isOfDamaged({ name, isAnonymous }: Pick<Volume, 'name' | 'isAnonymous'>): boolean {
    return this.#damaged.some((id) => !isAnonymous || name.startsWith(id.slice(0, ownerLength)))
  }

  /** Of all, or of those in that state. */
  #configs(status?: ContainerState['status']): readonly ResolvedConfig[] {
    const all = [...this.#held.values()]
    const found = status === undefined ? all : all.filter(({ state }) => state.status === status)
    return found.map(({ config }) => config)
  }

  #must(id: string): HeldContainer {
    const held = this.#held.get(id)
    if (held !== undefined) return held
    throw new CodedError('not-found', `No such container: ${id}`)
  }

  #emit(type: ContainerEvent['type'], held: HeldContainer): void {
    const event = { type, container: viewOf(held) }
    for (const listener of [...this.#listeners]) listener(event)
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

  // Create, start, stop, remove

  /**
   * Makes it, not started; on the disk when it resolves. Throws conflict for a name that is taken,
   * disk-full; nothing is left then.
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
      if (!this.#hasUsualFilter) prepareUsualFilter(this.#options.cgroups)
      this.#hasUsualFilter = true
      makeFifo(join(this.directoryOf(id), launchFiles.notify))
      for (const mount of config.mounts) {
        if (mount.type !== 'volume' || mount.noCopy === true) continue
        await volumes.fill(mount.name, { layers: found.layers, path: mount.target })
      }
      await this.#files.create(config, request)
    } catch (error) {
      await this.#discard(id)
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

  /** What is left of it is cleared away at the next start, where that fails. */
  async #discard(id: string): Promise<void> {
    try {
      await this.#files.remove(id)
      await this.#files.clear(id)
    } catch (error) {
      this.#options.log('warn', 'container.files-kept', { container: id, error: reasonOf(error) })
    }
  }

  /**
   * Starts it; resolves when its program runs. Fine when it does. Throws engine with what went wrong,
   * in the words of Docker where it has some; it has then ended with 126 or 127. `input`: a
   * descriptor that it reads as its standard input, if it is to have one and no terminal.
   */
  async start(id: string, { input }: { readonly input?: number } = {}): Promise<Container> {
    const policy = this.#options.selinux.pending()
    if (policy !== undefined) await policy
    const held = this.#must(id)
    await held.begun
    if (this.#isGoingDown) throw new CodedError('unavailable', 'this machine is being shut down')
    if (held.state.status === 'running') return viewOf(held)
    checkIdle(held)
    const missing = this.#hidden.missingOf(held.config.id)
    if (missing.length > 0) {
      const text = `container ${held.config.name} cannot be started: with this machine's last start went its ${missing.join(', ')}, which the disk of a manager that locks does not have`
      throw new CodedError('failed-precondition', text)
    }
    held.isStarting = true
    held.state = createdState
    try {
      await this.#supervisor.start(held, input)
      return viewOf(held)
    } finally {
      held.isStarting = false
      for (const wake of [...held.waiting]) wake()
    }
  }

  /** Resolves when it does not run any more; at once when it does not. Throws not-found. */
  async wait(id: string, signal: AbortSignal): Promise<ContainerState> {
    return await waitForExit(this.#must(id), signal)
  }

  /**
   * Sends a signal to its first process; one that shall end it wakes it, if it is paused. Throws
   * conflict when it does not run.
   */
  kill(id: string, signal: number): void {
    this.#supervisor.kill(this.#must(id), signal)
  }

  /** The stop signal, and after the grace SIGKILL. Resolves when it has ended; fine when it had. */
  async stop(id: string, options: StopOptions): Promise<void> {
    await this.#supervisor.stop(this.#must(id), options)
  }

  /**
   * The machine goes down: all end by their own signal and grace, and none is started any more. Nobody is told,
   * for nobody shall take their place here; their state says with what they have ended.
   */
  async stopAll(signal: AbortSignal): Promise<void> {
    this.#isGoingDown = true
    this.#listeners.clear()
    const all = [...this.#held.values()]
    await Promise.allSettled(all.map((held) => this.#supervisor.stopForGood(held, signal)))
  }

  /**
   * Kills it if it runs, and removes all that it left. It is gone for good when this resolves. Fine when
   * it was. Throws conflict for one that runs, unless `isForced`.
   */
  async remove(id: string, signal: AbortSignal, options: RemoveOptions = {}): Promise<void> {
    const held = this.#held.get(id)
    if (held === undefined) return
    const { hasVolumes = false, isForced = true } = options
    if (!isForced && (held.isStarting || held.state.status === 'running')) {
      throw new CodedError('conflict', `container ${id} runs: stop it first, or force its removal`)
    }
    await this.stop(id, { graceMs: 0, stopSignal: SIGKILL, signal })
    held.removing ??= this.#remove(held, hasVolumes).catch((error: unknown) => {
      held.removing = undefined
      throw error
    })
    await held.removing
  }

  async #remove(held: HeldContainer, hasVolumes: boolean): Promise<void> {
    const { images, volumes, log } = this.#options
    const { id, image, mounts } = held.config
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
    // The folder goes last: the next agent knows by it what else there was.
    await held.cleared
    // Again: an earlier agent may have ended in the middle of it.
    await this.#supervisor.removeCgroups(id)
    await this.#files.clear(id).catch((error: unknown) => {
      log('warn', 'container.files-kept', { container: id, error: reasonOf(error) })
    })
  }

  /** Ids of the containers that have a volume, or are just being made with it. */
  usersOf(volumeName: string): readonly string[] {
    return [...this.#configs(), ...this.#making.values()]
      .filter(({ mounts }) =>
        mounts.some((each) => each.type === 'volume' && each.name === volumeName),
      )
      .map(({ id }) => id)
  }

  // What changes of one that is there

  /** Puts it on one more network, also while it runs. Throws not-found, and the kernel's errors. */
  async connect(id: string, endpoint: ContainerEndpoint): Promise<void> {
    const held = this.#must(id)
    const { networks } = this.#options
    networks.connect(held.config, endpoint, held.state.pid)
    try {
      await this.#rewrite(held, { endpoints: [...held.config.endpoints, endpoint] })
    } catch (error) {
      networks.disconnect(endpoint, held.state.pid)
      throw error
    }
  }

  /** Takes it off. Fine when it is not on it. */
  async disconnect(id: string, networkId: NetworkId | undefined): Promise<void> {
    const held = this.#must(id)
    const leaves = (endpoint: ContainerEndpoint): boolean => endpoint.networkId === networkId
    const { endpoints } = held.config
    for (const endpoint of endpoints.filter(leaves)) {
      this.#options.networks.disconnect(endpoint, held.state.pid)
    }
    await this.#rewrite(held, { endpoints: endpoints.filter((endpoint) => !leaves(endpoint)) })
  }

  /** What may change of a container; on the disk when it resolves, and as before when it throws. */
  async #rewrite(
    held: HeldContainer,
    change: Partial<Pick<ResolvedConfig, 'name' | 'endpoints' | 'limits'>>,
  ): Promise<void> {
    const { name, endpoints, limits } = held.config
    held.config = { ...held.config, ...change }
    try {
      await this.#files.change(held)
    } catch (error) {
      const before: typeof change = { name, endpoints, limits }
      const keys = Object.keys(change) as (keyof typeof change)[]
      const undone = Object.fromEntries(keys.map((key) => [key, before[key]]))
      held.config = { ...held.config, ...undone }
      throw error
    }
    this.#emit('changed', held)
  }

  /** Throws conflict for a name that is taken. */
  async rename(id: string, name: string): Promise<void> {
    const held = this.#must(id)
    this.#checkName(name)
    await this.#rewrite(held, { name })
  }

  /** What was asked for is something else from now on. */
  async changeRequest(id: string, request: JsonRecord): Promise<void> {
    const held = this.#must(id)
    await this.#files.changeRequest({ config: held.config, request })
    held.request = request
  }

  /** A person wants it to run, or not to; the next agent knows, too. */
  async want(id: string, isWanted: boolean): Promise<void> {
    const held = this.#must(id)
    held.isWanted = isWanted
    await this.#files.want(id, isWanted)
  }

  #checkName(name: string): void {
    const other = [...this.#held.values()].find(({ config }) => config.name === name)
    const id = other?.config.id ?? this.#making.get(name)?.id
    if (id === undefined) return
    const text = `Conflict. The container name "/${name}" is already in use by container "${id}". You have to remove (or rename) that container to be able to reuse that name.`
    throw new CodedError('conflict', text)
  }

  /** Changes what it may use, also while it runs. Throws failed-precondition for what cannot be set. */
  async limit(id: string, limits: ContainerLimits): Promise<void> {
    const held = this.#must(id)
    if (held.state.status === 'running') this.#options.cgroups.limit(id, limits)
    await this.#rewrite(held, { limits })
  }

  // What it is doing

  logs(id: string, options: ReadOptions, signal: AbortSignal): AsyncIterable<LogEntry> {
    return this.#access.logs(this.#must(id), options, signal)
  }

  usage(id: string): ContainerUsage {
    return this.#access.usage(this.#must(id))
  }

  /** All its processes, also those started in it later. Throws conflict when it does not run. */
  processes(id: string): readonly ProcessFacts[] {
    return this.#access.processes(this.#must(id))
  }

  /**
   * The other side of a running container's own terminal, to type into it and to set its size. What
   * it shows is in its log, which is followed for that. Throws failed-precondition without one.
   */
  terminal(id: string): ContainerTerminal {
    return this.#access.terminal(this.#must(id))
  }

  /**
   * Its files, also while it does not run; closed when they are not needed any more. Without its
   * mounts (/proc, volumes) they can only be read.
   */
  async files(id: string, { hasMounts }: { readonly hasMounts: boolean }): Promise<StoppedFiles> {
    return await this.#access.files(this.#must(id), hasMounts)
  }

  /** Stops or continues all its processes where they are. Throws conflict when it is so, or does not run. */
  freeze(id: string, isFrozen: boolean): void {
    this.#access.freeze(this.#must(id), isFrozen)
  }

  isFrozen(id: string): boolean {
    return this.#access.isFrozen(this.#must(id))
  }

  /** Runs one more program in it. Throws conflict when it does not run, and what the user may be. */
  async exec(id: string, request: ExecRequest): Promise<Execution> {
    return await this.#access.exec(this.#must(id), request)
  }

  // Managers that lock

  /**
   * The manager of this node locks from here on, or no longer; the disk has what it may when it resolves.
   * Where one cannot be written now, that stands in the log, and is tried again.
   */
  async hide(isHiding: boolean): Promise<void> {
    this.#hidden.isHiding = isHiding
    const done = this.#following.then(() => this.#followHiding())
    this.#following = done.catch(() => undefined)
    await done
  }

  async #followHiding(): Promise<void> {
    const { clock, log } = this.#options
    this.#cancelHiding?.()
    let isDone = true
    for (const [id, held] of [...this.#held]) {
      if (this.#hidden.isSettled(held.config)) continue
      try {
        if (held.state.status === 'ended') await this.#files.end(held.config, held.state)
        await this.#files.followHiding(held)
      } catch (error) {
        // It was removed meanwhile, with all that lay open.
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
  /** The volumes too that were made for it alone. Default: they stay. */
  readonly hasVolumes?: boolean
  /** Also one that runs, or is being started. Default: true. */
  readonly isForced?: boolean
}
/** What its first network was called is the last word on those whose list is lost. */
function userOf({ config, request }: StoredContainer): NetworkUser {
  const mode = text(record(request['HostConfig'])['NetworkMode'])
  return { config, network: ['default', 'bridge'].includes(mode) ? '' : mode }
}

function viewOf({ config, state }: HeldContainer): Container {
  return { config, state }
}
