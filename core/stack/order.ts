// Orders the deployed services of a stack by their dependencies, for starting and stopping them.

import { indexBy } from '../base/maps.ts'
import { knownDependencies, restartCausesOf } from '../object/dependency.ts'
import { networkOwnerOf } from '../object/host-access.ts'
import type { Annotations } from '../object/meta.ts'

interface Member {
  readonly spec: Annotations
}

/**
 * Groups the services so that each one comes after the groups of its dependencies. Services that
 * wait for each other share the last group.
 */
export function startGroups<T extends Member>(services: readonly T[]): readonly (readonly T[])[] {
  const names = new Set(services.map(({ spec }) => spec.name))
  const edges = services.flatMap((service) =>
    requiredNames(service).flatMap((name) => (names.has(name) ? { service, name } : [])),
  )
  const dependents = Map.groupBy(edges, ({ name }) => name)
  const open = new Map(services.map((service) => [service, 0]))
  for (const { service } of edges) open.set(service, (open.get(service) ?? 0) + 1)
  const groups: T[][] = []
  for (let group = services.filter((each) => open.get(each) === 0); group.length > 0; ) {
    groups.push(group)
    for (const service of group) open.delete(service)
    group = group
      .flatMap(({ spec }) => dependents.get(spec.name) ?? [])
      .flatMap(({ service }) => {
        open.set(service, (open.get(service) ?? 0) - 1)
        return open.get(service) === 0 ? [service] : []
      })
  }
  return [...groups, ...(open.size > 0 ? [[...open.keys()]] : [])].map((group) =>
    group.toSorted((a, b) => (a.spec.name < b.spec.name ? -1 : 1)),
  )
}

/** Returns the chosen services together with their direct and indirect dependencies. */
export function withDependencies<T extends Member>(
  chosen: readonly T[],
  all: readonly T[],
): readonly T[] {
  const byName = new Map(all.map((each) => [each.spec.name, each]))
  const found = new Set(chosen)
  for (const service of found)
    for (const other of requiredNames(service).flatMap((name) => byName.get(name) ?? []))
      found.add(other)
  return [...found]
}

/** Returns the chosen services together with those that restart after them, directly or indirectly. */
export function withRestartedDependents<T extends Member>(
  chosen: readonly T[],
  all: readonly T[],
): readonly T[] {
  const dependents = indexBy(all, ({ spec }) => restartCausesOf(spec.labels))
  const found = new Set(chosen)
  for (const { spec } of found)
    for (const other of dependents.get(spec.name) ?? []) found.add(other)
  return [...found]
}

function requiredNames({ spec: { labels } }: Member): readonly string[] {
  const owner = networkOwnerOf(labels)
  return [...knownDependencies(labels).map(({ service }) => service), ...(owner ? [owner] : [])]
}
