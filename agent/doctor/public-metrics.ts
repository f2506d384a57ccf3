// Checks whether --metrics-addr exposes the names of the services and nodes to the Internet.

import { networkInterfaces } from 'node:os'
import { isPrivateName } from '../../core/object/domains/host-name.ts'
import type { Finding } from '../../core/object/node.ts'
import { publicMetricsFinding } from '../../core/object/public-metrics.ts'
import { formatHostPort } from '../base/addresses.ts'
import type { MetricsAddress } from '../base/config.ts'

export function findPublicMetrics(
  address: MetricsAddress | undefined,
  listOwn: () => readonly string[] = listAddresses,
): readonly Finding[] {
  if (typeof address !== 'object') return []
  const { host, port } = address
  const served = ['0.0.0.0', '::'].includes(host)
    ? listOwn().filter((each) => host === '::' || !each.includes(':'))
    : [host]
  const open = served.find((each) => !isPrivateName(each))
  return open === undefined ? [] : [publicMetricsFinding(formatHostPort({ host: open, port }))]
}

function listAddresses(): readonly string[] {
  return Object.values(networkInterfaces()).flatMap((all = []) => all.map(({ address }) => address))
}
