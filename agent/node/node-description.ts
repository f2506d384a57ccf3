// Maintains the description that a node sends when it opens a session. The description covers the
// node's engine, the node's networks, the published ports that the node cannot listen on, whether
// the node's disk is full, the findings of `agent doctor`, the CDI devices, and the paths that
// services use. Any change reopens the session, so the managers always have a consistent description.

import { defined } from '../../core/base/defined.ts'
import { equal } from '../../core/base/equal.ts'
import { CodedError, reasonOf } from '../../core/base/error.ts'
import type { TaskId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import {
  type MachineState,
  type NetworkDescription,
  type NodeDescription,
  type PathReport,
  survivingTasksMax,
} from '../../core/object/node.ts'
import type { UnansweredTask } from '../../core/object/port-check.ts'
import type { PortReport } from '../../core/object/port-report.ts'
import { reportedFeatures } from '../../core/schedule/features.ts'
import type { TemplateHost } from '../../core/template/expand.ts'
import { linuxFeatures } from '../../net/linux/features.ts'
import { canRun32BitPrograms } from '../../net/linux/programs-32.ts'
import { hasSelinux } from '../../net/linux/selinux.ts'
import type { Clock } from '../base/clock.ts'
import { commit, stateLevel, version } from '../base/version.ts'
import { cdiSupportOf } from '../containers/cdi/edits.ts'
import { describedCdiDirectories } from '../containers/docker/docker-describe.ts'
import type { Executor } from '../containers/executor.ts'
import { readHardwareId } from './hardware-id.ts'
import { HardwareWatch } from './hardware-watch.ts'
import { describePorts, type PortDescription } from './port-description.ts'

export interface DescriptionKeeperOptions {
  readonly executor: Pick<Executor, 'describe' | 'kind'>
  /** Reads this machine's current network configuration. */
  readonly readNetwork: () => NetworkDescription
  /** Returns the status of the published ports on this node. */
  readonly ports: () => readonly PortReport[]
  readonly unansweredTasks?: () => readonly UnansweredTask[]
  /**
   * Returns the disk state and the findings of `agent doctor`. It returns the same object until
   * something changes.
   */
  readonly machine: () => MachineState
  /** Calls the listener when the result of `machine` may have changed. */
  readonly watchMachine: (listener: () => void) => () => void
  /** Returns the report on the paths that services use. */
  readonly paths?: () => PathReport
  /** Returns the state of this node's floating addresses. */
  readonly floating?: () => NodeDescription['floating']
  /** Returns the tasks that serve. The kernel reports their exits even while the engine is away. */
  readonly servingTaskIds?: () => readonly TaskId[]
  /** Returns the port for peer connections, once the node is listening. */
  readonly listenPort: () => number | undefined
  /** Called when the description has changed. */
  readonly onChange: () => void
  readonly clock: Clock
  readonly log: Log
}

/**
 * How long the engine may be unreachable before the node reports a failure. This is long enough for
 * an engine upgrade to finish.
 */
const engineMsMax = 15_000
const retryMsMin = 250
const retryMsMax = 5_000
const networkCheckMs = 30_000
const portCheckMs = 3_000
/** The first checks after a change are faster, because the user's command is waiting for them. */
const earlyPortChecks = { count: 10, pauseMs: 500 }
/** The delay until the managers learn that a problem of the machine has begun or ended. */
const machineCheckMs = 2_000

export interface Described {
  readonly description: NodeDescription
  /** The reason why this node currently cannot run tasks. */
  readonly fault?: string | undefined
}

export class DescriptionKeeper {
  readonly hardware: HardwareWatch
  readonly #options: DescriptionKeeperOptions
  readonly #closing = new AbortController()
  #engine: NodeDescription | undefined
  /** The last queued query to the engine. Queries run one at a time. */
  #lastQuestion: Promise<void> = Promise.resolve()
  #fault: string | undefined
  #survivingTaskIds: readonly TaskId[] = []
  #lossReason = ''
  #network: NetworkDescription | undefined
  #isNetworkUnread = false
  #machine: MachineState | undefined
  #ports: PortDescription = {}
  #earlyChecksLeft = 0
  #cancelFault: (() => void) | undefined
  #cancelNetworkCheck: (() => void) | undefined
  #cancelPortCheck: (() => void) | undefined
  #cancelMachineCheck: (() => void) | undefined
  readonly #unwatchMachine: () => void

  constructor(options: DescriptionKeeperOptions) {
    this.#options = options
    this.hardware = new HardwareWatch({
      support: () =>
        this.#engine && cdiSupportOf(this.#engine.runtime, describedCdiDirectories(this.#engine)),
      onChange: options.onChange,
    })
    this.#unwatchMachine = options.watchMachine(() => this.#checkMachineSoon())
  }

  /**
   * Returns the current description, or undefined until both the engine and the kernel have
   * responded once.
   */
  describe(): Described | undefined {
    if (this.#engine === undefined) return undefined
    this.#network = this.#readNetwork()
    if (this.#network === undefined) return undefined
    this.#ports = this.#describePorts()
    this.#machine = this.#options.machine()
    if (hasProblem(this.#machine)) this.#checkMachineSoon()
    const { engine } = this.#engine
    const description = {
      ...this.#engine,
      engine: { ...engine, plugins: [...engine.plugins, ...this.hardware.plugins] },
      ...this.hardware.withFindings(this.#machine),
      network: this.#network,
      ...defined({ paths: this.#options.paths?.() }),
      ...this.#ports,
      ...(this.#survivingTaskIds.length > 0 && { survivingTaskIds: this.#survivingTaskIds }),
      ...defined({ floating: this.#options.floating?.() }),
    }
    return { description, fault: this.#fault }
  }

  /**
   * Returns the node's description for local display. Unlike `describe`, it does not query the
   * kernel, and does not record that the description was sent to the managers.
   */
  peek(): Described | undefined {
    if (this.#engine === undefined) return undefined
    const description = {
      ...this.#engine,
      ...defined({ network: this.#network, floating: this.#options.floating?.() }),
      ...this.#describePorts(),
    }
    return { description, fault: this.#fault }
  }

  /** The reason why this node currently cannot run tasks. */
  get fault(): string | undefined {
    return this.#fault
  }

  /** Returns the node fields that task templates can use, from the engine's last response. */
  templateNode(): TemplateHost {
    const { hostname = '', platform = { architecture: '', os: '' } } = this.#engine ?? {}
    return { hostname, platform }
  }

  /** Starts polling this machine's networks and state for changes. */
  start(): void {
    const { clock, onChange, machine } = this.#options
    this.#cancelNetworkCheck = clock.after(networkCheckMs, () => {
      if (this.#network !== undefined && !equal(this.#network, this.#readNetwork())) onChange()
      else if (this.#machine !== undefined && this.#machine !== machine()) onChange()
      void this.hardware.refresh()
      this.start()
    })
  }

  /**
   * Called when the container engine has become reachable or has restarted. Queries the engine
   * until it responds.
   */
  engineFound(): void {
    this.#cancelFault?.()
    this.#cancelFault = undefined
    this.#lastQuestion = this.#lastQuestion.then(() => this.#askEngine())
  }

  /**
   * Called when the container engine has become unreachable. The node reports a failure only after
   * a delay, because the engine may just be restarting while its containers keep running.
   */
  engineLost(reason: string): void {
    this.#lossReason = reason
    this.#cancelFault ??= this.#options.clock.after(engineMsMax, () => this.#followFault())
  }

  /** Reports the fault and the tasks that survive it, until the engine is found. */
  #followFault(): void {
    const { clock, servingTaskIds, onChange } = this.#options
    const before = [this.#fault, this.#survivingTaskIds]
    this.#fault = `the container engine is not responding: ${this.#lossReason}`
    this.#survivingTaskIds = servingTaskIds?.().slice(0, survivingTasksMax) ?? []
    this.#cancelFault = clock.after(machineCheckMs, () => this.#followFault())
    if (!equal(before, [this.#fault, this.#survivingTaskIds])) onChange()
  }

  /**
   * Checks periodically whether this node can listen on its published ports. The checks stop when
   * the node has no published ports.
   */
  watchPorts(): void {
    const isEarly = this.#earlyChecksLeft > 0
    this.#earlyChecksLeft = earlyPortChecks.count
    if (!isEarly) this.#schedulePortCheck()
  }

  #schedulePortCheck(): void {
    const { clock, ports, onChange } = this.#options
    const pauseMs = this.#earlyChecksLeft > 0 ? earlyPortChecks.pauseMs : portCheckMs
    this.#cancelPortCheck?.()
    this.#cancelPortCheck = clock.after(pauseMs, () => {
      this.#earlyChecksLeft = Math.max(0, this.#earlyChecksLeft - 1)
      const described = this.#describePorts()
      const isNews = !equal(described, this.#ports)
      this.#ports = described
      if (isNews) onChange()
      if (this.#earlyChecksLeft > 0 || ports().length > 0) this.#schedulePortCheck()
    })
  }

  #describePorts(): PortDescription {
    return describePorts(this.#options.ports(), this.#options.unansweredTasks?.())
  }

  async close(): Promise<void> {
    this.#closing.abort()
    this.#cancelFault?.()
    this.#cancelNetworkCheck?.()
    this.#cancelPortCheck?.()
    this.#cancelMachineCheck?.()
    this.#unwatchMachine()
    this.hardware.close()
    await this.#lastQuestion
  }

  /** Checks the machine shortly, and keeps checking it for as long as it has a problem. */
  #checkMachineSoon(): void {
    if (this.#closing.signal.aborted) return
    const { clock, machine, onChange } = this.#options
    this.#cancelMachineCheck ??= clock.after(machineCheckMs, () => {
      this.#cancelMachineCheck = undefined
      const state = machine()
      if (this.#machine !== undefined && this.#machine !== state) onChange()
      if (hasProblem(state)) this.#checkMachineSoon()
    })
  }

  /**
   * Reads the network configuration. If that fails, for example for lack of descriptors, returns
   * the previous result.
   */
  #readNetwork(): NetworkDescription | undefined {
    try {
      const network = this.#options.readNetwork()
      this.#isNetworkUnread = false
      return network
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      const { log } = this.#options
      if (!this.#isNetworkUnread) log('warn', 'node.network-unread', { reason: error.message })
      this.#isNetworkUnread = true
      return this.#network
    }
  }

  async #askEngine(): Promise<void> {
    const { executor, listenPort, onChange, clock, log } = this.#options
    const { signal } = this.#closing
    for (let waitMs = retryMsMin; !signal.aborted; waitMs = Math.min(waitMs * 2, retryMsMax)) {
      try {
        const answer = await executor.describe(signal)
        const port = listenPort()
        const features = reportedFeatures(executor.kind, {
          '32-bit-images': canRun32BitPrograms(),
          'networks-without-tap': linuxFeatures().hasBridges,
          'selinux-labels': !hasSelinux(),
        })
        const plugins = [...answer.engine.plugins, ...features]
        const next = {
          ...answer,
          engine: { ...answer.engine, plugins },
          runtime: executor.kind,
          agentVersion: version,
          stateLevel,
          hasSlotAddresses: true,
          agentCommit: commit,
          ...defined({ listenPort: port, hardwareId: readHardwareId() }),
        }
        const isChanged = this.#fault !== undefined || !equal(this.#engine, next)
        this.#fault = undefined
        this.#survivingTaskIds = []
        this.#engine = next
        if (isChanged) onChange()
        void this.hardware.refresh()
        return
      } catch (error) {
        if (signal.aborted) return
        log('warn', 'engine.unreachable', { error: reasonOf(error), waitMs })
        await clock.sleep(waitMs, signal).catch(() => undefined)
      }
    }
  }
}

function hasProblem({ fullDisk, findings = [] }: MachineState): boolean {
  return fullDisk !== undefined || findings.some(({ level }) => level === 'fault')
}
