// Renders the list of domains, and the screen of one domain: its routes, its certificate, and its
// requests and errors.

import { formatDay } from '../../../core/base/time.ts'
import { isAgentRoute, webUiName } from '../../../core/object/domains/web-ui-name.ts'
import { formatAge } from '../../../core/status/wording.ts'
import { copyableCommand } from './copy.ts'
import type { Domain, LoggedRequest, RequestReport } from './details.ts'
import { heading, link, list, note, status, whenLoaded } from './parts.ts'
import { problemSection } from './problem-list.ts'
import { findDomain } from './screen-data.ts'
import { type Content, h, type Tree } from './tree.ts'
import { fetchedValue, type View } from './view.ts'
import { formatTimeOfDay } from './words.ts'

export function domainList(view: View): Content {
  const nameCell = (domain: Domain): Content => [
    link({ type: 'domain', name: domain.name }, h('b', {}, domain.name)),
    domain.routes.map((route) => h('span', { class: 'sub' }, describeRoute(route))),
    h('span', { class: 'sub narrow' }, `Issuer: ${issuerOf(domain)}`),
    domain.problems.map((problem) => h('span', { class: 'sub' }, status('warn', problem))),
  ]
  const expiryCell = ({ issuer, expiresMs }: Domain): Content =>
    expiresMs === undefined
      ? h('span', { class: 'dim' }, issuer && 'Not issued yet')
      : [
          h('span', { class: 'one' }, formatDay(expiresMs + view.clock.utcOffsetMs)),
          h('span', { class: 'sub' }, timeLeft(view, expiresMs)),
        ]
  const source = { asked: view.local.domains, what: 'the list of domains' }
  return whenLoaded(view, source, ({ domains, warnings }) => [
    domains.length === 0
      ? note(
          'There are no domains yet. To route a domain to a service of a stack, add ',
          h('code', {}, 'skep.host=DOMAIN'),
          ' to its labels in the Compose file, and deploy the stack. For any other service, run ',
          copyableCommand(view, 'agent service update --label-add skep.host=DOMAIN SERVICE'),
        )
      : list(domains, [
          { title: 'Domain', cell: nameCell },
          { title: 'Issuer', class: 'words wide', cell: issuerOf },
          { title: 'Expires', class: 'words', cell: expiryCell },
        ]),
    warnings.map((warning) => note(status('warn', warning))),
  ])
}

function issuerOf({ issuer }: Domain): string {
  return issuer || 'None (HTTP only)'
}

function timeLeft({ clock: { nowMs } }: View, expiresMs: number): Content {
  return expiresMs > nowMs ? `in ${formatAge(expiresMs - nowMs)}` : status('bad', 'expired')
}

function describeRoute({ path, service, features }: Domain['routes'][number]): Content {
  return [
    `${path || '/'} routes to `,
    service === webUiName
      ? 'this web UI'
      : isAgentRoute(service)
        ? 'the managers'
        : link({ type: 'service', name: service }),
    features && ` (${features.join(', ')})`,
  ]
}

export function domainScreen(view: View, name: string): Content {
  const { domains, requests } = view.local
  const domain = findDomain(view.local, name)
  const problems = problemSection(view)
  const facts = (found: Domain): Content => [
    h(
      'p',
      { class: 'facts' },
      found.routes.map((route) => h('span', {}, describeRoute(route))),
      h('span', {}, 'certificate: ', h('b', {}, issuerOf(found))),
      found.expiresMs !== undefined &&
        h(
          'span',
          {},
          found.expiresMs > view.clock.nowMs && 'expires ',
          timeLeft(view, found.expiresMs),
        ),
    ),
    !problems && found.problems.map((problem) => note(status('warn', problem))),
  ]
  const report = fetchedValue(requests)
  const isOfService =
    domain !== undefined && !domain.routes.every(({ service }) => isAgentRoute(service))
  return [
    h(
      'section',
      { key: 'head' },
      h('h1', {}, domain?.name ?? name),
      whenLoaded(view, { asked: domains, what: 'the domain' }, () =>
        domain ? facts(domain) : note('No service uses this domain.'),
      ),
    ),
    problems,
    isOfService &&
      h(
        'section',
        { key: 'counts' },
        heading('Requests'),
        whenLoaded(view, { asked: requests, what: 'the requests' }, counts),
      ),
    isOfService &&
      report &&
      domain.routes.some(({ service }) => !report.unlogged.includes(service)) && [
        requestSection(
          view,
          'Recent errors',
          report.errors,
          'The end of the access log has no response with a 5xx status.',
        ),
        requestSection(
          view,
          'Recent requests',
          report.recent,
          'The access log has no recent request.',
        ),
      ],
  ]
}

function counts({ counts: rows, unlogged, warnings }: RequestReport): Content {
  type Row = RequestReport['counts'][number]
  const total = ({ responses }: Row): number =>
    Object.values(responses).reduce((sum, count) => sum + count, 0)
  const errorCell = ({ responses: { '5xx': count = 0 } }: Row): Content =>
    count === 0 ? '0' : status('bad', String(count))
  return [
    rows.length > 0 && [
      list(rows, [
        { title: 'Service', cell: ({ service }) => link({ type: 'service', name: service }) },
        { title: 'Requests', class: 'num', cell: (row) => String(total(row)) },
        { title: '4xx', class: 'num', cell: ({ responses }) => String(responses['4xx'] ?? 0) },
        { title: 'Errors (5xx)', class: 'num', cell: errorCell },
      ]),
      note('The numbers cover all domains of a service, since the proxy of each node started.'),
    ],
    warnings.map((warning) => note(status('warn', warning))),
    unlogged.map((service) =>
      note(
        `To see the individual requests of ${service}, give it the label `,
        h('code', {}, 'skep.host.log=true'),
        '.',
      ),
    ),
  ]
}

function requestSection(
  view: View,
  title: string,
  entries: readonly LoggedRequest[],
  none: string,
): Tree {
  const requestCell = ({ request, reason }: LoggedRequest): Content => [
    h('span', { class: 'mono' }, request),
    reason && h('span', { class: 'sub' }, reason),
  ]
  const statusCell = ({ status: code }: LoggedRequest): Content =>
    status(code >= 500 ? 'bad' : 'well', String(code))
  return h(
    'section',
    { key: title },
    heading(title),
    entries.length === 0
      ? note(none)
      : list(entries, [
          {
            title: 'Time',
            class: 'words',
            cell: ({ atMs }) => formatTimeOfDay(atMs, view.clock, 'seconds'),
          },
          { title: 'Request', cell: requestCell },
          { title: 'Client', class: 'wide', cell: ({ client }) => client },
          { title: 'Duration', class: 'num wide', cell: ({ durationMs }) => `${durationMs} ms` },
          { title: 'Status', class: 'num', cell: statusCell },
        ]),
  )
}
