// The page's entry, and all of it that changes: what is known, where the person is and what they do there. Each change
// leads to one drawing of the whole, before the browser's next frame. A hidden tab asks nothing and draws nothing.

import { buyKey, whyFailed } from './client.ts'
import { draw } from './draw.ts'
import { followStream, pollFor, streamQueryOf } from './follow.ts'
import { visibleText } from './foreign-text.ts'
import { emptyFrame, frame, titleOf } from './frame.ts'
import { type Known, nothingKnown, takeLine, whyGrey } from './known.ts'
import { formatPlace, type Place, parsePlace } from './place.ts'
import { beatEveryMs, keyHeader, type StreamLine, secretPattern } from './protocol.ts'
import { runAction } from './run-action.ts'
import { findNode, findService, type Statuses, statusesOf } from './status.ts'
import type { Local, Panel, View } from './view.ts'

let known: Known = nothingKnown
let statuses: Statuses | undefined
let place: Place = parsePlace(location.hash)
let local: Local = {}

/** What is being asked, by what for; each is ended when that changes. */
const asking = new Map<
  'stream' | 'polls',
  { readonly what: string; readonly stop: AbortController }
>()
let running: AbortController | undefined
/** Why the link that was opened has bought no key. */
let linkFailure: string | undefined
let isBuyingKey = false
let isDrawingDue = false
let tick: ReturnType<typeof setTimeout> | undefined
/** What had the focus before the panel opened. */
let opener: Element | null = null

function take(line: StreamLine): void {
  const machine = known.hello === undefined ? '' : ` on ${known.hello.machine}`
  const ended = `agent ui has ended${machine}: run it again there`
  if (line.type === 'hello') linkFailure = undefined
  const told =
    line.type === 'end' ? { ...line, message: linkFailure ?? (line.message || ended) } : line
  known = takeLine(known, told, Date.now())
  if (line.type === 'overview') statuses = undefined
  drawSoon()
}

function set(change: Local): void {
  if ('panel' in change) {
    running?.abort()
    if (document.activeElement?.closest('#panel') === null) opener = document.activeElement
  }
  local = { ...local, ...change }
  drawSoon()
}

function run(panel: Panel): void {
  // Two presses within one frame.
  if (local.panel?.output !== undefined) return
  running = new AbortController()
  const show = (now: Panel): void => {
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
  if (overview === undefined) return draw(app, emptyFrame(known))
  statuses ??= statusesOf(overview)
  chooseLogs(statuses)
  const isGrey = whyGrey(known) !== undefined
  // What is grey stands still, its ages too.
  const nowMs = (isGrey ? known.heardAtMs : Date.now()) + known.leaderAheadMs
  const clock = { nowMs, utcOffsetMs: overview.Cluster.UtcOffsetMs }
  const view: View = { known, overview, statuses, clock, local, set, run }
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

/** The way "Logs" leads to those of the service that is worst off, and stays with that one. */
function chooseLogs({ services }: Statuses): void {
  const [worst] = services.values()
  if (place.type !== 'logs' || place.name !== '' || worst === undefined) return
  place = { type: 'logs', name: worst.row.Name }
  history.replaceState(null, '', formatPlace(place))
}

/** What had the focus is gone. It goes to the panel, never to a button in it: a key that is held would press that. */
function refocus(): void {
  const back = opener instanceof HTMLElement && opener.isConnected ? opener : undefined
  const next = document.getElementById('panel') ?? back ?? document.getElementById('main')
  next?.focus({ preventScroll: true })
}

/** Makes what is being asked fit the place, and whether anybody looks. */
function ask(): void {
  const isLooking = !document.hidden && !isBuyingKey
  const query = streamQueryOf(place)
  keepAsking(
    'stream',
    isLooking && JSON.stringify(query),
    (signal) => void followStream(query, take, signal),
  )
  const isLive = isLooking && whyGrey(known) === undefined && isThere(place)
  keepAsking('polls', isLive && formatPlace(place), (signal) =>
    pollFor(place, { set, portsEveryMs, signal }),
  )
}

function keepAsking(
  kind: 'stream' | 'polls',
  what: string | false,
  start: (signal: AbortSignal) => void,
): void {
  if (asking.get(kind)?.what === what) return
  stopAsking(kind)
  if (what === false) return
  const stop = new AbortController()
  asking.set(kind, { what, stop })
  start(stop.signal)
}

function stopAsking(kind: 'stream' | 'polls'): void {
  asking.get(kind)?.stop.abort()
  asking.delete(kind)
}

function isThere(place: Place): boolean {
  if (known.overview === undefined) return false
  statuses ??= statusesOf(known.overview)
  const find = place.type === 'node' ? findNode : findService
  return !('name' in place) || find(statuses, place.name) !== undefined
}

function portsEveryMs(): number | undefined {
  const { Services = [], Cluster } = known.overview ?? {}
  const service = Services.find(({ Name }) => 'name' in place && Name === place.name)
  const hasPort = service?.Ports?.some(({ IsHostMode }) => !IsHostMode)
  return hasPort && Cluster?.Scope === 'cluster' && !Cluster.IsStale
    ? known.usage?.EveryMs
    : undefined
}

/** With a key that may be another one. */
function askAnew(): void {
  stopAsking('stream')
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
  // Another address may name the same place: what was just forgotten is asked for again all the same.
  stopAsking('polls')
  if (next.type === 'logs') stopAsking('stream')
  drawNow()
  ask()
  // Who goes through the list of services with the arrow keys stays in it.
  if (isOtherLog) return
  scrollTo(0, 0)
  document.getElementById('main')?.focus({ preventScroll: true })
}

/** The secret leaves the address at once. If it is spent, a key from before may still hold. */
async function openLink(secret: string): Promise<void> {
  history.replaceState(null, '', formatPlace(place))
  isBuyingKey = true
  linkFailure = await buyKey(secret).then(() => undefined, whyFailed)
  isBuyingKey = false
  askAnew()
}

/** What a tab knew when it was hidden long ago must not pass for news while the answer is on its way. */
function changeVisibility(): void {
  const isOld = known.overview !== undefined && Date.now() - known.heardAtMs > 2 * beatEveryMs
  if (!document.hidden && isOld)
    known = { ...known, ended: known.ended ?? 'Asking the cluster anew' }
  ask()
}

addEventListener('hashchange', arrive)
addEventListener('storage', ({ key }) => key === keyHeader && askAnew())
document.addEventListener('visibilitychange', changeVisibility)
void arrive()
