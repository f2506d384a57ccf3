// Renders the line that summarizes a fleet, and the screen that lists the nodes behind its numbers.

import { fleetPhrases } from '../../../core/status/fleet-phrases.ts'
import type { FleetRow, MembershipRow } from '../../../core/status/overview.ts'
import { formatAge } from '../../../core/status/wording.ts'
import { link, note, status, table } from './parts.ts'
import { shortList } from './short-list.ts'
import { findFleet, fleetTones, type NodeStatus } from './status.ts'
import { type Content, h, type Tree } from './tree.ts'
import type { View } from './view.ts'

interface Member extends NodeStatus {
  readonly membership: MembershipRow
}

export function fleetScreen(view: View, name: string, only: string | undefined): Content {
  const fleet = findFleet(view.overview, name)
  const title = h('h1', { class: 'head' }, `Nodes of ${name}`, only && `: ${only}`)
  if (fleet === undefined) {
    const stack = link({ type: 'stack', name })
    return h(
      'section',
      {},
      title,
      note('Stack ', stack, ' has no pilot, and does not run on each node.'),
    )
  }
  const items = [...view.statuses.nodes.values()].flatMap((node): Member[] => {
    const membership = node.row.Fleets?.find(({ Stack }) => Stack === name)
    return membership && membership.State === (only ?? membership.State)
      ? [{ ...node, membership }]
      : []
  })
  const textOf = ({ row, membership }: Member): string =>
    `${row.Name} ${membership.State} ${membership.Message ?? ''}`
  const rankOf = ({ membership }: Member): number =>
    Object.keys(fleetTones).indexOf(membership.State)
  const stateCell = ({ row, membership: { State, Message } }: Member): Content => [
    status(fleetTones[State], State),
    row.DownSinceMs !== undefined &&
      h('span', { class: 'dim' }, ` for ${formatAge(view.clock.nowMs - row.DownSinceMs)}`),
    Message && h('span', { class: 'sub' }, Message),
  ]
  const nameCell = ({ row, reference }: Member): Tree =>
    link({ type: 'node', name: reference }, row.Name || row.ID)
  return [
    h(
      'section',
      {},
      title,
      fleetLine(view, fleet),
      only && note(link({ type: 'fleet', name }, 'All nodes')),
    ),
    h(
      'section',
      {},
      items.length === 0
        ? note(only ? `No node is ${only}.` : 'No node matches the constraints of this stack.')
        : shortList(view, { noun: 'nodes', items, textOf, rankOf }, (shown) =>
            table<Member>(
              [
                { title: 'Node', class: 'short', cell: nameCell },
                { title: 'State', cell: stateCell },
                {
                  title: 'Revision',
                  class: 'num',
                  cell: ({ membership }) => String(membership.Revision ?? '\u2013'),
                },
              ],
              shown,
            ),
          ),
    ),
  ]
}

/** Renders a line such as "shop: revision 8 on 91 nodes, 6 offline". Each number is a link. */
export function fleetLine({ place }: View, fleet: FleetRow): Tree {
  const name = fleet.Stack
  return h(
    'p',
    { key: `fleet ${name}`, class: 'fleet' },
    place.type !== 'stack' && [link({ type: 'stack', name }, h('b', {}, name)), ': '],
    fleetPhrases(fleet).map(({ state, text }, index) => [
      index > 0 && ', ',
      link({ type: 'fleet', name, only: state }, status(fleetTones[state], text)),
    ]),
  )
}

export function fleetLines(view: View): Content {
  return view.overview.Cluster.Fleets?.map((fleet) => fleetLine(view, fleet))
}

/** Renders the state of one node in each of its fleets. */
export function membershipLines({ row }: NodeStatus): Content {
  return row.Fleets?.map(({ Stack, State, Revision, Message }) =>
    h(
      'p',
      { class: 'aside' },
      link({ type: 'stack', name: Stack }, h('b', {}, Stack)),
      ': ',
      status(fleetTones[State], State),
      Revision !== undefined && `, revision ${Revision}`,
      Message && h('span', { class: 'dim' }, `\n${Message}`),
    ),
  )
}
