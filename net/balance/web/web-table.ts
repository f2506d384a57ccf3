// Computes the changes to the table of host names that must be sent to the web proxy. The proxy
// parses each route and certificate that it receives, so sending the whole table would be expensive.

import { defined } from '../../../core/base/defined.ts'
import { equal } from '../../../core/base/equal.ts'
import type { HostTable, HostUpstream } from '../../../core/dispatch/host-table.ts'
import type { WebTableChange, WebUpstream } from './web-messages.ts'

/** Returns the difference between two tables, or undefined if no change concerns the web proxy. */
export function tableChange(before: HostTable, after: HostTable): WebTableChange | undefined {
  const { accountThumbprint } = after
  const sites = compare([before.sites, after.sites], {
    keyOf: ({ name }) => name,
    told: (site) => site,
  })
  const upstreams = compare([before.upstreams, after.upstreams], {
    keyOf: ({ key }) => key,
    told: webUpstream,
  })
  const isSame = [sites, upstreams].every(({ set, removed }) => set.length + removed.length === 0)
  if (isSame && accountThumbprint === before.accountThumbprint) return undefined
  return {
    sites: sites.set,
    removedSites: sites.removed,
    upstreams: upstreams.set,
    removedUpstreams: upstreams.removed,
    ...defined({ accountThumbprint }),
  }
}

function webUpstream({ key, serviceName, policy }: HostUpstream): WebUpstream {
  return { key, serviceName, policy }
}

function compare<Row, Told>(
  [before, after]: readonly [readonly Row[], readonly Row[]],
  { keyOf, told }: { readonly keyOf: (row: Row) => string; readonly told: (row: Row) => Told },
): { readonly set: readonly Told[]; readonly removed: readonly string[] } {
  if (before === after) return { set: [], removed: [] }
  const left = new Map<string, Row>()
  for (const row of before) left.set(keyOf(row), row)
  const set: Told[] = []
  for (const row of after) {
    const was = left.get(keyOf(row))
    left.delete(keyOf(row))
    if (was === undefined || (was !== row && !equal(told(was), told(row)))) set.push(told(row))
  }
  return { set, removed: [...left.keys()] }
}
