// The entry point of the web UI. It holds all mutable state: the data from the server, the current
// screen and the user's input. Any change causes one redraw before the browser's next frame. A
// hidden tab neither sends requests nor draws.

import { roleOf } from './actions.ts'
import { login, redeemLink, whyFailed } from './client.ts'
import type { Details } from './details.ts'
import { draw } from './draw.ts'
import { followStream, pollDetail, pollFor, streamQueryOf } from './follow.ts'
import { visibleText } from './foreign-text.ts'
import { emptyFrame, frame, titleOf } from './frame.ts'
import { readPeriod } from './log-period.ts'
import { loginScreen } from './login.ts'
import { formatPlace, type Place, parsePlace } from './place.ts'
import { beatEveryMs, keyHeader, type StreamLine, secretPattern } from './protocol.ts'
import { runAction } from './run-action.ts'
import { detailsFor } from './screen-data.ts'
import {
  findFleet,
  findNode,
  findService,
  isWidespread,
  type Statuses,
  statusesOf,
} from './status.ts'
import { applyLine, initialStreamState, type StreamState, staleReason } from './stream-state.ts'
import type { Local, Panel, View } from './view.ts'

type Loop = 'stream' | 'polls' | 'period' | keyof Details

let known: StreamState = initialStreamState
let statuses: Statuses | undefined
let place: Place = parsePlace(location.hash)
let local: Local = {}

/**
 * The running request loops. `what` identifies the data that a loop fetches, and the loop is
 * stopped when other data is needed.
 */
const asking = new Map<Loop, { readonly what: string; readonly stop: AbortController }>()
/** The number of commands that have finished. Each one may have changed the details. */
let finishedCount = 0
let running: AbortController | undefined
/** The reason why the login link could not be exchanged for an authentication key. */
let linkFailure: string | undefined
let isBuyingKey = false
let isDrawingDue = false
let tick: ReturnType<typeof setTimeout> | undefined
/** The element that had the focus before the action panel opened. */
let opener: Element | null = null

function take(line: StreamLine): void {
  const machine = known.hello === undefined ? '' : ` on ${known.hello.machine}`
  const ended = login.isOffered
    ? 'The connection to the manager was lost. Reconnecting'
    : `agent ui has stopped${machine}; start it again there to reconnect`
  if (line.type === 'hello') linkFailure = undefined
  const told =
    line.type === 'end' ? { ...line, message: linkFailure ?? (line.message || ended) } : line
  known = applyLine(known, told, Date.now())
  // While the cluster has no leader, the usage data determines which managers are shown as
  // unreachable. Any stream line can then change the statuses, so they are recomputed for every
  // line.
  if (line.type === 'overview' || known.overview?.Cluster.IsStale) statuses = undefined
  drawSoon()
}

function set(change: Local): void {
  if ('panel' in change) {
    running?.abort()
    if (document.activeElement?.closest('#panel') === null) opener = document.activeElement
    stopLoop('preview')
    local = { ...local, preview: undefined }
  }
  if ('period' in change) {
    stopLoop('period')
    local = { ...local, periodLines: undefined }
  }
  local = { ...local, ...change }
  drawSoon()
  // The button of a problem can be far below the panel, which the next frame draws.
  if (change.panel !== undefined)
    requestAnimationFrame(() =>
      document.getElementById('panel')?.scrollIntoView({ block: 'nearest' }),
    )
}

function run(panel: Panel): void {
  // Ignore a second click on Run that arrives before the next redraw.
  if (local.panel?.output !== undefined) return
  running = new AbortController()
  const show = (now: Panel): void => {
    if (now.result !== undefined) finishedCount++
    local = { ...local, panel: now }
    drawSoon()
  }
  void runAction(panel, show, running.signal)
}

function drawSoon(): void {
  if (isDrawingDue) return
  isDrawingDue = true
  requestAnimationFrame(drawNow)
}

function drawNow(): void {
  isDrawingDue = false
  const [app, { overview }] = [document.getElementById('app'), known]
  if (app === null) return
  if (login.reason !== undefined) {
    app.classList.remove('is-grey')
    document.title = 'Log in \u00b7 Skep'
    draw(app, loginScreen(drawSoon))
    return ask()
  }
  if (overview === undefined) return draw(app, emptyFrame(known, place))
  statuses ??= statusesOf(overview, known.usage)
  chooseLogs(statuses)
  const isGrey = staleReason(known) !== undefined
  // While the data is stale, the page's current time is frozen, so that the displayed ages stop
  // increasing.
  const nowMs = (isGrey ? known.heardAtMs : Date.now()) + known.leaderAheadMs
  const clock = { nowMs, utcOffsetMs: overview.Cluster.UtcOffsetMs }
  const view: View = { place, known, overview, statuses, clock, local, set, run }
  const focused = document.activeElement
  draw(app, frame(view, place, Date.now() - known.heardAtMs))
  app.classList.toggle('is-grey', isGrey)
  document.title = visibleText(titleOf(view, place))
  if (focused?.isConnected === false) refocus()
  const log = document.getElementById('log')
  if (log !== null && local.held === undefined) log.scrollTop = log.scrollHeight
  clearTimeout(tick)
  tick = setTimeout(drawSoon, isGrey ? 1000 : 1000 - (nowMs % 1000))
  ask()
}

/**
 * If the Logs screen was opened without a service, selects the service with the most severe status.
 * The choice is stored in the URL, so that the selection does not change later.
 */
function chooseLogs({ services }: Statuses): void {
  const [worst] = services.values()
  if (place.type !== 'logs' || place.name !== '' || worst === undefined) return
  place = { type: 'logs', name: worst.row.Name }
  history.replaceState(null, '', formatPlace(place))
}

/**
 * Moves the focus after the focused element was removed. The action panel itself gets the focus,
 * not one of its buttons. The user may still be holding down a key, which would press a focused
 * button.
 */
function refocus(): void {
  const back = opener instanceof HTMLElement && opener.isConnected ? opener : undefined
  const next = document.getElementById('panel') ?? back ?? document.getElementById('main')
  next?.focus({ preventScroll: true })
}

/** Starts and stops request loops to match the current screen and the visibility of the tab. */
function ask(): void {
  const isLooking = !document.hidden && !isBuyingKey && login.reason === undefined
  const query = streamQueryOf(place)
  ensureLoop(
    'stream',
    isLooking && JSON.stringify(query),
    (signal) => void followStream(query, take, signal),
  )
  const isLive = isLooking && staleReason(known) === undefined && isThere(place)
  // The role `deploy` cannot read the history of a node.
  const isPolling = isLive && !(place.type === 'node' && roleOf(known) === 'deploy')
  const service =
    place.type === 'service' && statuses ? findService(statuses, place.name) : undefined
  ensureLoop('polls', isPolling && formatPlace(place), (signal) =>
    pollFor(place, { set, portsEveryMs, isWidespread: isWidespread(service), signal }),
  )
  const { period, periodLines } = local
  ensureLoop('period', isLive && !!period && !periodLines && 'lines', async (signal) => {
    const lines = await readPeriod('name' in place ? place : { name: '' }, period ?? {}, signal)
    if (!signal.aborted) set({ periodLines: lines })
  })
  askForDetails(isLive)
}

function askForDetails(isLive: boolean): void {
  const { overview } = known
  const details =
    isLive && overview && statuses ? detailsFor({ place, known, overview, statuses, local }) : []
  const wanted = new Set(['stream', 'polls', 'period', ...details.map(({ name }) => name)])
  for (const loop of asking.keys()) if (!wanted.has(loop)) stopLoop(loop)
  const fleet = overview && place.type === 'stack' ? findFleet(overview, place.name) : undefined
  const revision = [
    finishedCount,
    overview?.Cluster.IsStale,
    serviceRevisions(),
    fleet?.Revision,
    fleet?.Pilot,
  ]
  for (const detail of details) {
    ensureLoop(detail.name, JSON.stringify([detail, revision]), (signal) =>
      pollDetail(detail, { set, portsEveryMs, signal }),
    )
  }
}

/** Returns a value that changes when a displayed service is updated, so that the details are reloaded. */
function serviceRevisions(): unknown {
  const name = place.type === 'service' || place.type === 'stack' ? place.name : undefined
  return known.overview?.Services.filter(({ Name }) =>
    place.type === 'stack' ? Name.startsWith(`${name}_`) : Name === name,
  ).map(({ Image, Desired, Update }) => [Image, Desired, Update?.State, Update?.StartedMs])
}

function ensureLoop(kind: Loop, what: string | false, start: (signal: AbortSignal) => void): void {
  if (asking.get(kind)?.what === what) return
  stopLoop(kind)
  if (what === false) return
  const stop = new AbortController()
  asking.set(kind, { what, stop })
  start(stop.signal)
}

function stopLoop(kind: Loop): void {
  asking.get(kind)?.stop.abort()
  asking.delete(kind)
}

function isThere(place: Place): boolean {
  if (known.overview === undefined) return false
  statuses ??= statusesOf(known.overview, known.usage)
  if (place.type === 'node') return findNode(statuses, place.name) !== undefined
  if (place.type !== 'service' && place.type !== 'logs') return true
  return findService(statuses, place.name) !== undefined
}

function portsEveryMs(): number | undefined {
  const { Services = [], Cluster } = known.overview ?? {}
  const service = Services.find(({ Name }) => 'name' in place && Name === place.name)
  const hasPort = service?.Ports?.some(({ IsHostMode }) => !IsHostMode)
  return hasPort && Cluster?.Scope === 'cluster' && !Cluster.IsStale
    ? known.usage?.EveryMs
    : undefined
}

/** Reopens the stream, because the authentication key may have changed. */
function reopenStream(): void {
  stopLoop('stream')
  ask()
}

async function arrive(): Promise<void> {
  const secret = location.hash.slice(1)
  if (secretPattern.test(secret)) return openLink(secret)
  const [before, next] = [place, parsePlace(location.hash)]
  const isOtherLog = before.type === 'logs' && next.type === 'logs'
  running?.abort()
  place = next
  local = {}
  opener = null
  known = { ...known, log: [] }
  // Polling restarts even if the new URL names the same screen, because the polled data was just
  // discarded.
  for (const loop of asking.keys()) if (loop !== 'stream') stopLoop(loop)
  if (next.type === 'logs') stopLoop('stream')
  drawNow()
  ask()
  // The focus stays in the service selector, so that the user can step through it with the arrow
  // keys.
  if (isOtherLog) return
  scrollTo(0, 0)
  document.getElementById('main')?.focus({ preventScroll: true })
}

/**
 * Removes a login link's secret from the address bar, and exchanges the secret for an
 * authentication key. If the link was already used, the exchange fails, but the browser may still
 * have a valid key from an earlier login.
 */
async function openLink(secret: string): Promise<void> {
  history.replaceState(null, '', formatPlace(place))
  isBuyingKey = true
  linkFailure = await redeemLink(secret).then(() => undefined, whyFailed)
  isBuyingKey = false
  reopenStream()
}

/**
 * Handles a change of the tab's visibility. After a long time in the background, the old data is
 * marked as stale until the server responds.
 */
function changeVisibility(): void {
  const isOld = known.overview !== undefined && Date.now() - known.heardAtMs > 2 * beatEveryMs
  if (!document.hidden && isOld)
    known = { ...known, ended: known.ended ?? 'Reconnecting to the cluster' }
  ask()
}

addEventListener('hashchange', arrive)
addEventListener('storage', ({ key }) => key === keyHeader && reopenStream())
document.addEventListener('visibilitychange', changeVisibility)
void arrive()
