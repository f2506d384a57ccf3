// Renders the frame that all screens share: the navigation bar, and a notice if the data is stale
// or incomplete. It also selects the screen for the current URL.

import { formatAge, formatCount } from '../../../core/status/wording.ts'
import { announcement } from './action-panel.ts'
import { roleOf } from './actions.ts'
import { clusterScreen } from './cluster-screen.ts'
import { copyableCommand } from './copy.ts'
import { domainList, domainScreen } from './domain-screen.ts'
import { fleetLines, fleetScreen } from './fleet-screen.ts'
import { helpScreen } from './help-screen.ts'
import { accessScreen, stackList } from './list-screens.ts'
import { logoutButton } from './login.ts'
import { logsScreen } from './logs-screen.ts'
import { mark } from './marks.ts'
import { nodeScreen } from './node-screen.ts'
import { eventList, note, unbroken } from './parts.ts'
import { formatPlace, type Place } from './place.ts'
import { serviceScreen } from './service-screen.ts'
import { serviceTable } from './service-table.ts'
import { stackScreen } from './stack-screen.ts'
import { findNode, findService } from './status.ts'
import { type StreamState, staleReason } from './stream-state.ts'
import { type Content, h, type Tree } from './tree.ts'
import type { View } from './view.ts'
import { volumeScreen, volumesScreen } from './volume-screen.ts'
import { asSentence, formatTimeOfDay } from './words.ts'

const navigation: readonly {
  readonly name: string
  readonly href: string
  readonly has: readonly Place['type'][]
}[] = [
  { name: 'Cluster', href: '#/', has: ['cluster', 'node'] },
  { name: 'Services', href: '#/services', has: ['services', 'service'] },
  { name: 'Stacks', href: '#/stacks', has: ['stacks', 'stack', 'fleet'] },
  { name: 'Volumes', href: '#/volumes', has: ['volumes', 'volume'] },
  { name: 'Domains', href: '#/domains', has: ['domains', 'domain'] },
  { name: 'Logs', href: '#/logs', has: ['logs'] },
  { name: 'Events', href: '#/events', has: ['events'] },
  { name: 'Access', href: '#/access', has: ['access'] },
]

/**
 * Renders the whole web UI. `silentMs` is the time since the overview was last known to be current.
 */
export function frame(view: View, place: Place, silentMs: number): Content {
  const { clock, overview } = view
  const grey = staleReason(view.known)
  const notice =
    grey === undefined
      ? overview.Cluster.Notice
      : `${asSentence(grey)} This data is ${formatAge(silentMs)} old.`
  const skip = (event: Event): void => {
    // Prevent the browser from following the link. That would change the URL fragment and therefore
    // switch to another screen.
    event.preventDefault()
    document.getElementById('main')?.focus()
  }
  return [
    h(
      'header',
      {},
      h('a', { class: 'hide skip', href: formatPlace(place), onclick: skip }, 'Skip to content'),
      userLine(view.known),
      h(
        'div',
        { class: 'bar' },
        productName,
        h('a', { class: 'who', href: '#/' }, overview.Cluster.Name),
        place.type !== 'cluster' && state(view),
        h(
          'nav',
          { key: 'navigation', 'aria-label': 'Pages' },
          navigation
            .filter(({ href }) => href !== '#/access' || roleOf(view.known) === 'admin')
            .map(({ name, href, has }) =>
              h('a', { href, 'aria-current': has.includes(place.type) && 'page' }, name),
            ),
        ),
        h('time', { class: 'live' }, formatTimeOfDay(clock.nowMs, clock, 'seconds')),
        helpLink(place),
        logoutButton(),
      ),
      notice &&
        h('div', { class: 'notice' }, h('p', {}, mark('warn'), h('span', {}, unbroken(notice)))),
    ),
    h(
      'main',
      { key: place.type === 'logs' ? 'logs' : formatPlace(place), id: 'main', tabindex: -1 },
      screen(view, place),
    ),
    h('div', { key: 'said', class: 'hide', role: 'status' }, announcement(view)),
  ]
}

/** Renders the placeholder that is shown until the first overview arrives. */
export function emptyFrame(known: StreamState, place: Place): Content {
  const why = staleReason(known)
  const bar = h('div', { class: 'bar' }, productName, h('span', { class: 'live' }), helpLink(place))
  return [
    h('header', {}, bar),
    h(
      'main',
      {},
      place.type === 'help'
        ? helpScreen()
        : h(
            'section',
            {},
            h(
              'h1',
              { class: 'head' },
              why === undefined ? 'Connecting to the cluster...' : 'Not connected',
            ),
            why && h('p', {}, asSentence(why)),
          ),
    ),
  ]
}

const productName = h('a', { class: 'product', href: '#/' }, 'Skep')

/** A client of the local socket has no access key, and therefore no name. */
function userLine({ hello }: StreamState): Content {
  if (hello?.user?.Key === undefined) return undefined
  const { Key, Role, Stack } = hello.user
  const role = `(role ${Role}${Stack === undefined ? '' : `, stack ${Stack}`})`
  return h(
    'div',
    { key: 'user', class: 'user' },
    h('p', {}, 'Logged in as ', h('b', {}, Key), ` ${role}`),
  )
}

function helpLink({ type }: Place): Tree {
  return h(
    'a',
    { key: 'help', class: 'help', href: '#/help', 'aria-current': type === 'help' && 'page' },
    'Help',
  )
}

/**
 * Returns the title of the tab, such as "(3) shop_web · berlin · Skep". The number of problems comes
 * first, so that it is visible even in a narrow tab.
 */
export function titleOf({ overview }: View, place: Place): string {
  const count = overview.Conditions.length + overview.MoreConditions
  const section =
    place.type === 'help' ? 'Help' : navigation.find(({ has }) => has[0] === place.type)?.name
  const screen =
    place.type === 'cluster' ? '' : `${section ?? ('name' in place ? place.name : '')} \u00b7 `
  return `${count === 0 ? '' : `(${count}) `}${screen}${overview.Cluster.Name} \u00b7 Skep`
}

function state({ overview }: View): Content {
  const { Cluster, Conditions, MoreConditions } = overview
  const props = { key: 'state', class: 'state', href: '#/' }
  if (Conditions.length === 0)
    return Cluster.Notice === undefined && h('a', props, mark('well'), 'Healthy')
  const tone = Conditions.some(({ Urgent }) => Urgent) ? 'bad' : 'warn'
  return h(
    'a',
    props,
    mark(tone),
    h('span', { class: tone }, formatCount(Conditions.length + MoreConditions, 'problem')),
  )
}

function screen(view: View, place: Place): Content {
  switch (place.type) {
    case 'cluster':
      return clusterScreen(view)
    case 'services':
      return titled('Services', serviceTable(view))
    case 'stacks':
      return titled('Stacks', fleetLines(view), stackList(view))
    case 'volumes':
      return volumesScreen(view)
    case 'stack':
      return stackScreen(view, place.name)
    case 'fleet':
      return fleetScreen(view, place.name, place.only)
    case 'volume':
      return volumeScreen(view, place.name)
    case 'domain':
      return domainScreen(view, place.name)
    case 'domains':
      return titled('Domains and certificates', domainList(view))
    case 'access':
      return accessScreen(view)
    case 'help':
      return helpScreen()
    case 'events':
      return titled(
        'Events',
        eventList(view, view.known.events),
        note(copyableCommand(view, 'agent events --tasks --since 24h')),
        roleOf(view.known) === 'admin' &&
          note(h('a', { href: '#/access' }, 'Access keys and the audit trail')),
      )
    case 'node': {
      const node = findNode(view.statuses, place.name)
      return node ? nodeScreen(view, node) : titled(place.name, note('This node does not exist.'))
    }
    case 'service':
    case 'logs': {
      if (place.name === '') return titled('Logs', note('There are no services.'))
      const service = findService(view.statuses, place.name)
      if (service === undefined) return titled(place.name, note('This service does not exist.'))
      return place.type === 'logs'
        ? logsScreen(view, service, place.only)
        : serviceScreen(view, service)
    }
  }
}

function titled(title: string, ...content: readonly Content[]): Tree {
  return h('section', {}, h('h1', { class: 'head' }, title), content)
}
