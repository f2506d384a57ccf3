// The tables from which a traffic process serves, and their changes. The agent sends only the rows that
// are not the same object as before, because a node can have thousands of rows and certificates.

import { defined } from '../../core/base/defined.ts'
import { changedKeys } from '../../core/base/maps.ts'
import type { HostSite, HostUpstream } from '../../core/dispatch/host-table.ts'
import {
  applyOverlay,
  emptyOverlay,
  type NetworkChange,
  noOverlayChange,
  type OverlayChange,
} from '../../core/dispatch/overlay.ts'
import { noReturnPaths, type ReturnPaths } from '../../net/balance/client-address.ts'
import type { IngressRow } from '../../net/balance/ingress.ts'
import { type DnsServerRow, type DnsTable, emptyDnsTable } from '../../net/dns/dns-table.ts'

export interface Tables {
  readonly ports: ReadonlyMap<string, IngressRow>
  readonly sites: ReadonlyMap<string, HostSite>
  readonly upstreams: ReadonlyMap<string, HostUpstream>
  readonly accountThumbprint?: string | undefined
  readonly returnPaths: ReturnPaths
  readonly dns: DnsTable
}

export const emptyTables: Tables = {
  ports: new Map(),
  sites: new Map(),
  upstreams: new Map(),
  returnPaths: noReturnPaths,
  dns: emptyDnsTable,
}

interface RowChange<Key, Row> {
  readonly set: readonly (readonly [Key, Row])[]
  readonly removed: readonly Key[]
}

export interface TableChange {
  /** If true, the change applies to empty tables. */
  readonly isComplete: boolean
  readonly ports: RowChange<string, IngressRow>
  readonly sites: RowChange<string, HostSite>
  readonly upstreams: RowChange<string, HostUpstream>
  readonly accountThumbprint?: string
  readonly returnPaths?: ReturnPaths
  readonly networks: OverlayChange
  readonly dnsServers: RowChange<string, DnsServerRow>
  readonly resolvConf: DnsTable['resolvConf']
}

/** Reports whether a node with these tables needs a traffic process. */
export function hasWork({ ports, sites, upstreams, dns }: Tables): boolean {
  return ports.size + sites.size + upstreams.size + dns.servers.size > 0
}

/** Returns the change that leads to `after`. `known` is undefined if the receiver's tables are unknown. */
export function changeBetween(
  known: Tables | undefined,
  after: Tables,
): { readonly change: TableChange; readonly isEmpty: boolean } {
  const before = known ?? emptyTables
  const [ports, sites, upstreams, dnsServers, networks] = [
    rowChange(before.ports, after.ports),
    rowChange(before.sites, after.sites),
    rowChange(before.upstreams, after.upstreams),
    rowChange(before.dns.servers, after.dns.servers),
    rowChange(before.dns.networks, after.dns.networks),
  ]
  const { accountThumbprint, dns } = after
  const returnPaths = after.returnPaths === before.returnPaths ? undefined : after.returnPaths
  const isSame =
    [ports, sites, upstreams, dnsServers, networks].every(
      ({ set, removed }) => set.length + removed.length === 0,
    ) &&
    returnPaths === undefined &&
    accountThumbprint === before.accountThumbprint &&
    dns.resolvConf === before.dns.resolvConf
  const changed = networks.set.map(([id, { network, endpoints, services }]): NetworkChange => {
    const was = before.dns.networks.get(id)
    const ofEndpoints = rowChange(was?.endpoints ?? new Map(), endpoints)
    const ofServices = rowChange(was?.services ?? new Map(), services)
    return {
      id,
      isComplete: was === undefined,
      ...(network === was?.network ? {} : { network }),
      endpoints: ofEndpoints.set.map(([, endpoint]) => endpoint),
      removedEndpoints: ofEndpoints.removed,
      services: ofServices.set.map(([, service]) => service),
      removedServices: ofServices.removed,
    }
  })
  const change = {
    isComplete: known === undefined,
    ports,
    sites,
    upstreams,
    ...defined({ accountThumbprint, returnPaths }),
    networks: { ...noOverlayChange, networks: changed, removedNetworks: networks.removed },
    dnsServers,
    resolvConf: dns.resolvConf,
  }
  return { change, isEmpty: isSame && known !== undefined }
}

/** Unchanged rows and tables keep their identity. */
export function applyChange(known: Tables, change: TableChange): Tables {
  const before = change.isComplete ? emptyTables : known
  const overlay = { ...emptyOverlay, networks: before.dns.networks }
  return {
    ports: withRows(before.ports, change.ports),
    sites: withRows(before.sites, change.sites),
    upstreams: withRows(before.upstreams, change.upstreams),
    accountThumbprint: change.accountThumbprint,
    returnPaths: change.returnPaths ?? before.returnPaths,
    dns: {
      networks: applyOverlay(overlay, change.networks, false).networks,
      servers: withRows(before.dns.servers, change.dnsServers),
      resolvConf: change.resolvConf,
    },
  }
}

function rowChange<Key, Row>(
  before: ReadonlyMap<Key, Row>,
  after: ReadonlyMap<Key, Row>,
): RowChange<Key, Row> {
  const keys = changedKeys(before, after)
  return {
    set: keys.flatMap((key) => {
      const row = after.get(key)
      return row === undefined ? [] : [[key, row] as const]
    }),
    removed: keys.filter((key) => !after.has(key)),
  }
}

function withRows<Row>(
  before: ReadonlyMap<string, Row>,
  { set, removed }: RowChange<string, Row>,
): ReadonlyMap<string, Row> {
  if (set.length + removed.length === 0) return before
  const rows = new Map([...before, ...set])
  for (const key of removed) rows.delete(key)
  return rows
}
