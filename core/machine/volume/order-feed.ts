// Computes the storage orders of each node, and remembers them so that only changes are sent.

import { present } from '../../base/assert.ts'
import { type Bugs, contain, fatalBugs } from '../../base/bugs.ts'
import { defined } from '../../base/defined.ts'
import { equal } from '../../base/equal.ts'
import type { NodeId, SecretId, VolumeGroupId } from '../../base/id.ts'
import { indexBy } from '../../base/maps.ts'
import { removedNodesOf } from '../../control/replace/former-node.ts'
import { groupPolicyOf } from '../../control/volume/group-policy.ts'
import { isLossy } from '../../control/volume/moves.ts'
import { groupsAround, type VolumeUse } from '../../control/volume/volume-uses.ts'
import { isOffline } from '../../dispatch/files.ts'
import { withLogin } from '../../dispatch/logins.ts'
import { meshNode } from '../../dispatch/mesh-changes.ts'
import { orderSentTo } from '../../dispatch/redact-storage.ts'
import { supports } from '../../object/agent-capability.ts'
import { backupNameOf, hasLeft } from '../../object/node.ts'
import { isReplacing } from '../../object/node-replacement.ts'
import type { Task } from '../../object/task.ts'
import {
  isServedStore,
  locationOf,
  servedPathOf,
  validTarget,
} from '../../object/volume/backup-target.ts'
import { backupPolicyOf, repositoryName } from '../../object/volume/storage-labels.ts'
import {
  type BackupOrder,
  type GroupOrder,
  noOrders,
  type ServedTarget,
  type StorageOrders,
} from '../../object/volume/storage-order.ts'
import type { VolumeGroup } from '../../object/volume/volume-group.ts'
import { judgeBackup } from '../../schedule/usable-backup.ts'
import { mustLeave } from '../../spec/trusted-nodes.ts'
import { checkTarget } from '../../store/backup-targets.ts'
import type { Applied } from '../../store/change.ts'
import type { View } from '../../store/view.ts'
import { identityOn, knownIdentity } from '../../store/volume-data.ts'
import { groupOn, groupsOf, heldNames, isCopyLost } from '../../store/volume-groups.ts'
import { storageScopeOf } from './storage-scope.ts'

/** Everything that one group adds to the orders of the nodes. */
interface GroupShare {
  readonly primaryId: NodeId
  readonly orders: readonly (readonly [NodeId, GroupOrder])[]
  readonly peers: NonNullable<StorageOrders['peers']>
  /** The repositories that the primary reaches through another node. */
  readonly directories: readonly ServedRepository[]
}

interface ServedRepository extends Pick<ServedTarget, 'path' | 'target' | 'isMemoryOnly'> {
  /** The node that serves the repository, and the node that uses it. */
  readonly nodeId: NodeId
  readonly userId: NodeId
  readonly repository: string
  readonly secretId: SecretId | undefined
}

export class OrderFeed {
  readonly #view: View
  readonly #bugs: Bugs
  readonly #shares: Map<VolumeGroupId, GroupShare>
  readonly #orders = new Map<NodeId, StorageOrders>()

  /** If the orders of a group throw, the group keeps its last orders, including those of `previous`. */
  constructor(view: View, options: { bugs?: Bugs; previous?: OrderFeed | undefined } = {}) {
    const { bugs = fatalBugs, previous } = options
    this.#view = view
    this.#bugs = bugs
    this.#shares = new Map(previous === undefined ? [] : previous.#shares)
    this.#update(undefined)
  }

  /** Returns the node's orders, or undefined if it has none. */
  complete(nodeId: NodeId): StorageOrders | undefined {
    return this.#orders.get(nodeId)
  }

  /** Returns the orders that the changes have altered. The view must include the changes. */
  take(applied: readonly Applied[]): ReadonlyMap<NodeId, StorageOrders> {
    if (this.#isIdle) return new Map()
    const scopes = applied.map(({ before, after }) => storageScopeOf(before, after))
    if (scopes.includes('all')) return this.#update(undefined)
    const changedIds = scopes.filter((scope) => scope !== 'all').flat()
    return changedIds.length === 0 ? new Map() : this.#update(changedIds)
  }

  get #isIdle(): boolean {
    return this.#shares.size === 0 && this.#view.count('volume-group') === 0
  }

  #update(changedIds: readonly NodeId[] | undefined): ReadonlyMap<NodeId, StorageOrders> {
    const changed = new Map<NodeId, StorageOrders>()
    const nodeIds = new Set(this.#isIdle ? [] : this.#renewShares(changedIds).flatMap(receiversOf))
    if (nodeIds.size === 0) return changed
    const sorted = [...this.#shares].sort(([a], [b]) => (a < b ? -1 : 1))
    const byNode = indexBy(
      sorted.map(([, share]) => share),
      receiversOf,
    )
    for (const id of nodeIds) {
      const shares = supports(this.#view.get('node', id), 'volume-copies')
        ? byNode.get(id)
        : undefined
      const orders = combineShares(id, shares ?? [])
      if (!equal(orders, this.#orders.get(id) ?? noOrders)) changed.set(id, orders)
      if (equal(orders, noOrders)) this.#orders.delete(id)
      else this.#orders.set(id, orders)
    }
    return changed
  }

  /** Returns the old and new versions of the shares whose nodes may need other orders. */
  #renewShares(changedIds: readonly NodeId[] | undefined): readonly GroupShare[] {
    const [view, shares] = [this.#view, this.#shares]
    const touched: GroupShare[] = []
    for (const [id, share] of changedIds === undefined ? shares : []) {
      touched.push(share)
      if (view.get('volume-group', id) === undefined) shares.delete(id)
    }
    const { uses, groups } = groupsAround(view, changedIds)
    for (const group of groups()) {
      const subject = `the copies and backups of volume ${group.names[0]}`
      const share = contain(this.#bugs, subject, () => shareOf(view, group, uses))
      const old = shares.get(group.id)
      if (share === undefined || equal(share, old)) continue
      touched.push(old ?? share, share)
      shares.set(group.id, share)
    }
    return touched
  }
}

function shareOf(view: View, group: VolumeGroup, uses: readonly VolumeUse[]): GroupShare {
  const { primaryId } = group
  const isManager = view.get('node', primaryId)?.spec.role === 'manager'
  const orders = ordersOf(view, group, uses)
  return {
    primaryId,
    orders: orders.map(([id, order]) => [
      id,
      order.type === 'primary'
        ? { ...order, backups: order.backups.map((each) => orderSentTo(each, id, isManager)) }
        : order,
    ]),
    peers: group.copies.flatMap(({ nodeId }) => view.get('node', nodeId) ?? []).map(meshNode),
    directories: orders
      .flatMap(([, order]) => (order.type === 'primary' ? order.backups : []))
      .flatMap((order) => servedRepositoryOf(order, primaryId)),
  }
}

function servedRepositoryOf(order: BackupOrder, userId: NodeId): ServedRepository | [] {
  const { target, targetNodeId: nodeId, repository, secretId, isMemoryOnly } = order
  const parsed = target && validTarget(target)
  if (parsed === undefined || nodeId === undefined) return []
  const server = isServedStore(parsed) ? defined({ target, isMemoryOnly }) : {}
  return { nodeId, userId, repository, secretId, path: servedPathOf(parsed), ...server }
}

function receiversOf({ orders, directories }: GroupShare): readonly NodeId[] {
  return [...orders.map(([nodeId]) => nodeId), ...directories.map(({ nodeId }) => nodeId)]
}

function combineShares(id: NodeId, shares: readonly GroupShare[]): StorageOrders {
  const peers = shares.flatMap((share) => (share.primaryId === id ? share.peers : []))
  const served = shares.flatMap(({ directories }) =>
    directories.filter(({ nodeId }) => nodeId === id),
  )
  return {
    ...(peers.length > 0 && { peers: [...new Map(peers.map((peer) => [peer.id, peer])).values()] }),
    groups: shares.flatMap(({ orders }) =>
      orders.flatMap(([nodeId, order]) => (nodeId === id ? order : [])),
    ),
    directories: [...Map.groupBy(served, ({ secretId }) => secretId).values()].map(servedTargetOf),
  }
}

function servedTargetOf(all: readonly ServedRepository[]): ServedTarget {
  const { path, target, isMemoryOnly } = present(all[0], 'a repository')
  const users = [...Map.groupBy(all, ({ userId }) => userId)]
  return {
    path,
    nodeIds: users.map(([id]) => id),
    repositories: Object.fromEntries(
      users.map(([id, own]) => [id, own.map((each) => each.repository)]),
    ),
    ...defined({ target, isMemoryOnly }),
  }
}

function ordersOf(
  view: View,
  group: VolumeGroup,
  all: readonly VolumeUse[],
): readonly (readonly [NodeId, GroupOrder])[] {
  const { id, epoch, names, primaryId, move, dropIds = [], removedNames, identities } = group
  const aheadOf = (nodeId: NodeId) => group.aheadIds?.includes(nodeId) === true && { isAhead: true }
  const { uses, intervalMs, failoverMs, pause, backups } = groupPolicyOf(view, group, all)
  const copyIds = group.copies.map(({ nodeId }) => nodeId)
  const refillIds = group.copies.flatMap((copy) =>
    isCopyLost(view, group, copy) ? copy.nodeId : [],
  )
  const related = defined({ relatedIds: group.relatedIds })
  // An untrusted node keeps data that may exist nowhere else, but learns nothing more about its service.
  const mayKnow = (nodeId: NodeId, task: Task): boolean => {
    const node = view.get('node', nodeId)
    return node === undefined || !mustLeave(view.get('service', task.serviceId), task, node)
  }
  const isPromoting = move?.phase === 'promoting'
  const tasks = [
    ...new Map(uses.map((use) => [`${use.task.serviceId} ${use.names}`, use.task])).values(),
  ]
  const orders = [
    ...dropIds.map((nodeId): [NodeId, GroupOrder] => [
      nodeId,
      {
        type: 'drop',
        id,
        epoch,
        names: heldNames(view, group, nodeId),
        primaryId,
        ...defined({ removedNames }),
        ...related,
        ...aheadOf(nodeId),
      },
    ]),
    ...group.copies
      .filter(({ nodeId }) => !mustDropFirst(view, group, nodeId))
      .map(({ nodeId, cutAtMs, cuts }): [NodeId, GroupOrder] => [
        nodeId,
        {
          type: 'copy',
          id,
          epoch,
          names,
          primaryId,
          tasks: tasks
            .filter((task) => mayKnow(nodeId, task))
            .map((task) => withLogin(view, { ...task, nodeId })),
          isPromoting: isPromoting && move.toNodeId === nodeId,
          ...(cutAtMs !== undefined && { isCounted: true }),
          ...defined({ countedNames: cuts?.map(({ name }) => name) }),
          ...(isPromoting && move.toNodeId === nodeId && defined({ emptyNames: move.emptyNames })),
          ...related,
          ...aheadOf(nodeId),
        },
      ]),
  ]
  if (group.isRetired) return orders
  // A node discards its record of a volume that no order mentions, and would then not know whether
  // its data must be set aside. The primary therefore keeps its last order while it is replaced.
  const primary: GroupOrder = {
    type: 'primary',
    id,
    epoch: isPromoting ? epoch - 1 : epoch,
    names,
    copyIds,
    intervalMs,
    pause,
    ...defined({ identities }),
    ...related,
    ...(refillIds.length > 0 && { refillIds }),
    ...(failoverMs !== undefined && { hasFailover: true }),
    ...(move &&
      !isLossy(move) && {
        move: { toNodeId: move.toNodeId, isFlushing: isPromoting || move.phase === 'flushing' },
      }),
    // During a replacement, only some of the volumes may have been restored.
    backups: (isReplacing(view.get('node', primaryId)) ? [] : backups)
      .filter(({ use }) => mayKnow(primaryId, use.task))
      .map(({ name, use }) =>
        backupOrderOf(view, { name, task: { ...use.task, nodeId: primaryId } }),
      ),
  }
  return [[primaryId, primary], ...orders]
}

/** A node that still has the copy of a removed volume must not take it for a new volume of that name. */
function mustDropFirst(view: View, { id, names }: VolumeGroup, nodeId: NodeId): boolean {
  return view
    .spreadGroups()
    .filter((other) => other.id !== id && other.dropIds?.includes(nodeId))
    .some((other) => heldNames(view, other, nodeId).some((name) => names.includes(name)))
}

/** Returns the order for backing up a volume of the task. A global task must have its node. */
export function backupOrderOf(
  view: View,
  {
    name,
    task,
  }: {
    readonly name: string
    readonly task: Pick<Task, 'serviceName' | 'serviceLabels' | 'slot' | 'nodeId'>
  },
): BackupOrder {
  const { serviceName, serviceLabels, slot, nodeId = '' } = task
  const policy = backupPolicyOf(serviceLabels)
  const secret = view.named('secret', policy.targetName)
  const target = secret?.spec.data
  const checked = checkTarget(view, policy.targetName)
  const targetNodeId = checked.type === 'usable' ? checked.nodeId : undefined
  const node = view.get('node', nodeId)
  const backupName = node
    ? backupNameOf(node)
    : removedNodesOf(view).find(({ id }) => id === nodeId)?.backupName
  const repository = repositoryName(name, slot === 0 ? backupName : undefined)
  const isShared =
    slot === 0 &&
    backupName !== undefined &&
    view
      .nodesNamed(backupName)
      .some((each) => each.id !== nodeId && !hasLeft(each) && backupNameOf(each) === backupName)
  const group =
    groupOn(view, task.nodeId, [name]) ?? (slot === 0 ? undefined : groupsOf(view, name)[0])
  const storedAt = group && storedLocationOf(view, group, { name, repository, serviceName })
  return {
    name,
    repository,
    serviceName,
    policy,
    ...defined({ identity: (slot === 0 ? identityOn : knownIdentity)(view, task.nodeId, name) }),
    ...(isShared && defined({ ownerId: task.nodeId })),
    ...defined({ storedAt, target, targetNodeId }),
    ...defined({ secretId: secret?.id }),
    ...(judgeBackup(view, { name, nodeId: task.nodeId }).type === 'new-target' && {
      isTargetNew: true,
    }),
    ...(secret && !isOffline(view, secret) && { isMemoryOnly: true }),
  }
}

/** A released agent reports no location, so its backup is assumed to be at the service's target. */
function storedLocationOf(
  view: View,
  { backups, primaryId, lastMove }: VolumeGroup,
  { name, repository, serviceName }: Pick<BackupOrder, 'name' | 'repository' | 'serviceName'>,
): string | undefined {
  const { survey, backup } = backups.find((each) => each.name === name) ?? {}
  const atMs = backup?.succeededAtMs
  if (survey !== undefined || atMs === undefined) return survey?.location
  const { targetName } = backupPolicyOf(view.named('service', serviceName)?.spec.labels ?? {})
  const secret = view.named('secret', targetName)
  if (secret === undefined || secret.createdAtMs > atMs) return undefined
  const nodeId = lastMove !== undefined && lastMove.atMs > atMs ? lastMove.fromNodeId : primaryId
  const target = validTarget(secret.spec.data)
  return target && locationOf(target, nodeId, repository)
}
