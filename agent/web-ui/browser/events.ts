// Converts cluster events into sentences. Task events already contain a message, whereas Docker's
// event types have only attributes.

import { formatCount } from '../../../core/status/wording.ts'
import type { Tone } from './marks.ts'
import type { EventJson } from './protocol.ts'
import { shortImage } from './words.ts'

export interface DisplayEvent {
  /** A later event with the same key replaces this event. */
  readonly key: string
  readonly atMs: number
  readonly tone: Tone
  readonly subject: string
  /** The sentence to display, which begins with `subject`. */
  readonly message: string
  /** The names of the service and the node that the event concerns. */
  readonly service?: string | undefined
  readonly node?: string | undefined
  /** The name of the node of a task's event. */
  readonly taskNode?: string | undefined
  /**
   * The label of the event's marker in charts. It is set only for events that can affect resource
   * usage.
   */
  readonly bend?: string | undefined
}

type Attributes = Readonly<Record<string, string | undefined>>
type Description = readonly [tone: Tone, predicate: string, bend?: string]

const echoMs = 10_000

const taskTones: Readonly<Record<string, Tone>> = { fail: 'bad', lose: 'bad', wait: 'wait' }

const updateStates: Readonly<Record<string, Description>> = {
  updating: ['move', 'started updating', 'update'],
  paused: ['warn', 'paused its update'],
  completed: ['well', 'finished updating'],
  rollback_started: ['move', 'started rolling back', 'rollback'],
  rollback_paused: ['warn', 'paused its rollback'],
  rollback_completed: ['well', 'finished rolling back'],
}

const availabilities: Readonly<Record<string, Description>> = {
  drain: ['move', 'was drained', 'drained'],
  pause: ['move', 'was paused and accepts no new tasks'],
  active: ['well', 'was activated', 'activated'],
}

/**
 * Converts an API event for display. Returns undefined for an event that is of no interest to the
 * user, such as a node refreshing its description.
 */
export function displayEventOf(event: EventJson): DisplayEvent | undefined {
  // Events from a container engine are skipped, because their attributes include container labels.
  if ('scope' in event && event.scope !== 'swarm') return undefined
  const [type, attributes] = [event.Type, event.Actor.Attributes]
  const { name = '', message, series, service, node } = attributes
  const atMs = Math.round(event.timeNano / 1e6)
  const key = series ?? `${event.Actor.ID} ${event.Action} ${atMs} ${Object.values(attributes)}`
  if (message !== undefined) {
    const tone = type === 'task' ? (taskTones[event.Action] ?? 'well') : 'told'
    const bend = { lose: `${node} down`, fail: 'failed' }[event.Action]
    return {
      key,
      atMs,
      tone,
      subject: name,
      message,
      service,
      bend,
      ...(node && { taskNode: node }),
    }
  }
  const said = describeEvent(type, event.Action, attributes)
  // A joining node has no name yet, so no event is shown for the node until it becomes ready.
  if (said === undefined || name === '') return undefined
  const [tone, predicate, bend] = said
  const isOwnKind = type === 'service' || type === 'node'
  const subject = isOwnKind ? name : `${type} ${name}`
  const whom = isOwnKind ? { [type]: name } : {}
  return { key, atMs, tone, subject, message: `${subject} ${predicate}`, bend, ...whom }
}

/**
 * Reports whether an event only repeats an earlier event. The start of an update produces two
 * events: one for the image change, and a less specific one for the state change.
 */
export function isEcho(event: DisplayEvent, earlier: DisplayEvent): boolean {
  return (
    event.tone === 'move' &&
    earlier.message.startsWith(`${event.message} from `) &&
    event.atMs - earlier.atMs < echoMs
  )
}

function describeEvent(
  type: string,
  action: string,
  attributes: Attributes,
): Description | undefined {
  if (action === 'create') return ['well', type === 'node' ? 'joined the cluster' : 'was created']
  if (action === 'remove') return ['well', 'was removed']
  if (type === 'service') return serviceChange(attributes)
  return type === 'node' ? nodeChange(attributes) : ['well', 'was changed']
}

function serviceChange(attributes: Attributes): Description | undefined {
  const { 'image.old': oldImage, 'image.new': image, 'updatestate.new': state = '' } = attributes
  const { 'replicas.old': oldReplicas, 'replicas.new': replicas } = attributes
  if (oldImage !== undefined && image !== undefined) {
    const withoutDigest = (each: string): string => each.replace(/@.*/, '')
    const nameOf = (each: string): string =>
      shortImage(each).replace(
        /(@sha256:.{0,12}).*/,
        withoutDigest(oldImage) === withoutDigest(image) ? '$1' : '',
      )
    const verb = state === 'rollback_started' ? 'rolling back' : 'updating'
    return ['move', `started ${verb} from ${nameOf(oldImage)} to ${nameOf(image)}`, nameOf(image)]
  }
  if (oldReplicas !== undefined && replicas !== undefined) {
    const tasks = formatCount(Number(replicas), 'task')
    return ['move', `was scaled from ${oldReplicas} to ${tasks}`, tasks]
  }
  return updateStates[state]
}

function nodeChange(attributes: Attributes): Description | undefined {
  const { 'state.new': state, 'role.new': role, 'availability.new': availability = '' } = attributes
  if (state === 'down') return ['bad', 'went down', 'down']
  if (state === 'ready')
    return ['well', attributes['state.old'] === 'down' ? 'is ready again' : 'is ready']
  return role === undefined ? availabilities[availability] : ['move', `became a ${role}`]
}
