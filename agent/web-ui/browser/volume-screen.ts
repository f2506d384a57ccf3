// Renders the list of volumes, and the screen of one volume: its size, its copies and its backups.

import { shortId } from '../../../core/status/overview.ts'
import { formatAge, formatClock, summarizeMissed } from '../../../core/status/wording.ts'
import { actionButton, actionPanel } from './action-panel.ts'
import { mayRun, roleOf } from './actions.ts'
import { copyableCommand } from './copy.ts'
import type { Backup, BackupList, StateBackup, Volume, VolumeList } from './details.ts'
import type { Tone } from './marks.ts'
import { heading, link, list, note, status, whenLoaded } from './parts.ts'
import { problemSection } from './problem-list.ts'
import { fewNodesMax } from './protocol.ts'
import { ownersOf } from './screen-data.ts'
import { shortList } from './short-list.ts'
import { urgencyOf } from './status.ts'
import { type Content, h, type Tree } from './tree.ts'
import { fetchedValue, type View } from './view.ts'
import { asSentence, formatSize } from './words.ts'

const states: Readonly<Record<string, readonly [Tone, string]>> = {
  used: ['well', 'in use'],
  unreachable: ['bad', 'node unreachable'],
  missing: ['bad', 'missing from its node'],
}

export function volumesScreen(view: View): Content {
  // The entry of a primary describes its copies, so they need no rows of their own.
  const withoutCopies = ({ volumes, missed }: VolumeList): Content => {
    const primaries = new Set(volumes.flatMap(({ name, role }) => (role === 'primary' ? name : [])))
    const shown = volumes.filter(
      ({ name, role, state }) => role !== 'copy' || !primaries.has(name) || isLost(state),
    )
    const groups = [...Map.groupBy(shown, ({ name }) => name).values()]
    const common = groups.filter((group) => group.length > fewNodesMax)
    const others = groups.filter((group) => group.length <= fewNodesMax).flat()
    return shown.length + missed.length === 0
      ? note('No volumes were found. A volume is created when a task first mounts it.')
      : [common.map(commonVolume), volumeTable(view, { volumes: others, missed })]
  }
  return [
    h(
      'section',
      { key: 'volumes' },
      h('h1', { class: 'head' }, 'Volumes'),
      whenLoaded(view, { asked: view.local.volumes, what: 'the list of volumes' }, withoutCopies),
    ),
    problemSection(view),
    roleOf(view.known) !== 'deploy' &&
      view.overview.Cluster.Scope === 'cluster' &&
      h('section', { key: 'state' }, heading('Backup of the cluster state'), stateBackup(view)),
  ]
}

/** Summarizes the volumes that many nodes have under one name. */
function commonVolume(volumes: readonly Volume[]): Tree {
  const name = volumes[0]?.name ?? ''
  const part = (tone: Tone, text: string, isCounted: (volume: Volume) => boolean): Content => {
    const count = volumes.filter(isCounted).length
    return count > 0 && [', ', status(tone, `${count} ${text}`)]
  }
  return h(
    'p',
    { key: `volume ${name}`, class: 'fleet' },
    link({ type: 'volume', name }, h('b', {}, name)),
    `: on ${volumes.length} nodes`,
    part('warn', 'unreachable', ({ state }) => state === 'unreachable'),
    part(
      'bad',
      'with a problem',
      (each) => each.state !== 'unreachable' && toneOf(each) !== 'well',
    ),
    part('well', 'without a backup', ({ hasBackup }) => hasBackup === false),
  )
}

function toneOf({ state, notes = [] }: Volume): Tone {
  return isLost(state) ? 'bad' : notes.some(({ isProblem }) => isProblem) ? 'warn' : 'well'
}

function isLost(state: string): boolean {
  return states[state]?.[0] === 'bad'
}

export function volumeTable(view: View, { volumes, missed }: VolumeList): Content {
  const { place, local, statuses } = view
  const nameCell = (volume: Volume): Content => {
    const { name, driver, state, role = 'primary', notes = [], hasBackup } = volume
    const isInNotes = notes.some(({ text }) => text.includes('no backup'))
    return [
      place.type === 'volume'
        ? h('b', {}, role === 'set-aside' ? 'Set aside' : role === 'copy' ? 'Copy' : 'Primary')
        : link(
            { type: 'volume', name, only: place.type === 'node' ? place.name : undefined },
            h('b', {}, name),
          ),
      (role === 'primary' || isLost(state)) &&
        h(
          'span',
          { class: 'sub' },
          status(...(states[state] ?? ['well', state])),
          driver !== 'local' && `, ${driver} driver`,
          hasBackup === false && !isInNotes && ', no backup',
        ),
      notes.map(({ text, isProblem }) =>
        h('span', { class: 'sub' }, status(isProblem ? 'warn' : 'well', text)),
      ),
    ]
  }
  const nodeCell = ({ nodeId, node }: Volume): Content => {
    const href = statuses.nodes.get(shortId(nodeId))?.href
    return href === undefined ? node : h('a', { href }, node)
  }
  // A service name cannot contain a dot, so the part of a task name before the dot is the service
  // name.
  const taskItem = (task: string): Tree =>
    h('li', { class: 'mono' }, link({ type: 'service', name: task.split('.')[0] ?? '' }, task))
  const usersCell = ({ tasks, state }: Volume): Content =>
    tasks.length === 0
      ? h('span', { class: 'dim' }, state === 'unreachable' ? 'Unknown' : 'No task')
      : h('ul', {}, tasks.map(taskItem))
  const sizes = new Map(
    fetchedValue(local.sizes)?.volumes.map((each) => [
      `${each.nodeId} ${each.name}`,
      each.sizeBytes,
    ]),
  )
  const sizeCell = ({ nodeId, name }: Volume): Content => {
    const bytes = sizes.get(`${nodeId} ${name}`)
    if (bytes !== undefined) return formatSize(bytes)
    return local.sizes && h('span', { class: 'dim' }, 'Unknown')
  }
  const textOf = ({ name, node, state, notes = [] }: Volume): string =>
    [name, node, state, ...notes.map(({ text }) => text)].join(' ')
  const rankOf = (volume: Volume): number =>
    urgencyOf(toneOf(volume), statuses.nodes.get(shortId(volume.nodeId))?.row)
  return [
    volumes.length > 0 &&
      shortList(view, { noun: 'volumes', items: volumes, textOf, rankOf }, (shown) =>
        list(shown, [
          { title: place.type === 'volume' ? 'Role' : 'Volume', cell: nameCell },
          ...(place.type === 'node' ? [] : [{ title: 'Node', class: 'short', cell: nodeCell }]),
          {
            title: 'Used by',
            class: place.type === 'node' ? 'short' : 'short wide',
            cell: usersCell,
          },
          ...(place.type === 'node' ? [] : [{ title: 'Size', class: 'num', cell: sizeCell }]),
        ]),
      ),
    summarizeMissed(missed.map(({ node, reason }) => ({ name: node, reason }))).map(
      ({ name, reason }) =>
        note(status('warn', `Volumes on ${name} may be missing from this list: ${reason}`)),
    ),
  ]
}

function stateBackup(view: View): Content {
  const { clock, overview, local } = view
  const last = (atMs = overview.Cluster.LastBackupMs): string =>
    atMs === undefined
      ? 'No backup is known.'
      : `The last backup was ${formatAge(clock.nowMs - atMs)} ago.`
  const describe = ({ schedule, target, succeededMs, error }: StateBackup): Content => [
    h(
      'p',
      {},
      schedule === undefined
        ? 'The cluster state has no backup schedule. '
        : [
            'It is stored in the target ',
            h('b', {}, target),
            ' on the schedule ',
            h('code', {}, schedule),
            '. ',
          ],
      last(succeededMs),
    ),
    error && note(status('warn', `The latest backup failed: ${error}`)),
    schedule === undefined && note(copyableCommand(view, 'agent backup --schedule "30 3 * * *"')),
  ]
  return roleOf(view.known) === 'admin'
    ? whenLoaded(view, { asked: local.stateBackup, what: 'the backup schedule' }, describe)
    : h('p', {}, last())
}

export function volumeScreen(view: View, name: string): Content {
  const { owners, owner, node } = ownersOf(view)
  const target = { volume: name, ...(node && { node }) }
  const places = (found: VolumeList): Content => [
    found.volumes.length === 0 && note('No node that has responded has this volume.'),
    volumeTable(view, found),
    owner &&
      owners.length <= fewNodesMax &&
      !found.volumes.some(({ role }) => role === 'copy') &&
      !owner.notes?.some(({ text }) => text.startsWith('copy')) &&
      !view.overview.Conditions.flatMap((each) => [each, ...each.Follows]).some(
        ({ Kind, Subject }) => Kind === 'volume-copy' && Subject === owner.name,
      ) &&
      note(
        'This volume has no copy. To keep one on another node, set the service label ',
        h('code', {}, 'skep.volume.copies=2'),
        '.',
      ),
  ]
  const onchange = (event: { readonly target: HTMLSelectElement }): void =>
    view.set({ nodeId: event.target.value, panel: undefined, backups: undefined })
  const option = (each: Volume): Tree =>
    h('option', { key: each.nodeId, value: each.nodeId, selected: each === owner }, each.node)
  const users = [
    ...new Set(owners.flatMap(({ tasks }) => tasks.map((task) => task.split('.')[0] ?? ''))),
  ]
  return [
    h(
      'section',
      { key: 'head' },
      h('h1', {}, name),
      h(
        'p',
        { class: 'facts' },
        h('span', {}, name.startsWith('/') ? 'pinned directory' : 'volume'),
        users.map((user) => h('span', {}, 'used by ', link({ type: 'service', name: user }))),
      ),
      owner &&
        mayRun(view, 'backup') &&
        h(
          'div',
          { key: 'actions', class: 'actions' },
          node && h('select', { 'aria-label': 'Node', onchange }, owners.map(option)),
          actionButton(view, 'Back up', { type: 'backup', ...target }),
          actionButton(view, 'Verify backup', { type: 'verify', ...target }),
        ),
      actionPanel(view),
    ),
    problemSection(view),
    h(
      'section',
      { key: 'places' },
      heading('Data and copies'),
      whenLoaded(view, { asked: view.local.volumes, what: 'the volume' }, places),
    ),
    owner &&
      h(
        'section',
        { key: 'backups' },
        heading('Backups', node && `of ${owner.node}`),
        backups(view, owner),
      ),
  ]
}

function backups(view: View, { hasBackup }: Volume): Content {
  const none = h(
    'p',
    {},
    'This volume has no backup. To schedule backups, set the service label ',
    h('code', {}, 'skep.backup.schedule'),
    '.',
  )
  if (roleOf(view.known) !== 'admin') {
    return hasBackup === false
      ? none
      : h(
          'p',
          {},
          hasBackup && 'This volume has backups. ',
          'Only an administrator can list backups.',
        )
  }
  const timeCell = ({ atMs, isDump, isForeign }: Backup): Content => [
    formatClock(atMs, view.clock),
    isDump && h('span', { class: 'sub' }, 'output of a command'),
    isForeign && h('span', { class: 'sub' }, 'from another origin'),
  ]
  const table = ({ backups: found, count, problem }: BackupList): Content => [
    count > 0
      ? list(found, [
          { title: 'Backup', cell: ({ id }) => h('span', { class: 'mono' }, id) },
          { title: 'Time', cell: timeCell },
          { title: 'Node', class: 'wide', cell: ({ node }) => node },
          {
            title: 'Size',
            class: 'num',
            cell: ({ sizeBytes }) => sizeBytes !== undefined && formatSize(sizeBytes),
          },
        ])
      : (problem === undefined || hasBackup === false) && none,
    count > found.length && note(`And ${count - found.length} older backups.`),
    problem && note(asSentence(`Cannot list the backups: ${problem}`)),
  ]
  return whenLoaded(view, { asked: view.local.backups, what: 'the backups' }, table)
}
