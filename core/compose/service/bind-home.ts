// Chooses the node that keeps the host paths of a group of services, and decides for each path of the
// project whether it is mounted from that node or sent. bind-plan.ts describes the whole design.

import { deviceFields } from '../../object/host-access.ts'
import { projectsDirectory } from '../../object/initial-files.ts'
import type { PathKind } from '../../object/node.ts'
import { isWithin } from '../../object/volume/task-storage.ts'
import { type HostPathsRecord, sent } from '../../spec/project-home.ts'
import type { ComposeService } from '../compose-file.ts'
import { type BindUse, hasContent, isLocalFile, parentsOf } from './bind-uses.ts'
import { type InitialCopy, isDatabaseFile, type LocalTree } from './sent-files.ts'

/** What a manager has found out about a node for one deployment. */
export interface HostNode {
  readonly id: string
  readonly name: string
  /** True for the manager that receives the deployment. */
  readonly isSelf: boolean
  readonly hasDocker: boolean
  /** True if the node's Docker uses SELinux, or if its agent is too old to say. */
  readonly mayNeedLabels?: boolean
  /** True if this client can copy files to the node now. */
  readonly takesFiles: boolean
  /** A word such as "drained" if the node accepts no new tasks, and otherwise empty. */
  readonly state: string
  /** A path is absent if the node has not answered. */
  readonly kinds: ReadonlyMap<string, PathKind>
  /** The pinned directories that tasks have used on the node. */
  readonly recorded: ReadonlySet<string>
  /** The keys of the services that have a running task on the node. */
  readonly running: ReadonlySet<string>
  /** The keys of the services whose constraints allow the node. */
  readonly allowed: ReadonlySet<string>
  /** The keys of the services whose devices, features and named volumes the node has. */
  readonly suitable: ReadonlySet<string>
}

/** What an earlier deployment of a service has left in its spec. */
export interface DeployedBinds {
  readonly record: HostPathsRecord
  /** Whether each bind source may be created. */
  readonly sources: ReadonlyMap<string, boolean>
  /** The paths of the container's configs and secrets. */
  readonly fileTargets: readonly string[]
}

/**
 * Returns the directory that stands for a project's path on a node without the project. The area
 * `data` has the paths that began empty or as a copy. The area `written` has what containers write beside
 * sent files, and empty files as mount points, so it is never mounted without the sent files.
 */
export function nodePath(stack: string, area: 'data' | 'written', name: string): string {
  const special: Readonly<Record<string, string>> = { '..': '_parent', '~': '_home' }
  const names = name.split('/').filter((each) => each !== '.')
  const safe = names.map((each) => (Object.hasOwn(special, each) ? special[each] : each))
  return [projectsDirectory, stack, area, ...safe].join('/')
}

export interface HomeContext {
  readonly stack: string
  /** True if the receiving manager is the deploying machine. */
  readonly isLocal: boolean
  /** True if the stack is new enough to give its nodes their own copies of writable files. */
  readonly isCopying: boolean
  /** The merged `paths` of the records of the stack's deployed services. */
  readonly remembered: ReadonlyMap<string, string>
}

/** Returns the paths at which a node may have the files of a use. */
export function possibleSources(
  { path, name }: BindUse,
  { stack, remembered }: Pick<HomeContext, 'stack' | 'remembered'>,
): readonly string[] {
  if (name === undefined) return [path]
  const old = remembered.get(name) ?? sent
  const own = [nodePath(stack, 'data', name), nodePath(stack, 'written', name)]
  return [...(old === sent ? [] : [old]), path, ...own]
}

/** Reports whether the container keeps state at the path, which a read-only copy cannot replace. */
function isState(use: BindUse): boolean {
  return use.isWritable && (use.local !== 'file' || isDatabaseFile(use.path))
}

export function hasPath(node: HostNode | undefined, path: string): boolean {
  const kind = node?.kinds.get(path)
  return kind === 'directory' || kind === 'file' || kind === 'device'
}

export interface Group {
  readonly keys: readonly string[]
  readonly uses: readonly BindUse[]
  /** The IDs of the nodes that earlier deployments chose for these services. */
  readonly previous: ReadonlySet<string>
  readonly needsDocker: boolean
  /** The result of `optionalDevices`. */
  readonly devices: readonly string[]
  /** The home of the stack, which the group shares unless its data or its devices are elsewhere. */
  readonly preferred?: string | undefined
}

/** Returns the devices of privileged services, which can start without them and therefore suit any node. */
export function optionalDevices(services: readonly ComposeService[]): readonly string[] {
  return services
    .flatMap(({ privileged, devices = [] }) => (privileged ? devices : []))
    .flatMap((device) => deviceFields(device)[0] ?? [])
    .filter((path) => path.startsWith('/'))
}

/** Returns the best of the nodes for a group. An earlier criterion outweighs all later ones. */
export function chooseHome(
  nodes: readonly HostNode[],
  { keys, uses, previous, needsDocker, devices, preferred }: Group,
  around: HomeContext,
): HostNode | undefined {
  const unsent = uses.filter((use) => use.name === undefined || isState(use) || !hasContent(use))
  const copied = uses.flatMap((use) =>
    around.isCopying && use.isWritable && use.name !== undefined && !unsent.includes(use)
      ? nodePath(around.stack, 'data', use.name)
      : [],
  )
  const sources = [...unsent.flatMap((use) => possibleSources(use, around)), ...copied]
  const hasLocalState = uses.some((use) => isState(use) && hasContent(use))
  const hasLocalFiles = uses.some((use) => use.name !== undefined && hasContent(use))
  const states = uses.filter(isState).flatMap((use) => possibleSources(use, around))
  const hasData = ({ recorded }: HostNode): boolean => states.some((path) => recorded.has(path))
  const scoreOf = (node: HostNode): readonly (boolean | number)[] => {
    const isPrevious =
      previous.size > 0 ? previous.has(node.id) : keys.some((key) => node.running.has(key))
    const isSuitable = keys.every((key) => node.suitable.has(key))
    const isUsable = isSuitable && node.state === ''
    return [
      // A move leaves outdated files on the previous node, and a released leader leaves the home there.
      hasData(node) && (previous.size > 0 || isPrevious),
      isPrevious && sources.some((path) => node.kinds.get(path) !== 'missing'),
      sources.filter((path) => node.recorded.has(path)).length,
      around.isLocal && node.isSelf && (hasLocalState || (hasLocalFiles && isUsable)),
      sources.filter((path) => hasPath(node, path)).length,
      keys.filter((key) => node.suitable.has(key)).length,
      node.id === preferred,
      node.state === '',
      needsDocker && node.hasDocker,
      isPrevious,
      devices.filter((path) => hasPath(node, path)).length,
      node.isSelf,
    ]
  }
  const scored = nodes.map((node) => ({ node, score: scoreOf(node).map(Number) }))
  const [best] = scored.sort(
    (a, b) =>
      b.score.map((value, at) => value - (a.score[at] ?? 0)).find(Boolean) ??
      (a.node.name < b.node.name ? -1 : 1),
  )
  return best?.node
}

/** How a path reaches the container. */
export type Delivery =
  /**
   * The node's own path is mounted. `isCopyIgnored` means that the project's copy is not used. With
   * `copy`, the deployment first copies the project's files there, or compares them with the node's.
   */
  | {
      readonly type: 'kept'
      readonly source: string
      readonly isCopyIgnored?: boolean
      readonly copy?: 'make' | 'compare'
      /** The files from which each node creates the path, or a directory around it. */
      readonly initial?: InitialCopy
    }
  /** The files are sent. The container's new files go to `source`, if the mount is writable. */
  | { readonly type: 'sent'; readonly tree: LocalTree; readonly source?: string }
  | { readonly type: 'unsendable'; readonly reason: string }
  /** An earlier deployment sent the path, but the deploying machine does not have it. */
  | { readonly type: 'absent' }

export interface Placed {
  readonly use: BindUse
  readonly delivery: Delivery
  readonly home: HostNode | undefined
  /** The node that still has the data, although the service's constraints now exclude it. */
  readonly holder?: HostNode
}

/** Notes where the data is if it has not followed the service to its home. There is then nothing to compare. */
export function withHolder(placed: Placed, nodes: readonly HostNode[]): Placed {
  const { use, delivery, home } = placed
  if (delivery.type !== 'kept' || delivery.copy === 'make' || !isState(use)) return placed
  const { source } = delivery
  if (home === undefined || home.recorded.has(source)) return placed
  const holder = nodes.find(
    ({ recorded, allowed }) => recorded.has(source) && !allowed.has(use.key),
  )
  return holder ? { use, delivery: { type: 'kept', source }, home, holder } : placed
}

/** A path of the project of which a node has, or gets, its own copy at `source`. */
export interface NodeCopy {
  readonly use: BindUse
  readonly source: string
  readonly home: HostNode
}

/** Lists the copies to make or to compare. A copy to make includes the paths inside it. */
export function nodeCopies(
  placed: readonly Placed[],
  kind: 'make' | 'compare',
): readonly NodeCopy[] {
  const all = placed.flatMap(({ use, delivery, home }) =>
    delivery.type === 'kept' && delivery.copy === kind && home !== undefined
      ? [{ use, source: delivery.source, home }]
      : [],
  )
  const includes = (outer: NodeCopy, { use, source, home }: NodeCopy): boolean =>
    outer.home === home && isWithin(use.path, outer.use.path) && isWithin(source, outer.source)
  return all
    .toSorted((a, b) => a.source.length - b.source.length)
    .filter((each, at, sorted) => !sorted.slice(0, at).some((outer) => includes(outer, each)))
}

export interface DeliveryContext extends HomeContext {
  readonly home: HostNode | undefined
  /** True if the group's data has copies, so that its tasks must be able to start on other nodes. */
  readonly hasCopies: boolean
  /** True if the group only reads its paths, and has replicas that should run on several nodes. */
  readonly mustSpread?: boolean
  /** Returns the files at a path of the deploying machine, or why they cannot be sent. */
  readonly readTree: (path: string) => LocalTree | string
}

/** Decides how each use of a group reaches its container. Uses of one directory get one source. */
export function deliveriesOf(
  uses: readonly BindUse[],
  around: DeliveryContext,
): ReadonlyMap<BindUse, Delivery> {
  const canCopy = canCopyTo(uses, around)
  // A single file is not part of a group's volume copies, so it would prevent a failover.
  const isCopiedFile = (use: BindUse): boolean =>
    isOwnFile(use, around) &&
    ((canCopy && !around.hasCopies) || isWithin(rememberedOf(use, around), projectsDirectory))
  const states = new Set(
    uses.filter((use) => isState(use) || isCopiedFile(use)).map(({ path }) => path),
  )
  const aboveStates = new Set([...states].flatMap(parentsOf))
  const byPath = new Map<string, Delivery>()
  const deliveries = new Map<BindUse, Delivery>()
  for (const use of uses.toSorted((a, b) => a.path.length - b.path.length)) {
    const parents = parentsOf(use.path)
    const [outer] = parents.flatMap((parent) => {
      const each = byPath.get(parent)
      if ((each?.type !== 'kept' && each?.type !== 'sent') || each.source === undefined) return []
      const source = `${each.source}${use.path.slice(parent.length)}`
      return [each.type === 'sent' && hasContent(use) ? sent : source]
    })
    const isChanged =
      aboveStates.has(use.path) ||
      states.has(use.path) ||
      (!isLocalFile(use) && parents.some((each) => states.has(each)))
    const sharing = { outer, isChanged }
    const isInsideCopy = parents.some((parent) => {
      const each = byPath.get(parent)
      return each?.type === 'kept' && each.copy === 'make'
    })
    const delivery =
      portableDelivery(use, sharing, around) ??
      (canCopy
        ? copyingDelivery(use, { ...sharing, isInsideCopy }, around)
        : deliveryOf(use, sharing, around))
    if (use.name !== undefined) byPath.set(use.path, delivery)
    deliveries.set(use, delivery)
  }
  return deliveries
}

interface Sharing {
  /** The source that follows from a mount of an enclosing directory, or `sent`. */
  readonly outer: string | undefined
  /** True if a container of the group keeps state in the path. */
  readonly isChanged: boolean
}

function rememberedOf({ name = '' }: BindUse, { remembered }: HomeContext): string {
  return remembered.get(name) ?? ''
}

/** A group that has written beside its sent files keeps them, because a copy would hide that data. */
function canCopyTo(uses: readonly BindUse[], around: DeliveryContext): boolean {
  const { stack, home, isLocal, isCopying } = around
  if (!isCopying || home?.takesFiles !== true || (isLocal && home.isSelf)) return false
  return uses.every(
    ({ name }) => name === undefined || !isKnown(home, nodePath(stack, 'written', name)),
  )
}

/** Reports whether a use is a writable file of the project, of which the node can keep a copy. */
function isOwnFile(use: BindUse, { stack, home, isCopying }: DeliveryContext): boolean {
  if (!isCopying || !use.isWritable || use.name === undefined) return false
  // A file that was missing at the first deployment has been created as a directory.
  return home?.kinds.get(nodePath(stack, 'data', use.name)) !== 'directory'
}

/** Reports whether the node has the path, or has lost a directory that tasks used at that path. */
function isKnown(home: HostNode | undefined, path: string): boolean {
  return hasPath(home, path) || home?.recorded.has(path) === true
}

/** Works like `deliveryOf`, but gives the home a copy of a changing path that the home lacks. */
function copyingDelivery(
  use: BindUse,
  sharing: Sharing & { readonly isInsideCopy: boolean },
  around: DeliveryContext,
): Delivery {
  const { name, local, volume } = use
  const { stack, home } = around
  const { outer, isChanged, isInsideCopy } = sharing
  const isPresent = hasContent(use) || local === 'empty'
  if (name === undefined || volume.type !== 'bind' || !isPresent)
    return deliveryOf(use, sharing, around)
  const isLacking = (path: string): boolean =>
    home?.kinds.get(path) === 'missing' && !home.recorded.has(path)
  // The node has no data at a path that was sent, or at the place of a file that it lacks.
  const old = rememberedOf(use, around)
  const isOutdated =
    isChanged && hasContent(use) && (old === sent || (isLocalFile(use) && isLacking(old)))
  const remembered = isOutdated ? new Map<string, string>() : around.remembered
  const delivery = deliveryOf(use, sharing, { ...around, remembered })
  const kept = delivery.type === 'kept' ? delivery.source : undefined
  const copyTo = (source: string): Delivery => ({ type: 'kept', source, copy: 'make' })
  if (isInsideCopy && outer !== undefined && (kept === outer || delivery.type === 'unsendable')) {
    return copyTo(outer)
  }
  if (!isChanged || delivery.type === 'absent') return delivery
  const data = nodePath(stack, 'data', name)
  // The node refuses to replace a path, so a first copy is safe even if the node has not answered.
  const isFirst = !remembered.has(name) && outer === undefined && !isKnown(home, kept ?? data)
  if (isFirst || (kept === data && isLacking(data))) return copyTo(data)
  // After a move, this machine has only outdated files, which must not be offered as a replacement.
  const isMoved = around.isLocal && kept === use.path && home?.recorded.has(kept) === true
  if (delivery.type !== 'kept' || delivery.isCopyIgnored !== true || isMoved) return delivery
  return { ...delivery, copy: 'compare' }
}

/** Sends the read-only files of a group with copies or several replicas, even if its home has the project. */
function portableDelivery(
  use: BindUse,
  sharing: Sharing,
  around: DeliveryContext,
): Delivery | undefined {
  const isInsideMount = (sharing.outer ?? sent) !== sent
  if (!(around.hasCopies || around.mustSpread) || use.name === undefined || !hasContent(use))
    return undefined
  if (use.isWritable || sharing.isChanged || isInsideMount) return undefined
  const delivery = sendable(use, use.name, sharing, around)
  return delivery.type === 'sent' ? delivery : undefined
}

function deliveryOf(use: BindUse, sharing: Sharing, around: DeliveryContext): Delivery {
  const { path, name, volume } = use
  const { stack, home, isLocal, remembered } = around
  const { outer, isChanged } = sharing
  const asWritten: Delivery = { type: 'kept', source: path }
  if (name === undefined || use.local === 'special') return asWritten
  const isHere = isLocal && home?.isSelf === true
  const isOwnCopy = isHere && hasContent(use)
  const [data, written] = [nodePath(stack, 'data', name), nodePath(stack, 'written', name)]
  // After `stack rm`, the directories on the node are the only record of an earlier deployment.
  const exists = (each: string): boolean => isKnown(home, each)
  const found = exists(data) ? data : exists(written) ? sent : undefined
  const old = remembered.get(name) ?? outer ?? (isOwnCopy ? undefined : found)
  if (old === sent && !hasContent(use)) return { type: 'absent' }
  if (old === sent) return isHere && !isChanged ? asWritten : sendable(use, name, sharing, around)
  if (isHere && (old === undefined || old === path)) return asWritten
  if (isOwnCopy && !(isChanged && isWithin(old ?? '', projectsDirectory))) return asWritten
  const source = old ?? (exists(path) ? path : undefined)
  if (!hasContent(use)) {
    const isCreatable = volume.type === 'bind' && volume.bind?.create_host_path !== false
    return { type: 'kept', source: source ?? (isCreatable ? data : path) }
  }
  if (source !== undefined && isChanged) return { type: 'kept', source, isCopyIgnored: true }
  const delivery = sendable(use, name, sharing, around)
  const isReached = source !== undefined && (home?.kinds.has(source) === false || exists(source))
  return delivery.type === 'unsendable' && isReached
    ? { type: 'kept', source, isCopyIgnored: true }
    : delivery
}

function sendable(
  use: BindUse,
  name: string,
  { isChanged }: Sharing,
  { stack, readTree }: DeliveryContext,
): Delivery {
  const unsendable = (reason: string): Delivery => ({ type: 'unsendable', reason })
  if (use.volume.type !== 'bind') return unsendable('it is the device of a volume')
  if (isChanged && isLocalFile(use)) return unsendable('the container is meant to write to it')
  if (isChanged && !use.isWritable) return unsendable('another mount writes to it')
  const tree = readTree(use.path)
  if (typeof tree === 'string') return unsendable(tree)
  if (isLocalFile(use) || !use.isWritable) return { type: 'sent', tree }
  const database = tree.files.find((each) => isDatabaseFile(each.path))
  if (database !== undefined) return unsendable(`it holds a database (${database.path.slice(1)})`)
  return { type: 'sent', tree, source: nodePath(stack, 'written', name) }
}
