// Renders the screens that list stacks, volumes, domains and access keys, and the configuration of a
// service. Their data is polled separately from the overview, and is available only on a manager.

import { formatDay } from '../../core/base/time.ts'
import { shortId } from '../../core/status/overview.ts'
import { formatAge } from '../../core/status/wording.ts'
import { copyableCommand } from './copy.ts'
import type { AccessKey, AuditEntry, Details, Domain, Stack, Volume } from './details.ts'
import { colourOf, mark, type Tone } from './marks.ts'
import { type Column, heading, note, table } from './parts.ts'
import { formatPlace } from './place.ts'
import { type ServiceStatus, worstFirst } from './status.ts'
import { type Content, h, type Tree } from './tree.ts'
import type { Fetched, View } from './view.ts'
import { asSentence, formatTimeOfDay } from './words.ts'

export function stackList(view: View): Content {
  const byName = new Map([...view.statuses.services.values()].map((each) => [each.row.Name, each]))
  const membersOf = ({ services }: Stack): readonly ServiceStatus[] =>
    worstFirst(services.flatMap((name) => byName.get(name) ?? []))
  const member = ({ row, href, tone, word }: ServiceStatus): Tree =>
    h('li', {}, h('a', { href }, row.Name), word && [' ', status(tone, word)])
  const running = (stack: Stack): Tree => {
    // Jobs are not counted, because they are not expected to be running.
    const members = membersOf(stack).filter(({ row }) => !row.Mode.endsWith('-job'))
    const sum = (field: 'Running' | 'Desired'): number =>
      members.reduce((total, { row }) => total + row[field], 0)
    const colour = sum('Running') < sum('Desired') && colourOf(members[0]?.tone ?? 'well')
    return h('span', { class: colour }, `${sum('Running')}/${sum('Desired')}`)
  }
  const nameCell = ({ name, source }: Stack): Content => [
    h('b', {}, name),
    source && [
      h('span', { class: 'sub' }, `Follows ${source.url}`),
      h('span', { class: 'sub' }, status(source.hasFailed ? 'warn' : 'well', source.summary)),
    ],
  ]
  return whenLoaded(view, { asked: view.local.stacks, what: 'the list of stacks' }, (stacks) =>
    stacks.length === 0
      ? note(
          'There are no stacks yet. To deploy one, run ',
          copyableCommand(view, 'agent stack deploy -c compose.yaml NAME'),
        )
      : list(stacks, [
          { title: 'Stack', cell: nameCell },
          {
            title: 'Rules',
            class: 'words',
            cell: ({ rules }) => (rules === 'compose' ? 'Compose' : 'Swarm'),
          },
          {
            title: 'Services',
            class: 'short',
            cell: (stack) => h('ul', {}, membersOf(stack).map(member)),
          },
          { title: 'Running', class: 'num', cell: running },
        ]),
  )
}

const volumeStates: Readonly<Record<string, readonly [Tone, string]>> = {
  used: ['well', 'in use'],
  unreachable: ['bad', 'node unreachable'],
  missing: ['bad', 'missing from its node'],
}

export function volumeList(view: View): Content {
  const nameCell = ({ name, driver, state, role = 'primary', notes = [] }: Volume): Content => [
    h('b', {}, name),
    h(
      'span',
      { class: 'sub' },
      role === 'primary' || volumeStates[state]?.[0] === 'bad'
        ? status(...(volumeStates[state] ?? ['well', state]))
        : role,
      driver !== 'local' && `, ${driver} driver`,
    ),
    notes.map(({ text, isProblem }) =>
      h('span', { class: 'sub' }, status(isProblem ? 'warn' : 'well', text)),
    ),
  ]
  const nodeCell = ({ nodeId, node }: Volume): Content => {
    const href = view.statuses.nodes.get(shortId(nodeId))?.href
    return href === undefined ? node : h('a', { href }, node)
  }
  // A service name cannot contain a dot, so the part of a task name before the dot is the service
  // name.
  const taskItem = (task: string): Tree =>
    h('li', { class: 'mono' }, serviceLink(task.split('.')[0] ?? '', task))
  const usersCell = ({ tasks }: Volume): Content =>
    tasks.length === 0 ? h('span', { class: 'dim' }, 'No task') : h('ul', {}, tasks.map(taskItem))
  const source = { asked: view.local.volumes, what: 'the list of volumes' }
  return whenLoaded(view, source, ({ volumes, missed }) => [
    volumes.length === 0
      ? note('No volumes were found. A volume is created when a task first mounts it.')
      : list(volumes, [
          { title: 'Volume', cell: nameCell },
          { title: 'Node', class: 'short', cell: nodeCell },
          { title: 'Used by', class: 'short', cell: usersCell },
        ]),
    missed.map(({ node, reason }) =>
      note(status('warn', `Volumes on ${node} may be missing from this list: ${reason}`)),
    ),
  ])
}

export function domainList(view: View): Content {
  const { nowMs, utcOffsetMs } = view.clock
  const issuerOf = (issuer: string): string => issuer || 'None (HTTP only)'
  const nameCell = ({ name, routes, issuer, problems }: Domain): Content => [
    h('b', {}, name),
    routes.map(({ path, service, features }) =>
      h(
        'span',
        { class: 'sub' },
        `${path || '/'} routes to `,
        serviceLink(service),
        features && ` (${features.join(', ')})`,
      ),
    ),
    h('span', { class: 'sub narrow' }, `Issuer: ${issuerOf(issuer)}`),
    problems.map((problem) => h('span', { class: 'sub' }, status('warn', problem))),
  ]
  const expiryCell = ({ issuer, expiresMs }: Domain): Content => {
    if (expiresMs === undefined) return h('span', { class: 'dim' }, issuer && 'Not issued yet')
    const left = expiresMs > nowMs ? `in ${formatAge(expiresMs - nowMs)}` : status('bad', 'expired')
    return [
      h('span', { class: 'one' }, formatDay(expiresMs + utcOffsetMs)),
      h('span', { class: 'sub' }, left),
    ]
  }
  const source = { asked: view.local.domains, what: 'the list of domains' }
  return whenLoaded(view, source, ({ domains, warnings }) => [
    domains.length === 0
      ? note(
          'There are no domains yet. To route a domain to a service, run ',
          copyableCommand(view, 'agent service update --label-add skep.host=DOMAIN SERVICE'),
        )
      : list(domains, [
          { title: 'Domain', cell: nameCell },
          { title: 'Issuer', class: 'words wide', cell: ({ issuer }) => issuerOf(issuer) },
          { title: 'Expires', class: 'words', cell: expiryCell },
        ]),
    warnings.map((warning) => note(status('warn', warning))),
  ])
}

export function accessScreen(view: View): Content {
  const { clock, local } = view
  const day = (ms: number): string => formatDay(ms + clock.utcOffsetMs)
  const expiryCell = ({ state, expiresMs }: AccessKey): Content => {
    if (state !== 'active') return status('warn', state)
    return expiresMs === undefined ? 'Never' : h('span', { class: 'one' }, day(expiresMs))
  }
  const keyList = (keys: readonly AccessKey[]): Content =>
    keys.length === 0
      ? note(
          'There are no access keys yet. To create one, run ',
          copyableCommand(view, 'agent key create NAME --role deploy --stack STACK'),
        )
      : list(keys, [
          { title: 'Key', class: 'short', cell: ({ name }) => h('b', {}, name) },
          { title: 'Role', cell: ({ role, stack }) => (stack ? `${role} for ${stack}` : role) },
          { title: 'Expires', cell: expiryCell },
        ])
  const changeCell = ({ what, who, from }: AuditEntry): Content => [
    what,
    h('span', { class: 'sub' }, `by ${who} from ${from}`),
  ]
  const timeCell = ({ atMs }: AuditEntry): Content => [
    formatTimeOfDay(atMs, clock, 'seconds'),
    h('span', { class: 'sub one' }, day(atMs)),
  ]
  const auditList = (entries: readonly AuditEntry[]): Content =>
    entries.length === 0
      ? note('No changes are recorded. Skep starts the audit trail when you create the first key.')
      : list(entries, [
          { title: 'Change', cell: changeCell },
          { title: 'Time', class: 'words', cell: timeCell },
        ])
  return [
    h(
      'section',
      {},
      h('h1', { class: 'head' }, 'Access keys'),
      whenLoaded(view, { asked: local.accessKeys, what: 'the list of keys' }, keyList),
    ),
    h(
      'section',
      {},
      heading('Recent changes', copyableCommand(view, 'agent audit')),
      whenLoaded(view, { asked: local.audit, what: 'the audit trail' }, auditList),
    ),
  ]
}

export function configSection(view: View): Tree {
  const item = ({ name, values }: Details['config']['settings'][number]): Tree =>
    h(
      'div',
      { key: name },
      h('dt', {}, name),
      values.length === 0
        ? h('dd', { class: 'dim' }, 'None')
        : values.map((value) => h('dd', {}, value)),
    )
  return h(
    'section',
    { key: 'config' },
    heading('Configuration'),
    whenLoaded(view, { asked: view.local.config, what: 'the configuration' }, ({ settings }) => [
      h('dl', { class: 'settings' }, settings.map(item)),
      note(
        'Environment variables, labels and command arguments are not shown, because they can contain credentials.',
      ),
    ]),
  )
}

/** Renders polled data, or explains why the data is unavailable or may be out of date. */
function whenLoaded<T>(
  { overview: { Cluster } }: View,
  { asked, what }: { readonly asked: Fetched<T> | undefined; readonly what: string },
  render: (value: T) => Content,
): Content {
  if (Cluster.Scope === 'node') {
    return note(
      `${Cluster.AnsweredBy} is not an active manager, so it cannot show ${what}. Run agent ui on a manager.`,
    )
  }
  const stale =
    Cluster.IsStale &&
    note(`The cluster has no leader, so ${what} may be unavailable or out of date.`)
  if (asked === undefined) return [note('Loading...'), stale]
  return [
    'failure' in asked
      ? note(asSentence(`Cannot load ${what}: ${asked.failure}`))
      : render(asked.value),
    stale,
  ]
}

/** Renders a table whose rows are identified by their position. */
function list<Item extends object>(items: readonly Item[], columns: readonly Column<Item>[]): Tree {
  return table(
    columns,
    items.map((item, index) => ({ ...item, row: { ID: String(index) } })),
  )
}

function status(tone: Tone, text: string): Tree {
  return h('span', { class: colourOf(tone) }, tone !== 'well' && [mark(tone), '\u00a0'], text)
}

function serviceLink(name: string, text = name): Tree {
  return h('a', { href: formatPlace({ type: 'service', name }) }, text)
}
