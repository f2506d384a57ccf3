// Keeps the recent events of the built-in engine, and streams them for GET /events. Route handlers
// add the events of their requests, and runtime-events.ts adds those that can happen without one.

import type { Labels } from '../../../core/object/meta.ts'
import { parseFilters } from '../../../core/store/query.ts'
import type { Clock } from '../../base/clock.ts'
import type { StoredImage } from '../../containers/images/image-store.ts'
import type { ResolvedConfig } from '../../containers/runtime/container.ts'
import { isWanted } from '../event-log.ts'
import { type RequestContext, readTime } from '../http/request-context.ts'

interface EngineEvent {
  readonly type: 'container' | 'image' | 'network' | 'volume'
  readonly action: string
  readonly id: string
  /** The labels are kept apart from the attributes, so that all events of an object share them. */
  readonly labels?: Labels
  readonly attributes: Labels
  readonly atMs: number
}

/** Docker keeps the same number of events. */
export const eventsMax = 256

export class EngineEvents {
  readonly #clock: Pick<Clock, 'nowMs'>
  readonly #recent: EngineEvent[] = []
  readonly #listeners = new Set<(event: EngineEvent) => void>()

  constructor(clock: Pick<Clock, 'nowMs'>) {
    this.#clock = clock
  }

  get listenerCount(): number {
    return this.#listeners.size
  }

  /** Returns the retained events, oldest first. */
  recent(): readonly EngineEvent[] {
    return this.#recent
  }

  /** Calls the listener with each new event. Returns a function that removes the listener. */
  listen(listener: (event: EngineEvent) => void): () => void {
    this.#listeners.add(listener)
    return () => this.#listeners.delete(listener)
  }

  addContainer(action: string, config: ResolvedConfig, more: Labels = {}, atMs?: number): void {
    const { id, labels, image, name } = config
    const attributes = { image: image.reference, name, ...more }
    this.#add({ type: 'container', action, id, labels, attributes }, atMs)
  }

  addImage(action: string, { id, config }: Pick<StoredImage, 'id' | 'config'>, name = id): void {
    const labels = action === 'delete' ? {} : config.labels
    this.#add({ type: 'image', action, id, labels, attributes: { name } })
  }

  addNetwork(
    action: string,
    { id, name, driver }: Readonly<Record<'id' | 'name' | 'driver', string>>,
    more: Labels = {},
  ): void {
    this.#add({ type: 'network', action, id, attributes: { ...more, name, type: driver } })
  }

  addVolume(action: string, name: string, more: Labels = {}): void {
    this.#add({ type: 'volume', action, id: name, attributes: { ...more, driver: 'local' } })
  }

  addPrune(type: EngineEvent['type'], freedBytes: number): void {
    this.#add({ type, action: 'prune', id: '', attributes: { reclaimed: String(freedBytes) } })
  }

  #add(happened: Omit<EngineEvent, 'atMs'>, atMs = this.#clock.nowMs()): void {
    const event = { ...happened, atMs }
    if (this.#recent.push(event) > eventsMax) this.#recent.shift()
    for (const listener of this.#listeners) listener(event)
  }
}

/** GET /events. The only client is the agent, which disconnects its own slow clients. */
export async function streamEvents(
  call: RequestContext & {
    readonly parts: { readonly events: EngineEvents; readonly clock: Clock }
  },
): Promise<void> {
  const { response, signal } = call
  const { events, clock } = call.parts
  const filters = parseFilters(call.query.get('filters') ?? undefined)
  const [sinceMs, untilMs] = [readTime(call, 'since'), readTime(call, 'until')]
  response.writeHead(200, { 'Content-Type': 'application/json' })
  response.flushHeaders()
  const send = (event: EngineEvent): void => {
    const whole = { ...event, attributes: { ...event.labels, ...event.attributes } }
    if (isWanted(whole, filters, 'local')) response.write(formatEvent(whole))
  }
  // As with Docker, `until` without `since` replays all retained events.
  for (const event of (sinceMs ?? untilMs) === undefined ? [] : events.recent()) {
    if (event.atMs >= (sinceMs ?? 0) && event.atMs <= (untilMs ?? Infinity)) send(event)
  }
  const waitMs = (untilMs ?? Infinity) - clock.nowMs()
  if (waitMs > 0) {
    const stop = events.listen(send)
    await clock.sleep(waitMs, signal).catch(() => undefined)
    stop()
  }
  response.end()
}

function formatEvent({ type, action, id, attributes, atMs }: EngineEvent): string {
  // Clients of old API versions read these three fields.
  const isOld = type === 'container' || type === 'image'
  const old = isOld ? { status: action, id: id || undefined, from: attributes['image'] } : {}
  const Actor = { ID: id, Attributes: attributes }
  const time = Math.floor(atMs / 1000)
  const json = JSON.stringify({ ...old, Type: type, Action: action, Actor, scope: 'local', time })
  // A JavaScript number cannot hold a time in nanoseconds.
  return `${json.slice(0, -1)},"timeNano":${Math.floor(atMs)}000000}\n`
}
