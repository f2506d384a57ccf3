// Searches the services' dependencies (label skep.depends-on) for a cycle.

import { type Dependency, knownDependencies } from '../object/dependency.ts'
import type { View } from '../store/view.ts'

/**
 * Returns a dependency cycle that starts and finishes with the named service, or undefined if the
 * dependencies do not form one.
 */
export function findCycle(
  view: Pick<View, 'named'>,
  name: string,
  dependencies: readonly Dependency[],
): readonly string[] | undefined {
  // The search is iterative, because a chain of dependencies may have thousands of services.
  const namedBy = new Map<string, string>()
  const found = [{ by: name, dependencies }]
  for (const each of found) {
    for (const { service } of each.dependencies) {
      if (service === name) return [...trailTo(each.by, name, namedBy), name]
      if (namedBy.has(service)) continue
      namedBy.set(service, each.by)
      const labels = view.named('service', service)?.spec.labels ?? {}
      found.push({ by: service, dependencies: knownDependencies(labels) })
    }
  }
  return undefined
}

function trailTo(
  last: string,
  first: string,
  namedBy: ReadonlyMap<string, string>,
): readonly string[] {
  const trail = [last]
  for (let at = last; at !== first; ) {
    at = namedBy.get(at) ?? first
    trail.push(at)
  }
  return trail.reverse()
}
