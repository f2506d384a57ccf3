// A Service holds what the user wants to run, and the service's status in the cluster. The types
// mirror the Docker Engine API (ServiceSpec, TaskSpec, ContainerSpec). Any spec that Docker accepts
// can therefore be stored and returned unchanged, including fields that no runtime supports yet.
//
// Fields that the user did not set are absent. core/object/defaults.ts defines their defaults.

import type { ConfigId, NetworkId, NodeId, SecretId, ServiceId, TaskId } from '../base/id.ts'
import type { ImageUpdates } from './image-policy.ts'
import type { Annotations, Labels, Meta } from './meta.ts'
import type { GenericResource, Platform } from './node.ts'
import type { SecretDriver } from './secret.ts'
import type { SwarmHold } from './swarm-hold.ts'

export interface ServiceSpec extends Annotations {
  readonly task: TaskSpec
  /**
   * Set if the client listed the networks in the deprecated top-level Networks field. Such clients
   * expect responses to list the networks in the same field.
   */
  readonly hasOwnNetworks?: true
  readonly mode: ServiceMode
  readonly update?: UpdateConfig
  readonly rollback?: UpdateConfig
  readonly endpoint?: EndpointSpec
}

export type ServiceMode =
  | { readonly type: 'replicated'; readonly replicas: number }
  | { readonly type: 'global' }
  | {
      readonly type: 'replicated-job'
      readonly maxConcurrent: number
      readonly totalCompletions: number
    }
  | { readonly type: 'global-job' }

/** Reports whether the mode is a job, whose tasks run to completion. */
export function isJob({ type }: ServiceMode): boolean {
  return type === 'replicated-job' || type === 'global-job'
}

/** Reports whether the service has one task on each node. */
export function isGlobal(
  mode: ServiceMode,
): mode is Extract<ServiceMode, { type: 'global' | 'global-job' }> {
  return mode.type === 'global' || mode.type === 'global-job'
}

export interface UpdateConfig {
  /** The number of tasks to update at a time. 0 means all tasks. */
  readonly parallelism: number
  readonly delayNs?: number
  readonly failureAction?: 'pause' | 'continue' | 'rollback'
  readonly monitorNs?: number
  /** The fraction of tasks that may fail, from 0 to 1. */
  readonly maxFailureRatio?: number
  readonly order?: 'stop-first' | 'start-first'
}

export interface EndpointSpec {
  readonly mode?: 'vip' | 'dnsrr'
  /** Ports that are bound to an address are in a label instead (core/spec/bound-ports.ts). */
  readonly ports: readonly OpenPort[]
}

export type PortProtocol = 'tcp' | 'udp' | 'sctp'

export interface PortConfig {
  readonly name?: string
  readonly protocol: PortProtocol
  readonly targetPort: number
  /** If this is 0 or absent, the cluster chooses a port from 30000 to 32767. */
  readonly publishedPort?: number
  /**
   * A port that is bound to an address has a mode of its own. Released agents publish only the
   * first two modes, so they ignore such a port instead of opening it on all addresses.
   */
  readonly publishMode: 'ingress' | 'host' | 'bound-ingress' | 'bound-host'
  /** The address to listen on, in canonical form. By default, the port listens on all addresses. */
  readonly hostAddress?: string
}

/** A port that listens on all addresses, which is the only kind that Docker's API can describe. */
export interface OpenPort extends Omit<PortConfig, 'hostAddress'> {
  readonly publishMode: 'ingress' | 'host'
}

/**
 * A port that listens on one address. The agent serves the port in both modes. The container
 * runtimes are not used for it, because their NAT rules also admit packets that a neighbor
 * addresses to 127.0.0.1.
 */
export interface BoundPort extends PortConfig {
  readonly publishMode: 'bound-ingress' | 'bound-host'
  readonly hostAddress: string
}

export interface TaskSpec {
  readonly container: ContainerSpec
  readonly resources?: {
    readonly limits?: ResourceLimits
    readonly reservations?: ResourceReservations
    readonly swapBytes?: number
    readonly memorySwappiness?: number
  }
  readonly restart?: RestartPolicy
  readonly placement?: Placement
  readonly networks: readonly NetworkAttachmentSpec[]
  readonly logDriver?: SecretDriver
  /**
   * A counter that `service update --force` increments, so that tasks are replaced although nothing
   * else changed.
   */
  readonly forceUpdate: number
  readonly runtime?: string
}

export interface ResourceLimits {
  readonly nanoCpus?: number
  readonly memoryBytes?: number
  readonly pids?: number
}

export interface ResourceReservations {
  readonly nanoCpus?: number
  readonly memoryBytes?: number
  readonly generic?: readonly GenericResource[]
}

export interface RestartPolicy {
  readonly condition?: 'none' | 'on-failure' | 'any'
  readonly delayNs?: number
  /** The maximum number of restarts. 0 or absent means no limit. */
  readonly maxAttempts?: number
  readonly windowNs?: number
}

export interface Placement {
  readonly constraints?: readonly string[]
  readonly preferences?: readonly { readonly spread: string }[]
  /** The maximum number of the service's tasks on one node. 0 or absent means no limit. */
  readonly maxReplicas?: number
  readonly platforms?: readonly Partial<Platform>[]
}

export interface NetworkAttachmentSpec {
  /** The network's ID. Names are resolved to IDs when the spec is accepted. */
  readonly target: NetworkId
  readonly aliases?: readonly string[]
  readonly driverOptions?: Readonly<Record<string, string>>
}

export interface ContainerSpec {
  readonly image: string
  readonly labels?: Labels
  /** Replaces the image's entrypoint. */
  readonly command?: readonly string[]
  /** Replaces the image's command. */
  readonly args?: readonly string[]
  readonly hostname?: string
  /** Each item is "KEY=value", or just "KEY" to unset a variable from the image. */
  readonly env?: readonly string[]
  readonly dir?: string
  readonly user?: string
  readonly groups?: readonly string[]
  readonly privileges?: Privileges
  readonly tty?: boolean
  readonly openStdin?: boolean
  readonly readOnly?: boolean
  readonly mounts?: readonly Mount[]
  /** The size of /dev/shm. Docker's own clients do not know this field. */
  readonly shmBytes?: number
  readonly stopSignal?: string
  readonly stopGraceNs?: number
  readonly health?: HealthConfig
  /** Extra lines for /etc/hosts, in the form "IP canonical alias...". */
  readonly hosts?: readonly string[]
  readonly dns?: {
    readonly nameservers?: readonly string[]
    readonly search?: readonly string[]
    readonly options?: readonly string[]
  }
  readonly secrets?: readonly SecretReference[]
  readonly configs?: readonly ConfigReference[]
  readonly isolation?: 'default' | 'process' | 'hyperv'
  readonly init?: boolean
  readonly sysctls?: Readonly<Record<string, string>>
  readonly capabilityAdd?: readonly string[]
  readonly capabilityDrop?: readonly string[]
  readonly ulimits?: readonly Ulimit[]
  readonly oomScoreAdj?: number
}

export interface Ulimit {
  readonly name: string
  readonly soft: number
  readonly hard: number
}

/**
 * Security settings. They are stored unchanged. The runtime either applies a setting, or fails with
 * an error that names the setting.
 */
export interface Privileges {
  readonly credentialSpec?: Readonly<Record<string, string>>
  readonly seLinux?: {
    readonly disable?: boolean
    readonly user?: string
    readonly role?: string
    readonly type?: string
    readonly level?: string
  }
  /** `profile` is the JSON text of a custom profile. */
  readonly seccomp?: { readonly mode?: string; readonly profile?: string }
  readonly appArmor?: { readonly mode?: string }
  readonly noNewPrivileges?: boolean
}

export interface Mount {
  readonly type: 'bind' | 'volume' | 'tmpfs' | 'npipe' | 'cluster' | 'image'
  readonly source?: string
  readonly target: string
  readonly readOnly?: boolean
  readonly consistency?: string
  readonly bind?: {
    readonly propagation?: string
    readonly nonRecursive?: boolean
    readonly createMountpoint?: boolean
    readonly readOnlyNonRecursive?: boolean
    readonly readOnlyForceRecursive?: boolean
  }
  readonly volume?: {
    readonly noCopy?: boolean
    readonly labels?: Labels
    readonly subpath?: string
    readonly driver?: SecretDriver
  }
  readonly tmpfs?: {
    readonly sizeBytes?: number
    readonly mode?: number
    /** Options for mount(8). Each option is either [key] or [key, value]. */
    readonly options?: readonly (readonly string[])[]
  }
  readonly image?: { readonly subpath?: string }
}

export interface HealthConfig {
  /**
   * The check to run: [] inherits the image's check, ["NONE"] disables it, and ["CMD", args...] or
   * ["CMD-SHELL", command] replaces it.
   */
  readonly test?: readonly string[]
  readonly intervalNs?: number
  readonly timeoutNs?: number
  readonly startPeriodNs?: number
  readonly startIntervalNs?: number
  readonly retries?: number
}

export interface FileTarget {
  readonly name: string
  readonly uid: string
  readonly gid: string
  readonly mode: number
}

export interface SecretReference {
  readonly secretId: SecretId
  readonly secretName: string
  readonly file?: FileTarget
}

export interface ConfigReference {
  readonly configId: ConfigId
  readonly configName: string
  readonly file?: FileTarget
  /**
   * True if the config is the container's Windows credential spec. Such a config is rejected on
   * Linux.
   */
  readonly isRuntime?: boolean
}

export type UpdateState =
  | 'updating'
  | 'paused'
  | 'completed'
  | 'rollback_started'
  | 'rollback_paused'
  | 'rollback_completed'

export interface UpdateStatus {
  readonly state: UpdateState
  readonly startedAtMs?: number
  readonly completedAtMs?: number
  readonly message: string
  /**
   * True if the update is paused because it is waiting for another service. The update resumes
   * automatically when that service is ready or is retried.
   */
  readonly isWaiting?: boolean
}

/** The ports and virtual IPs that were allocated to a service. */
export interface ServiceEndpoint {
  readonly ports: readonly PortConfig[]
  readonly virtualIps: readonly { readonly networkId: NetworkId; readonly address: string }[]
}

export interface JobStatus {
  readonly iteration: number
  /**
   * The time at which the job's current run began. Absent for a scheduled job that has not run yet.
   */
  readonly lastExecutionMs?: number
  /**
   * The time of the next scheduled run, as a leader of an older release would expect it. Use
   * `nextRunDateMs` for the time of day. It can be in the past while the previous run is active.
   */
  readonly nextRunMs?: number
  /**
   * The time of day minus the cluster time when the next run was planned. The default is 0. Another
   * offset shows that the clock has been stepped since.
   */
  readonly clockOffsetMs?: number
  /** The recent scheduled times that have had their run, as ranges of the time of day. */
  readonly served?: readonly { readonly fromMs: number; readonly toMs: number }[]
}

/** A node on which a slot has written to a local bind mount (core/control/volume/bind-origins.ts). */
export interface BindOrigin {
  readonly slot: number
  readonly source: string
  readonly nodeId: NodeId
}

/** What is needed to create a task of an earlier version. */
export interface TaskVersion {
  readonly spec: TaskSpec
  readonly specVersion: number
  readonly imageId?: string
  readonly registryAuth?: string
}

/** Limits the newest spec of a global service or job to some nodes (core/control/version/pilot.ts). */
export interface ServicePilot {
  readonly constraints: readonly string[]
  /** The nodes that have been admitted to the pilot. */
  readonly nodeIds: readonly NodeId[]
  /** The version of all other nodes, and their run of a job. */
  readonly fleet: TaskVersion & { readonly jobIteration?: number; readonly serviceLabels?: Labels }
  /** True if the pilot has added the service, so that the other nodes run no version of it. */
  readonly isAdded?: true
}

/** The boxes that keep one earlier version of a service or job. */
export interface HeldVersion {
  readonly nodeIds: readonly NodeId[]
  /** Absent if the service is new to these boxes. */
  readonly version?: TaskVersion & {
    readonly serviceLabels: Labels
    readonly ports: readonly PortConfig[]
    readonly hasClusterSocket?: true
    readonly jobIteration?: number
  }
}

/** Says why a box has not been admitted. The leader stores this, because readers know no time zones. */
export interface BoxWait {
  /**
   * `unfit` and `unprepared` have the meaning of core/control/version/obstacle.ts. With `retry`, a box that has
   * tried the version before must go first, and cannot begin yet.
   */
  readonly type: 'restore' | 'unfit' | 'unprepared' | 'download' | 'window' | 'retry' | 'turn'
  readonly reason?: string
  /** Says why no box may get the release. The verdict reads the other fields, so they must not depend on it. */
  readonly failure?: string
  /** Present while the box's window is closed: the time of day at which it opens, or 0 if that is unknown. */
  readonly opensAtMs?: number
  /** How often the window has opened since the box fell behind. */
  readonly openedCount?: number
}

/** Keeps the boxes of a fleet on what they run, until the leader admits them (core/control/fleet). */
export interface ServiceHold {
  readonly versions: readonly HeldVersion[]
  /** The waits by the IDs of their boxes. A box that only waits for its turn may have none. */
  readonly waits?: Readonly<Record<string, BoxWait>>
  /** The boxes that may run a later version than this restored state knows (core/control/fleet/restore.ts). */
  readonly frozenIds?: readonly NodeId[]
  /** The held boxes that have lost the service, and have no version that they may start. */
  readonly lackingIds?: readonly NodeId[]
  /** True while no deployment has said what those boxes should run. */
  readonly isRestored?: true
  /** True if the release ignores the windows. */
  readonly isUrgent?: true
  /** True if the release restores a version that has worked, so that a failing job does not stop it. */
  readonly isRollback?: true
}

/** Keeps one node on the version of its task `goodTaskId` (core/control/version/fallback.ts). */
export interface NodeFallback {
  readonly failedTaskId: TaskId
  readonly goodTaskId: TaskId
  /** The Raft index of the fallback, which is the `specVersion` of its tasks. */
  readonly sinceIndex: number
}

export interface Service extends Meta<ServiceId> {
  readonly kind: 'service'
  readonly spec: ServiceSpec
  /**
   * The Raft index of the last change to `spec`. Tasks created from that spec carry the same
   * number.
   */
  readonly specVersion: number
  readonly previousSpec?: ServiceSpec
  /** The last spec that has proved itself. An automatic rollback returns to this spec. */
  readonly healthySpec?: ServiceSpec
  readonly pilot?: ServicePilot
  /** A released leader ignores this, and updates the boxes service by service. */
  readonly hold?: ServiceHold
  /** The fallbacks by the IDs of their nodes. A released leader ignores them, and may try `spec` again. */
  readonly fallbacks?: Readonly<Record<string, NodeFallback>>
  /** The time of the last change that replaces the tasks, apart from a stop or start. A released leader does not record it. */
  readonly releasedAtMs?: number
  /** The last spec version that has changed the tasks while the service was stopped. No older task is resumed. */
  readonly changedWhileStopped?: number
  /** The Raft index at which the service last lost a grant. No replaced version from before then starts again. */
  readonly revokedIndex?: number
  readonly endpoint: ServiceEndpoint
  readonly updateStatus?: UpdateStatus
  /**
   * Set if the latest update came from a followed image tag or belongs to a followed stack. No user
   * watches such an update, so it has stricter settings (core/control/update-settings.ts). The
   * field is kept during an automatic rollback.
   */
  readonly unattended?: 'image' | 'stack'
  /** True if Docker's socket means the cluster by default (docker-socket.ts). Releases do not set it. */
  readonly hasClusterDefault?: true
  readonly imageUpdates?: ImageUpdates
  readonly job?: JobStatus
  /** True while a requested one-time rebalancing is in progress. */
  readonly isRebalancing?: boolean
  /** The protections that ended unseen, in a rename by Docker's CLI or in an automatic rollback. */
  readonly losses?: readonly string[]
  /** The services that must stop writing to this service's data before its tasks are scheduled. */
  readonly awaitedWriters?: readonly ServiceId[]
  /** Present while the tasks must not be scheduled, because Docker Swarm still has the service. */
  readonly swarmHold?: SwarmHold
  /** The nodes on which stopped tasks wrote to local bind mounts that are not pinned, oldest first. */
  readonly bindOrigins?: readonly BindOrigin[]
  /**
   * The X-Registry-Auth header that the client sent with the spec. Nodes use it to pull the image.
   */
  readonly registryAuth?: string
  /** The X-Registry-Auth header of the previous spec. */
  readonly previousRegistryAuth?: string
  /**
   * Maps each image name to an image ID ("sha256:..."). The IDs come from the node on which the
   * service was created or updated. Another node uses an ID only if both of these conditions hold:
   * - No registry has the image.
   * - On that other node, the name is unknown or refers to a different image.
   */
  readonly imageIds?: Readonly<Record<string, string>>
  /** The IDs that the same names had in earlier specs, where they differ (core/control/images/image-ids.ts). */
  readonly earlierImageIds?: Readonly<Record<string, string>>
  readonly imageOrigin?: ImageOrigin
}

/**
 * Returns the specs from which tasks might still be created. During an update, this includes the
 * specs that a rollback could restore.
 */
export function specsInUse(service: Service): readonly ServiceSpec[] {
  const { spec, previousSpec, healthySpec, updateStatus, pilot } = service
  const held = pilot === undefined ? [] : [{ ...spec, task: pilot.fleet.spec }]
  const isMoving = updateStatus?.state === 'updating' || updateStatus?.state === 'rollback_started'
  if (!isMoving) return [spec, ...held]
  return [spec, ...held, previousSpec, healthySpec].filter((each) => each !== undefined)
}

const portProtocols: readonly PortProtocol[] = ['tcp', 'udp', 'sctp']

/**
 * Returns a unique number for a published port and its protocol. Sorting these numbers orders them
 * by port.
 */
export function portKey({
  protocol,
  publishedPort = 0,
}: Pick<PortConfig, 'protocol' | 'publishedPort'>): number {
  return publishedPort * portProtocols.length + portProtocols.indexOf(protocol)
}

/** Returns a unique key for a port's listening socket. The keys sort like `portKey`. */
export function listenerKey(
  port: Pick<PortConfig, 'protocol' | 'publishedPort' | 'hostAddress'>,
): string {
  return `${String(portKey(port)).padStart(6, '0')} ${port.hostAddress ?? ''}`
}

/** Reports whether the port is published only on the nodes that run the service's tasks. */
export function isHostMode({ publishMode }: PortConfig): boolean {
  return publishMode === 'host' || publishMode === 'bound-host'
}

/** Reports whether a port with this address listens on all addresses of at least one IP version. */
export function isAnyAddress(address: string | undefined): boolean {
  return address === undefined || address === '0.0.0.0' || address === '::'
}

/** Reports whether ports with these two canonical addresses could receive the same client. */
export function addressesOverlap(a: string | undefined, b: string | undefined): boolean {
  if (a === undefined || b === undefined || a === b) return true
  return a.includes(':') === b.includes(':') && (isAnyAddress(a) || isAnyAddress(b))
}

/** Reports whether one node cannot listen on both ports. A port without a number never conflicts. */
export function portsConflict(a: PortConfig, b: PortConfig): boolean {
  return (
    (a.publishedPort ?? 0) !== 0 &&
    portKey(a) === portKey(b) &&
    addressesOverlap(a.hostAddress, b.hostAddress)
  )
}

/** Formats a port as "80", "127.0.0.1:80" or "[::1]:80". */
export function withAddress(address: string | undefined, port: number | string): string {
  if (address === undefined) return `${port}`
  return address.includes(':') ? `[${address}]:${port}` : `${address}:${port}`
}

/** The manager whose tag last chose a service's build, and the build's date (agent/api/service-build.ts). */
export interface ImageOrigin {
  readonly nodeId: string
  readonly builtDateMs: number
}
