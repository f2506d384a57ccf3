// Follows this machine's addresses while the node runs. When the kernel reports a change, the node
// saves its new addresses (own-addresses.ts), moves its listener, closes the connections whose local
// address is gone, and tells the managers by opening a new session.

import { equal } from '../../core/base/equal.ts'
import { CodedError } from '../../core/base/error.ts'
import { limits } from '../../core/base/limits.ts'
import type { Finding, MachineState } from '../../core/object/node.ts'
import type { IsStale } from '../../net/cluster/open-connections.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import { watchAddressChanges } from '../../net/linux/netlink/kernel-changes.ts'
import { isExternalInterface, splitHostPort } from '../base/addresses.ts'
import {
  hasAddress,
  type MachineAddresses,
  readMachineAddresses,
} from '../base/machine-addresses.ts'
import type { NodeIdentity } from '../keys/identity.ts'
import type { NodeOptions } from './node-options.ts'
import { findUncovered, findVanished, followAddresses, listenAddressOf } from './own-addresses.ts'

export interface AddressFollowerOptions extends Pick<NodeOptions, 'clock' | 'log' | 'onFatal'> {
  readonly configured: NodeOptions['configured']
  readonly peers: Pick<Peers, 'listen'>
  readonly identity: () => NodeIdentity
  /** Changes and saves the identity, after any other change has finished. */
  readonly changeIdentity: (change: (identity: NodeIdentity) => NodeIdentity) => Promise<void>
  readonly dropConnections: (isStale: IsStale) => void
  /**
   * Called after the machine's external addresses or the node's addresses have changed. `hasMoved`
   * is true if the node advertises another address.
   */
  readonly onChange: (change: { readonly hasMoved: boolean }) => void
}

/** The delay before a check. It covers the gap between the removal of a lease and its renewal. */
const settleMs = 300
/** The delay before a failed check is repeated. It is also the interval without notifications. */
const retryMs = 5_000

export class AddressFollower {
  readonly #options: AddressFollowerOptions
  #machine: MachineAddresses | undefined
  #findings: readonly Finding[] = []
  #reported: { readonly from: MachineState; readonly state: MachineState } | undefined
  /** The host:port that the listener is bound to. */
  #bound: string | undefined
  #port: number | undefined
  #lastCheck: Promise<void> = Promise.resolve()
  #cancelCheck: (() => void) | undefined
  #unwatch: (() => void) | undefined
  #isClosed = false

  constructor(options: AddressFollowerOptions) {
    this.#options = options
  }

  /** The machine's addresses at the last check. */
  get machine(): MachineAddresses | undefined {
    return this.#machine
  }

  /** The port for peer connections, once the node is listening or is waiting for its address. */
  get listenPort(): number | undefined {
    return this.#port
  }

  /** Subscribes to the kernel's notifications and makes the first check. */
  async start(): Promise<void> {
    try {
      this.#unwatch = watchAddressChanges(() => this.#schedule(settleMs))
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      this.#options.log('info', 'node.address-watch-failed', { reason: error.message })
    }
    this.#lastCheck = this.#check()
    await this.#lastCheck
  }

  /**
   * Starts accepting connections from other nodes. If the machine has lost the listen address, the
   * listener opens when an address appears. Rejects with `unavailable`.
   */
  async listen(): Promise<void> {
    const { identity, peers } = this.#options
    const listenAddress = listenAddressOf(identity())
    if (this.#bound === listenAddress) return
    const address = splitHostPort(listenAddress)
    const wasOwn = identity().addressNotes?.ownHosts?.includes(address.host) === true
    if (wasOwn && this.#machine !== undefined && !hasAddress(this.#machine, address.host)) {
      this.#port = address.port
      return
    }
    this.#bound = undefined
    this.#port = (await peers.listen(address)).port
    this.#bound = listenAddress
  }

  /** Adds the problems of addresses to the findings. The result is the same object until a change. */
  withFindings(state: MachineState): MachineState {
    if (this.#findings.length === 0) return state
    if (this.#reported === undefined || !equal(this.#reported.from, state)) {
      const findings = [...this.#findings, ...(state.findings ?? [])].slice(0, limits.findingsMax)
      this.#reported = { from: state, state: { ...state, findings } }
    }
    return this.#reported.state
  }

  async close(): Promise<void> {
    this.#isClosed = true
    this.#unwatch?.()
    this.#cancelCheck?.()
    await this.#lastCheck
  }

  #schedule(delayMs: number): void {
    if (this.#isClosed || this.#cancelCheck !== undefined) return
    const { clock, onFatal } = this.#options
    this.#cancelCheck = clock.after(delayMs, () => {
      this.#cancelCheck = undefined
      this.#lastCheck = this.#lastCheck.then(() => this.#check()).catch(onFatal)
    })
  }

  async #check(): Promise<void> {
    if (this.#isClosed) return
    try {
      await this.#follow(readMachineAddresses())
      if (this.#unwatch === undefined) this.#schedule(retryMs)
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      this.#options.log('warn', 'node.address-update-failed', { reason: error.message })
      this.#schedule(retryMs)
    }
  }

  async #follow(machine: MachineAddresses): Promise<void> {
    const { identity, changeIdentity, dropConnections, onChange, log } = this.#options
    const [known, before] = [this.#machine, identity()]
    this.#machine = machine
    // A connection that was opened during the check may use an address that is not listed yet.
    if (known !== undefined) {
      dropConnections(
        ({ localHost }) => hasAddress(known, localHost) && !hasAddress(machine, localHost),
      )
    }
    // The flags cannot change while the agent runs.
    const configured = { ...this.#options.configured, given: [] }
    try {
      await changeIdentity((current) => followAddresses(current, { configured, machine }))
      if (this.#port !== undefined) await this.listen()
    } finally {
      const { managerAddress, dataPathAddress } = identity()
      const hasMoved = managerAddress !== before.managerAddress
      const findings = [...findVanished(identity(), machine), ...findUncovered(identity())]
      const isChanged =
        hasMoved ||
        dataPathAddress !== before.dataPathAddress ||
        !equal(findings, this.#findings) ||
        !equal(externalHosts(known ?? machine), externalHosts(machine))
      this.#findings = findings
      if (isChanged) this.#reported = undefined
      if (hasMoved)
        log('info', 'node.address', { before: before.managerAddress, now: managerAddress })
      if (isChanged && known !== undefined && !this.#isClosed) onChange({ hasMoved })
    }
  }
}

function externalHosts({ all }: MachineAddresses): readonly string[] {
  return all
    .filter(
      ({ interfaceName, isAdvertisable }) => isAdvertisable && isExternalInterface(interfaceName),
    )
    .map(({ host }) => host)
    .sort()
}
