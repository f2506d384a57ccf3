// The reason why a task waits, and its text in the task's status. Released agents send and store only
// the text, so this file holds both the formatter and the only decoder. The wording must not change.
// Decoding loses nothing: a text in another release's wording keeps its words in a `reason` or `subject`.

import { defined } from '../base/defined.ts'
import type { DependencyCondition } from './dependency.ts'
import { describeVolume } from './volume/volume.ts'

export type TaskWait =
  /** The node lacks something that is normally on its way, such as a secret or a free address. */
  | { readonly type: 'local'; readonly subject: string }
  /** The status advises how to recover or abandon the data, so no other wait may look like this one. */
  | { readonly type: 'missing-volume'; readonly name: string; readonly reason: string }
  | { readonly type: 'reserved-volume'; readonly name: string; readonly reason: string }
  /** The task has a node, and joins the network of a service that has yet to start there. */
  | { readonly type: 'owner'; readonly service: string }
  /** A `reason` says why the dependency is not about to become ready. */
  | ({ readonly type: 'dependency'; readonly reason?: string } & Goal)
  /** The dependency is a scheduled job. */
  | ({ readonly type: 'next-run'; readonly time: string } & Goal)
  /** Another task must stop first. The `reason` continues the words "because that task". */
  | { readonly type: 'stop'; readonly task: string; readonly reason: string }
  /** A user must remove another service first. */
  | { readonly type: 'removal'; readonly service: string; readonly reason: string }
  /** A user must choose between nodes. */
  | { readonly type: 'choice'; readonly reason: string }
  /** Any other wait, such as that for the node with the task's data. */
  | { readonly type: 'other'; readonly subject: string }

interface Goal {
  readonly service: string
  readonly condition: DependencyCondition
}

const goals: Readonly<Record<DependencyCondition, string>> = {
  started: 'start',
  healthy: 'be healthy',
  completed: 'complete',
}
const conditions = ['started', 'healthy', 'completed'] as const
const ownerReason = 'because it uses the network of that service'

/** Returns the text for the error of a task's status, such as "waits for db to be healthy". */
export function formatTaskWait(wait: TaskWait): string {
  return `${wait.type === 'local' ? 'waiting' : 'waits'} for ${subjectOfWait(wait)}`
}

/** Returns the words that follow "waits for". */
export function subjectOfWait(wait: TaskWait): string {
  switch (wait.type) {
    case 'local':
    case 'other':
      return wait.subject
    case 'missing-volume':
      return `volume ${wait.name}: ${wait.reason}`
    case 'reserved-volume':
      return `${describeVolume(wait.name)}, because ${wait.reason}`
    case 'owner':
      return `${wait.service} to ${goals.started}, ${ownerReason}`
    case 'dependency': {
      const reason = wait.reason === undefined ? '' : `, ${wait.reason}`
      return `${wait.service} to ${goals[wait.condition]}${reason}`
    }
    case 'next-run':
      return `${wait.service} to ${goals[wait.condition]}, which runs at ${wait.time}`
    case 'stop':
      return `${wait.task} to stop, because that task ${wait.reason}`
    case 'removal':
      return `${wait.service} to be removed, ${wait.reason}`
    case 'choice':
      return `you to choose a node: ${wait.reason}`
  }
}

/** Decodes the error of a task's status. Returns undefined if the error does not describe a wait. */
export function parseTaskWait(error: string | undefined): TaskWait | undefined {
  const [, verb, subject] = /^(waiting|waits) for (.*)$/s.exec(error ?? '') ?? []
  if (subject === undefined) return undefined
  if (verb === 'waiting') return { type: 'local', subject }
  for (const [pattern, decode] of decoders) {
    const [isMatch, first = '', second = ''] = pattern.exec(subject) ?? []
    if (isMatch !== undefined) return decode(first, second)
  }
  return parseDependency(subject) ?? { type: 'other', subject }
}

const decoders: readonly (readonly [RegExp, (first: string, second: string) => TaskWait])[] = [
  [/^volume (\S+|\/.*): (.*)$/s, (name, reason) => ({ type: 'missing-volume', name, reason })],
  [
    /^volume ([^\s/]+), because (.*)$/s,
    (name, reason) => ({ type: 'reserved-volume', name, reason }),
  ],
  [
    /^directory (\/.*?), because (.*)$/s,
    (name, reason) => ({ type: 'reserved-volume', name, reason }),
  ],
  [/^(\S+) to stop, because that task (.*)$/s, (task, reason) => ({ type: 'stop', task, reason })],
  [/^(\S+) to be removed, (.*)$/s, (service, reason) => ({ type: 'removal', service, reason })],
  [/^you to choose a node: (.*)$/s, (reason) => ({ type: 'choice', reason })],
]

function parseDependency(subject: string): TaskWait | undefined {
  const [, service = '', goal, reason] = /^(\S+) to ([a-z ]+)(?:, (.*))?$/s.exec(subject) ?? []
  const condition = conditions.find((each) => goals[each] === goal)
  if (condition === undefined) return undefined
  if (condition === 'started' && reason === ownerReason) return { type: 'owner', service }
  const [, time] = /^which runs at (.*)$/s.exec(reason ?? '') ?? []
  if (time !== undefined) return { type: 'next-run', service, condition, time }
  return { type: 'dependency', service, condition, ...defined({ reason }) }
}

/** Returns the wait for a volume that the task's node no longer finds. */
export function missingVolumeWait(name: string): TaskWait {
  const reason = 'the volume is missing from its node; check whether a disk is not mounted'
  return { type: 'missing-volume', name, reason }
}

/** Returns the wait for another task that still writes to a volume or directory. */
export function writerWait(task: string, name: string): TaskWait {
  return { type: 'stop', task, reason: `still writes to ${describeVolume(name)}` }
}

/** Returns the name of the service whose tasks must start or complete first, if any. */
export function awaitedService(wait: TaskWait | undefined): string | undefined {
  const isOfService =
    wait?.type === 'dependency' || wait?.type === 'next-run' || wait?.type === 'owner'
  return isOfService ? wait.service : undefined
}
