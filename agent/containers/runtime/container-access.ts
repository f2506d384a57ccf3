// What can be done in and with a container that is there: its output, files and processes, another program
// in it, a pause.

import { closeSync } from 'node:fs'
import { CodedError } from '../../../core/base/error.ts'
import { takeDescriptorOf } from '../../../net/linux/spawn.ts'
import type { Clock } from '../../base/clock.ts'
import type { LogEntry } from '../executor.ts'
import type { Cgroups, CgroupUsage } from './cgroup.ts'
import type { ResolvedConfig } from './container.ts'
import { type ExecRequest, type Execution, startExec } from './exec.ts'
import { checkRunning, type HeldContainer } from './held-container.ts'
import { readStatus } from './launcher/launch-status.ts'
import { spawnFromMemory } from './launcher/launcher.ts'
import { type ReadOptions, readLog } from './log-reader.ts'
import { type PlanSources, processOf } from './plan.ts'
import {
  type InterfaceUse,
  openProcess,
  type ProcessFacts,
  readProcesses,
  readTraffic,
} from './processes.ts'
import { type StoppedFiles, viewFiles, viewRunning } from './stopped-files.ts'
import { type ContainerTerminal, openTerminal } from './terminal.ts'

export interface AccessOptions {
  readonly cgroups: Cgroups
  readonly clock: Clock
  readonly directoryOf: (id: string) => string
  /** Throws not-found for a container whose image is gone. */
  readonly sourcesOf: (config: ResolvedConfig) => PlanSources
}

/** What a container uses now, and what has come and gone through its interfaces. */
export type ContainerUsage = CgroupUsage & { readonly traffic: readonly InterfaceUse[] }

export class ContainerAccess {
  readonly #options: AccessOptions

  constructor(options: AccessOptions) {
    this.#options = options
  }

  logs(held: HeldContainer, options: ReadOptions, signal: AbortSignal): AsyncIterable<LogEntry> {
    const directory = this.#options.directoryOf(held.config.id)
    const isRunning = (): boolean => held.state.status === 'running'
    return readLog({ directory, isRunning }, options, signal)
  }

  usage({ config, state }: HeldContainer): ContainerUsage {
    const traffic = state.pid === 0 || config.network === 'host' ? [] : readTraffic(state.pid)
    return { ...this.#options.cgroups.usage(config.id), traffic }
  }

  /** All its processes, also those started in it later. Throws conflict when it does not run. */
  processes(held: HeldContainer): readonly ProcessFacts[] {
    checkRunning(held)
    const { cgroups, clock } = this.#options
    return readProcesses(cgroups.processes(held.config.id), clock.nowMs())
  }

  /** Throws failed-precondition for a container without a terminal, or one that does not run. */
  terminal({ config, state }: HeldContainer): ContainerTerminal {
    const status = readStatus(this.#options.directoryOf(config.id))
    if (!config.isTty || state.status !== 'running' || status === undefined) {
      const text = `container ${config.name} has no terminal, or does not run`
      throw new CodedError('failed-precondition', text)
    }
    const { launcher: pid, terminal: fd } = status
    return openTerminal(takeDescriptorOf({ pid: Number(pid), fd: Number(fd) }))
  }

  async files({ config, state }: HeldContainer, hasMounts: boolean): Promise<StoppedFiles> {
    if (state.status === 'running' && hasMounts) return viewRunning(state.pid, config.id)
    const { directory, layersDirectory, layers } = this.#options.sourcesOf(config)
    const isDisposable = config.isDisposable === true || !hasMounts
    return await viewFiles({ directory, layersDirectory, layers, isDisposable }, spawnFromMemory)
  }

  /** Stops or continues all its processes. Throws conflict when it is so already, or does not run. */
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

  /** Runs one more program in it. Throws conflict when it does not run, and what the user may be. */
  async exec(held: HeldContainer, request: ExecRequest): Promise<Execution> {
    checkRunning(held)
    const { config, state } = held
    const { cgroups, sourcesOf } = this.#options
    const processFd = openProcess(state.pid, config.id)
    try {
      const sources = { ...sourcesOf(config), processFd }
      const process = processOf(config, sources, { isTty: false, ...request })
      const procsFiles = cgroups.procsFiles(config.id, state.pid)
      const { isTty = false, hasInput = false } = request
      return await startExec({ processFd, process, procsFiles, isTty, hasInput }, spawnFromMemory)
    } finally {
      closeSync(processFd)
    }
  }
}
