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

import { CodedError } from '../base/error.ts'
import { memoized } from '../base/maps.ts'
import {
  type Dependency,
  type DependencyCondition,
  restartAfterLabel,
} from '../object/dependency.ts'
import type { Labels } from '../object/meta.ts'
import { scopedName } from '../object/stack-names.ts'
import type { ComposeDependency, ComposeFile, ComposeService } from './compose-file.ts'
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
import { linkedServices } from './service/names.ts'
import { volumeSources } from './service/volumes-from.ts'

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

/** Returns the label for the dependencies that have `restart: true`, if there are any. */
export function restartLabels(stack: string, service: ComposeService = {}): Labels {
  const names = Object.entries(entriesOf(service.depends_on)).flatMap(([key, { restart }]) =>
    restart === true ? scopedName(stack, key) : [],
  )
  return names.length === 0 ? {} : { [restartAfterLabel]: names.sort().join(',') }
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
export function startOrder(file: OrderedFile): StartOrder {
  const order = orderOrError(file)
  if (order instanceof CodedError) throw order
  return order
}

type OrderedFile = Pick<ComposeFile, 'services' | 'rules'>

/** The conversion of each service asks for the order, so the result is kept even if it is an error. */
const orderOrError = memoized((file: OrderedFile): StartOrder | CodedError => {
  try {
    return computeOrder(file)
  } catch (error) {
    if (error instanceof CodedError) return error
    throw error
  }
})

/** Returns `depends_on` together with the dependencies that other keys imply. */
export function dependenciesIn(
  service: ComposeService,
  { rules }: OrderedFile,
): Readonly<Record<string, ComposeDependency>> {
  const implied = [
    ...(rules === 'compose' ? linkedServices(service) : []),
    ...volumeSources(service),
  ]
  return { ...entriesOf(implied), ...entriesOf(service.depends_on) }
}

function computeOrder(file: OrderedFile): StartOrder {
  const { services } = file
  const notes: string[] = []
  const edges = Object.entries(services).flatMap(([from, dependent]) =>
    Object.entries(dependenciesIn(dependent, file)).flatMap(([service, said]): readonly Edge[] => {
      const { condition: word = 'service_started', required: isRequired = true } = said
      const condition = conditions[word] ?? 'started'
      const isOptional = condition === 'started' || !isRequired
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
  const dropped = new Set<Edge>()
  const breakCircle = (circle: readonly Edge[]): readonly Edge[] => {
    const names = [...circle.map(({ from }) => from), circle[0]?.from].join(' -> ')
    const optional = circle.filter(({ isOptional }) => isOptional)
    if (optional.length === 0) {
      const place = ['services', circle[0]?.from ?? '', 'depends_on']
      throw errorAt(place, `circular dependency, so none of these services could start: ${names}`)
    }
    notes.push(`${names} (circular dependency)`)
    for (const edge of optional) dropped.add(edge)
    return optional
  }
  inOrder(Object.keys(services), edges, breakCircle)
  const kept = edges.filter((edge) => !dropped.has(edge))
  // The second search keeps the dropped edges from affecting the order.
  const keys = inOrder(Object.keys(services), kept, breakCircle)
  const warning = notes.length === 0 ? '' : `depends_on is ignored for ${notes.join('; ')}`
  return { keys, dependencies: Map.groupBy(kept, ({ from }) => from), warning }
}

/**
 * Sorts the services so that each service comes after its dependencies. Apart from that, the given
 * order is kept. `breakCircle` receives the edges of each cycle, and returns those to disregard. The
 * search is iterative, because a chain of dependencies may have thousands of services.
 */
function inOrder(
  names: readonly string[],
  edges: readonly Edge[],
  breakCircle: (circle: readonly Edge[]) => readonly Edge[],
): readonly string[] {
  const keys = new Set<string>()
  /** The edges that each service still has to follow. The last one is followed first. */
  const open = Map.groupBy(edges.toReversed(), ({ from }) => from)
  for (const first of names) {
    /** The current search path. `places` maps each service on the path to its position. */
    const trail = [first]
    const places = new Map([[first, 0]])
    for (let name = trail.at(-1); name !== undefined; name = trail.at(-1)) {
      const next = open.get(name)?.at(-1)?.service
      if (next === undefined) {
        keys.add(name)
        trail.pop()
      } else if (keys.has(next)) open.get(name)?.pop()
      else if (!places.has(next)) places.set(next, trail.push(next) - 1)
      else {
        const circle = trail.slice(places.get(next)).flatMap((each) => open.get(each)?.at(-1) ?? [])
        const broken = breakCircle(circle)
        for (const { from } of broken) open.get(from)?.pop()
        // The search continues from the first service that has lost its edge.
        const end = (places.get(broken[0]?.from ?? name) ?? 0) + 1
        for (const left of trail.splice(end)) places.delete(left)
      }
    }
  }
  return [...keys]
}

/**
 * Reports whether another service waits for this service to complete. If so, this service runs as a
 * job, even if the Compose file sets no mode.
 */
export function isAwaitedToComplete(
  { services, whole }: Pick<ComposeFile, 'services' | 'whole'>,
  key: string,
): boolean {
  return awaitedToComplete(whole?.services ?? services).has(key)
}

const awaitedToComplete = memoized((services: ComposeFile['services']): ReadonlySet<string> => {
  const all = Object.values(services).flatMap((each) => Object.entries(entriesOf(each.depends_on)))
  const awaited = all.filter(([, { condition = '' }]) => conditions[condition] === 'completed')
  return new Set(awaited.map(([key]) => key))
})
