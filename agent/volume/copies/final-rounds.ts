// A node that shuts down or leaves updates its copies once more after its tasks have stopped, so that
// a failover loses nothing. The rounds need no manager.

import { join } from 'node:path'
import { reasonOf } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import { destinationsOf } from '../../../core/machine/volume/order-decisions.ts'
import type {
  GroupOrder,
  GroupReport,
  PrimaryOrder,
} from '../../../core/object/volume/storage-order.ts'
import type { CopiesContext } from './copies-context.ts'
import { RoundSender } from './round-sender.ts'

/** Returns the reports for the leader. No run of an order may be active. */
export function sendFinalRounds(
  context: CopiesContext,
  orders: readonly GroupOrder[],
  signal: AbortSignal,
): Promise<readonly GroupReport[]> {
  // An order may be outdated, but a copy accepts only the rounds of its own primary and epoch.
  const isWritten = (name: string): boolean => context.records.all.get(name)?.state === 'writing'
  return Promise.all(
    orders.flatMap((order) =>
      order.type === 'primary' && order.names.every(isWritten)
        ? destinationsOf(order).map((nodeId) => sendFinalRound(context, { order, nodeId }, signal))
        : [],
    ),
  )
}

async function sendFinalRound(
  context: CopiesContext,
  { order, nodeId }: { readonly order: PrimaryOrder; readonly nodeId: NodeId },
  signal: AbortSignal,
): Promise<GroupReport> {
  const { id, epoch, names } = order
  const run = { order, directory: join(context.directory, id), progress: new Map(), signal }
  const fields = { volumes: names.join(' '), node: nodeId }
  try {
    const isFinal = await new RoundSender(context, run).sendFinal(nodeId)
    context.log('info', 'volume.copied', fields)
    return { type: 'copied', id, epoch, nodeId, ageMs: 0, isFinal }
  } catch (cause) {
    const error = reasonOf(cause)
    context.log('warn', 'volume.round-failed', { ...fields, reason: error })
    return { type: 'copy-failed', id, epoch, nodeId, error, isRefused: false }
  }
}
