// Answers the DNS queries of all containers on a node from a table (dns-table.ts).
//
// A query inside a namespace is answered from that container's zone. A query at a gateway is answered
// from the zone of the endpoint that has the source address, which the bridge protects from spoofing.
// Until that container has its own server, a response that contains a VIP is delayed for up to 0.5 s.

import { formatIp, parseIp } from '../../core/base/address.ts'
import { present } from '../../core/base/assert.ts'
import type { Log } from '../../core/base/log-record.ts'
import { changedKeys, memoized } from '../../core/base/maps.ts'
import { type Random, seededRandom } from '../../core/base/random.ts'
import type { NetworkState } from '../../core/dispatch/overlay.ts'
import { keepSocket } from '../linux/sockets/kept-sockets.ts'
import { copyDescriptor } from '../linux/sockets/socket.ts'
import {
  type ContainerServer,
  type DnsServerRow,
  type DnsTable,
  dnsSocketName,
  emptyDnsTable,
  gatewaysOf,
  socketsPerResolver,
} from './dns-table.ts'
import { type DnsClock, Forwarder, type Resolver } from './forward.ts'
import { dnsPort } from './redirect.ts'
import { normalDomains } from './resolv-conf.ts'
import { createResponder, type DnsResponder, type QuerySource } from './responder.ts'
import { type DnsServer, type Respond, serveDns } from './server.ts'
import { SharedSockets } from './shared-sockets.ts'
import type { ZoneView } from './zone.ts'

interface OpenServer {
  readonly server: DnsServer
  /** The sockets for each of the container's own resolvers. */
  readonly resolvers: ReadonlyMap<string, SharedSockets>
}

/** An endpoint that has sent a query to a gateway. */
interface GatewayClient {
  readonly respond: DnsResponder
  readonly isAttached: PromiseWithResolvers<void>
}

export class NameService {
  readonly #clock: DnsClock
  readonly #log: Log
  readonly #forwarder: Forwarder
  readonly #servers = new Map<string, OpenServer>()
  /** The containers that have a server, by task ID. */
  readonly #containers = new Map<string, ContainerServer & { readonly key: string }>()
  readonly #gatewayClients = new Map<string, GatewayClient>()
  readonly #retiring = new Set<DnsServer>()
  #random: Random | undefined
  #table = emptyDnsTable

  constructor({ clock, log }: { readonly clock: DnsClock; readonly log: Log }) {
    this.#clock = clock
    this.#log = log
    this.#forwarder = new Forwarder({ clock })
  }

  /** True if no server is open, and all queries have been answered. */
  get isIdle(): boolean {
    return this.#servers.size + this.#retiring.size === 0
  }

  /** Replaces the table. The descriptors of new servers are duplicated. Throws `unavailable`. */
  setTable(table: DnsTable): void {
    const before = this.#table.servers
    const keys = changedKeys(before, table.servers)
    this.#table = table
    for (const key of keys) {
      const was = before.get(key)
      if (was?.type === 'container') this.#containers.delete(was.taskId)
      if (!table.servers.has(key)) this.#retire(key)
    }
    for (const key of keys) {
      const row = table.servers.get(key)
      if (row?.type === 'container') this.#containers.set(row.taskId, { ...row, key })
      if (row !== undefined && !this.#servers.has(key)) this.#servers.set(key, this.#open(key, row))
    }
    for (const [id, { isAttached }] of this.#gatewayClients) {
      if (this.#containers.has(id)) isAttached.resolve()
      if (this.#containers.has(id) || this.#networksOf(id).length === 0)
        this.#gatewayClients.delete(id)
    }
  }

  close(): void {
    this.setTable(emptyDnsTable)
    for (const server of this.#retiring) server.close()
    this.#forwarder.close()
  }

  #open(key: string, row: DnsServerRow): OpenServer {
    const copy = (index: number): number => copyDescriptor(present(row.fds[index], 'a DNS socket'))
    const hosts = row.type === 'container' ? row.resolvers : []
    const resolvers = hosts.map((host, index) => {
      const first = 2 + index * socketsPerResolver
      const others = Array.from({ length: socketsPerResolver - 1 }, (_, at) => copy(first + 1 + at))
      return [host, new SharedSockets({ host, port: dnsPort }, [copy(first), ...others])] as const
    })
    const server = serveDns({
      datagramFd: keepSocket(dnsSocketName('udp', row.place), () => copy(0)),
      streamFd: keepSocket(dnsSocketName('tcp', row.place), () => copy(1)),
      respond:
        row.type === 'container' ? this.#respondInside(row.taskId) : this.#respondAtGateway(key),
      log: this.#log,
    })
    return { server, resolvers: new Map(resolvers) }
  }

  #retire(key: string): void {
    const { server, resolvers } = present(this.#servers.get(key), 'an open server')
    this.#servers.delete(key)
    this.#retiring.add(server)
    server.retire(() => {
      this.#retiring.delete(server)
      for (const sockets of resolvers.values()) sockets.close()
    })
  }

  #respondInside(taskId: string): Respond {
    const respond = this.#makeResponder(taskId, { whenVipsStand: () => undefined, isInside: true })
    return (query, { transport }) => respond(query, transport)
  }

  #respondAtGateway(key: string): Respond {
    return (query, { address, transport }) => {
      const row = this.#table.servers.get(key)
      const network = row?.type === 'gateway' ? this.#table.networks.get(row.networkId) : undefined
      const id = network && endpointsByAddress(network).get(normal(address))
      return id === undefined ? undefined : this.#gatewayClient(id).respond(query, transport)
    }
  }

  #gatewayClient(id: string): GatewayClient {
    const known = this.#gatewayClients.get(id)
    if (known !== undefined) return known
    const isAttached = Promise.withResolvers<void>()
    const whenVipsStand = (): Promise<void> | undefined =>
      this.#containers.has(id) ? undefined : isAttached.promise
    const client = {
      respond: this.#makeResponder(id, { whenVipsStand, isInside: false }),
      isAttached,
    }
    this.#gatewayClients.set(id, client)
    return client
  }

  /** A container's own resolvers and search domains apply only to the queries inside its namespace. */
  #makeResponder(
    id: string,
    {
      whenVipsStand,
      isInside,
    }: Pick<QuerySource, 'whenVipsStand'> & { readonly isInside: boolean },
  ): DnsResponder {
    const own = () => (isInside ? this.#containers.get(id) : undefined)
    const asker: QuerySource = {
      view: () => this.#viewOf(id),
      whenVipsStand,
      forward: (query, transport) =>
        this.#forwarder.ask(query, {
          transport,
          asker: id,
          resolvers: this.#resolversOf(own()?.key),
        }),
      search: () => {
        const search = own()?.search
        return search === undefined ? this.#table.resolvConf.search : normalDomains(search)
      },
      mayForward: () => hasOutside(this.#viewOf(id)),
    }
    this.#random ??= seededRandom(this.#clock.randomBytes(16))
    return createResponder({
      asker,
      random: this.#random,
      log: this.#log,
      after: this.#clock.after,
    })
  }

  /** The host's resolvers are used if the container has none. Gateways are excluded to prevent loops. */
  #resolversOf(key = ''): readonly Resolver[] {
    const gateways = allGateways(this.#table.networks)
    const own = [...(this.#servers.get(key)?.resolvers ?? [])]
      .filter(([host]) => !gateways.has(host))
      .map(([host, { open }]) => ({ host, port: dnsPort, open }))
    if (own.length > 0) return own
    const hosts = this.#table.resolvConf.resolvers.filter((host) => !gateways.has(host))
    return hosts.map((host) => ({ host, port: dnsPort }))
  }

  #viewOf(id: string): ZoneView {
    const container = this.#containers.get(id)
    const networks = container?.networks.flatMap((one) => this.#table.networks.get(one) ?? [])
    return {
      askerId: id,
      networks: networks ?? this.#networksOf(id),
      hasVips: container?.hasVips ?? true,
    }
  }

  #networksOf(id: string): ZoneView['networks'] {
    return [...this.#table.networks.values()].filter(({ endpoints }) => endpoints.has(id))
  }
}

const allGateways = memoized(
  (networks: DnsTable['networks']) => new Set(gatewaysOf([...networks.values()])),
)

const endpointsByAddress = memoized(
  ({ endpoints }: NetworkState) =>
    new Map(
      [...endpoints.values()].flatMap(({ id, addresses }) =>
        addresses.map((text) => [normal(text), id] as const),
      ),
    ),
)

function normal(text: string): string {
  const ip = parseIp(text)
  return ip === undefined ? text : formatIp(ip)
}

/** Reports whether the container may reach external networks, which internal networks alone do not allow. */
function hasOutside({ networks }: ZoneView): boolean {
  return networks.length === 0 || networks.some(({ network }) => !network.isInternal)
}
