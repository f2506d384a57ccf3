// Converts a task to a container config. The same task always produces the same config. Templates
// such as {{.Node.Hostname}} must already be expanded.

import { derivedMac, plainAddress } from '../../core/base/address.ts'
import { defined } from '../../core/base/defined.ts'
import type { NodeId, TaskId } from '../../core/base/id.ts'
import { composeServiceLabel, exposedPortsOf } from '../../core/object/container-labels.ts'
import { type DockerPath, dockerPathOf } from '../../core/object/docker-socket.ts'
import { hostAccessOf, joinKeyOf, type LocalTask } from '../../core/object/host-access.ts'
import { chosenMacOf, lanSideOf } from '../../core/object/lan.ts'
import type { Labels } from '../../core/object/meta.ts'
import { domainNameLabel } from '../../core/object/name-scope.ts'
import { nodeNetworkOf } from '../../core/object/network.ts'
import type { ContainerSpec, Mount, TaskSpec } from '../../core/object/service.ts'
import { type Task, taskName } from '../../core/object/task.ts'
import { cleanPath } from '../../core/object/volume/task-storage.ts'
import { deviceRulesLabel, labelItems } from '../../core/spec/hardware.ts'
import { parseImage } from '../../core/spec/image.ts'
import type {
  ContainerConfig,
  ContainerEndpoint,
  ContainerLimits,
  PlacedFile,
} from './container-config.ts'
import { joinedLabel, nodeLabel, serviceLabel, taskLabel } from './labels.ts'

/**
 * The host's user ID and group ID that correspond to root in a container. The container's other IDs
 * are mapped relative to these two IDs.
 */
export interface ContainerRoot {
  readonly uid: number
  readonly gid: number
}

export const resolvConfPath = '/etc/resolv.conf'

export interface PlaceOptions {
  /**
   * The user on the host that corresponds to the container's root user, if user namespaces are in
   * use.
   */
  readonly root?: ContainerRoot | undefined
  /** The content of a resolv.conf that replaces the engine's file. */
  readonly resolvConf?: string | undefined
}

/**
 * Stores the secrets and configs of tasks on this node, so that they can be mounted in containers.
 */
export interface TaskFiles {
  /**
   * Writes the task's files unless they exist, and returns their paths. A failure leaves no files
   * behind.
   */
  readonly place: (task: Task, options?: PlaceOptions) => Promise<readonly PlacedFile[]>
  /** Removes any files that belong to a task whose container has exited. */
  readonly remove: (id: TaskId) => Promise<void>
  /**
   * Removes the secret and config files that a previous run of the agent left behind. Keeps the
   * files of the given tasks, and the files that were written since startup.
   */
  readonly sweep: (kept: ReadonlySet<TaskId>) => Promise<void>
}

/** The paths that this node mounts in place of Docker's. A node with Docker has no `volumes`. */
export type OwnPaths = Readonly<Partial<Record<DockerPath, string>>>

interface TaskSurroundings {
  readonly nodeId: NodeId
  /** The task's secrets and configs. */
  readonly files: readonly PlacedFile[]
  readonly ownPaths?: OwnPaths | undefined
}

export function configOfTask(
  task: LocalTask,
  { nodeId, files, ownPaths = {} }: TaskSurroundings,
): ContainerConfig {
  const { container, resources, logDriver, networks } = task.spec
  const { secrets: _secrets, configs: _configs, ...spec } = container
  const { devices, isPrivileged, namespaces } = hostAccessOf(task.serviceLabels)
  const deviceRules = labelItems(task.serviceLabels, deviceRulesLabel)
  // During an update, a task with the old spec can already have the label skep.network-of.
  const isGuest = task.owner !== undefined
  const network = isGuest ? 'none' : nodeNetworkOf(networks)
  const mounts = spec.mounts
    ?.map((mount) => withoutRecreation(task, mount))
    .map((mount) => (task.hasClusterSocket ? withOwnPath(mount, ownPaths) : mount))
  return {
    ...spec,
    ...defined({ mounts }),
    name: taskName(task),
    ...defined({ domainname: task.serviceLabels[domainNameLabel] || undefined }),
    image: imageOf(container),
    labels: labelsOf(task, nodeId),
    files,
    isDisposable: true,
    isPrivileged,
    devices: devices.map(({ path, ...device }) => ({ source: path, ...device })),
    ...(deviceRules.length === 0 ? {} : { deviceRules }),
    limits: limitsOf(resources),
    network: network === 'bridge' ? 'own' : network,
    ...defined({ namespaces, networkContainer: task.owner?.id }),
    endpoints: isGuest ? [] : endpointsOf(task),
    ports: task.ports.filter(({ publishMode }) => publishMode === 'host'),
    // Docker refuses exposed ports for a container that joins the network of another container.
    ...defined({ logDriver, exposedPorts: isGuest ? undefined : exposedBy(task) }),
  }
}

/** A LAN takes its network's place in the order of the interfaces, and the node side comes last. */
function endpointsOf({ networks, spec, lans = [] }: LocalTask): readonly ContainerEndpoint[] {
  const pairs = networks.map(({ networkId, addresses: cidrs }): readonly ContainerEndpoint[] => {
    const addresses = cidrs.map(plainAddress)
    const usual = { networkId, addresses, mac: derivedMac(addresses) ?? '' }
    const chosen = chosenMacOf(spec.networks.find(({ target }) => target === networkId))
    const lan = lans.find((each) => each.networkId === networkId)
    if (lan === undefined) return [{ ...usual, mac: chosen ?? usual.mac }]
    const mac = chosen ?? derivedMac(lan.addresses) ?? ''
    return [{ networkId: lanSideOf(networkId), addresses: lan.addresses, mac, lan }, usual]
  })
  return [0, 1].flatMap((side) => pairs.flatMap((pair) => pair[side] ?? []))
}

/** As under Docker Compose, a container of a project also exposes the targets of its published ports. */
function exposedBy({ spec: { container }, ports }: Task): readonly string[] | undefined {
  const { labels = {} } = container
  const published = labels[composeServiceLabel] === undefined ? [] : ports
  const all = [
    ...exposedPortsOf(labels),
    ...published.map(({ targetPort, protocol }) => `${targetPort}/${protocol}`),
  ]
  return all.length === 0 ? undefined : all
}

/**
 * Withdraws the permission to create a pinned directory that tasks have already used. If the
 * directory's disk is not mounted, the task then fails instead of starting with an empty directory.
 */
function withoutRecreation({ directories = [] }: Task, mount: Mount): Mount {
  const { createMountpoint, ...bind } = mount.bind ?? {}
  if (createMountpoint !== true) return mount
  const path = cleanPath(mount.source ?? '')
  return directories.some(({ name, isNew }) => name === path && !isNew) ? { ...mount, bind } : mount
}

/** The volume directory may not exist yet. A directory must never be created at the socket's path. */
function withOwnPath(mount: Mount, ownPaths: OwnPaths): Mount {
  const path = dockerPathOf(mount)
  const source = path && ownPaths[path]
  if (source === undefined) return mount
  const { createMountpoint: _, ...bind } = mount.bind ?? {}
  return { ...mount, source, bind: path === 'volumes' ? { ...bind, createMountpoint: true } : bind }
}

/**
 * Returns the image name as Docker shows it, such as `nginx:latest` for `docker.io/library/nginx`.
 * An image ID is returned unchanged.
 */
export function imageOf(spec: Pick<ContainerSpec, 'image'>): string {
  const image = parseImage(spec.image)
  if (image === undefined) return spec.image
  const { domain, path, digest } = image
  const name = domain === 'docker.io' ? path.replace(/^library\//, '') : `${domain}/${path}`
  const tag = image.tag ?? (digest === undefined ? 'latest' : undefined)
  return `${name}${tag === undefined ? '' : `:${tag}`}${digest === undefined ? '' : `@${digest}`}`
}

const slotLabel = 'skep.slot'

/** Returns the labels that the containers of all tasks in the task's slot have on this node. */
export function slotLabelsOf(task: Task, nodeId: NodeId): Labels {
  return { [nodeLabel]: nodeId, [serviceLabel]: task.serviceId, [slotLabel]: String(task.slot) }
}

/**
 * Returns the container's labels. The labels that Swarm and Skep define override user labels with
 * the same key.
 */
function labelsOf(task: LocalTask, nodeId: NodeId): Labels {
  return {
    ...task.spec.container.labels,
    ...(task.owner === undefined ? {} : { [joinedLabel]: joinKeyOf(task.owner) }),
    'com.docker.swarm.node.id': nodeId,
    [serviceLabel]: task.serviceId,
    'com.docker.swarm.service.name': task.serviceName,
    'com.docker.swarm.task': '',
    [taskLabel]: task.id,
    'com.docker.swarm.task.name': taskName(task),
    [nodeLabel]: nodeId,
    [slotLabel]: String(task.slot),
    'skep.spec-version': String(task.specVersion),
  }
}

/**
 * Converts a task's resources to container limits. The memory reservation becomes a soft limit.
 * When memory is scarce, the kernel first reclaims memory from containers that exceed their soft
 * limit.
 */
export function limitsOf(resources: TaskSpec['resources'] = {}): ContainerLimits {
  const { limits = {}, reservations = {}, swapBytes, memorySwappiness = -1 } = resources
  const memoryBytes = positive(limits.memoryBytes)
  const reserved = positive(reservations.memoryBytes)
  return defined({
    nanoCpus: positive(limits.nanoCpus),
    memoryBytes,
    pids: positive(limits.pids),
    memoryReservationBytes: reserved && Math.min(reserved, memoryBytes ?? reserved),
    swapBytes: memoryBytes === undefined ? undefined : swapBytes,
    swappiness: memorySwappiness < 0 ? undefined : memorySwappiness,
  })
}

function positive(value: number | undefined): number | undefined {
  return value !== undefined && value > 0 ? value : undefined
}
