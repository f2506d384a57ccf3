// Defines cluster networks, with their subnets and their virtual network identifier (VNI), and the
// node-local networks that services can use.

import type { NetworkId } from '../base/id.ts'
import type { Annotations, Meta } from './meta.ts'
import type { SecretDriver } from './secret.ts'

/** The driver option in which Docker shows and accepts a network's VNI. */
export const vniOption = 'com.docker.network.driver.overlay.vxlanid_list'
/** The driver option that sets the MTU of containers. */
export const mtuOption = 'com.docker.network.driver.mtu'
/**
 * The driver option that requests encryption. The option has no effect, because traffic between
 * nodes is always encrypted.
 */
export const encryptedOption = 'encrypted'

/**
 * The local networks that exist on every node. A service may use one of them instead of cluster
 * networks, and its tasks then have no cluster-wide address.
 */
export type PerNodeNetwork = 'host' | 'none' | 'bridge'

export function isNodeNetwork(name: string): name is PerNodeNetwork {
  return name === 'host' || name === 'none' || name === 'bridge'
}

/**
 * Returns the node-local network for tasks with these network attachments. The default is `bridge`.
 */
export function nodeNetworkOf(networks: readonly { readonly target: string }[]): PerNodeNetwork {
  return networks.map(({ target }) => target).find(isNodeNetwork) ?? 'bridge'
}

/** The range of VNIs. A VNI has 24 bits, and Swarm reserves the values below 4096. */
export const vniMin = 4_096
export const vniMax = 2 ** 24 - 1

export interface IpamConfig {
  /** The subnet in CIDR notation. */
  readonly subnet?: string
  readonly range?: string
  readonly gateway?: string
  /** Named addresses that are used by other devices (--aux-address) and are never allocated. */
  readonly reserved?: Readonly<Record<string, string>>
}

export interface NetworkSpec extends Annotations {
  readonly driver: SecretDriver
  readonly ipv6: boolean
  readonly internal: boolean
  readonly attachable: boolean
  readonly ingress: boolean
  /** The configuration-only network from which each node takes the settings of a macvlan network. */
  readonly configFrom?: string
  readonly ipam: { readonly driver: SecretDriver; readonly configs: readonly IpamConfig[] }
}

export interface Network extends Meta<NetworkId> {
  readonly kind: 'network'
  readonly spec: NetworkSpec
  /** The allocated subnets with their gateways. */
  readonly ipam: readonly IpamConfig[]
  readonly vni?: number
  /**
   * The most recently allocated address of each subnet. Allocation continues after that address, so
   * that a released address is not reused while other addresses are free.
   */
  readonly lastGiven?: readonly string[]
}

/** A task's addresses and aliases on one network. */
export interface NetworkAttachment {
  readonly networkId: NetworkId
  /** The addresses in CIDR notation, with IPv4 first. */
  readonly addresses: readonly string[]
  readonly aliases: readonly string[]
  /**
   * The network's VNI. The VNI is not reused while a task refers to it, even if the network was
   * removed.
   */
  readonly vni?: number
}

/** Formats the error of a task or container for which a network has no address. */
export function formatFullNetwork(name: string, detail: string): string {
  return `network ${name} has no free address: ${detail}`
}

/** Recognizes the result of `formatFullNetwork`. Leaders store only the text, as released ones do. */
export function isFullNetworkError(error: string): boolean {
  return /^network \S+ has no free address: /.test(error)
}
