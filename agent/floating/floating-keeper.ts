// Keeps one candidacy for each floating address that this node can hold. It follows the machine's
// interfaces and the node's ability to serve, and reports the state of each address.

import { equal } from '../../core/base/equal.ts'
import { CodedError } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { FloatingReport } from '../../core/object/floating-address.ts'
import { watchAddressChanges, watchLinkChanges } from '../../net/linux/netlink/kernel-changes.ts'
import { Netlink } from '../../net/linux/netlink/netlink.ts'
import type { Clock } from '../base/clock.ts'
import { Candidacy, dropAddress } from './candidacy.ts'
import { heldOn, isOwnMac, type Place, placeOf, type Survey, takeSurvey } from './floating-links.ts'

export interface FloatingKeeperOptions {
  readonly clusterId: string
  /** Returns the reason why this node cannot serve clients, if there is one. */
  readonly obstacle: () => string | undefined
  /** Reports whether this node should hold an address only if no other node can. */
  readonly isReserve: () => boolean
  /** Called when the reports have changed. */
  readonly onChange: () => void
  /** Receives an exception in the handling of a packet. */
  readonly fail: (error: unknown) => void
  readonly clock: Clock
  readonly log: Log
}

/** The kernel's notifications within this time cause one survey. */
const settleMs = 50
/** How often the node's ability to serve is checked, and a failed system call is retried. */
const checkMs = 1_000

export class FloatingKeeper {
  readonly #options: FloatingKeeperOptions
  readonly #netlink: Netlink
  readonly #unwatch: readonly (() => void)[]
  readonly #candidacies = new Map<string, Candidacy>()
  /** The addresses in this node's subnets that it cannot hold at the moment, with the reasons. */
  readonly #unable = new Map<string, string>()
  #addresses: readonly string[] = []
  #survey: Survey = { links: [], addresses: [] }
  #obstacle: string | undefined
  #hasFailed = false
  #reports: readonly FloatingReport[] = []
  #cancelUpdate: (() => void) | undefined
  #cancelCheck: (() => void) | undefined

  /** Throws a CodedError if netlink is unavailable. */
  constructor(options: FloatingKeeperOptions) {
    this.#options = options
    this.#netlink = new Netlink()
    this.#unwatch = [watchAddressChanges(this.#updateSoon), watchLinkChanges(this.#updateSoon)]
    this.#checkLater()
  }

  get reports(): readonly FloatingReport[] {
    return this.#reports
  }

  setAddresses(addresses: readonly string[]): void {
    this.#addresses = addresses
    for (const address of this.#candidacies.keys()) {
      if (!addresses.includes(address)) this.#end(address)
    }
    this.#update()
  }

  /** Stops all candidacies. See `Candidacy.close`. */
  close(how: 'release' | 'keep'): void {
    this.#cancelUpdate?.()
    this.#cancelCheck?.()
    for (const unwatch of this.#unwatch) unwatch()
    for (const candidacy of this.#candidacies.values()) candidacy.close(how)
    this.#candidacies.clear()
    this.#netlink.close()
  }

  readonly #updateSoon = (): void => {
    this.#cancelUpdate ??= this.#options.clock.after(settleMs, () => {
      this.#cancelUpdate = undefined
      this.#update()
    })
  }

  #checkLater(): void {
    this.#cancelCheck = this.#options.clock.after(checkMs, () => {
      if (this.#hasFailed || this.#options.obstacle() !== this.#obstacle) this.#update()
      this.#checkLater()
    })
  }

  #update(): void {
    this.#obstacle = this.#options.obstacle()
    this.#hasFailed = false
    try {
      this.#survey = takeSurvey(this.#netlink)
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      this.#options.log('warn', 'address.links-unread', { reason: error.message })
      this.#hasFailed = true
      return
    }
    this.#unable.clear()
    for (const address of this.#addresses) this.#follow(address)
    this.#publish()
  }

  #follow(address: string): void {
    const { clusterId, isReserve, clock, log, fail } = this.#options
    const netlink = this.#netlink
    const place = placeOf(address, this.#survey)
    const target = place.type === 'link' && this.#obstacle === undefined ? place.target : undefined
    const held = heldOn(address, this.#survey)
    const isHeld = target !== undefined && held.includes(target.interfaceIndex)
    const current = this.#candidacies.get(address)
    if (current !== undefined && equal(current.target, target)) {
      if (current.isHolder && !isHeld) current.noteLoss()
      return
    }
    // If only the interface's own address has changed, the new candidacy continues as the holder.
    // An address that an administrator has made permanent is no longer this agent's to remove.
    this.#end(address, isHeld ? 'keep' : place.type === 'own' ? 'leave' : 'release')
    for (const index of held) {
      if (index !== target?.interfaceIndex) dropAddress({ netlink, log }, address, index)
    }
    if (target === undefined) {
      const reason = reasonOf(place, this.#obstacle)
      if (reason !== undefined) this.#unable.set(address, reason)
      return
    }
    try {
      const candidacy = new Candidacy({
        target,
        isHeld,
        isReserve,
        clusterId,
        netlink,
        isOwnMac: (mac) => isOwnMac(mac, this.#survey),
        onChange: this.#updateSoon,
        fail,
        clock,
        log,
      })
      this.#candidacies.set(address, candidacy)
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      this.#unable.set(address, error.message)
      this.#hasFailed = true
    }
  }

  #end(address: string, how: 'release' | 'keep' | 'leave' = 'release'): void {
    this.#candidacies.get(address)?.close(how)
    this.#candidacies.delete(address)
  }

  #publish(): void {
    const reports = this.#addresses.flatMap((address): FloatingReport | [] => {
      const detail = this.#unable.get(address)
      if (detail !== undefined) return { address, state: 'unable', detail }
      return this.#candidacies.get(address)?.report ?? []
    })
    if (equal(reports, this.#reports)) return
    for (const report of reports) {
      if (this.#reports.some((old) => equal(old, report))) continue
      const { address, state, detail } = report
      const level = detail === undefined ? 'info' : 'warn'
      this.#options.log(level, 'address.state', { address, state, detail })
    }
    this.#reports = reports
    this.#options.onChange()
  }
}

/** Explains why the node cannot hold an address. An address of another subnet needs no reason. */
function reasonOf(place: Place, obstacle: string | undefined): string | undefined {
  switch (place.type) {
    case 'outside':
      return undefined
    case 'own':
      return 'the address is configured as an ordinary address of the machine'
    case 'container':
      return `the address belongs to the container network on ${place.name}`
    case 'unplugged':
      return `the interface ${place.name} is down or has no carrier`
    case 'link':
      return obstacle
  }
}
