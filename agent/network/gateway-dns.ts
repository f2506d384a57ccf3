// Serves DNS at this host's gateway address on each overlay network. Docker's resolver sends a
// container's queries to that address if the container is not attached yet or cannot be attached.
//
// The server responds only to endpoints of the network. It identifies an endpoint by its source
// address. The bridge prevents spoofing of that address.

import { formatIp, parseIp } from '../../core/base/address.ts'
import { CodedError } from '../../core/base/error.ts'
import type { NetworkId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { NetworkState, OverlayState } from '../../core/dispatch/overlay.ts'
import { dnsPort } from '../../net/dns/redirect.ts'
import type { DnsResponder } from '../../net/dns/responder.ts'
import { type DnsClient, type DnsServer, serveDns } from '../../net/dns/server.ts'
import { gatewaysOf, openDnsSockets } from './container-dns.ts'

export interface GatewayDnsOptions {
  readonly log: Log
  /** Returns the responder for the container with this endpoint ID. */
  readonly responderOf: (id: string) => DnsResponder
}

export class GatewayDns {
  readonly #options: GatewayDnsOptions
  readonly #servers = new Map<string, DnsServer>()
  /** Gateway addresses that could not be bound and whose failure has already been logged. */
  readonly #refused = new Set<string>()
  #networks: OverlayState['networks'] = new Map()

  constructor(options: GatewayDnsOptions) {
    this.#options = options
  }

  /**
   * Starts and stops DNS servers so that there is one for each gateway address of these networks,
   * and no others. If an address is already in use, the error is logged once.
   */
  update({ networks }: OverlayState): void {
    this.#networks = networks
    const wanted = new Map<string, NetworkId>()
    for (const [id, network] of networks) {
      for (const gateway of gatewaysOf([network])) wanted.set(gateway, id)
    }
    for (const [gateway, server] of this.#servers) {
      if (wanted.has(gateway)) continue
      server.close()
      this.#servers.delete(gateway)
    }
    for (const gateway of this.#refused) if (!wanted.has(gateway)) this.#refused.delete(gateway)
    for (const [gateway, id] of wanted) {
      if (!this.#servers.has(gateway)) this.#open(gateway, id)
    }
  }

  close(): void {
    for (const server of this.#servers.values()) server.close()
    this.#servers.clear()
  }

  #open(gateway: string, id: NetworkId): void {
    const respond = (query: Uint8Array, client: DnsClient): ReturnType<DnsResponder> =>
      this.#respond(id, query, client)
    try {
      // The sockets can be bound even if the bridge does not have this address yet.
      const sockets = openDnsSockets({ host: gateway, port: dnsPort }, 'gateway')
      this.#servers.set(gateway, serveDns({ ...sockets, respond, log: this.#options.log }))
      this.#refused.delete(gateway)
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      if (!this.#refused.has(gateway)) {
        this.#options.log('warn', 'names.gateway-refused', { gateway, reason: error.message })
      }
      this.#refused.add(gateway)
    }
  }

  #respond(id: NetworkId, query: Uint8Array, client: DnsClient): ReturnType<DnsResponder> {
    const network = this.#networks.get(id)
    const asker = network === undefined ? undefined : endpointAt(network, client.address)
    return asker === undefined
      ? undefined
      : this.#options.responderOf(asker)(query, client.transport)
  }
}

const byAddress = new WeakMap<NetworkState, ReadonlyMap<string, string>>()

/** Returns the ID of the endpoint that has this address. */
function endpointAt(network: NetworkState, address: string): string | undefined {
  let ids = byAddress.get(network)
  if (ids === undefined) {
    const pairs = [...network.endpoints.values()].flatMap(({ id, addresses }) =>
      addresses.map((text) => [normal(text), id] as const),
    )
    ids = new Map(pairs)
    byAddress.set(network, ids)
  }
  return ids.get(normal(address))
}

function normal(text: string): string {
  const ip = parseIp(text)
  return ip === undefined ? text : formatIp(ip)
}
