// Node description: what a node says of itself when it opens a session: its engine, the networks of its
// machine, the published ports that it cannot listen on, a full disk, what the doctor finds.
// Where one of them changes the session is opened
// anew, and so all that the managers know of a node is from one moment.

import { defined } from '../../core/base/defined.ts'
import { equal } from '../../core/base/equal.ts'
import { CodedError, reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import {
  type MachineState,
  type NetworkDescription,
  type NodeDescription,
  type UnavailablePort,
  unavailablePortsMax,
} from '../../core/object/node.ts'
import type { PortReport } from '../../core/object/port-report.ts'
import type { TemplateHost } from '../../core/template/expand.ts'
import type { Clock } from '../base/clock.ts'
import { commit, stateLevel, version } from '../base/version.ts'
import type { Executor } from '../containers/executor.ts'

export interface DescriptionKeeperOptions {
  readonly executor: Pick<Executor, 'describe' | 'kind'>
  /** This machine's, as of the call. */
  readonly readNetwork: () => NetworkDescription
  /** Published ports as this node serves them. */
  readonly ports: () => readonly PortReport[]
  /** Its disk and what the doctor finds: the same object while nothing is new. */
  readonly machine: () => MachineState
  /** Where the node takes connections of others, once it does. */
  readonly listenPort: () => number | undefined
  /** The description has changed. */
  readonly onChange: () => void
  readonly clock: Clock
  readonly log: Log
}

/** An engine that is upgraded is back before that. */
const engineMsMax = 15_000
const retryMsMin = 250
const retryMsMax = 5_000
const networkCheckMs = 30_000
const portCheckMs = 3_000

export interface Described {
  readonly description: NodeDescription
  /** Why this node can run nothing at present. */
  readonly fault?: string | undefined
}

export class DescriptionKeeper {
  readonly #options: DescriptionKeeperOptions
  readonly #closing = new AbortController()
  #engine: NodeDescription | undefined
  /** Questions to the engine, one after the other. */
  #lastQuestion: Promise<void> = Promise.resolve()
  #fault: string | undefined
  #network: NetworkDescription | undefined
  #isNetworkUnread = false
  #machine: MachineState | undefined
  #unavailablePorts: readonly UnavailablePort[] = []
  #cancelFault: (() => void) | undefined
  #cancelNetworkCheck: (() => void) | undefined
  #cancelPortCheck: (() => void) | undefined

  constructor(options: DescriptionKeeperOptions) {
    this.#options = options
  }

  /** As of the call; undefined until engine and kernel have answered once. */
  describe(): Described | undefined {
    if (this.#engine === undefined) return undefined
    this.#network = this.#readNetwork()
    if (this.#network === undefined) return undefined
    const ports = unavailablePorts(this.#options.ports())
    this.#unavailablePorts = ports
    this.#machine = this.#options.machine()
    const description = {
      ...this.#engine,
      ...this.#machine,
      network: this.#network,
      ...(ports.length === 0 ? {} : { deafPorts: ports }),
    }
    return { description, fault: this.#fault }
  }

  /** For who looks at this node: it asks no kernel, and does not count as told. */
  peek(): Described | undefined {
    if (this.#engine === undefined) return undefined
    const ports = unavailablePorts(this.#options.ports())
    const description = {
      ...this.#engine,
      ...defined({ network: this.#network }),
      ...(ports.length === 0 ? {} : { deafPorts: ports }),
    }
    return { description, fault: this.#fault }
  }

  /** What templates of tasks may name. As the engine answered last: without one nothing is asked. */
  templateNode(): TemplateHost {
    const { hostname = '', platform = { architecture: '', os: '' } } = this.#engine ?? {}
    return { hostname, platform }
  }

  /** Begins to watch the networks and the state of this machine. */
  start(): void {
    const { clock, onChange, machine } = this.#options
    this.#cancelNetworkCheck = clock.after(networkCheckMs, () => {
      if (this.#network !== undefined && !equal(this.#network, this.#readNetwork())) onChange()
      else if (this.#machine !== undefined && this.#machine !== machine()) onChange()
      this.start()
    })
  }

  /** The engine is there, or is another: asks it until it answers. */
  engineFound(): void {
    this.#cancelFault?.()
    this.#cancelFault = undefined
    this.#lastQuestion = this.#lastQuestion.then(() => this.#askEngine())
  }

  /** Containers may outlive a restart of the engine; after a while the node is as good as down. */
  engineLost(reason: string): void {
    const { clock, onChange } = this.#options
    this.#cancelFault ??= clock.after(engineMsMax, () => {
      this.#fault = `the container engine does not answer: ${reason}`
      onChange()
    })
  }

  /** There are published ports: whether this node can listen on them is checked until there are none. */
  watchPorts(): void {
    const { clock, ports, onChange } = this.#options
    this.#cancelPortCheck ??= clock.after(portCheckMs, () => {
      this.#cancelPortCheck = undefined
      const reports = ports()
      if (!equal(unavailablePorts(reports), this.#unavailablePorts)) onChange()
      if (reports.length > 0) this.watchPorts()
    })
  }

  async close(): Promise<void> {
    this.#closing.abort()
    this.#cancelFault?.()
    this.#cancelNetworkCheck?.()
    this.#cancelPortCheck?.()
    await this.#lastQuestion
  }

  /** As the kernel tells it; as it was while that cannot be asked, for want of descriptors say. */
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
        const next = {
          ...answer,
          runtime: executor.kind,
          agentVersion: version,
          stateLevel,
          agentCommit: commit,
          ...defined({ listenPort: port }),
        }
        const isChanged = this.#fault !== undefined || !equal(this.#engine, next)
        this.#fault = undefined
        this.#engine = next
        if (isChanged) onChange()
        return
      } catch (error) {
        if (signal.aborted) return
        log('warn', 'engine.unreachable', { error: reasonOf(error), waitMs })
        await clock.sleep(waitMs, signal).catch(() => undefined)
      }
    }
  }
}

/** The ports that this node cannot listen on, and why. */
function unavailablePorts(reports: readonly PortReport[]): readonly UnavailablePort[] {
  const all = reports.flatMap(({ port, protocol, serviceName: service, state, reason = '' }) =>
    state === 'failed' ? [{ port, protocol, service, reason }] : [],
  )
  return all.slice(0, unavailablePortsMax)
}
