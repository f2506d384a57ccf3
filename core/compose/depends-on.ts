// Interprets `depends_on`, which lists the services that must be ready before a service starts. The
// list becomes a service label (core/object/dependency.ts) and sets the order in which `stack
// deploy` creates the services.
//
//   [db, cache]                           list form, which `docker stack` accepts and ignores
//   { db: { condition: ..., required } }  mapping form of Compose
//
// Existing stack files may list missing services or contain cycles, so those cases normally cause
// only a warning. They cause an error if a service would have to wait forever for a required
// dependency to become healthy or to complete. Compose reports an error in that situation too.

import type { Dependency, DependencyCondition } from '../object/dependency.ts'
import type { ComposeDependency, ComposeFile } from './compose-file.ts'
import { errorAt } from './place.ts'
import {
  choice,
  flag,
  isMapping,
  list,
  named,
  orEmpty,
  type Reader,
  table,
  text,
} from './reader.ts'

const conditions: Readonly<Record<string, DependencyCondition>> = {
  service_started: 'started',
  service_healthy: 'healthy',
  service_completed_successfully: 'completed',
}

const dependency = table(
  { condition: choice(...Object.keys(conditions)), required: flag, restart: flag },
  { kept: ['required'] },
)

/**
 * Reads `depends_on`. A list of names stays a list, so that `stack config` prints it as Docker
 * does.
 */
export const dependsOn: Reader = (value, spot) => {
  if (isMapping(value)) return named(orEmpty(dependency))(value, spot)
  return typeof value === 'string' ? [value] : list(text)(value, spot)
}

type DependsOn = readonly string[] | Readonly<Record<string, ComposeDependency>>

/**
 * Merges the `depends_on` of a later file into that of an earlier file. Names in a list get the
 * default condition, service_started.
 */
export function mergeDependsOn(old: unknown, later: unknown): unknown {
  if (Array.isArray(old) && Array.isArray(later)) return [...new Set([...old, ...later])]
  return { ...entriesOf(old as DependsOn), ...entriesOf(later as DependsOn) }
}

function entriesOf(dependencies: DependsOn = []): Readonly<Record<string, ComposeDependency>> {
  if (isMapping(dependencies)) return dependencies
  return Object.fromEntries((dependencies as readonly string[]).map((name) => [name, {}]))
}

/** A dependency of the service `from` on another service in the file. */
interface Edge extends Dependency {
  readonly from: string
}

/** The order in which the services of a file start. */
export interface StartOrder {
  /** The keys of all services. Each service comes after its dependencies. */
  readonly keys: readonly string[]
  /** The dependencies of each service, by its key in the file. */
  readonly dependencies: ReadonlyMap<string, readonly Dependency[]>
  /** A one-line warning about ignored entries, or '' if there are none. */
  readonly warning: string
}

/**
 * Computes the start order of the services. Throws `invalid-argument` if a `depends_on` condition
 * can never be met.
 */
export function startOrder({ services }: Pick<ComposeFile, 'services'>): StartOrder {
  const notes: string[] = []
  let edges = Object.entries(services).flatMap(([from, { depends_on: dependencies }]) =>
    Object.entries(entriesOf(dependencies)).flatMap(([service, said]): readonly Edge[] => {
      const { condition: word = 'service_started', required: isRequired = true } = said
      const condition = conditions[word] ?? 'started'
      const isOptional = condition === 'started' || !isRequired
      if (said.restart === true) notes.push(`the restart option of ${service} in ${from}`)
      if (Object.hasOwn(services, service)) {
        return [{ from, service, condition, isOptional }]
      }
      if (!isOptional) {
        const message = `there is no service ${JSON.stringify(service)} in the file`
        throw errorAt(['services', from, 'depends_on', service], message)
      }
      if (isRequired) notes.push(`${service} in ${from} (no such service in the file)`)
      return []
    }),
  )
  for (;;) {
    const dependencies = Map.groupBy(edges, ({ from }) => from)
    const { keys, circle } = inOrder(Object.keys(services), dependencies)
    if (circle === undefined) {
      const warning = notes.length === 0 ? '' : `depends_on is ignored for ${notes.join('; ')}`
      return { keys, dependencies, warning }
    }
    const names = [...circle.map(({ from }) => from), circle[0]?.from].join(' -> ')
    if (!circle.some(({ isOptional }) => isOptional)) {
      const place = ['services', circle[0]?.from ?? '', 'depends_on']
      throw errorAt(place, `circular dependency, so none of these services could start: ${names}`)
    }
    notes.push(`${names} (circular dependency)`)
    edges = edges.filter((edge) => !(edge.isOptional && circle.includes(edge)))
  }
}

/**
 * Sorts the services so that each service comes after its dependencies. Apart from that, the given
 * order is kept. If there is a cycle, its edges are returned as `circle`.
 */
function inOrder(
  names: readonly string[],
  edgesOf: ReadonlyMap<string, readonly Edge[]>,
): { readonly keys: readonly string[]; readonly circle?: readonly Edge[] } {
  const keys = new Set<string>()
  /**
   * The edges of the current search path. `places` maps each service on the path to its position in
   * `trail`.
   */
  const trail: Edge[] = []
  const places = new Map<string, number>()
  const visit = (name: string): readonly Edge[] | undefined => {
    if (keys.has(name)) return undefined
    const at = places.get(name)
    if (at !== undefined) return trail.slice(at)
    places.set(name, trail.length)
    for (const edge of edgesOf.get(name) ?? []) {
      trail.push(edge)
      const circle = visit(edge.service)
      if (circle !== undefined) return circle
      trail.pop()
    }
    keys.add(name)
    return undefined
  }
  for (const name of names) {
    const circle = visit(name)
    if (circle !== undefined) return { keys: [...keys], circle }
  }
  return { keys: [...keys] }
}

/**
 * Reports whether another service waits for this service to complete. If so, this service runs as a
 * job, even if the Compose file sets no mode.
 */
export function isAwaitedToComplete(
  { services }: Pick<ComposeFile, 'services'>,
  key: string,
): boolean {
  return Object.values(services).some(({ depends_on: dependencies }) => {
    const { condition = '' } = entriesOf(dependencies)[key] ?? {}
    return conditions[condition] === 'completed'
  })
}
