// Changes the address pool and the subnet size of future networks.

import { prefix6 } from '../allocate/pools.ts'
import { formatCidr, formatIp, overlaps, parseCidr } from '../base/address.ts'
import { present } from '../base/assert.ts'
import { CodedError } from '../base/error.ts'
import { limits } from '../base/limits.ts'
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
  checkRanges(command.defaultAddressPool ?? [], subnetSize)
  validateSwarmInit({ defaultAddressPool, subnetSize })
  requireManagers(draft, 'address-pool', 'support changes of the address pool')
  draft.put<Cluster>({ ...cluster, defaultAddressPool, subnetSize })
  const warnings = (command.defaultAddressPool ?? []).flatMap((each) => warnAbout(draft, each))
  return { id: cluster.id, warnings }
}

/** `init` has Docker's messages, which name neither the limit nor the remedy. */
function checkRanges(texts: readonly string[], subnetSize: number): void {
  const refuse = (text: string): never => {
    throw new CodedError('bad-request', text)
  }
  if (subnetSize > limits.subnetSizeMax) {
    refuse(
      `the mask length is ${subnetSize}, but the limit is ${limits.subnetSizeMax}: use 24 for 253 containers`,
    )
  }
  for (const text of texts) {
    const range = parseCidr(text)
    if (range === undefined) continue
    if (isUnroutable(range)) {
      refuse(
        `the range ${text} contains loopback, link-local or multicast addresses, which containers cannot use: choose a private range such as 10.77.0.0/16`,
      )
    }
    if (range.ip.version === 6 && range.prefix > prefix6) {
      refuse(`the range ${text} is smaller than one /${prefix6} network: use a larger range`)
    }
    if (range.ip.version === 4 && range.prefix > subnetSize) {
      refuse(
        `the range ${text} is smaller than one /${subnetSize} network: use a larger range, or raise --default-addr-pool-mask-length`,
      )
    }
  }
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
