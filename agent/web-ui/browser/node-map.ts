// Renders two views of the nodes: a list with one row of task names for each node, and a compact
// map with a box for each node and a square for each task. With 13 or more nodes, only nodes that
// have problems get a row at first, and a phone shows no map.

import type { NodeRow, TaskRow } from '../../../core/status/overview.ts'
import { formatAge, formatBytes, formatCount } from '../../../core/status/wording.ts'
import type { NodeUsage } from '../../../core/usage/usage.ts'
import { boxOf, colourOf, mark, type Tone } from './marks.ts'
import { byId, track } from './parts.ts'
import { formatPlace } from './place.ts'
import { fewNodesMax } from './protocol.ts'
import { shortList } from './short-list.ts'
import { type NodeStatus, type TaskStatus, urgencyOf, worstFirst } from './status.ts'
import { type Content, classes, h, type Tree } from './tree.ts'
import type { View } from './view.ts'
import { formatPercent } from './words.ts'

/**
 * The maximum number of squares in a node's box. Each square represents one task. A node with more
 * tasks shows a count instead.
 */
const squaresMax = 12

export function isFolded({ statuses }: View): boolean {
  return statuses.nodes.size > fewNodesMax
}

export function nodeRows(view: View): Content {
  const { nodes, unplaced } = view.statuses
  const { Nodes, Missed } = view.known.usage ?? {}
  const [usage, missed] = [byId(Nodes), byId(Missed)]
  const row = (node: NodeStatus): Tree => {
    const { ID, Name, State } = node.row
    const colour = colourOf(node.tone)
    return h(
      'li',
      { key: ID },
      h(
        'div',
        { class: 'name' },
        colour && mark(node.tone),
        h('a', { href: node.href, class: colour }, Name || ID),
        h('span', { class: 'dim' }, roleOf(node.row)),
      ),
      State === 'down' || node.isUnreachable
        ? h(
            'div',
            { class: colour ?? 'dim' },
            node.isUnreachable ? 'unreachable' : downFor(view, node.row),
          )
        : uses(view, node, usage.get(ID) ?? missed.get(ID)?.Reason ?? view.known.broken.usage),
      State === 'down' && (node.tasks.length === 0 || node.row.Fleets)
        ? // The node of a fleet keeps running its tasks while it is offline.
          !node.row.Fleets && h('div', { class: 'dim' }, 'No tasks remain on this node.')
        : taskList(view, node.tasks, `Tasks on ${Name}`),
    )
  }
  const waiting =
    unplaced.length > 0 &&
    h(
      'li',
      { key: 'unplaced' },
      h('div', { class: 'name' }, h('b', {}, 'Unscheduled')),
      h('div', { class: 'warn wide' }, 'pending'),
      taskList(view, unplaced, 'Tasks without a node'),
    )
  const items = [...nodes.values()]
  // The summary of a fleet already leads to its offline nodes.
  const firstCount = items.filter(
    (node) => troubleOf(node) !== 'well' && !(node.row.Fleets && node.row.State === 'down'),
  ).length
  const rankOf = (node: NodeStatus): number => urgencyOf(troubleOf(node), node.row)
  return shortList(view, { noun: 'nodes', items, textOf, rankOf, firstCount }, (shown) =>
    h('ul', { class: 'map' }, shown.map(row), waiting),
  )
}

function troubleOf(node: NodeStatus): Tone {
  return worstFirst([node, ...node.tasks.filter(({ tone }) => tone !== 'move')])[0]?.tone ?? 'well'
}

function textOf({ row }: NodeStatus): string {
  const states = row.Fleets?.map(({ State }) => State) ?? []
  return [row.Name, row.State, roleOf(row), row.AgentVersion, ...states].join(' ')
}

function roleOf({ Availability, Role, FloatingAddresses: held = [] }: NodeRow): string {
  const role = { drain: 'drained', pause: 'paused', active: Role }[Availability]
  if (held.length === 0) return role
  return `${role}, holds ${held.length === 1 ? held[0] : `${held.length} addresses`}`
}

function downFor({ clock }: View, { HasLeft, DownSinceMs }: NodeRow): string {
  if (HasLeft) return 'left the cluster'
  return DownSinceMs === undefined ? 'down' : `down for ${formatAge(clock.nowMs - DownSinceMs)}`
}

/**
 * Renders the CPU, memory and disk usage of a node. If `usage` is a string, it explains why no data
 * is available.
 */
function uses(view: View, { row }: NodeStatus, usage: NodeUsage | string | undefined): Tree {
  if (typeof usage !== 'object') return h('div', { class: 'dim' }, usage)
  const { Cpu, Cpus, Memory, MemoryTotal, Disk, DiskTotal } = usage
  const isFull = view.overview.Conditions.some(
    ({ Kind, NodeID }) => Kind === 'disk' && NodeID === row.ID,
  )
  const use = (name: string, part: number, text = formatPercent(part)): Tree =>
    h(
      'div',
      { class: classes('use', name === 'Disk' && isFull && 'is-warn') },
      h('span', {}, h('span', {}, name), text),
      track(part),
    )
  return h(
    'div',
    { class: 'uses' },
    Cpu !== undefined && use('CPU', Math.min(1, Cpu / Cpus)),
    Memory !== undefined && use('Memory', Memory / MemoryTotal, formatBytes(Memory)),
    Disk !== undefined && DiskTotal !== undefined && use('Disk', Disk / DiskTotal),
  )
}

/** Renders a list of task names. Hovering over a task highlights the other tasks of its service. */
function taskList(view: View, tasks: readonly TaskStatus[], label: string): Tree {
  const enter = ({ target }: Event & { readonly target: Element }): void => {
    view.set({ kin: target.closest('a')?.getAttribute('data-service') ?? undefined })
  }
  const leave = (): void => view.set({ kin: undefined })
  return h(
    'ul',
    { class: 'tasks', 'aria-label': label, onmouseover: enter, onmouseleave: leave },
    tasks.map((task) => chip(task, task.service.ID === view.local.kin)),
  )
}

/**
 * Caches the virtual DOM tree of each task, because draw.ts skips a tree that is the same object as
 * before. There can be thousands of tasks, and few of them change.
 */
const chips = new WeakMap<TaskRow, { readonly look: string; readonly tree: Tree }>()

function chip({ row, name, service, tone, word }: TaskStatus, isKin: boolean): Tree {
  const look = `${tone} ${word} ${isKin}`
  const before = chips.get(row)
  if (before?.look === look) return before.tree
  const props = {
    class: classes('task', boxOf(tone), isKin && 'is-kin'),
    href: formatPlace({ type: 'service', name: service.Name }),
    'aria-label': `${name}, ${word}`,
    'data-service': service.ID,
  }
  const isOver = tone === 'well' && row.State !== 'running'
  const tree = h(
    'li',
    { key: row.ID },
    h('a', props, (tone !== 'well' || isOver) && mark(tone), name),
  )
  chips.set(row, { look, tree })
  return tree
}

/**
 * Renders the compact map. When every node also has a row in the list, the map is redundant and is
 * hidden from keyboard navigation and screen readers.
 */
export function smallMap(view: View): Tree {
  const { nodes, unplaced, services } = view.statuses
  const isAlone = isFolded(view)
  const tabindex = isAlone ? undefined : -1
  const box = ({ row, href, tone, tasks, isUnreachable }: NodeStatus): Tree => {
    const isDown = row.State === 'down' || isUnreachable
    const worst = worstFirst(tasks)[0]?.tone ?? 'well'
    const unwell = worst === 'well' ? 0 : tasks.filter((task) => task.tone === worst).length
    const label = `${row.Name}, ${isUnreachable ? 'unreachable' : isDown ? 'down' : formatCount(tasks.length, 'task')}${isDown || unwell === 0 ? '' : `, ${unwell} ${worst === 'warn' ? 'unhealthy' : 'not running'}`}`
    return h(
      'li',
      { key: row.ID },
      h(
        'a',
        { href, tabindex, class: classes(boxOf(tone), isDown && 'is-down'), 'aria-label': label },
        // The text must have the order of the label, for users of voice control.
        h('span', {}, `${row.Name} `),
        isDown ? h('div', { class: 'box' }, tone === 'well' ? 'off' : mark(tone)) : squares(tasks),
      ),
    )
  }
  const waiting = services.get(unplaced[0]?.service.ID ?? '')
  return h(
    'ul',
    {
      key: 'small',
      class: classes('mini', isAlone && 'is-folded'),
      ...(isAlone ? { 'aria-label': 'Nodes' } : { 'aria-hidden': 'true' }),
    },
    [...nodes.values()].map(box),
    waiting &&
      h(
        'li',
        { key: 'unplaced' },
        h(
          'a',
          { href: waiting.href, tabindex, class: 'is-none' },
          squares(unplaced),
          h('span', {}, 'pending'),
        ),
      ),
  )
}

function squares(tasks: readonly TaskStatus[]): Tree {
  if (tasks.length <= squaresMax) {
    return h(
      'div',
      { class: 'box', '--columns': Math.min(4, tasks.length) || 1 },
      tasks.map(({ tone }) => h('i', { class: boxOf(tone) })),
    )
  }
  const worst: Tone = worstFirst(tasks)[0]?.tone ?? 'well'
  const count = tasks.filter(({ tone }) => tone === worst).length
  const trouble: Content =
    worst !== 'well' && h('div', { class: colourOf(worst) }, mark(worst), ` ${count}`)
  return h(
    'div',
    { class: 'box is-counted' },
    h('div', {}, `${tasks.length} `),
    h('div', { class: 'dim' }, 'tasks '),
    trouble,
  )
}
