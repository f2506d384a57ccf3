// Task -> container config. Pure: the same task gives the same config. Templates ({{.Node.Hostname}}) are
// expanded before.

import { derivedMac, plainAddress } from '../../core/base/address.ts'
import { defined } from '../../core/base/defined.ts'
import type { NodeId, TaskId } from '../../core/base/id.ts'
import { hostAccessOf } from '../../core/object/host-access.ts'
import type { Labels } from '../../core/object/meta.ts'
import { nodeNetworkOf } from '../../core/object/network.ts'
import type { ContainerSpec, TaskSpec } from '../../core/object/service.ts'
import { type Task, taskName } from '../../core/object/task.ts'
import { parseImage } from '../../core/spec/image.ts'
import type { ContainerConfig, ContainerLimits, PlacedFile } from './container-config.ts'
import { nodeLabel, taskLabel } from './labels.ts'

/** Whom containers have for their root. Ids on this machine; those of a container's other users follow. */
export interface ContainerRoot {
  readonly uid: number
  readonly gid: number
}

export const resolvConfPath = '/etc/resolv.conf'

export interface PlaceOptions {
  /** Whom containers have for their root on this machine, where that is another user. */
  readonly root?: ContainerRoot | undefined
  /** The text of one more file, which takes the place of the engine's own. */
  readonly resolvConf?: string | undefined
}

/** Where the secrets and configs of tasks lie on this node, for containers to be given them. */
export interface TaskFiles {
  /** Writes the task's files unless they are there, and says where. Leaves none when it throws. */
  readonly place: (task: Task, options?: PlaceOptions) => Promise<readonly PlacedFile[]>
  /** The task's container has ended. Fine when there are none. */
  readonly remove: (id: TaskId) => Promise<void>
  /** Removes what an earlier agent left, but for the tasks named and those placed since. */
  readonly sweep: (kept: ReadonlySet<TaskId>) => Promise<void>
}

/** The container that a task asks for; `files` are its secrets and configs. */
export function configOfTask(
  task: Task,
  { nodeId, files }: { readonly nodeId: NodeId; readonly files: readonly PlacedFile[] },
): ContainerConfig {
  const { container, resources, logDriver, networks } = task.spec
  const { secrets: _secrets, configs: _configs, ...spec } = container
  const { devices, isPrivileged } = hostAccessOf(task.serviceLabels)
  const network = nodeNetworkOf(networks)
  return {
    ...spec,
    name: taskName(task),
    image: imageOf(container),
    labels: labelsOf(task, nodeId),
    files,
    isDisposable: true,
    isPrivileged,
    devices: devices.map(({ path, ...device }) => ({ source: path, ...device })),
    limits: limitsOf(resources),
    network: network === 'bridge' ? 'own' : network,
    endpoints: task.networks.map(({ networkId, addresses: cidrs }) => {
      const addresses = cidrs.map(plainAddress)
      return { networkId, addresses, mac: derivedMac(addresses) ?? '' }
    }),
    ports: task.ports.filter(({ publishMode }) => publishMode === 'host'),
    ...defined({ logDriver }),
  }
}

/**
 * The image as Docker shows it: `docker.io/library/nginx` is `nginx:latest`. What is no reference
 * (an image's own id) stays as it is.
 */
export function imageOf(spec: Pick<ContainerSpec, 'image'>): string {
  const image = parseImage(spec.image)
  if (image === undefined) return spec.image
  const { domain, path, digest } = image
  const name = domain === 'docker.io' ? path.replace(/^library\//, '') : `${domain}/${path}`
  const tag = image.tag ?? (digest === undefined ? 'latest' : undefined)
  return `${name}${tag === undefined ? '' : `:${tag}`}${digest === undefined ? '' : `@${digest}`}`
}

/** The user's labels under Swarm's and ours, which win. */
function labelsOf(task: Task, nodeId: NodeId): Labels {
  return {
    ...task.spec.container.labels,
    'com.docker.swarm.node.id': nodeId,
    'com.docker.swarm.service.id': task.serviceId,
    'com.docker.swarm.service.name': task.serviceName,
    'com.docker.swarm.task': '',
    [taskLabel]: task.id,
    'com.docker.swarm.task.name': taskName(task),
    [nodeLabel]: nodeId,
    'skep.slot': String(task.slot),
    'skep.spec-version': String(task.specVersion),
  }
}

/** What the scheduler set aside is a soft limit: the kernel takes back what is above it first. */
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
