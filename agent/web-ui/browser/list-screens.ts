// Renders the screens that list stacks and access keys. Their data is polled separately from the
// overview, and is available only on a manager.

import { formatDay } from '../../../core/base/time.ts'
import { roleOf } from './actions.ts'
import { copyableCommand } from './copy.ts'
import type { AccessKey, AuditEntry, Stack } from './details.ts'
import { colourOf } from './marks.ts'
import { heading, link, list, note, status, whenLoaded } from './parts.ts'
import { type ServiceStatus, worstFirst } from './status.ts'
import { type Content, h, type Tree } from './tree.ts'
import type { View } from './view.ts'
import { formatTimeOfDay } from './words.ts'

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
    link({ type: 'stack', name }, h('b', {}, name)),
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

export function accessScreen(view: View): Content {
  const { clock, local } = view
  const title = h('h1', { class: 'head' }, 'Access keys')
  if (roleOf(view.known) !== 'admin')
    return h(
      'section',
      {},
      title,
      note('Only an administrator can see the keys and the audit trail.'),
    )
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
      ? note(
          'No changes are recorded. To start the audit trail, run ',
          copyableCommand(view, 'agent audit --start'),
        )
      : list(entries, [
          { title: 'Change', cell: changeCell },
          { title: 'Time', class: 'words', cell: timeCell },
        ])
  return [
    h(
      'section',
      {},
      title,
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
