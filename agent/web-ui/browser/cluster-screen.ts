// Renders the home screen: the cluster's problems, the nodes with their tasks, the services and
// recent events.

import { distinctNotes } from '../../../core/status/overview.ts'
import {
  formatAge,
  formatCount,
  formatHeadline,
  formatStackScope,
} from '../../../core/status/wording.ts'
import { actionPanel } from './action-panel.ts'
import { fleetLines } from './fleet-screen.ts'
import { isFolded, nodeRows, smallMap } from './node-map.ts'
import { eventList, heading, note } from './parts.ts'
import { problemList, revisionsLink } from './problem-list.ts'
import { domainTable, portTable, serviceTable } from './service-table.ts'
import { type Content, h } from './tree.ts'
import type { View } from './view.ts'

const recentEventsMax = 8

export function clusterScreen(view: View): Content {
  const { Cluster, Services, Conditions, MoreConditions } = view.overview
  const running = Services.reduce((sum, { Running }) => sum + Running, 0)
  const isWhole = Cluster.Scope === 'cluster'
  const upgrades = view.overview.Transitions.filter(({ Kind }) => Kind === 'upgrade')
  const ports = portTable(view)
  const domains = domainTable(view)
  return [
    h(
      'section',
      { key: 'state' },
      h('h1', { class: 'head' }, headline(view)),
      fleetLines(view),
      !isFolded(view) && smallMap(view),
      Conditions.length === 0 && isWhole && h('p', { class: 'dim' }, summary(view, running)),
      // The panel outlasts the problem that its command ends.
      actionPanel(view),
      problemList(view),
      MoreConditions > 0 && note(`And ${MoreConditions} more.`),
      upgrades.map(({ Message }) => note(Message)),
      distinctNotes(view.overview).map((text) => {
        const stack = Cluster.StackNotes?.find(({ Text }) => Text === text)?.Stack
        return note(text, stack && [h('br', {}), revisionsLink(stack)])
      }),
    ),
    h(
      'section',
      { key: 'nodes' },
      heading('Nodes and tasks', `${running} running`),
      nodeRows(view),
      isFolded(view) && smallMap(view),
    ),
    (isWhole || Services.length > 0) &&
      h(
        'div',
        { key: 'rest', class: 'two' },
        h('section', {}, heading('Services'), serviceTable(view)),
        h(
          'section',
          {},
          heading('Recent events', h('a', { href: '#/events' }, 'All events')),
          eventList(view, view.known.events.slice(0, recentEventsMax)),
          ports && h('div', { key: 'ports', class: 'below' }, heading('Published ports'), ports),
          domains &&
            h(
              'div',
              { key: 'domains', class: 'below' },
              heading('Domains', h('a', { href: '#/domains' }, 'Certificates')),
              domains,
            ),
        ),
      ),
  ]
}

/**
 * Returns the screen's title. If the node knows only its own state, or only stale state, the title
 * must not claim that the whole cluster is healthy.
 */
function headline({ overview }: View): string {
  const { Cluster, Conditions, MoreConditions } = overview
  const count = Conditions.length + MoreConditions
  const isPartial = Cluster.Scope === 'node' || Cluster.IsStale
  return count === 0 && isPartial
    ? `No problems known to ${Cluster.AnsweredBy}`
    : formatHeadline(count) + formatStackScope(Cluster.Stack)
}

function summary({ overview, clock }: View, running: number): string {
  const { Cluster, Nodes, Services } = overview
  const counts = [
    formatCount(Nodes.length, 'node'),
    formatCount(Services.length, 'service'),
    formatCount(running, 'task'),
  ]
  const backup =
    Cluster.LastBackupMs === undefined
      ? ''
      : ` The cluster state was backed up ${formatAge(clock.nowMs - Cluster.LastBackupMs)} ago.`
  return `${counts.join(', ')}.${backup}`
}
