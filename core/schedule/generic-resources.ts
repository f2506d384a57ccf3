// Keeps track of generic resources, which are the resources of a node other than CPUs and memory. A
// generic resource is either counted (ssd=3) or named (gpu=GPU-a). A task reserves either a number
// of units or one named unit. The task is told which units it has received.

import type { GenericResource } from '../object/node.ts'

/** Returns the resources that remain after subtracting `given`. */
export function subtractResources(
  has: readonly GenericResource[],
  given: readonly GenericResource[],
): readonly GenericResource[] {
  return has.flatMap((resource): readonly GenericResource[] => {
    const same = given.filter(({ type, kind }) => type === resource.type && kind === resource.kind)
    if (resource.type === 'named') {
      return same.some(({ value }) => value === resource.value) ? [] : [resource]
    }
    const value = same.reduce((left, one) => left - Number(one.value), resource.value)
    return value > 0 ? [{ ...resource, value }] : []
  })
}

/**
 * Selects free resources that satisfy a task's reservations. Returns undefined if there are not
 * enough.
 */
export function claim(
  free: readonly GenericResource[],
  reserved: readonly GenericResource[],
): readonly GenericResource[] | undefined {
  const claimed: GenericResource[] = []
  for (const { type, kind, value } of reserved) {
    if (type === 'named') {
      const one = free.find((resource) => resource.kind === kind && resource.value === value)
      if (one === undefined) return undefined
      claimed.push(one)
      continue
    }
    const found = free.filter((resource) => resource.kind === kind)
    const [first] = found
    if (first?.type === 'discrete') {
      if (first.value < value) return undefined
      claimed.push({ ...first, value })
    } else {
      if (found.length < value) return undefined
      claimed.push(...found.slice(0, value))
    }
  }
  return claimed
}

/** Formats resources as, for example, "2 gpu and 1 ssd". */
export function formatAmounts(resources: readonly GenericResource[]): string {
  const amounts = new Map<string, number>()
  for (const { type, kind, value } of resources) {
    amounts.set(kind, (amounts.get(kind) ?? 0) + (type === 'named' ? 1 : value))
  }
  return [...amounts].map(([kind, amount]) => `${amount} ${kind}`).join(' and ')
}
