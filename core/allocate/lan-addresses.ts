// Lists the addresses that a node may try for a task on a LAN (core/object/lan.ts).

import { formatIp, parseCidr, parseIp } from '../base/address.ts'
import { present } from '../base/assert.ts'
import type { NetworkId } from '../base/id.ts'
import { fixedAddressesOf } from '../object/fixed-address.ts'
import type { LanPool } from '../object/lan.ts'
import { lanAddressesOf } from '../object/lan.ts'
import type { Task } from '../object/task.ts'
import { compareInSlot } from '../object/task.ts'
import { boundsOf, contains } from './addresses.ts'

/** Each candidate that another device uses costs a probe. */
const candidatesMax = 254

interface LanRange {
  readonly networkId: NetworkId
  readonly pool: LanPool
  /** The network's services on all nodes. */
  readonly services: readonly { readonly fixedAddresses?: readonly string[] }[]
}

/**
 * Returns the candidates in the order of preference. A service keeps the address that it last had on this
 * node, and takes that of another service only as a last resort. `local` lists all tasks of the node.
 */
export function lanCandidates(
  task: Task,
  { networkId, pool, services }: LanRange,
  local: readonly Task[],
): readonly string[] {
  const subnet = present(parseCidr(pool.subnet), 'a valid subnet')
  const usedBy = (each: Task): readonly string[] => lanAddressesOf(each, networkId) ?? []
  // A container that restarts cannot change its address.
  const restarting = local.filter(({ id, status }) => id === task.id && status.state === 'running')
  const fixed = [...fixedAddressesOf(task.serviceLabels), ...restarting.flatMap(usedBy)].filter(
    (each) => contains(subnet, each),
  )
  if (fixed.length > 0) return fixed.slice(0, 1)
  const { own = [], others = [] } = Object.groupBy(local, ({ serviceId }) =>
    serviceId === task.serviceId ? 'own' : 'others',
  )
  const kept = new Set([
    pool.gateway,
    ...Object.values(pool.reserved ?? {})
      .flatMap((each) => parseIp(each) ?? [])
      .map(formatIp),
    ...others.flatMap(({ serviceLabels }) => fixedAddressesOf(serviceLabels)),
    ...services.flatMap(({ fixedAddresses = [] }) => fixedAddresses),
  ])
  const { first, final } = boundsOf(subnet, pool)
  const free: string[] = []
  for (let value = first; value <= final && free.length < candidatesMax; value++) {
    const address = formatIp({ version: subnet.ip.version, value })
    if (!kept.has(address)) free.push(address)
  }
  const last = own
    .sort(compareInSlot)
    .flatMap(usedBy)
    .findLast((each) => contains(subnet, each))
  const foreign = new Set(others.flatMap(usedBy))
  const rank = (address: string): number => (address === last ? -1 : Number(foreign.has(address)))
  return free.sort((a, b) => rank(a) - rank(b))
}
