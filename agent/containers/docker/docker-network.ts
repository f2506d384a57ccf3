// Overlay network -> the helper network that the engine is asked for: an ordinary one of driver
// bridge, on a bridge that stands already and leads to the other nodes.
//
//   container -- veth -- sk-NETWORK (bridge) -- TAP -- data plane -- other nodes
//                        ^ made by the agent; the engine adopts it, with its gateway address
//
// The engine must never choose an address itself, for it knows nothing of the other nodes: its range
// holds the gateway alone, so that only an address that was asked for by name is given. Helpers
// bear the overlay's name where that is free, and two labels, by which they are found and hidden.

import { defined } from '../../../core/base/defined.ts'
import { CodedError, hasCode } from '../../../core/base/error.ts'
import { asId, type NetworkId, type NodeId } from '../../../core/base/id.ts'
import { type JsonRecord, list, record, text, texts } from '../../../core/base/loose-json.ts'
import { Netlink } from '../../../net/linux/netlink/netlink.ts'
import { compareVersions } from '../../base/api-version.ts'
import type { Forwarding } from '../../firewall/forwarding.ts'
import type { NetworkPlan } from '../executor.ts'
import { networkLabel, nodeLabel } from '../labels.ts'
import type { DockerClient } from './docker-client.ts'

/** From this API version on an endpoint's MAC address can be asked for on every network. */
export const endpointMacVersion = '1.44'

/** A helper network that stands. */
export interface Helper {
  readonly id: NetworkId
  readonly engineId: string
  readonly name: string
  readonly bridge: string
  readonly isInternal: boolean
  readonly hasIp6: boolean
  /** The first: IPv4 where the network has it. */
  readonly gateway?: string
  /** What the bridge has, in CIDR form. */
  readonly addresses: readonly string[]
}

/** One container's place on an overlay, as its creation asks for it. */
export interface EndpointPlan {
  /** The engine's id of the helper network. */
  readonly engineId: string
  /** Without prefix length, IPv4 first. */
  readonly addresses: readonly string[]
  readonly mac?: string | undefined
  /** What else its owner asks of it, in the engine's words. */
  readonly settings?: object
  /** Where the agent answers DNS on this network. */
  readonly gateway?: string
}

/**
 * What an overlay relies on: engines give a network the administrator's defaults (default-network-opts in
 * daemon.json) for each option that its creation leaves out. Those that an engine does not know mean nothing to it.
 */
const reliedOn: Readonly<Record<string, string>> = {
  'com.docker.network.enable_ipv4': 'true',
  'com.docker.network.container_iface_prefix': 'eth',
  'com.docker.network.bridge.enable_icc': 'true',
  'com.docker.network.bridge.enable_ip_masquerade': 'true',
  'com.docker.network.bridge.inhibit_ipv4': 'false',
  'com.docker.network.bridge.host_binding_ipv4': '0.0.0.0',
  'com.docker.network.bridge.gateway_mode_ipv4': 'nat',
  'com.docker.network.bridge.gateway_mode_ipv6': 'nat',
}

/** POST /networks/create of a helper. Pure. */
export function helperRequest(plan: NetworkPlan, options: HelperName): JsonRecord {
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
      ...reliedOn,
      'com.docker.network.bridge.name': bridge,
      'com.docker.network.driver.mtu': String(mtu),
    },
    Labels: { [networkLabel]: id, [nodeLabel]: options.nodeId },
  }
}

function hasIp6({ subnets }: NetworkPlan): boolean {
  return subnets.some(({ subnet }) => subnet.includes(':'))
}

interface HelperName {
  readonly name: string
  readonly nodeId: NodeId
}

/** EndpointSettings of a container that is created on, or connected to, a helper. Pure. */
export function endpointSettings(plan: EndpointPlan, engineVersion: string): JsonRecord {
  const ip4 = plan.addresses.find((address) => !address.includes(':'))
  const ip6 = plan.addresses.find((address) => address.includes(':'))
  const hasMac = plan.mac !== undefined && takesAllEndpoints(engineVersion)
  const settings = record(plan.settings)
  return {
    ...settings,
    IPAMConfig: {
      ...record(settings['IPAMConfig']),
      ...defined({ IPv4Address: ip4, IPv6Address: ip6 }),
    },
    // Names of an overlay are the cluster's: the engine would answer its own on this node only.
    ...('Aliases' in settings ? { Aliases: [] } : {}),
    ...(hasMac && text(settings['MacAddress']) === '' ? { MacAddress: plan.mac } : {}),
  }
}

/** True if a container can be created on several networks at once, with a MAC for each (API 1.44). */
export function takesAllEndpoints(engineVersion: string): boolean {
  return compareVersions(engineVersion, endpointMacVersion) >= 0
}

/**
 * Those that a container is created with; it is connected to the others. All of them where that can be:
 * a MAC that is asked for by a connect is ignored from API 1.44 to 1.53 (moby, api/docs/CHANGELOG.md,
 * v1.54), and engines from 28 on then choose one by chance.
 */
export function endpointsAtCreation(
  endpoints: readonly EndpointPlan[],
  engineVersion: string,
): readonly EndpointPlan[] {
  return takesAllEndpoints(engineVersion) ? endpoints : endpoints.slice(0, 1)
}

/** The helpers of this node on its engine. */
export class HelperNetworks {
  readonly #client: DockerClient
  readonly #nodeId: NodeId
  readonly #forwarding: Forwarding | undefined
  readonly #known = new Map<NetworkId, Helper>()

  /** `forwarding`: of IPv6, which engines turn on for the first network that has it. */
  constructor(client: DockerClient, nodeId: NodeId, forwarding?: Forwarding) {
    this.#client = client
    this.#nodeId = nodeId
    this.#forwarding = forwarding
  }

  /** All helpers of this node, read anew. */
  async list(signal: AbortSignal): Promise<readonly Helper[]> {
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

  /** The helper of an overlay; undefined if there is none. */
  async find(id: NetworkId, signal: AbortSignal): Promise<Helper | undefined> {
    const known = this.#known.get(id)
    if (known !== undefined) return known
    return (await this.list(signal)).find((helper) => helper.id === id)
  }

  /** The overlay that a network of the engine serves; undefined for any other network. */
  overlayOf(engineId: string): NetworkId | undefined {
    for (const helper of this.#known.values()) if (helper.engineId === engineId) return helper.id
    return undefined
  }

  /**
   * Makes the helper unless it stands. Throws `conflict` or `invalid-argument` in the engine's words
   * (an overlap with another of its networks); nothing is left then.
   */
  async ensure(plan: NetworkPlan, signal: AbortSignal): Promise<Helper> {
    const found = (await this.list(signal)).find(({ id }) => id === plan.id)
    if (hasIp6(plan) && !plan.isInternal) {
      // Before the engine does, which neither keeps this host's routes nor, up to version 26, strangers out.
      this.#forwarding?.guard([...this.#bridges6(), plan.bridge])
      this.#forwarding?.open([6])
    }
    if (found?.bridge === plan.bridge) return found
    if (found !== undefined) await this.#delete(found.engineId, signal)
    const { engineId, name } = await this.#create(plan, signal)
    const { id, bridge, isInternal } = plan
    const common = { id, engineId, name, bridge, isInternal, hasIp6: hasIp6(plan) }
    const addresses = plan.subnets.map(addressOf)
    const helper = { ...common, ...gatewayOf(plan.subnets), addresses }
    this.#known.set(id, helper)
    return helper
  }

  /** Removes the helper of an overlay. Fine when gone; throws `conflict` while containers use it. */
  async remove(id: NetworkId, signal: AbortSignal): Promise<void> {
    const found = (await this.list(signal)).find((helper) => helper.id === id)
    const before = this.#bridges6()
    if (found !== undefined) await this.#delete(found.engineId, signal)
    this.#known.delete(id)
    if (before.length === 0) return
    this.#forwarding?.guard(before)
    if (this.#bridges6().length === 0) this.#forwarding?.close()
  }

  /** Puts back what other programs have taken from this host's kernel, and names it. */
  repair(): readonly string[] {
    // The engine gives a bridge its addresses once, and would not notice.
    const bridges = [...this.#known.values()]
      .filter(({ bridge, addresses }) => addAddresses(bridge, addresses))
      .map(({ bridge }) => `addresses of ${bridge}`)
    return [...bridges, ...(this.#forwarding?.repair() ?? [])]
  }

  /** Those that lead outside with IPv6. */
  #bridges6(): readonly string[] {
    const open = [...this.#known.values()].filter((helper) => helper.hasIp6 && !helper.isInternal)
    return open.map(({ bridge }) => bridge)
  }

  /** Connects a container that does not run yet. */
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

  /** Under the overlay's own name; with a part of its id behind it where that name is taken. */
  async #create(
    plan: NetworkPlan,
    signal: AbortSignal,
  ): Promise<Pick<Helper, 'engineId' | 'name'>> {
    const names = [plan.name, `${plan.name}.${plan.id.slice(0, 10)}`]
    for (const name of names) {
      const body = helperRequest(plan, { name, nodeId: this.#nodeId })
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
    throw new CodedError('internal', `no name for network ${plan.name}`)
  }

  async #delete(engineId: string, signal: AbortSignal): Promise<void> {
    try {
      await this.#client.slowCall({ method: 'DELETE', path: `/networks/${engineId}` }, signal)
    } catch (error) {
      if (hasCode(error, 'not-found')) return
      // The engine says 403 for a network with endpoints.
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

/** False where the bridge has all of them, or is gone: then the overlay keeper makes it first. */
function addAddresses(bridge: string, addresses: readonly string[]): boolean {
  const netlink = new Netlink()
  try {
    const index = netlink.link(bridge)?.index
    if (index === undefined) return false
    return addresses.filter((cidr) => netlink.ensureAddress({ index, cidr })).length > 0
  } finally {
    netlink.close()
  }
}

function gatewayOf(subnets: readonly { readonly gateway: string }[]): Pick<Helper, 'gateway'> {
  const gateway = subnets[0]?.gateway ?? ''
  return gateway === '' ? {} : { gateway }
}

function parseHelper(value: unknown): Helper | undefined {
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
    hasIp6: network['EnableIPv6'] === true,
    ...gatewayOf(subnets),
    addresses: subnets.filter(({ gateway }) => gateway !== '').map(addressOf),
    bridge: texts(network['Options'])['com.docker.network.bridge.name'] ?? '',
  }
}
