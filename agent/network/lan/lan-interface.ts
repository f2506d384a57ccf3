// Looks after the macvlan interface of a running container. It announces the addresses, watches the LAN for
// a duplicate, and routes the traffic between the container and its own node over the node side of the
// network (core/object/lan.ts).

import { formatMac, plainAddress } from '../../../core/base/address.ts'
import { contestMark, mustYield } from '../../../core/machine/lan-contest.ts'
import { lanDriver } from '../../../core/object/lan.ts'
import type { TaskEndpoint } from '../../../core/object/task.ts'
import { closeNamespace, inNamespace, openNamespace } from '../../../net/linux/namespace.ts'
import { NeighborProbe } from '../../../net/linux/neighbors/neighbor-probe.ts'
import type { Link } from '../../../net/linux/netlink/link.ts'
import { Netlink, withNetlink } from '../../../net/linux/netlink/netlink.ts'
import type { RouteChange } from '../../../net/linux/netlink/route.ts'
import { isContainerLink } from '../node-network.ts'
import { bridgeName, isOverlayLink } from '../overlay-links.ts'

/** Marks Skep's routes, and lets an administrator's route to the same address prevail. */
const routePriority = 21_323

export type LanVerdict =
  | { readonly type: 'well' }
  /** Another device answers for the address. */
  | { readonly type: 'disputed'; readonly mac: string }
  /** The container must stop, and claim its address again. */
  | { readonly type: 'lost'; readonly reason: string }

export interface LanInterfacePlan {
  readonly pid: number
  readonly lanSide: TaskEndpoint
  readonly nodeSide: TaskEndpoint
  /** The random part of the container's mark (core/machine/lan-contest.ts). */
  readonly rank: Uint8Array
  /** Whether `close` removes the interface of an exited container. Docker does that itself. */
  readonly isRemovedAtExit: boolean
}

export class LanInterface {
  readonly address: string
  readonly #plan: LanInterfacePlan
  readonly #inside: Netlink
  readonly #index: number | undefined
  readonly #probes: NeighborProbe[] = []

  /** Throws the kernel's error, such as ENOENT if the container has exited. */
  constructor(plan: LanInterfacePlan) {
    const { addresses, mac } = plan.lanSide
    this.#plan = plan
    this.address = addresses[0] ?? ''
    const namespace = openNamespace(`/proc/${plan.pid}/ns/net`)
    try {
      this.#inside = inNamespace(namespace, () => new Netlink())
      const links = this.#inside.links({ kind: lanDriver })
      // A program may have changed the MAC address.
      const link = links.find((each) => each.mac === mac) ?? links[0]
      this.#index = link?.index
      if (link !== undefined) inNamespace(namespace, () => this.#openProbes(link))
    } finally {
      closeNamespace(namespace)
    }
  }

  #openProbes({ index: interfaceIndex, mac: own = '' }: Link): void {
    const open = (address: string, mac: string): NeighborProbe =>
      new NeighborProbe({ address, interfaceIndex, mac, source: address })
    try {
      // A twin has the same MAC address, and the kernel would hide frames with that source from it.
      this.#probes.push(open(this.address, formatMac(Uint8Array.of(2, 0, ...this.#plan.rank))))
      for (const address of this.#plan.lanSide.addresses) this.#probes.push(open(address, own))
      for (const probe of this.#probes.slice(1)) probe.announce()
    } catch (error) {
      this.close({ hasExited: false })
      throw error
    }
  }

  /** Judges the responses to the previous call, sends new probes, and updates the routes. */
  check(): LanVerdict {
    const [marker, asker] = this.#probes
    if (this.#index === undefined || this.#inside.link(this.#index) === undefined)
      return { type: 'lost', reason: `the parent interface of ${this.address} was removed` }
    const mark = Buffer.from(contestMark('running', this.#plan.rank))
    const frames = marker?.receive() ?? []
    if (frames.some((each) => each.type === 'marked' && mustYield(mark, each.mark)))
      return { type: 'lost', reason: `another task on the LAN also has ${this.address}` }
    marker?.probeWith(mark)
    asker?.probe()
    withNetlink((outside) => this.#route(outside))
    const answer = frames.find(({ type }) => type === 'answer')
    return answer === undefined ? { type: 'well' } : { type: 'disputed', mac: answer.mac }
  }

  /** The node's addresses can change. One on a macvlan interface is reachable without a route. */
  #route(outside: Netlink): void {
    const links = outside.links()
    const all = outside
      .addresses()
      .filter(({ scope, cidr }) => scope === 'global' && cidr.includes('.'))
    const addressesOfLink = (link: Link): readonly string[] =>
      all.filter(({ index }) => index === link.index).map(({ cidr }) => plainAddress(cidr))
    const bridge = bridgeName(this.#plan.nodeSide.networkId)
    const [gateway] = links.filter(({ name }) => name === bridge).flatMap(addressesOfLink)
    if (gateway === undefined) return
    const wanted = links
      .filter(({ name, kind }) => kind !== lanDriver && !isContainerLink(name))
      .flatMap(addressesOfLink)
      .map((address) => `${address}/32`)
    const known = this.#inside
      .routes({ version: 4 })
      .filter(({ priority }) => priority === routePriority)
    for (const route of known)
      if (!wanted.includes(route.destination)) this.#inside.removeRoute(route)
    for (const destination of wanted) {
      if (!known.some((each) => each.destination === destination && each.gateway === gateway))
        this.#inside.addRoute({ destination, gateway, priority: routePriority })
    }
    // The kernel ignores an identical route, whereas a list of the node's routes can be very long.
    outside.addRoute(this.#routeOfNode())
  }

  #routeOfNode(): RouteChange {
    const [gateway = ''] = this.#plan.nodeSide.addresses
    return { destination: `${this.address}/32`, gateway, priority: routePriority }
  }

  /** A namespace outlives its container while it has unsent data, and would keep answering on the LAN. */
  close({ hasExited }: { readonly hasExited: boolean }): void {
    for (const probe of this.#probes) probe.close()
    try {
      if (hasExited && this.#plan.isRemovedAtExit && this.#index)
        this.#inside.removeLink(this.#index)
      if (hasExited) withNetlink((outside) => outside.removeRoute(this.#routeOfNode()))
    } finally {
      this.#inside.close()
    }
  }
}

/** Removes the node's routes to containers that have exited while no agent was running. */
export function removeLanRoutes(keptAddresses: readonly string[]): void {
  withNetlink((netlink) => {
    for (const route of netlink.routes({ version: 4 })) {
      const isOurs =
        route.priority === routePriority &&
        isOverlayLink(netlink.link(route.index ?? 1)?.name ?? '')
      if (isOurs && !keptAddresses.includes(plainAddress(route.destination)))
        netlink.removeRoute(route)
    }
  })
}
