// Gives access to the logs, files and processes of an existing container, and implements exec and
// pause.

import { closeSync } from 'node:fs'
import type { Socket } from 'node:net'
import { join } from 'node:path'
import { CodedError } from '../../../core/base/error.ts'
import { takeDescriptorOf } from '../../../net/linux/spawn.ts'
import { openTerminal, type Terminal } from '../../../net/linux/terminal.ts'
import { hasErrno } from '../../../net/native/ffi.ts'
import { exists } from '../../base/async-files.ts'
import type { Clock } from '../../base/clock.ts'
import { writePipe } from '../../base/sockets.ts'
import { removedLogNotice } from '../disk-reclaimer.ts'
import type { LogEntry } from '../executor.ts'
import type { Cgroups, CgroupUsage } from './cgroup.ts'
import type { ContainerMount, ContainerState, ResolvedConfig } from './container.ts'
import type { VolumeMounts } from './drivers/volume-mounts.ts'
import { type ExecRequest, type Execution, startExec } from './exec.ts'
import { checkRunning, type HeldContainer, isRunning } from './held-container.ts'
import type { SourceFiles } from './host-sources.ts'
import { launchFiles } from './launcher/launch-status.ts'
import { spawnFromMemory } from './launcher/launcher.ts'
import { type ReadOptions, readLog } from './log-reader.ts'
import { type Accounts, layerPathsOf, type PlanSources, processOf, readAccounts } from './plan.ts'
import {
  type InterfaceUse,
  openProcess,
  type ProcessInfo,
  readProcesses,
  readTraffic,
} from './processes.ts'
import { type ContainerFileView, readRunning, viewFiles, viewRunning } from './stopped-files.ts'
import { findStoppedMounts } from './stopped-mounts.ts'

export interface AccessOptions {
  readonly cgroups: Cgroups
  readonly mounts: VolumeMounts
  readonly clock: Clock
  readonly directoryOf: (id: string) => string
  /** Throws `not-found` if the container's image is missing. */
  readonly sourcesOf: (config: ResolvedConfig) => PlanSources
}

export interface FileViewOptions {
  /** If false, the container's mounts (/proc, volumes) are left out, and the files can only be read. */
  readonly hasMounts: boolean
  readonly signal: AbortSignal
}

/** A container's current resource usage and the traffic counters of its network interfaces. */
export type ContainerUsage = CgroupUsage & { readonly traffic: readonly InterfaceUse[] }

export class ContainerAccess {
  readonly #options: AccessOptions
  /** Health checks reuse these, so that a disk that stalls does not delay them. */
  readonly #accounts = new WeakMap<ContainerState, Accounts>()
  #viewCount = 0

  constructor(options: AccessOptions) {
    this.#options = options
  }

  async *logs(
    held: HeldContainer,
    options: ReadOptions,
    signal: AbortSignal,
  ): AsyncIterable<LogEntry> {
    const directory = this.#options.directoryOf(held.config.id)
    if (await exists(join(directory, launchFiles.removedLog))) {
      const { endedAtMs, startedAtMs = held.config.createdAtMs } = held.state
      yield* removedLogNotice(endedAtMs ?? startedAtMs, options)
    }
    yield* readLog({ directory, isRunning: () => isRunning(held) }, options, signal)
  }

  usage({ config, state }: HeldContainer): ContainerUsage {
    const traffic = state.pid === 0 || config.network === 'host' ? [] : readTraffic(state.pid)
    return { ...this.#options.cgroups.usage(config.id), traffic }
  }

  /**
   * Lists all processes in the container, including exec processes. Throws `conflict` if the
   * container is not running.
   */
  processes(held: HeldContainer): readonly ProcessInfo[] {
    checkRunning(held)
    const { cgroups, clock } = this.#options
    return readProcesses(cgroups.processes(held.config.id), clock.nowMs())
  }

  /**
   * Opens the container's terminal. Throws `failed-precondition` if the container has no terminal or
   * is not running.
   */
  terminal({ config, state, status }: HeldContainer): Terminal {
    const fd = config.isTty && state.status === 'running' ? takeTerminal(status) : undefined
    if (fd === undefined) {
      const text = `container ${config.name} has no terminal or is not running`
      throw new CodedError('failed-precondition', text)
    }
    return openTerminal(fd)
  }

  /**
   * Opens the standard input of a running container without a terminal. Closing the result does not
   * end the container's input. Returns undefined if the launcher does not offer the input, because
   * it was given to a client or because an older agent has started the container.
   */
  input({ config, state, status }: HeldContainer): Socket | undefined {
    if (config.isTty || state.status !== 'running' || !status?.terminal) return undefined
    const fd = takeTerminal(status)
    return fd === undefined ? undefined : writePipe(fd)
  }

  async files(
    held: HeldContainer,
    { hasMounts, signal }: FileViewOptions,
  ): Promise<ContainerFileView> {
    const { config, state } = held
    const { mounts, sourcesOf } = this.#options
    if (state.status === 'running' && hasMounts) {
      await mounts.probe(config.id)
      return await viewRunning(state.pid, config.id)
    }
    const sources = sourcesOf(config)
    const plan = { ...sources, isDisposable: config.isDisposable === true || !hasMounts }
    if (!hasMounts) return await viewFiles(plan, { binds: [], absent: [] }, spawnFromMemory)
    // The view uses each volume under its own ID, because the container may start and exit meanwhile.
    const ids: string[] = []
    const attach = (mount: ContainerMount): Promise<SourceFiles> => {
      const id = `${config.id} view ${this.#viewCount++}`
      ids.push(id)
      return mounts.attach({ id, mounts: [mount] }, layerPathsOf(sources).slice(1), signal)
    }
    try {
      const found = await findStoppedMounts(held, { ...sources, attach }, signal)
      // The view's mount namespace keeps the volumes mounted after they have been released here.
      return await viewFiles(plan, found, spawnFromMemory)
    } finally {
      await Promise.all(ids.map((id) => mounts.release(id)))
    }
  }

  /**
   * Pauses or resumes the container. Throws `conflict` if it is already in that state or is not
   * running.
   */
  freeze(held: HeldContainer, isFrozen: boolean): void {
    checkRunning(held)
    const { id } = held.config
    if (this.isFrozen(held) === isFrozen) {
      const text = `Container ${id} is ${isFrozen ? 'already' : 'not'} paused`
      throw new CodedError('conflict', text)
    }
    this.#options.cgroups.freeze(id, isFrozen)
  }

  isFrozen({ config, state }: HeldContainer): boolean {
    return state.status === 'running' && this.#options.cgroups.isFrozen(config.id)
  }

  /**
   * Runs an additional program in the container. Throws `conflict` if the container is not running.
   * Also throws if the program's user account cannot be found.
   */
  async exec(held: HeldContainer, request: ExecRequest): Promise<Execution> {
    checkRunning(held)
    const { config, state } = held
    const sources = this.#options.sourcesOf(config)
    const processFd = openProcess(state.pid, config.id)
    try {
      const read = readRunning(processFd)
      const known = request.isRepeated === true ? this.#accounts.get(state) : undefined
      const accounts = known ?? (await readAccounts(read))
      if (request.isRepeated === true) this.#accounts.set(state, accounts)
      await sources.appArmor.prepare()
      if (held.state !== state)
        throw new CodedError('conflict', `Container ${config.id} is not running`)
      const process = processOf(
        config,
        { ...sources, accounts, processFd },
        { isTty: false, ...request },
      )
      const procsFiles = sources.cgroups.procsFiles(config.id, state.pid)
      const { isTty = false, hasInput = false } = request
      const plan = { processFd, process, read, procsFiles, isTty, hasInput }
      return await startExec(plan, spawnFromMemory)
    } finally {
      closeSync(processFd)
    }
  }
}

/** Returns undefined if the launcher has exited, which the agent may not have noticed yet. */
function takeTerminal(status: HeldContainer['status']): number | undefined {
  try {
    return status && takeDescriptorOf({ pid: Number(status.launcher), fd: Number(status.terminal) })
  } catch (error) {
    if (hasErrno(error, 'ESRCH', 'EBADF')) return undefined
    throw error
  }
}
