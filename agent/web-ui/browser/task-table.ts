// Renders the table of the tasks of one service or of one node.

import { formatAge, formatBytes } from '../../../core/status/wording.ts'
import { byId, type Column, link, status, table, usageValue } from './parts.ts'
import { shortList } from './short-list.ts'
import { type NodeStatus, type TaskStatus, urgencyOf } from './status.ts'
import { type Content, h } from './tree.ts'
import type { View } from './view.ts'
import { formatPercent, versionOf } from './words.ts'

export function taskTable(view: View, items: readonly TaskStatus[]): Content {
  const usage = byId(view.known.usage?.Tasks)
  const nodeOf = ({ row }: TaskStatus): NodeStatus | undefined =>
    view.statuses.nodes.get(row.NodeID)
  const version = ({ row, service }: TaskStatus): string => versionOf(row.OldImage ?? service.Image)
  const nodeCell = (task: TaskStatus): Content => {
    const node = nodeOf(task)
    return node === undefined ? '\u2013' : h('a', { href: node.href }, node.row.Name)
  }
  const stateCell = ({ row, tone, word }: TaskStatus): Content => [
    status(tone, word),
    word === row.State &&
      h(
        'span',
        { class: 'dim' },
        ` ${formatAge(view.clock.nowMs - row.SinceMs).replace(' ', '\u00a0')}`,
      ),
    [row.Error, row.Download, row.Kept && keptWords[row.Kept]].map(
      (text) => text && h('span', { class: 'sub' }, text),
    ),
  ]
  const logsCell = (task: TaskStatus): Content =>
    link({ type: 'logs', name: task.service.Name, only: nodeOf(task)?.reference }, [
      'Logs',
      h('span', { class: 'hide' }, ` of ${task.name}`),
    ])
  const common: readonly Column<TaskStatus>[] = [
    { title: 'State', cell: stateCell },
    {
      title: 'Version',
      class: 'wide short',
      cell: (task) => h('span', { class: 'mono' }, version(task)),
    },
  ]
  const ofNode: readonly Column<TaskStatus>[] = [
    {
      title: 'Task',
      class: 'short',
      cell: ({ name, service }) => link({ type: 'service', name: service.Name }, name),
    },
    ...common,
    { title: 'Logs', class: 'num', cell: logsCell },
  ]
  const ofService: readonly Column<TaskStatus>[] = [
    {
      title: 'Task',
      // All tasks of a global service have the same name.
      class: items[0]?.row.Slot === 0 ? 'wide short' : 'short',
      cell: ({ name }) => h('span', { class: 'mono' }, name),
    },
    { title: 'Node', class: 'short', cell: nodeCell },
    ...common,
    {
      title: 'CPU',
      class: 'num wide',
      cell: ({ row }) => usageValue(usage.get(row.ID)?.Cpu, formatPercent),
    },
    {
      title: 'Memory',
      class: 'num',
      cell: ({ row }) => usageValue(usage.get(row.ID)?.Memory, formatBytes),
    },
  ]
  const textOf = (task: TaskStatus): string =>
    [
      task.name,
      nodeOf(task)?.row.Name,
      task.word,
      version(task),
      task.row.Error,
      task.row.Kept && keptWords[task.row.Kept],
    ].join(' ')
  // Among healthy tasks, those of the pilot come before the held ones.
  const rankOf = (task: TaskStatus): number =>
    2 * urgencyOf(task.row.Kept === 'fallback' ? 'warn' : task.tone, nodeOf(task)?.row) +
    Number(task.row.Kept === 'held')
  return shortList(view, { noun: 'tasks', items, textOf, rankOf }, (shown) =>
    table(view.place.type === 'node' ? ofNode : ofService, shown),
  )
}

const keptWords = { held: 'held during the pilot', fallback: 'has fallen back' } as const
