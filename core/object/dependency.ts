// Parses the label skep.depends-on, which lists the services that must be ready before a service's
// tasks start. core/control/dependencies.ts implements the waiting.
//
//   skep.depends-on   db:healthy,migrate:completed,cache     SERVICE[:CONDITION[:optional]], ...

import { CodedError } from '../base/error.ts'
import type { TaskId } from '../base/id.ts'
import { limits } from '../base/limits.ts'
import { memoized } from '../base/maps.ts'
import { similarNames } from '../base/similar.ts'
import { isDnsName, type Labels } from './meta.ts'

/** The service label that lists the service's dependencies. */
export const dependsOnLabel = 'skep.depends-on'

/**
 * Lists the dependencies that have `restart: true`. It is a separate label, because released agents
 * reject or skip an item of `dependsOnLabel` that has another option.
 */
export const restartAfterLabel = 'io.skep.stack.restart-after'

/**
 * `started` means that a task has started. `healthy` means that a task is running and passes its
 * health check, if it has one. `completed` means that the job's latest run has completed.
 */
export type DependencyCondition = 'started' | 'healthy' | 'completed'

const conditions: readonly DependencyCondition[] = ['started', 'healthy', 'completed']

export interface Dependency {
  /** The name of the service, which does not have to exist yet. */
  readonly service: string
  readonly condition: DependencyCondition
  /**
   * True if tasks wait for the dependency only while the dependency is starting. At other times,
   * the tasks start without waiting. A dependency with the condition `started` is always optional.
   */
  readonly isOptional: boolean
}

/** Says when a task gets its stop signal during a shutdown. */
export interface ShutdownTurn {
  /** The tasks that stop first. */
  readonly after: readonly TaskId[]
  /** The time since the start of the shutdown at which the task stops waiting for those tasks. */
  readonly waitMsMax: number
}

/** Parses the label. Throws `invalid-argument` if it is invalid. */
export function dependenciesOf(labels: Labels): readonly Dependency[] {
  const text = labels[dependsOnLabel] ?? ''
  if (text === '') return []
  const all = text.split(',').map((item) => parseDependency(item.trim()))
  if (all.length > limits.dependenciesMax) {
    throw invalid(`${all.length} services are listed, but the limit is ${limits.dependenciesMax}`)
  }
  const names = all.map(({ service }) => service)
  const twice = names.find((name, at) => names.indexOf(name) !== at)
  if (twice !== undefined) throw invalid(`"${twice}" is listed twice`)
  return all
}

/**
 * Parses the label without throwing. Items that this version does not understand, such as those
 * from a newer release, are skipped.
 */
export const knownDependencies = memoized((labels: Labels): readonly Dependency[] => {
  const items = labels[dependsOnLabel]?.split(',') ?? []
  return items.flatMap((item) => readDependency(item.trim()) ?? [])
})

/**
 * Returns the dependencies that order a restart. A completed job does not run again, so the job's own
 * dependencies are included. `jobLabelsOf` returns undefined for a name that is not a job.
 */
export function restartDependencies(
  labels: Labels,
  jobLabelsOf: (name: string) => Labels | undefined,
): readonly Dependency[] {
  const keyOf = ({ service, condition }: Dependency): string => `${service} ${condition}`
  const found = new Map(knownDependencies(labels).map((each) => [keyOf(each), each]))
  for (const { service } of found.values()) {
    for (const each of knownDependencies(jobLabelsOf(service) ?? {})) found.set(keyOf(each), each)
  }
  return [...found.values()]
}

/** Reports whether a service with these labels waits for the named service, under any condition. */
export function dependsOn(labels: Labels, name: string): boolean {
  if (labels[dependsOnLabel]?.includes(name) !== true) return false
  return knownDependencies(labels).some(({ service }) => service === name)
}

/** Returns the names of the dependencies whose replacement restarts a service with these labels. */
export const restartCausesOf = memoized((labels: Labels): readonly string[] => {
  const listed = new Set(labels[restartAfterLabel]?.split(','))
  return knownDependencies(labels).flatMap(({ service }) => (listed.has(service) ? service : []))
})

/** Returns the dependencies for which a new version may wait without a time limit. */
export function blockingDependencies(labels: Labels): readonly Dependency[] {
  return knownDependencies(labels).filter(
    ({ service, isOptional }) => !isOptional || restartCausesOf(labels).includes(service),
  )
}

export function ignoredRestartText(name: string): string {
  return `The option restart in the depends_on of service ${name} is ignored, because a manager runs an older version of Skep. Upgrade all managers, and deploy again.`
}

/** Formats dependencies as a value for the label. */
export function formatDependencies(dependencies: readonly Dependency[]): string {
  return dependencies
    .map(({ service, condition, isOptional }) => {
      const isPlain = condition === 'started'
      return [service, ...(isPlain ? [] : [condition, ...(isOptional ? ['optional'] : [])])].join(
        ':',
      )
    })
    .join(',')
}

function parseDependency(text: string): Dependency {
  const dependency = readDependency(text)
  if (dependency !== undefined) return dependency
  const [service = '', word = '', option] = text.split(':')
  const [similar] = isDnsName(service) && word !== '' ? similarNames(word, conditions) : []
  const help =
    similar === undefined
      ? `write SERVICE or SERVICE:CONDITION[:optional], where the condition is one of ${conditions.join(', ')}`
      : `did you mean ${service}:${similar}${option === undefined ? '' : ':optional'}?`
  throw invalid(`"${text}" is not a valid dependency: ${help}`)
}

function readDependency(text: string): Dependency | undefined {
  const [service = '', word = 'started', option, ...rest] = text.split(':')
  const condition = conditions.find((each) => each === word)
  if (!isDnsName(service) || condition === undefined) return undefined
  if (rest.length > 0 || (option !== undefined && option !== 'optional')) return undefined
  return { service, condition, isOptional: option !== undefined || condition === 'started' }
}

function invalid(text: string): CodedError {
  return new CodedError('invalid-argument', text)
}
