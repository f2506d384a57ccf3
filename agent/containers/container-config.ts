// Defines the requested configuration of a container. Both runtimes receive the same type, whether
// the configuration comes from a task or from an API request.
//
//   task of a service         --task-container.ts----------------------+                    +--> docker/
//                                                                      +-> ContainerConfig -+
//   POST /containers/create   --agent/api/embedded/container-create----+                    +--> runtime/
//
// The type automatically inherits every field of a service's container spec. The image's defaults
// are not included, because each runtime merges them according to Docker's rules.

import type { NetworkId } from '../../core/base/id.ts'
import type { Namespaces } from '../../core/object/host-access.ts'
import type { LanPlace } from '../../core/object/lan.ts'
import type { Labels } from '../../core/object/meta.ts'
import type { SecretDriver } from '../../core/object/secret.ts'
import type { ContainerSpec, PortConfig } from '../../core/object/service.ts'

export interface ContainerConfig extends Omit<ContainerSpec, 'secrets' | 'configs'> {
  readonly name: string
  /** All labels, including the labels by which the agent finds the container. */
  readonly labels: Labels
  readonly domainname?: string
  /** The files of the container's secrets and configs. */
  readonly files: readonly PlacedFile[]
  /**
   * Whether the container runs only once. The files of such a container do not need to survive a
   * power failure.
   */
  readonly isDisposable?: boolean

  readonly devices: readonly ContainerDevice[]
  /** Additional rules of the devices cgroup, such as "c 189:* rwm". */
  readonly deviceRules?: readonly string[]
  readonly isPrivileged: boolean
  /**
   * The name of an AppArmor profile on the host, or 'unconfined'. The default is the runtime's
   * profile, or no profile for a privileged container.
   */
  readonly appArmorProfile?: string
  readonly limits: ContainerLimits

  /**
   * With `own`, the container gets its own network namespace, connected to the networks in
   * `endpoints`.
   */
  readonly network: 'own' | 'host' | 'none'
  /**
   * The ID of a running container whose network namespace, hostname and DNS files this container
   * shares. `network` is then `none`.
   */
  readonly networkContainer?: string
  readonly namespaces?: Namespaces
  /**
   * If the list is empty, the container joins the node's default network, which corresponds to
   * Docker's `bridge`.
   */
  readonly endpoints: readonly ContainerEndpoint[]
  /** The ports that are published on this host. */
  readonly ports: readonly PublishedHostPort[]
  /** Further ports that the container declares without publishing them, such as "80/tcp". */
  readonly exposedPorts?: readonly string[]
  readonly logDriver?: SecretDriver
}

/** A secret or config file on the node that is mounted read-only in the container. */
export interface PlacedFile {
  readonly source: string
  readonly target: string
}

/** A host device that the container may use. */
export interface ContainerDevice {
  readonly source: string
  readonly target: string
  /** A combination of r (read), w (write) and m (mknod). */
  readonly permissions: string
}

export interface ContainerLimits {
  readonly nanoCpus?: number
  /**
   * The relative CPU weight when the processors are busy, from 2 to 262144. The default is 1024.
   */
  readonly cpuShares?: number
  readonly memoryBytes?: number
  /** The soft memory limit. The kernel reclaims memory above this limit first. */
  readonly memoryReservationBytes?: number
  /**
   * The swap allowed in addition to memory, or -1 for no limit. As in Docker, the default equals
   * the memory limit.
   */
  readonly swapBytes?: number
  readonly swappiness?: number
  readonly pids?: number
}

/**
 * A connection to an overlay network, or to the node's default network if `networkId` is absent.
 */
export interface ContainerEndpoint {
  readonly networkId?: NetworkId
  /**
   * The addresses without prefix length, IPv4 first. On the default network, an empty list means
   * that the runtime chooses the addresses.
   */
  readonly addresses: readonly string[]
  /** The MAC address, or '' to let the runtime choose. */
  readonly mac: string
  /** Present if the endpoint is a macvlan interface, for which the runtime needs no network beforehand. */
  readonly lan?: LanPlace
  /** Additional DNS names of the container on this network. */
  readonly aliases?: readonly string[]
}

/** A port to publish on this host. */
export interface PublishedHostPort extends PortConfig {
  /** The host address to bind. By default, the port is bound on all addresses. */
  readonly hostAddress?: string
  /**
   * The end of a port range. The runtime chooses any free port from `publishedPort` to `lastPort`.
   */
  readonly lastPort?: number
}

/** The size and the number of a container's log files, unless the user has chosen others. */
export const defaultLogLimits = { bytesMax: 10 * 1024 * 1024, filesMax: 3 } as const
