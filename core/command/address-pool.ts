// Changes the address pool and the subnet size of future networks.

import { formatCidr, formatIp, overlaps, parseCidr } from '../base/address.ts'
import { present } from '../base/assert.ts'
import { CodedError } from '../base/error.ts'
import type { Cluster } from '../object/cluster.ts'
import { isPrivateName } from '../object/domains/host-name.ts'
import { isUnroutable } from '../object/node-routes.ts'
import { surroundingsOf } from '../object/surroundings.ts'
import { validateSwarmInit } from '../spec/validate.ts'
import { formatCovered } from '../store/collisions.ts'
import type { Draft } from '../store/draft.ts'
import { requireManagers } from '../store/level.ts'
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
  // `init` accepts such a range, as Docker does.
  for (const each of command.defaultAddressPool ?? []) {
    const range = parseCidr(each)
    if (range === undefined || !isUnroutable(range)) continue
    const text = `the range ${each} contains loopback, link-local or multicast addresses, which containers cannot use: choose a private range such as 10.77.0.0/16`
    throw new CodedError('bad-request', text)
  }
  validateSwarmInit({ defaultAddressPool, subnetSize }, { isUpdate: true })
  requireManagers(draft, 'address-pool', 'support changes of the address pool')
  draft.put<Cluster>({ ...cluster, defaultAddressPool, subnetSize })
  const warnings = (command.defaultAddressPool ?? []).flatMap((each) => warnAbout(draft, each))
  return { id: cluster.id, warnings }
}

/** Warns about a public range, and about one that a node's route covers completely. */
function warnAbout(view: View, text: string): readonly string[] {
  const range = parseCidr(text)
  if (range === undefined) return []
  if (range.ip.version === 4 && !isPrivateName(formatIp(range.ip))) {
    return [
      `The range ${formatCidr(range)} is public, so nodes will not reach the Internet's hosts in it. Choose a private range.`,
    ]
  }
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
