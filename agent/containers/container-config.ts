// Container config: what a container is asked to be. Both runtimes are given it, and neither knows who asked.
//
//   task of a service         --task-container.ts----------------------+                    +--> docker/
//                                                                      +-> ContainerConfig -+
//   POST /containers/create   --agent/api/embedded/container-create----+                    +--> runtime/
//
// What the container spec of a service can say is a field here by itself. What the image says is not in it:
// each runtime joins that by Docker's rules.

import type { NetworkId } from '../../core/base/id.ts'
import type { Labels } from '../../core/object/meta.ts'
import type { SecretDriver } from '../../core/object/secret.ts'
import type { ContainerSpec, PortConfig } from '../../core/object/service.ts'

export interface ContainerConfig extends Omit<ContainerSpec, 'secrets' | 'configs'> {
  readonly name: string
  /** Also those by which the agent finds the container. */
  readonly labels: Labels
  readonly domainname?: string
  /** Secrets and configs. */
  readonly files: readonly PlacedFile[]
  /** It runs once: its own files need not outlive a loss of power. */
  readonly isDisposable?: boolean

  readonly devices: readonly ContainerDevice[]
  readonly isPrivileged: boolean
  /** A profile of the host, or 'unconfined'. The default is the runtime's profile, or none if privileged. */
  readonly appArmorProfile?: string
  readonly limits: ContainerLimits

  /** `own`: a network namespace of its own, on the networks of `endpoints`. */
  readonly network: 'own' | 'host' | 'none'
  /** None: on the node's own network, as docker's `bridge`. */
  readonly endpoints: readonly ContainerEndpoint[]
  /** Published on this host. */
  readonly ports: readonly PublishedHostPort[]
  readonly logDriver?: SecretDriver
}

/** A file of the node that is put into the container, read-only: a secret or a config. */
export interface PlacedFile {
  readonly source: string
  readonly target: string
}

/** A device of the host that a container was given. */
export interface ContainerDevice {
  readonly source: string
  readonly target: string
  /** Of r, w, m. */
  readonly permissions: string
}

export interface ContainerLimits {
  readonly nanoCpus?: number
  /** How much of busy processors it gets beside others, which have 1024: 2 to 262144. */
  readonly cpuShares?: number
  readonly memoryBytes?: number
  /** What the kernel takes back first is above this. */
  readonly memoryReservationBytes?: number
  /** Beside the memory; -1: without end. Absent: as much as memory, as Docker has it. */
  readonly swapBytes?: number
  readonly swappiness?: number
  readonly pids?: number
}

/** A place on a network: an overlay, or without id the node's own. */
export interface ContainerEndpoint {
  readonly networkId?: NetworkId
  /** Without prefix, IPv4 first. None, on the node's own network: the runtime chooses. */
  readonly addresses: readonly string[]
  /** '': the runtime chooses. */
  readonly mac: string
  /** What others there may call it, besides its name. */
  readonly aliases?: readonly string[]
}

/** A port to publish on this host. */
export interface PublishedHostPort extends PortConfig {
  /** Only there; absent: on all of the host's addresses. */
  readonly hostAddress?: string
  /** Any from `publishedPort` to this one will do. */
  readonly lastPort?: number
}
