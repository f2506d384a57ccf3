// Renders the table of services, with the most severe status first, and the tables of published
// ports and domains.

import { withAddress } from '../../../core/object/service.ts'
import { domainOf } from '../../../core/status/condition-link.ts'
import type { PortRow } from '../../../core/status/overview.ts'
import { formatBytes } from '../../../core/status/wording.ts'
import { spark } from './chart.ts'
import { copyableCommand } from './copy.ts'
import { colourOf, mark } from './marks.ts'
import { byId, link, note, table, usageValue } from './parts.ts'
import type { ServiceStatus } from './status.ts'
import { type Content, h, type Tree } from './tree.ts'
import { formatNextRun, scheduleOf } from './update-status.ts'
import { fetchedValue, type View } from './view.ts'
import { formatPercent, formatRate, shortImage } from './words.ts'

/** `names` limits the table to some services. */
export function serviceTable(view: View, names?: readonly string[]): Content {
  const services = [...view.statuses.services.values()].filter(
    ({ row }) => names?.includes(row.Name) ?? true,
  )
  if (services.length === 0)
    return note(
      'There are no services yet. To create one, run ',
      copyableCommand(view, 'agent service create --name NAME IMAGE'),
    )
  const usage = byId(view.known.usage?.Services)
  const trends = byId(fetchedValue(view.local.trends)?.Services)
  const trendOf = ({ row }: ServiceStatus): Content => {
    const trend = trends.get(row.ID)
    return trend && spark(trend.Cpu)
  }
  return table<ServiceStatus>(
    [
      { title: 'Service', cell: (service) => nameCell(view, service) },
      { title: 'Running', class: 'num', cell: (service) => runningCell(view, service) },
      {
        title: 'Port',
        class: 'wide',
        cell: ({ row }) => h('span', { class: 'mono one' }, row.Ports?.map(shortPort).join('\n')),
      },
      {
        title: 'CPU',
        class: 'num',
        cell: ({ row }) => usageValue(usage.get(row.ID)?.Cpu, formatPercent),
      },
      {
        title: 'Memory',
        class: 'num end',
        cell: ({ row }) => usageValue(usage.get(row.ID)?.Memory, formatBytes),
      },
      {
        title: 'Connections',
        class: 'num wide',
        cell: ({ row }) => usageValue(usage.get(row.ID)?.Connections, formatRate),
      },
      { title: 'CPU, 24 h', class: 'wide', cell: trendOf },
    ],
    services,
  )
}

function nameCell(view: View, { row, href, tone, word }: ServiceStatus): Content {
  const schedule = scheduleOf(view, row.Name)
  return [
    h('a', { href }, h('b', {}, row.Name)),
    word && h('span', { class: colourOf(tone) }, ' ', mark(tone), `\u00a0${word}`),
    h('span', { class: 'sub mono' }, shortImage(row.Image)),
    schedule &&
      h(
        'span',
        { class: 'sub' },
        h('span', { class: 'mono' }, schedule.cron),
        ', ',
        h('span', { class: 'phrase' }, formatNextRun(schedule, view.clock)),
      ),
  ]
}

function runningCell(view: View, { row, tone }: ServiceStatus): Content {
  if (scheduleOf(view, row.Name) !== undefined && row.Running === 0) return 'idle'
  return [
    h(
      'span',
      { class: row.Running < row.Desired && colourOf(tone) },
      `${row.Running}/${row.Desired}`,
    ),
    row.Completed !== undefined && h('span', { class: 'sub' }, `${row.Completed} completed`),
  ]
}

function shortPort({ Address, Published, IsHostMode }: PortRow): string {
  return withAddress(Address ?? (IsHostMode ? 'host' : '*'), Published || 'any')
}

/**
 * Renders the published ports, busiest first. Returns undefined if no service has a port in the
 * routing mesh.
 */
export function portTable(view: View): Content {
  const usage = byId(view.known.usage?.Services)
  const rateOf = ({ row }: ServiceStatus): number | undefined => usage.get(row.ID)?.Connections
  const portsOf = ({ row }: ServiceStatus): readonly string[] =>
    (row.Ports ?? [])
      .filter(({ IsHostMode }) => !IsHostMode)
      .map(({ Address, Published, Protocol }) => `${withAddress(Address, Published)}/${Protocol}`)
  // Rows are sorted by the order of magnitude of their rate, not by the exact rate. A row is
  // therefore unlikely to move just before the user clicks it.
  const classOf = (service: ServiceStatus): number =>
    Math.floor(Math.log10(1 + (rateOf(service) ?? 0)))
  const open = [...view.statuses.services.values()].filter((service) => portsOf(service).length > 0)
  if (open.length === 0) return undefined
  return table<ServiceStatus>(
    [
      {
        title: 'Port on every node',
        cell: (service) => h('span', { class: 'mono one' }, portsOf(service).join('\n')),
      },
      { title: 'Service', cell: ({ row, href }) => h('a', { href }, row.Name) },
      {
        title: 'Connections',
        class: 'num',
        cell: (service) => usageValue(rateOf(service), formatRate),
      },
    ],
    open.sort((a, b) => classOf(b) - classOf(a)),
  )
}

/** Renders the domains with the services that they route to. Returns undefined if there are no domains. */
export function domainTable({ statuses }: View): Content {
  const routes = [...statuses.services.values()]
    .flatMap(({ row, href }) =>
      (row.Hosts ?? []).map((host) => ({
        row: { ID: `${host} ${row.ID}` },
        host,
        name: row.Name,
        href,
      })),
    )
    .sort((a, b) => a.host.localeCompare(b.host, 'en'))
  if (routes.length === 0) return undefined
  return table<(typeof routes)[number]>(
    [
      {
        title: 'Domain',
        cell: ({ host }) => domainLink(host),
      },
      { title: 'Service', cell: ({ name, href }) => h('a', { href }, name) },
    ],
    routes,
  )
}

/** `route` is a domain with an optional path, such as "shop.example/api". */
export function domainLink(route: string): Tree {
  return link({ type: 'domain', name: domainOf(route) }, route)
}
