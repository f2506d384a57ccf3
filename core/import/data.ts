// Keeps an imported service with its data, and finds what it must not use at the same time as Swarm.
//
//   a named volume or a bind mount   the task goes to the data's node, after Swarm has removed the service
//   an anonymous volume              Swarm deletes it with its container, so the user is warned

import { CodedError } from '../base/error.ts'
import { asId, type NodeId, type ServiceId, type TaskId } from '../base/id.ts'
import { shellWord } from '../base/shell-word.ts'
import { isHostMode, type Mount, type ServiceSpec } from '../object/service.ts'
import { cleanPath, isDataMount } from '../object/volume/task-storage.ts'
import {
  describeVolume,
  isDirectoryName,
  isNodeVolume,
  isRemoteVolume,
  pinLabel,
  unnamedPattern,
} from '../object/volume/volume.ts'
import { heldData, writtenData } from '../spec/writers.ts'
import { formatNames } from '../status/wording.ts'
import { canSpread } from '../store/replica-sharing.ts'
import { expandMounts } from '../template/expand.ts'
import { hostnameOf, type PlanContext } from './context.ts'
import { isRunning, type SeenNode, type SeenTask } from './snapshot.ts'

/** A service that is being planned. */
export interface Candidate {
  readonly spec: ServiceSpec
  /** The latest task of each slot in Swarm. */
  readonly tasks: readonly SeenTask[]
  /** The nodes on which Skep may run the service. */
  readonly allowed: readonly SeenNode[]
  /** All nodes that satisfy the constraints. The scheduler also counts the volumes of drained and absent ones. */
  readonly matching: readonly SeenNode[]
}

/** Returns the nodes to which the service must be constrained to find its data, if that is needed. */
export function findHomes(
  context: PlanContext,
  service: Candidate,
): readonly SeenNode[] | undefined {
  const { swarm, cluster, nodeOf, volumes, obstacles, notes } = context
  const { spec, tasks, allowed, matching } = service
  const mounts = tasks.flatMap((task) => checkedMounts(context, service, task))
  const count = spec.mode.type === 'replicated' ? spec.mode.replicas : 0
  if (count === 0) return undefined
  const holders = (name: string): readonly SeenNode[] =>
    matching.filter(({ id }) => volumes.some((each) => each.name === name && each.nodeId === id))
  const names = (tasks.length === 0 ? (spec.task.container.mounts ?? []) : mounts)
    .filter((mount) => isLocalVolume(context, mount))
    .map(({ source = '' }) => source)
  const spread = names.find((name) => holders(name).length > 1)
  const used = tasks.slice(0, count).map(({ nodeId }) => nodeOf.get(nodeId)?.id)
  const homes = allowed.filter(({ id }) => used.includes(id))
  const hostsOf = (nodes: readonly SeenNode[]): string =>
    formatNames(nodes.map(({ hostname }) => hostname).sort())
  if (spread !== undefined && homes.length !== 1) {
    const isKept = (name: string): boolean =>
      canSpread(spec, swarm.services, { name, count: homes.length })
    const lead = `The volume ${spread} of ${spec.name} exists on ${hostsOf(holders(spread))}`
    if (homes.length === 0 || !names.every(isKept)) {
      obstacles.push(
        `${lead}, and Skep cannot determine which copy each replica needs. Choose a node with "docker service update --constraint-add node.hostname==NODE ${spec.name}", or use the mode global.`,
      )
      return undefined
    }
    if (cluster.nodes.some((node) => node.spec.role === 'manager' && isBeforeSpreading(node)))
      obstacles.push(`${lead}, which needs Skep 0.5.0 on all managers. Run "agent upgrade".`)
  }
  const directory =
    allowed.length > homes.length ? writtenData(spec.task).find(isDirectoryName) : undefined
  const data = spread ?? directory ?? names[0]
  if (data === undefined || homes.length === 0) return undefined
  const isBound = (spread ?? directory) !== undefined && matching.length > homes.length
  const how = isBound
    ? ` It gets a constraint, which the next deployment removes.${spread === undefined ? ` Add the label ${pinLabel}=true to its file to keep it there.` : ''}`
    : ''
  notes.push(
    `${spec.name} will run on ${hostsOf(homes)}, where Swarm last used its ${describeVolume(data)}.${how}`,
  )
  return isBound ? homes : undefined
}

/** An older leader would leave the replicas pending, after Swarm has stopped its own. */
function isBeforeSpreading({ agentVersion }: SeenNode): boolean {
  return /^0\.[1-4]\./.test(agentVersion)
}

/** Returns the mounts of a Swarm task, and checks that Skep can run the task where its data is. */
function checkedMounts(
  context: PlanContext,
  { spec, allowed }: Candidate,
  task: SeenTask,
): readonly Mount[] {
  const { nodeOf, volumes, obstacles } = context
  const [node, host] = [nodeOf.get(task.nodeId), hostnameOf(context, task.nodeId)]
  const mounts = mountsOf(spec, task, host)
  const local = mounts.filter((mount) => isLocalVolume(context, mount))
  const [data] = [...local, ...mounts.filter((each) => each.type === 'bind' && isDataMount(each))]
  if (data === undefined) return mounts
  const unseen = local.find(
    ({ source }) => !volumes.some(({ name, nodeId }) => name === source && nodeId === node?.id),
  )
  const subject = ({ source = '' }: Mount): string =>
    `${spec.name} has its ${describeVolume(source)} on ${host}`
  if (node === undefined) {
    obstacles.push(
      `${subject(data)}, which is not a ready node of Skep. Run "agent join" on that machine.`,
    )
  } else if (local.length > 0 && (!node.hasDocker || (unseen !== undefined && isRunning(task)))) {
    obstacles.push(
      `${subject(unseen ?? data)}, but Skep does not find that volume there. Skep must use the same Docker engine as Swarm on ${host}.`,
    )
  } else if (!allowed.some(({ id }) => id === node.id)) {
    obstacles.push(
      `${subject(data)}, where Skep cannot run it. Give ${host} the role and the availability that it has in Swarm, with "agent node update".`,
    )
  }
  return mounts
}

/** Expands the templates in the mounts. An invalid template is reported by the spec's validation. */
function mountsOf(
  spec: ServiceSpec,
  { slot, serviceId, nodeId }: SeenTask,
  hostname: string,
): readonly Mount[] {
  const mounts = (spec.task.container.mounts ?? []).filter((mount) => !hasIdInName(mount))
  const task = {
    id: asId<TaskId>('task'),
    serviceId: asId<ServiceId>(serviceId),
    serviceName: spec.name,
    serviceLabels: spec.labels,
    slot,
    nodeId: asId<NodeId>(nodeId),
    spec: { ...spec.task, container: { ...spec.task.container, mounts } },
  }
  try {
    return expandMounts(task, { hostname, platform: { architecture: '', os: '' } })
  } catch (error) {
    if (error instanceof CodedError) return []
    throw error
  }
}

function hasIdInName({ source = '' }: Mount): boolean {
  return /\{\{[^}]*\.(ID|Task\.Name)\b/.test(source)
}

/** An external volume has its driver and options only on the nodes, and not in the mount. */
function isLocalVolume({ volumes }: PlanContext, mount: Mount): boolean {
  return (
    isNodeVolume(mount) &&
    !volumes.some((each) => each.name === mount.source && isRemoteVolume(each))
  )
}

/** Lists what the service cannot use together with Swarm's tasks, such as "volume shop_data". */
export function exclusiveResources(
  { swarm }: PlanContext,
  { task, endpoint }: ServiceSpec,
): readonly string[] {
  return [
    ...(task.container.mounts ?? [])
      .filter((mount) => isDataMount(mount) && mount.volume?.driver?.options['type'] !== 'tmpfs')
      .map(({ type, source = '' }) => describeVolume(type === 'bind' ? cleanPath(source) : source)),
    ...(endpoint?.ports ?? [])
      .filter(isHostMode)
      .map(({ publishedPort = 0, protocol }) => `host port ${publishedPort}/${protocol}`),
    // A Docker engine cannot have two networks with the same subnet.
    ...task.networks
      .filter(
        ({ target }) =>
          target === 'host' ||
          swarm.networks.some(({ spec }) => spec.name === target && spec.ipam.configs.length > 0),
      )
      .map(({ target }) => `network ${target}`),
  ]
}

/** Reports the data that the move would lose, or to which another service of Skep already writes. */
export function checkData(context: PlanContext, { spec, tasks }: Candidate): void {
  const { swarm, cluster, nodeOf, volumes, imageVolumes, obstacles, warnings } = context
  const { image, mounts = [] } = spec.task.container
  const written = writtenData(spec.task).filter((name) => !isDirectoryName(name))
  for (const { spec: other } of cluster.services) {
    const name = heldData(other, written)
    if (name === undefined || swarm.services.some((each) => each.spec.name === other.name)) continue
    obstacles.push(
      `${spec.name} would be a second writer on the volume ${name}, which Skep's service ${other.name} uses. Remove one of the two services.`,
    )
  }
  // The slot of a global service is the ID of its node.
  const lasting =
    spec.mode.type === 'global' ? /\.((Service|Node)\.ID|Task\.Slot)\b/ : /\.(Service|Node)\.ID\b/
  for (const { source = '' } of mounts.filter(
    ({ source = '' }) => source.includes('{{') && lasting.test(source),
  )) {
    obstacles.push(
      `${spec.name} would not find its data, because the name ${source} contains an ID that is different in Skep. Copy the data to a name without an ID.`,
    )
  }
  const paths = [
    ...mounts
      .filter(({ type, source }) => type === 'volume' && !source)
      .map(({ target }) => target),
    ...(imageVolumes.get(image) ?? []).filter(
      (path) => !mounts.some(({ target }) => cleanPath(target) === cleanPath(path)),
    ),
  ]
  const task = tasks.find(
    (each) =>
      isRunning(each) &&
      (paths.length > 0 ||
        (!imageVolumes.has(image) &&
          volumes.some(
            ({ name, nodeId, isUsed }) =>
              isUsed && nodeId === nodeOf.get(each.nodeId)?.id && unnamedPattern.test(name),
          ))),
  )
  if (task === undefined) return
  const [host, container] = [hostnameOf(context, task.nodeId), task.containerId.slice(0, 12)]
  warnings.push(
    paths.length > 0
      ? `${spec.name} keeps ${formatNames(paths)} in an anonymous volume, whose DATA IS LOST when the service is removed from Swarm. To save the data, run "docker cp ${container}:${shellWord(paths[0] ?? '')} ." on ${host} first.`
      : `${spec.name} may have an anonymous volume, whose DATA IS LOST when the service is removed from Swarm. To check, run "docker inspect -f '{{json .Mounts}}' ${container}" on ${host}.`,
  )
}
