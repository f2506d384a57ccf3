// Manages helper networks. A helper network is an ordinary Docker bridge network that represents an
// overlay network. The helper network uses an existing bridge that the agent has connected to the
// other nodes.
//
//   container -- veth -- sk-NETWORK (bridge) -- TAP -- data plane -- other nodes
//                        ^ created by the agent; Docker adopts it and adds the gateway address
//
// Docker must never choose a container address, because Docker does not know which addresses other
// nodes use. The network's allocation range therefore contains only the gateway. A helper network
// has the overlay's name if that name is free and the engine is in no Swarm. Each helper network has
// two labels, which the agent uses to find the network and to hide it from listings.

import { derivedMac } from '../../../core/base/address.ts'
import { defined } from '../../../core/base/defined.ts'
import { CodedError, hasCode, reasonOf } from '../../../core/base/error.ts'
import { asId, type NetworkId, type NodeId } from '../../../core/base/id.ts'
import { type JsonRecord, list, record, text, texts } from '../../../core/base/loose-json.ts'
import type { LanPlace, LanSettings } from '../../../core/object/lan.ts'
import { lanDriver, lanSideOf, parentOption } from '../../../core/object/lan.ts'
import { createSemaphore } from '../../../net/base/semaphore.ts'
import { withNetlink } from '../../../net/linux/netlink/netlink.ts'
import { compareVersions } from '../../base/api-version.ts'
import type { Forwarding } from '../../firewall/forwarding.ts'
import type { NetworkPlan } from '../executor.ts'
import { networkLabel, nodeLabel } from '../labels.ts'
import type { DockerClient } from './docker-client.ts'
import { besideSwarmNetworks } from './swarm-containers.ts'

/** The first API version that accepts a MAC address for each endpoint. */
export const endpointMacVersion = '1.44'

/** An existing helper network, which is a Docker bridge network that represents an overlay. */
export interface HelperNetwork {
  readonly id: NetworkId
  readonly engineId: string
  readonly name: string
  readonly bridge: string
  readonly isInternal: boolean
  readonly hasIp6: boolean
  /** The first gateway, which is the IPv4 gateway if the network has one. */
  readonly gateway?: string
  /** The bridge's addresses in CIDR notation. */
  readonly addresses: readonly string[]
  /** For the LAN side of a macvlan network, which has no bridge, the result of `lanKeyOf`. */
  readonly lanKey?: string
}

/** The requested endpoint of a container on an overlay network. */
export interface EndpointPlan {
  /** The ID of the Docker bridge network that represents the overlay. */
  readonly engineId: string
  /** The addresses without prefix length, IPv4 first. */
  readonly addresses: readonly string[]
  readonly mac?: string | undefined
  /** Additional endpoint settings from the user, in Docker's format. */
  readonly settings?: object
  /** The address at which the agent serves DNS on this network. */
  readonly gateway?: string
  readonly containerName?: string
  /** The name of the Docker network. */
  readonly name?: string
}

/**
 * The Docker network options that an overlay depends on. They are set explicitly, because Docker
 * would otherwise take their values from default-network-opts in daemon.json. Docker ignores
 * options that it does not know.
 */
const requiredOptions: Readonly<Record<string, string>> = {
  'com.docker.network.enable_ipv4': 'true',
  'com.docker.network.container_iface_prefix': 'eth',
  'com.docker.network.bridge.enable_icc': 'true',
  'com.docker.network.bridge.enable_ip_masquerade': 'true',
  'com.docker.network.bridge.inhibit_ipv4': 'false',
  'com.docker.network.bridge.host_binding_ipv4': '0.0.0.0',
  'com.docker.network.bridge.gateway_mode_ipv4': 'nat',
  'com.docker.network.bridge.gateway_mode_ipv6': 'nat',
}

/** Builds the body of POST /networks/create for the Docker network that represents an overlay. */
function helperRequest(plan: NetworkPlan, options: HelperName): JsonRecord {
  const { id, subnets, isInternal, bridge, mtu } = plan
  return {
    Name: options.name,
    CheckDuplicate: true,
    Driver: 'bridge',
    Internal: isInternal,
    EnableIPv6: hasIp6(plan),
    IPAM: {
      Driver: 'default',
      Config: subnets.map(({ subnet, gateway }) => ({
        Subnet: subnet,
        Gateway: gateway,
        IPRange: `${gateway}/${gateway.includes(':') ? 128 : 32}`,
      })),
    },
    Options: {
      ...requiredOptions,
      'com.docker.network.bridge.name': bridge,
      'com.docker.network.driver.mtu': String(mtu),
    },
    Labels: { [networkLabel]: id, [nodeLabel]: options.nodeId },
  }
}

function lanRequest({ networkId, parent, pools }: LanPlace, options: HelperName): JsonRecord {
  const plan = {
    id: lanSideOf(networkId),
    name: options.name,
    subnets: pools,
    isInternal: false,
    bridge: '',
    mtu: 0,
  }
  return { ...helperRequest(plan, options), Driver: lanDriver, Options: { [parentOption]: parent } }
}

function lanKeyOf({ parent, pools }: LanSettings): string {
  return [parent, ...pools.map(addressOf).sort()].join(' ')
}

/**
 * Puts an endpoint with a chosen MAC address first, because an older engine accepts one only for the network
 * on which it creates the container, and only if the request names it. Throws `not-supported` if there are several.
 */
export function withChosenMacFirst(
  endpoints: readonly EndpointPlan[],
  engineVersion: string,
): readonly EndpointPlan[] {
  if (takesAllEndpoints(engineVersion)) return endpoints
  const chosen = endpoints.filter(({ mac, addresses }) => mac && mac !== derivedMac(addresses))
  const named = chosen.map((each) => ({ ...each, engineId: each.name ?? each.engineId }))
  if (chosen.length < 2) return [...named, ...endpoints.filter((each) => !chosen.includes(each))]
  throw new CodedError(
    'not-supported',
    `this engine can set 1 MAC address for a container, not ${chosen.length}: upgrade Docker to 25.0 or newer`,
  )
}

/** Docker 28 and later number the interfaces at random on each start. Older engines ignore the option. */
export function withInterfaceNames(endpoints: readonly EndpointPlan[]): readonly EndpointPlan[] {
  return endpoints.map((endpoint, at) => ({
    ...endpoint,
    settings: { DriverOpts: { 'com.docker.network.endpoint.ifname': `eth${at}` } },
  }))
}

/** Returns the names that the helper network of an overlay can have, in order of preference. */
export function helperNames({ id, name }: Pick<NetworkPlan, 'id' | 'name'>): readonly string[] {
  return [name, `${name}.${id.slice(0, 10)}`]
}

function hasIp6({ subnets }: NetworkPlan): boolean {
  return subnets.some(({ subnet }) => subnet.includes(':'))
}

interface HelperName {
  readonly name: string
  readonly nodeId: NodeId
}

/** Builds the EndpointSettings that connect a container to the Docker network of an overlay. */
export function endpointSettings(plan: EndpointPlan, engineVersion: string): JsonRecord {
  const ip4 = plan.addresses.find((address) => !address.includes(':'))
  const ip6 = plan.addresses.find((address) => address.includes(':'))
  const hasMac = plan.mac !== undefined && takesAllEndpoints(engineVersion)
  // Settings that were copied from another container have the overlay's ID, which Docker does not know.
  const { NetworkID: _, ...settings } = record(plan.settings)
  return {
    ...settings,
    IPAMConfig: {
      ...record(settings['IPAMConfig']),
      ...defined({ IPv4Address: ip4, IPv6Address: ip6 }),
    },
    // Network aliases are not passed to Docker, which would resolve them only to containers on this
    // node. The agent's DNS server resolves them across the cluster instead. The container's own
    // name is kept, because only the engine can show later that this name was also an alias.
    ...('Aliases' in settings
      ? { Aliases: list(settings['Aliases']).filter((alias) => alias === plan.containerName) }
      : {}),
    ...(hasMac && text(settings['MacAddress']) === '' ? { MacAddress: plan.mac } : {}),
  }
}

/**
 * Reports whether Docker can create a container on several networks, with a separate MAC address on
 * each network. This requires API version 1.44.
 */
export function takesAllEndpoints(engineVersion: string): boolean {
  return compareVersions(engineVersion, endpointMacVersion) >= 0
}

/**
 * Returns the network endpoints to include in the request that creates a container. The caller
 * connects the remaining endpoints afterwards. All endpoints are included if possible, because an
 * endpoint that is connected later can get the wrong MAC address. API versions 1.44 to 1.53 ignore
 * the MAC address in a connect request (moby, api/docs/CHANGELOG.md, v1.54). Docker 28 and later
 * then choose a random address.
 */
export function endpointsAtCreation(
  endpoints: readonly EndpointPlan[],
  engineVersion: string,
): readonly EndpointPlan[] {
  return takesAllEndpoints(engineVersion) ? endpoints : endpoints.slice(0, 1)
}

/**
 * Manages this node's helper networks, which are the Docker bridge networks that represent
 * overlays.
 */
export class HelperNetworks {
  readonly #client: DockerClient
  readonly #nodeId: NodeId
  readonly #forwarding: Forwarding | undefined
  readonly #lanTurn = createSemaphore(1)
  readonly #known = new Map<NetworkId, HelperNetwork>()

  /**
   * `forwarding` controls IPv6 forwarding, which Docker enables when the first IPv6 network is
   * created.
   */
  constructor(client: DockerClient, nodeId: NodeId, forwarding?: Forwarding) {
    this.#client = client
    this.#nodeId = nodeId
    this.#forwarding = forwarding
  }

  /** Reads all helper networks of this node from Docker and refreshes the cache. */
  async list(signal: AbortSignal): Promise<readonly HelperNetwork[]> {
    const filters = { label: [`${nodeLabel}=${this.#nodeId}`, networkLabel] }
    const answer = await this.#client.call(
      { method: 'GET', path: '/networks', query: { filters } },
      signal,
    )
    this.#known.clear()
    for (const entry of list(answer)) {
      const helper = parseHelper(entry)
      if (helper !== undefined) this.#known.set(helper.id, helper)
    }
    return [...this.#known.values()]
  }

  /**
   * Returns the Docker network that represents an overlay, or undefined if that network does not
   * exist.
   */
  async find(id: NetworkId, signal: AbortSignal): Promise<HelperNetwork | undefined> {
    const known = this.#known.get(id)
    if (known !== undefined) return known
    return (await this.list(signal)).find((helper) => helper.id === id)
  }

  /** Returns the overlay that a Docker network represents, or undefined for other networks. */
  overlayOf(engineId: string): NetworkId | undefined {
    for (const helper of this.#known.values()) if (helper.engineId === engineId) return helper.id
    return undefined
  }

  /**
   * Creates the Docker network that represents an overlay, unless it exists. Throws `conflict` or
   * `invalid-argument` with Docker's message, for example if subnets overlap. A failure leaves no
   * network behind.
   */
  async ensure(plan: NetworkPlan, signal: AbortSignal): Promise<HelperNetwork> {
    const found = (await this.list(signal)).find(({ id }) => id === plan.id)
    if (hasIp6(plan)) {
      // Enable IPv6 forwarding before Docker does, which it does even for an internal network. If
      // Docker were the first, this host could lose routes. In addition, Docker 26 and earlier would
      // not block traffic that is forwarded from outside.
      this.#forwarding?.guard([...this.#bridges6(), ...(plan.isInternal ? [] : [plan.bridge])])
      this.#forwarding?.open([6])
    }
    if (found?.bridge === plan.bridge) return found
    if (found !== undefined) await this.#delete(found.engineId, signal)
    const { engineId, name } = await besideSwarmNetworks(
      plan,
      { client: this.#client, signal },
      () =>
        this.#create(plan, (name) => helperRequest(plan, { name, nodeId: this.#nodeId }), signal),
    )
    const { id, bridge, isInternal } = plan
    const common = { id, engineId, name, bridge, isInternal, hasIp6: hasIp6(plan) }
    const addresses = plan.subnets.map(addressOf)
    const helper = { ...common, ...gatewayOf(plan.subnets), addresses }
    this.#known.set(id, helper)
    return helper
  }

  /** Creates Docker's macvlan network for a LAN side, or replaces one that has other settings. */
  async ensureLan(lan: LanPlace, signal: AbortSignal): Promise<HelperNetwork | undefined> {
    const id = lanSideOf(lan.networkId)
    return this.#lanTurn.run(async () => {
      const found = (await this.list(signal)).find((helper) => helper.id === id)
      if (found?.lanKey === lanKeyOf(lan)) return found
      if (found !== undefined) await this.#delete(found.engineId, signal)
      await this.#create(
        { id, name: lan.name },
        (name) => lanRequest(lan, { name, nodeId: this.#nodeId }),
        signal,
      ).catch(async (cause: unknown) => {
        const rival = await this.#findRival(lan, signal)
        if (rival === undefined) throw cause
        const advice = `Docker's network ${rival} is already on the LAN of network ${lan.name}: remove it, or let all stacks share one external network`
        throw new CodedError('conflict', `${advice} (${reasonOf(cause)})`, { cause })
      })
      return (await this.list(signal)).find((helper) => helper.id === id)
    }, signal)
  }

  /** Docker gives a subnet to only one network, and older engines do the same with a parent. */
  async #findRival({ parent, pools }: LanPlace, signal: AbortSignal): Promise<string | undefined> {
    const isSame = (pool: unknown): boolean =>
      pools.some(({ subnet }) => subnet === record(pool)['Subnet'])
    const rival = list(await this.#client.call({ method: 'GET', path: '/networks' }, signal))
      .map(record)
      .filter(({ ConfigOnly }) => ConfigOnly !== true)
      .find(
        ({ Options, IPAM }) =>
          texts(Options)[parentOption] === parent || list(record(IPAM)['Config']).some(isSame),
      )
    return rival && text(rival['Name'])
  }

  /**
   * Removes the Docker network that represents an overlay, if it exists. Throws `conflict` while
   * containers use the network.
   */
  async remove(id: NetworkId, signal: AbortSignal): Promise<void> {
    const found = (await this.list(signal)).find((helper) => helper.id === id)
    for (const side of [this.#known.get(lanSideOf(id)), found]) {
      if (side === undefined) continue
      await this.#delete(side.engineId, signal)
      this.#known.delete(side.id)
    }
    if (found?.hasIp6 !== true) return
    const left = (await this.list(signal)).filter((helper) => helper.hasIp6)
    if (left.length === 0) this.#forwarding?.close()
    else this.#forwarding?.guard(this.#bridges6())
  }

  /**
   * Restores kernel settings that other programs have removed, and returns a description of each
   * repair.
   */
  repair(): readonly string[] {
    // Missing bridge addresses are restored here, because Docker assigns the addresses only once
    // and does not notice when they are removed.
    const bridges = [...this.#known.values()]
      .filter(({ bridge, addresses }) => bridge !== '' && addAddresses(bridge, addresses))
      .map(({ bridge }) => `addresses of ${bridge}`)
    return [...bridges, ...(this.#forwarding?.repair() ?? [])]
  }

  /** Returns the bridges of the networks that have IPv6 and are not internal. */
  #bridges6(): readonly string[] {
    const open = [...this.#known.values()].filter((helper) => helper.hasIp6 && !helper.isInternal)
    return open.map(({ bridge }) => bridge)
  }

  /** Connects a container that has not started yet to the Docker network of an overlay. */
  async connect(
    container: string,
    plan: EndpointPlan,
    options: { readonly engineVersion: string; readonly signal: AbortSignal },
  ): Promise<void> {
    const body = {
      Container: container,
      EndpointConfig: endpointSettings(plan, options.engineVersion),
    }
    await this.#client.slowCall(
      { method: 'POST', path: `/networks/${plan.engineId}/connect`, body },
      options.signal,
    )
  }

  /**
   * Creates the Docker network for an overlay, with the same name as the overlay. If that name is
   * taken, part of the overlay's ID is appended. In a Swarm, every name counts as taken: a worker has
   * Swarm's networks only while it runs their tasks, and later tasks would be attached to this network.
   */
  async #create(
    plan: Pick<NetworkPlan, 'id' | 'name'>,
    requestOf: (name: string) => JsonRecord,
    signal: AbortSignal,
  ): Promise<Pick<HelperNetwork, 'engineId' | 'name'>> {
    const info = await this.#client.call({ method: 'GET', path: '/info' }, signal)
    const state = text(record(record(info)['Swarm'])['LocalNodeState']) || 'inactive'
    const names = helperNames(plan).slice(state === 'inactive' ? 0 : 1)
    for (const name of names) {
      const body = requestOf(name)
      try {
        const answer = await this.#client.slowCall(
          { method: 'POST', path: '/networks/create', body },
          signal,
        )
        return { engineId: text(record(answer)['Id']), name }
      } catch (error) {
        if (!hasCode(error, 'conflict') || name === names.at(-1)) throw error
      }
    }
    throw new CodedError('internal', `no name is available for network ${plan.name}`)
  }

  async #delete(engineId: string, signal: AbortSignal): Promise<void> {
    try {
      await this.#client.slowCall({ method: 'DELETE', path: `/networks/${engineId}` }, signal)
    } catch (error) {
      if (hasCode(error, 'not-found')) return
      // Docker responds with 403 if the network still has endpoints.
      if (error instanceof CodedError && error.detail['status'] === 403) {
        throw new CodedError('conflict', error.message, { cause: error })
      }
      throw error
    }
  }
}

function addressOf({ subnet, gateway }: NetworkPlan['subnets'][number]): string {
  return `${gateway}/${subnet.split('/')[1]}`
}

/**
 * Adds missing addresses to a bridge and reports whether any were added. A missing bridge is
 * skipped, because the overlay code must recreate it first.
 */
function addAddresses(bridge: string, addresses: readonly string[]): boolean {
  return withNetlink((netlink) => {
    const index = netlink.link(bridge)?.index
    if (index === undefined) return false
    return addresses.filter((cidr) => netlink.ensureAddress({ index, cidr })).length > 0
  })
}

function gatewayOf(
  subnets: readonly { readonly gateway: string }[],
): Pick<HelperNetwork, 'gateway'> {
  const gateway = subnets[0]?.gateway ?? ''
  return gateway === '' ? {} : { gateway }
}

function parseHelper(value: unknown): HelperNetwork | undefined {
  const network = record(value)
  const id = texts(network['Labels'])[networkLabel] ?? ''
  if (id === '') return undefined
  const subnets = list(record(network['IPAM'])['Config']).map((config) => ({
    subnet: text(record(config)['Subnet']),
    gateway: text(record(config)['Gateway']),
  }))
  return {
    id: asId<NetworkId>(id),
    engineId: text(network['Id']),
    name: text(network['Name']),
    isInternal: network['Internal'] === true,
    // The gateway of a LAN is its router, and the node forwards none of its packets.
    ...(network['Driver'] === lanDriver
      ? {
          hasIp6: false,
          lanKey: lanKeyOf({
            parent: texts(network['Options'])[parentOption] ?? '',
            pools: subnets,
          }),
        }
      : { hasIp6: network['EnableIPv6'] === true, ...gatewayOf(subnets) }),
    addresses: subnets.filter(({ gateway }) => gateway !== '').map(addressOf),
    bridge: texts(network['Options'])['com.docker.network.bridge.name'] ?? '',
  }
}
