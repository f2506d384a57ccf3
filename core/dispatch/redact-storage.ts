// Removes confidential data from storage orders. A backup without its target waits for a manager.

import { defined } from '../base/defined.ts'
import type { NodeId } from '../base/id.ts'
import { withoutCredentials } from '../object/volume/backup-target.ts'
import type { BackupOrder, StorageOrders } from '../object/volume/storage-order.ts'
import { redactTask } from './redact-task.ts'

/** Returns the orders for a manager that uses autolock (see redact-task.ts). */
export function redactOrders(orders: StorageOrders): StorageOrders {
  const open = withoutTargets(orders, () => true)
  const groups = open.groups.map((order) =>
    order.type === 'copy' ? { ...order, tasks: order.tasks.map(redactTask) } : order,
  )
  return { ...open, groups }
}

/** Returns the order for a node. With SKEP_NODE, only that node and the managers get a server's credentials. */
export function orderSentTo(order: BackupOrder, nodeId: NodeId, isManager: boolean): BackupOrder {
  const { target, ...rest } = order
  if (target === undefined || isManager || nodeId === order.targetNodeId) return order
  return { ...rest, ...defined({ target: withoutCredentials(target) }) }
}

/** Returns the orders without the secrets that must not be stored on a node's disk. */
export function storableOrders(orders: StorageOrders): StorageOrders {
  return withoutTargets(orders, ({ isMemoryOnly }) => isMemoryOnly === true)
}

function withoutTargets(
  orders: StorageOrders,
  isWithheld: (holder: Pick<BackupOrder, 'isMemoryOnly'>) => boolean,
): StorageOrders {
  const redact = (backup: BackupOrder): BackupOrder => {
    if (!isWithheld(backup)) return backup
    const { target: _secret, policy, ...rest } = backup
    // A command can contain a password.
    const { command: _command, ...open } = policy
    return { ...rest, policy: open }
  }
  const groups = orders.groups.map((order) =>
    order.type === 'primary' ? { ...order, backups: order.backups.map(redact) } : order,
  )
  const directories = orders.directories.filter((each) => !(each.target && isWithheld(each)))
  return { ...orders, groups, directories }
}
