// Changes the address pool and the subnet size of future networks.

import { formatCidr, overlaps, parseCidr } from '../base/address.ts'
import { present } from '../base/assert.ts'
import { CodedError } from '../base/error.ts'
import { supports } from '../object/agent-capability.ts'
import type { Cluster } from '../object/cluster.ts'
import { nodeName } from '../object/node.ts'
import { surroundingsOf } from '../object/surroundings.ts'
import { validateSwarmInit } from '../spec/validate.ts'
import { formatCovered } from '../store/collisions.ts'
import type { Draft } from '../store/draft.ts'
import type { View } from '../store/view.ts'
import type { Command, CommandAnswer } from './command.ts'

/** Every allocation searches all ranges. */
const rangesMax = 64

/** Throws `bad-request`, or `failed-precondition` if a manager is too old. */
export function setAddressPool(
  draft: Draft,
  command: Extract<Command, { type: 'address-pool.set' }>,
): CommandAnswer {
  const cluster = present(draft.cluster(), 'the cluster')
  const { defaultAddressPool = cluster.defaultAddressPool, subnetSize = cluster.subnetSize } =
    command
  const count = command.defaultAddressPool?.length ?? 0
  if (count > rangesMax) {
    const text = `the pool has ${count} ranges, but the limit is ${rangesMax}: use fewer and larger ranges`
    throw new CodedError('bad-request', text)
  }
  validateSwarmInit({ defaultAddressPool, subnetSize })
  checkManagers(draft)
  draft.put<Cluster>({ ...cluster, defaultAddressPool, subnetSize })
  const warnings = (command.defaultAddressPool ?? []).flatMap((each) => warnAbout(draft, each))
  return { id: cluster.id, warnings }
}

function checkManagers(view: View): void {
  const behind = view
    .all('node')
    .filter((node) => node.spec.role === 'manager' && !supports(node, 'address-pool'))
  if (behind.length === 0) return
  const names = behind.map(nodeName).sort().join(', ')
  const text = `not all managers support changes of the address pool: upgrade the agent of ${names}, then try again`
  throw new CodedError('failed-precondition', text)
}

/** Warns if a node's route covers a whole range, so that the allocator cannot avoid the route. */
function warnAbout(view: View, text: string): readonly string[] {
  const range = parseCidr(text)
  if (range === undefined) return []
  for (const node of view.all('node')) {
    const covered = surroundingsOf(node).find(
      ({ subnet }) => subnet.prefix <= range.prefix && overlaps(subnet, range),
    )
    if (covered === undefined) continue
    return [
      `The range ${formatCidr(range)} is inside ${formatCovered({ node, covered })}, so that node cannot use its networks. Choose another range.`,
    ]
  }
  return []
}
