// Converts changes of the cluster's state to the events that `docker events` shows. The event log
// calls its listeners for each new event. Like Docker, it keeps the last 256 events for `--since`.

import { CodedError } from '../../core/base/error.ts'
import type { Node } from '../../core/object/node.ts'
import type { ClusterObject } from '../../core/object/object.ts'
import type { Service } from '../../core/object/service.ts'
import { plainTimeline, timeOfDay } from '../../core/object/timeline.ts'
import {
  describeTaskEvent,
  type TaskAction,
  type TaskEventRecord,
  TaskHistory,
} from '../../core/status/task-event.ts'
import type { Applied } from '../../core/store/change.ts'
import type { QueryFilters } from '../../core/store/query.ts'
import { matchesExactly, matchesLabels, matchesPrefix } from '../../core/store/query.ts'
import { localOffsetMs } from '../base/time-zones.ts'
import type { ControlApi } from './backend.ts'

export type EventAction = 'create' | 'update' | 'remove'

export interface ClusterEvent {
  readonly type: 'service' | 'node' | 'network' | 'secret' | 'config' | 'task' | 'alert'
  readonly action: EventAction | TaskAction | 'tell'
  readonly id: string
  readonly attributes: Readonly<Record<string, string>>
  readonly atMs: number
}

export interface EventLog {
  /** Starts watching the store. */
  readonly start: () => void
  readonly stop: () => void
  /** Returns the retained events, oldest first. */
  readonly recent: (kinds?: EventKinds) => readonly ClusterEvent[]
  /** Calls the listener with each new event. Returns a function that unsubscribes. */
  readonly listen: (listener: (event: ClusterEvent) => void, kinds?: EventKinds) => () => void
}

/**
 * Selects whether task events and alert events are included. Docker has no such events, so a client
 * receives them only if it asks for them. They are retained in a separate history, which has the
 * same size limit as the history of other events.
 */
export interface EventKinds {
  readonly hasTasks: boolean
}

/** The number of events retained for `--since`. */
const eventsKept = 256

/** Creates an event log that is fed by the backend's committed changes. */
export function createEventLog(
  backend: Pick<ControlApi, 'watch' | 'nowMs' | 'stale' | 'leaderTime'>,
): EventLog {
  // Events are kept in cluster time and are dated when they are read, so that their dates follow a
  // correction of the clock.
  let timeline = plainTimeline
  const readClock = (): number => {
    try {
      const time = backend.leaderTime()
      timeline = time.timeline
      return time.clusterMs
    } catch (error) {
      // This node is not a manager at the moment, so the last timeline remains in use.
      if (error instanceof CodedError) return backend.nowMs() - timeline.current.offsetMs
      throw error
    }
  }
  const dateOf = (atMs: number): number => timeOfDay(timeline, atMs)
  const dated = (event: ClusterEvent): ClusterEvent => ({ ...event, atMs: dateOf(event.atMs) })
  const datedRecord = (record: TaskEventRecord): TaskEventRecord => ({
    ...record,
    createdAtMs: dateOf(record.createdAtMs),
    atMs: dateOf(record.atMs),
    firstAtMs: dateOf(record.firstAtMs),
  })
  const kept: ClusterEvent[] = []
  const listeners = new Set<(event: ClusterEvent) => void>()
  const tasks = new TaskHistory(eventsKept)
  const told: ClusterEvent[] = []
  const taskListeners = new Set<(event: ClusterEvent) => void>()
  let unwatch: (() => void) | undefined
  const take = (applied: readonly Applied[]): void => {
    const nowMs = readClock()
    for (const one of applied) {
      const happening = tasks.take(one)
      if (happening !== undefined && taskListeners.size > 0) {
        for (const event of taskEvents(backend, [datedRecord(happening)])) {
          for (const listener of [...taskListeners]) listener(event)
        }
      }
      for (const event of alertEvents(one)) {
        if (told.push(event) > eventsKept) told.shift()
        for (const listener of [...taskListeners]) listener(dated(event))
      }
      const event = eventOf(one, nowMs)
      if (event === undefined) continue
      kept.push(event)
      if (kept.length > eventsKept) kept.shift()
      for (const listener of [...listeners]) listener(dated(event))
    }
  }
  return {
    start: () => {
      unwatch ??= backend.watch(take)
    },
    stop: () => {
      unwatch?.()
      unwatch = undefined
    },
    recent: (kinds) => {
      readClock()
      if (kinds?.hasTasks !== true) return kept.map(dated)
      const ofTasks = taskEvents(backend, tasks.recent().map(datedRecord))
      return [...[...kept, ...told].map(dated), ...ofTasks].sort((a, b) => a.atMs - b.atMs)
    },
    listen: (listener, kinds) => {
      listeners.add(listener)
      if (kinds?.hasTasks === true) taskListeners.add(listener)
      return () => {
        listeners.delete(listener)
        taskListeners.delete(listener)
      }
    },
  }
}

/** Converts task changes to events. Returns no events if this node is not currently a manager. */
function taskEvents(
  backend: Pick<ControlApi, 'nowMs' | 'stale'>,
  happenings: readonly TaskEventRecord[],
): readonly ClusterEvent[] {
  try {
    const { view } = backend.stale()
    const nowMs = backend.nowMs()
    const circumstances = { nowMs, utcOffsetMs: localOffsetMs(nowMs) }
    return happenings.map((happening) => ({
      type: 'task',
      id: happening.id,
      atMs: happening.atMs,
      ...describeTaskEvent(view, happening, circumstances),
    }))
  } catch (error) {
    if (error instanceof CodedError) return []
    throw error
  }
}

/** Returns an event for each alert target to which a new message was delivered. */
function alertEvents({ before, after }: Applied): readonly ClusterEvent[] {
  if (before?.kind !== 'cluster' || after?.kind !== 'cluster') return []
  return (after.told?.targets ?? []).flatMap(({ id, last }) => {
    const earlier = before.told?.targets.find((each) => each.id === id)?.last
    if (last === undefined || last.id === earlier?.id) return []
    const { secretName: name, title } = last
    const attributes = { name, message: `Alert sent to ${name}: ${title}` }
    return { type: 'alert', action: 'tell', id, attributes, atMs: after.updatedAtMs }
  })
}

/**
 * Converts a change to an event. Returns undefined for objects that have no Docker event, such as
 * tasks and the cluster.
 */
export function eventOf(applied: Applied, nowMs: number): ClusterEvent | undefined {
  const { before, after } = applied
  const object = after ?? before
  if (object === undefined || object.kind === 'task' || object.kind === 'cluster') return undefined
  if (object.kind === 'upgrade' || object.kind === 'volume-group') return undefined
  // A change to the managers' record of a volume produces no cluster event. The node that stores
  // the volume already sends events when the volume is created or removed.
  if (object.kind === 'attachment' || object.kind === 'volume' || object.kind === 'login') {
    return undefined
  }
  if (object.kind === 'certificate' || object.kind === 'credential') return undefined
  if (object.kind === 'stack' || object.kind === 'audit') return undefined
  const action = before === undefined ? 'create' : after === undefined ? 'remove' : 'update'
  // An update of a network produces no event. Users cannot update a network, so every update is
  // internal bookkeeping by the managers.
  if (object.kind === 'network' && action === 'update') return undefined
  const atMs = { create: object.createdAtMs, update: object.updatedAtMs, remove: nowMs }[action]
  const changes = action === 'update' ? changesOf(before, after) : {}
  return {
    type: object.kind,
    action,
    id: object.id,
    attributes: { name: nameOf(object), ...changes },
    atMs,
  }
}

function nameOf(
  object: Exclude<
    ClusterObject,
    {
      readonly kind:
        | 'upgrade'
        | 'task'
        | 'attachment'
        | 'volume'
        | 'volume-group'
        | 'login'
        | 'certificate'
        | 'credential'
        | 'stack'
        | 'audit'
    }
  >,
): string {
  if (object.kind !== 'node') return object.spec.name
  return object.spec.name ?? object.description?.hostname ?? ''
}

function changesOf(
  before: ClusterObject | undefined,
  after: ClusterObject | undefined,
): Readonly<Record<string, string>> {
  if (before?.kind === 'service' && after?.kind === 'service') return serviceChanges(before, after)
  if (before?.kind === 'node' && after?.kind === 'node') return nodeChanges(before, after)
  return {}
}

function serviceChanges(before: Service, after: Service): Readonly<Record<string, string>> {
  const replicas = (service: Service): string | undefined =>
    service.spec.mode.type === 'replicated' ? String(service.spec.mode.replicas) : undefined
  return {
    ...changed('image', before.spec.task.container.image, after.spec.task.container.image),
    ...changed('replicas', replicas(before), replicas(after)),
    ...(after.updateStatus === undefined
      ? {}
      : changed('updatestate', before.updateStatus?.state, after.updateStatus.state)),
  }
}

function nodeChanges(before: Node, after: Node): Readonly<Record<string, string>> {
  return {
    ...changed('availability', before.spec.availability, after.spec.availability),
    ...changed('role', before.spec.role, after.spec.role),
    ...changed('state', before.status.state, after.status.state),
  }
}

function changed(
  name: string,
  old: string | undefined,
  now: string | undefined,
): Readonly<Record<string, string>> {
  if (old === now) return {}
  return {
    ...(old === undefined ? {} : { [`${name}.old`]: old }),
    ...(now === undefined ? {} : { [`${name}.new`]: now }),
  }
}

/**
 * The filters whose value is compared with the start of the object's ID or name. They apply to
 * events of every type.
 */
const nameFilters = [
  'daemon',
  'container',
  'plugin',
  'volume',
  'network',
  'service',
  'node',
  'secret',
  'config',
]

/** Reports whether the event matches the filters of `docker events`. */
export function isWanted(
  event: Pick<ClusterEvent, 'id' | 'attributes'> & Readonly<Record<'type' | 'action', string>>,
  filters: QueryFilters,
  scope: 'swarm' | 'local' = 'swarm',
): boolean {
  const name = event.attributes['name'] ?? ''
  const image = event.type === 'image' ? name : (event.attributes['image'] ?? '')
  const images = [event.id, image].flatMap((each) => [each, each.replace(/(:[^/:@]*)?(@.*)?$/, '')])
  // An action such as `health_status: healthy` also matches the part before its colon.
  const actions = [event.action, event.action.replace(/: .*/s, '')]
  return (
    actions.some((action) => matchesExactly(filters, 'event', action)) &&
    matchesExactly(filters, 'type', event.type) &&
    matchesExactly(filters, 'scope', scope) &&
    nameFilters.every((key) =>
      event.type === 'task' && (key === 'service' || key === 'node')
        ? matchesExactly(filters, key, event.attributes[key] ?? '')
        : matchesPrefix(filters, key, event.id) || matchesPrefix(filters, key, name),
    ) &&
    images.some((each) => matchesExactly(filters, 'image', each)) &&
    matchesLabels(filters, 'label', event.attributes)
  )
}

/**
 * Formats an event as JSON without a line ending. The text is built by hand because a time in
 * nanoseconds exceeds the precision of a JavaScript number.
 */
export function formatEvent(event: ClusterEvent): string {
  const { type, action, id, attributes, atMs } = event
  const actor = JSON.stringify({ ID: id, Attributes: sorted(attributes) })
  const head = `"Type":${JSON.stringify(type)},"Action":${JSON.stringify(action)}`
  const seconds = Math.floor(atMs / 1000)
  const nanoseconds = `${Math.floor(atMs)}000000`
  return `{${head},"Actor":${actor},"scope":"swarm","time":${seconds},"timeNano":${nanoseconds}}`
}

/** Sorts the keys, as Go does when it encodes a map. */
function sorted(record: Readonly<Record<string, string>>): Readonly<Record<string, string>> {
  return Object.fromEntries(Object.entries(record).sort(([a], [b]) => (a < b ? -1 : 1)))
}
