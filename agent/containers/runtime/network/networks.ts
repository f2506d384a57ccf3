// Networks of this node: made in its kernel, listed on its disk, and who is on them.

import { existsSync, readFileSync } from 'node:fs'
import { CodedError } from '../../../../core/base/error.ts'
import type { NetworkId } from '../../../../core/base/id.ts'
import type { PortConfig } from '../../../../core/object/service.ts'
import {
  formatResolvConf,
  parseResolvConf,
  type ResolvConf,
} from '../../../../net/dns/resolv-conf.ts'
import { linuxFeatures } from '../../../../net/linux/features.ts'
import { closeFd } from '../../../../net/native/ffi.ts'
import type { Forwarding } from '../../../firewall/forwarding.ts'
import type { ContainerEndpoint } from '../../container-config.ts'
import type { ResolvedConfig } from '../container.ts'
import { type ForwardedPort, holdPorts } from './host-ports.ts'
import type { NetworkUser } from './lost-networks.ts'
import {
  attachPorts,
  chooseOwnNetwork,
  createBridgeNetwork,
  type LocalNetwork,
  nextAddress,
  type RuntimeEndpoint,
  type RuntimeNetwork,
  removeBridgeNetwork,
} from './network.ts'
import { NetworkList, type NetworkListOptions } from './network-list.ts'
import { connectContainer, disconnectContainer, openNetwork } from './network-namespace.ts'
import { changeNetworks, changePorts, ruleCount, writeRules } from './network-rules.ts'

/** A network that somebody made for this node alone. */
export interface LocalRuntimeNetwork extends RuntimeNetwork {
  readonly id: NetworkId
  readonly local: LocalNetwork
}

/** What a container that starts gets. */
export interface OpenedNetwork {
  /** Its namespace, the caller's to close; absent: the host's. */
  readonly networkFd: number | undefined
  /** Hold its ports on this host for as long as they are open somewhere. */
  readonly portFds: readonly number[]
  readonly ports: readonly ForwardedPort[]
  readonly addresses: readonly string[]
  readonly resolvConf: string
}

export interface NetworksOptions extends NetworkListOptions {
  /** The way out of this host. */
  readonly forwarding: Forwarding
  readonly resolvConf?: string
}

/** Where systemd keeps those that its resolver on loopback asks. */
const systemdResolvConf = '/run/systemd/resolve/resolv.conf'
/** As Docker, for a host whose resolvers no container can reach. */
const publicResolvers = ['8.8.8.8', '8.8.4.4']

export class Networks {
  readonly #options: NetworksOptions
  readonly #list: NetworkList
  /** Those whose bridge this process has made ready. */
  readonly #raised = new Set<NetworkId | undefined>()
  /** Running containers: how many are on a network, and their ports. */
  readonly #running = new Map<string, { config: ResolvedConfig; ports: readonly ForwardedPort[] }>()
  readonly #lastAddresses = new Map<NetworkId | undefined, string>()
  /** As they were written. */
  #ruleCount = 0
  /** Those that the rules have; undefined: not known. */
  #written: readonly RuntimeNetwork[] | undefined

  constructor(options: NetworksOptions) {
    this.#options = options
    this.#list = new NetworkList(options)
  }

  /** The containers of this node as they are found at a start: they may know of lost networks. */
  recall(containers: readonly NetworkUser[]): void {
    this.#list.recall(containers)
  }

  /** The overlays that have this runtime's side. */
  overlays(): readonly NetworkId[] {
    return this.all().flatMap(({ id, local }) =>
      id === undefined || local !== undefined ? [] : [id],
    )
  }

  /** Those that people made for this node alone. */
  locals(): readonly LocalRuntimeNetwork[] {
    return this.all().flatMap((network) => {
      const { id, local } = network
      return id === undefined || local === undefined ? [] : [{ ...network, id, local }]
    })
  }

  /** One of these by its id, its name, or the start of its id. */
  findLocal(term: string): LocalRuntimeNetwork | undefined {
    const all = this.locals()
    const whole = all.find(({ id, name }) => id === term || name === term)
    if (whole !== undefined || term === '') return whole
    const begun = all.filter(({ id }) => id.startsWith(term))
    return begun.length === 1 ? begun[0] : undefined
  }

  find(id: NetworkId | undefined): RuntimeNetwork | undefined {
    return this.#list.get(id)
  }

  all(): readonly RuntimeNetwork[] {
    return this.#list.all()
  }

  /**
   * Makes a network of this node alone, or this runtime's side of an overlay, whose bridge stands; on
   * the disk when it resolves. Fine when it is there. Nothing is left when it throws.
   */
  async ensure(network: RuntimeNetwork): Promise<void> {
    const before = this.find(network.id)
    if (isSame(before, network) && this.#raised.has(network.id)) return
    this.#raise(network)
    try {
      await this.#list.put(network)
    } catch (error) {
      if (before === undefined) this.#lower(network)
      throw error
    } finally {
      this.#followRules()
    }
  }

  #raise(network: RuntimeNetwork): void {
    createBridgeNetwork(network)
    this.#raised.add(network.id)
    if (!network.isInternal && linuxFeatures().hasNftables) {
      const has6 = network.subnets.some(({ subnet }) => subnet.includes(':'))
      this.#options.forwarding.open(has6 ? [4, 6] : [4])
    }
  }

  #lower(network: RuntimeNetwork): void {
    removeBridgeNetwork(network)
    this.#raised.delete(network.id)
  }

  /** No container is left that needs them: this host gets back what it had, until the next one comes. */
  rest(): void {
    if (this.#running.size > 0 || this.overlays().length > 0) return
    this.#raised.clear()
    this.#options.forwarding.close()
  }

  /** Fine when gone. Throws conflict while containers that run are on it, or that are to. */
  async remove(id: NetworkId, containers: readonly ResolvedConfig[]): Promise<void> {
    const network = this.find(id)
    if (network === undefined) return
    const user = containers.find((config) => isOn(config, id))
    if (user !== undefined) {
      const text = `network ${network.name} has active endpoints: container ${user.name}`
      throw new CodedError('conflict', text)
    }
    this.#lower(network)
    await this.#list.remove(id).finally(() => this.#followRules())
  }

  /** An address on the node's own network, or on that one, for a container that is being made. */
  claim(containers: readonly ResolvedConfig[], id?: NetworkId): string {
    const taken = new Set<string>()
    for (const { endpoints } of containers) {
      for (const { addresses } of endpoints) for (const address of addresses) taken.add(address)
    }
    const network = id === undefined ? this.#own() : this.#present(id)
    const address = nextAddress(network, taken, this.#lastAddresses.get(id))
    this.#lastAddresses.set(id, address)
    return address
  }

  #own(): RuntimeNetwork {
    const found = this.find(undefined) ?? chooseOwnNetwork(this.all())
    this.#raiseSoon(found)
    return found
  }

  /** For who cannot wait: a container that is on it says where it was, should the list be lost. */
  #raiseSoon(network: RuntimeNetwork): void {
    if (this.#raised.has(network.id)) return
    this.#raise(network)
    if (!isSame(this.find(network.id), network)) this.#list.putSoon(network)
    this.#followRules()
  }

  /** Throws conflict for a port that is taken, and the kernel's errors; nothing is left then. */
  open(config: ResolvedConfig): OpenedNetwork {
    const resolvConf = this.#resolvConfOf(config)
    if (config.network === 'host') {
      const nothing = { networkFd: undefined, portFds: [], ports: [], addresses: [] }
      return { ...nothing, resolvConf }
    }
    const endpoints = config.endpoints.map((endpoint) => this.#endpointOf(endpoint))
    const held = holdPorts(config.ports)
    try {
      if (held.length > 0 && !linuxFeatures().hasNftables) throw noRules()
      const address = reachedAt(endpoints)
      const ports = held.map(({ port }) => ({ port, address: address ?? noWayIn(port) }))
      const networkFd = openNetwork({ id: config.id, endpoints })
      try {
        if (ports.length > 0) this.#mendRules()
        changePorts('add', ports)
      } catch (error) {
        closeFd(networkFd)
        throw error
      }
      this.#running.set(config.id, { config, ports })
      const addresses = endpoints.flatMap((endpoint) => endpoint.addresses)
      return { networkFd, portFds: held.map(({ fd }) => fd), ports, addresses, resolvConf }
    } catch (error) {
      for (const { fd } of held) closeFd(fd)
      throw error
    }
  }

  #endpointOf({ networkId, addresses, mac }: ContainerEndpoint): RuntimeEndpoint {
    const network = networkId === undefined ? this.#own() : this.#present(networkId)
    return { network, addresses, mac }
  }

  /** Throws not-found. */
  #present(id: NetworkId): RuntimeNetwork {
    const network = this.find(id)
    if (network === undefined) {
      throw new CodedError('not-found', `network ${id} is not on this node`)
    }
    // Nobody else raises it after a start of this machine.
    if (network.local !== undefined) this.#raiseSoon(network)
    return network
  }

  /** Joins one more network; at once, if it runs. Throws not-found, and the kernel's errors. */
  connect(config: ResolvedConfig, endpoint: ContainerEndpoint, pid: number): void {
    const place = this.#endpointOf(endpoint)
    if (pid !== 0) connectContainer(pid, config.id, place)
  }

  /** Leaves it. */
  disconnect(endpoint: ContainerEndpoint, pid: number): void {
    if (pid !== 0) disconnectContainer(pid, endpoint.addresses)
  }

  /** The container has ended. Fine when it was not open. */
  close(config: ResolvedConfig): void {
    const ports = this.#running.get(config.id)?.ports ?? []
    this.#running.delete(config.id)
    changePorts('delete', ports)
  }

  /** One that an earlier agent has started. */
  adopt(config: ResolvedConfig, ports: readonly ForwardedPort[]): void {
    this.#running.set(config.id, { config, ports })
  }

  /** All that run are known: the rules are made to fit. */
  settle(): void {
    if (this.all().length > 0) this.#writeRules()
  }

  /** Puts back what other programs have taken from this host, and names it. Throws the kernel's errors. */
  repair(): readonly string[] {
    // An earlier agent has raised those of containers that were running.
    const used = [...this.#running.values()].flatMap(({ config }) => config.endpoints)
    for (const { networkId } of used) {
      const network = this.find(networkId)
      if (network !== undefined && !this.#raised.has(networkId)) this.#raise(network)
    }
    const raised = this.all().filter(({ id }) => this.#raised.has(id))
    const changed = raised.filter(createBridgeNetwork).map(({ bridge }) => `bridge ${bridge}`)
    const ports = raised.length === 0 ? 0 : attachPorts(raised.map(({ bridge }) => bridge))
    return [
      ...changed,
      ...(ports === 0 ? [] : [`${ports} ports of bridges`]),
      ...(this.#mendRules() ? ['table skep-runtime'] : []),
      ...this.#options.forwarding.repair(),
    ]
  }

  #mendRules(): boolean {
    if (this.#ruleCount === 0 || ruleCount() >= this.#ruleCount) return false
    this.#writeRules()
    return true
  }

  /** Lines for /etc/hosts, with this host's own address where they say `host-gateway`. */
  hostLines(lines: readonly string[]): readonly string[] {
    const address = (): string => this.#own().subnets[0]?.gateway ?? ''
    return lines.map((line) => line.replace(/^host-gateway(?=\s)/, address))
  }

  /** The ports that a running container has on this host. */
  portsOf(id: string): readonly ForwardedPort[] {
    return this.#running.get(id)?.ports ?? []
  }

  /** After a change of the networks. */
  #followRules(): void {
    const [before, networks] = [this.#written, this.all()]
    try {
      const isWhole = before !== undefined && ruleCount() >= this.#ruleCount
      if (!isWhole || !changeNetworks(before, networks)) this.#written = undefined
    } catch (error) {
      // Another program has been at the sets.
      if (!(error instanceof CodedError)) throw error
      this.#written = undefined
    }
    if (this.#written === undefined) this.#writeRules()
    else this.#guard(networks)
  }

  #writeRules(): void {
    if (!linuxFeatures().hasNftables) return
    const ports = [...this.#running.values()].flatMap((each) => each.ports)
    const networks = this.all()
    this.#ruleCount = writeRules(networks, ports)
    this.#guard(networks)
  }

  /** The rules have these networks now. */
  #guard(networks: readonly RuntimeNetwork[]): void {
    this.#written = networks
    this.#options.forwarding.guard(
      networks.filter(({ isInternal }) => !isInternal).map(({ bridge }) => bridge),
    )
  }

  // Names

  /** On an overlay the agent answers at the gateway, until it does inside the container. */
  #resolvConfOf({ dns, endpoints, network }: ResolvedConfig): string {
    const gateways = endpoints.flatMap(({ networkId }) => {
      const found = networkId === undefined ? undefined : this.find(networkId)
      return found?.local === undefined ? (found?.subnets.map(({ gateway }) => gateway) ?? []) : []
    })
    const host = hostResolvConf(this.#options.resolvConf ?? '/etc/resolv.conf')
    const search = dns.search.length > 0 ? dns.search : host.search
    const given = dns.nameservers.length > 0 ? dns.nameservers : undefined
    const ofHost = network === 'host' ? host.resolvers : reachable(host)
    const [gateway] = gateways
    const resolvers = gateway === undefined ? (given ?? ofHost) : [gateway]
    const options = gateway === undefined ? dns.options : ['ndots:0', ...dns.options]
    return formatResolvConf({ resolvers, search, options })
  }
}

function isSame(left: RuntimeNetwork | undefined, right: RuntimeNetwork): boolean {
  return JSON.stringify(left) === JSON.stringify(right)
}

function isOn({ endpoints }: ResolvedConfig, id: NetworkId): boolean {
  return endpoints.some(({ networkId }) => networkId === id)
}

/** Where this host reaches a container: on a network that leads outside. */
function reachedAt(endpoints: readonly RuntimeEndpoint[]): string | undefined {
  return endpoints
    .filter(({ network }) => !network.isInternal)
    .flatMap(({ addresses }) => addresses)
    .find((address) => !address.includes(':'))
}

function noWayIn({ targetPort, protocol }: PortConfig): never {
  throw new CodedError(
    'failed-precondition',
    `port ${targetPort}/${protocol} cannot be published in mode host: all networks of the task are internal; publish it in mode ingress, or add a network that is not internal`,
  )
}

function noRules(): CodedError {
  return new CodedError(
    'failed-precondition',
    'no port can be published in mode host on this node: its kernel has no nf_tables; publish it in mode ingress',
  )
}

function hostResolvConf(path: string): ResolvConf {
  return parseResolvConf(existsSync(path) ? readFileSync(path, 'utf8') : '')
}

/** A container has a loopback of its own, where the host's resolver is not. */
function reachable(host: ResolvConf): readonly string[] {
  const isOutside = (address: string): boolean => !/^127\.|^::1$/.test(address)
  const own = host.resolvers.filter(isOutside)
  if (own.length > 0) return own
  const others = hostResolvConf(systemdResolvConf).resolvers.filter(isOutside)
  return others.length > 0 ? others : publicResolvers
}
