// Helpers for large maps in which few entries change. They let callers do work only for the changed
// entries.

import { equal } from './equal.ts'

/**
 * Returns the keys that were added, removed, or mapped to a different object (compared by
 * identity).
 */
export function changedKeys<Key, Value>(
  before: ReadonlyMap<Key, Value>,
  after: ReadonlyMap<Key, Value>,
): readonly Key[] {
  if (before === after) return []
  const changed: Key[] = []
  let added = 0
  after.forEach((value, key) => {
    const was = before.get(key)
    if (was === undefined) added++
    if (was !== value) changed.push(key)
  })
  if (before.size + added === after.size) return changed
  for (const key of before.keys()) if (!after.has(key)) changed.push(key)
  return changed
}

/**
 * Memoizes a function whose only argument is an immutable object. A result is cached until its
 * argument is garbage-collected.
 */
export function memoized<Of extends object, Result extends object | boolean>(
  make: (of: Of) => Result,
): (of: Of) => Result {
  const known = new WeakMap<Of, Result>()
  return (of) => {
    const had = known.get(of)
    if (had !== undefined) return had
    const result = make(of)
    known.set(of, result)
    return result
  }
}

/** Returns the items of an immutable list as a set, for a list that is searched many times. */
export const setOf = memoized((items: readonly string[]): ReadonlySet<string> => new Set(items))

/** Works like `Map.groupBy`, for items that have any number of keys. */
export function indexBy<Item, Key>(
  items: Iterable<Item>,
  keysOf: (item: Item) => Iterable<Key>,
): ReadonlyMap<Key, readonly Item[]> {
  const index = new Map<Key, Item[]>()
  for (const item of items) {
    for (const key of keysOf(item)) {
      const group = index.get(key)
      if (group === undefined) index.set(key, [item])
      else if (group.at(-1) !== item) group.push(item)
    }
  }
  return index
}

/**
 * A multimap. Each key maps to a group of members in insertion order, and each member has a value.
 */
export class Groups<Key, Member, Value> {
  readonly #groups = new Map<Key, Map<Member, Value>>()

  get(key: Key): readonly Value[] {
    return [...(this.#groups.get(key)?.values() ?? [])]
  }

  /** Sets the member's value, or removes the member if the value is undefined. */
  set(key: Key, member: Member, value: Value | undefined): void {
    const group = this.#groups.get(key) ?? new Map<Member, Value>()
    if (value === undefined) group.delete(member)
    else group.set(member, value)
    if (group.size === 0) this.#groups.delete(key)
    else this.#groups.set(key, group)
  }
}

/** Rows of plain data, sorted by key. Setting a row to an equal value keeps the existing object. */
export class SortedRows<Key extends string | number, Row> {
  readonly #keys: Key[] = []
  readonly #rows: Row[] = []
  #list: readonly Row[] | undefined = []

  /** Returns the rows. The same array is returned until a row changes. */
  get list(): readonly Row[] {
    this.#list ??= this.#rows.slice()
    return this.#list
  }

  /** Sets the row, or removes it if `row` is undefined. */
  set(key: Key, row: Row | undefined): void {
    const at = this.#placeOf(key)
    const count = this.#keys[at] === key ? 1 : 0
    if (equal(row, count === 1 ? this.#rows[at] : undefined)) return
    this.#keys.splice(at, count, ...(row === undefined ? [] : [key]))
    this.#rows.splice(at, count, ...(row === undefined ? [] : [row]))
    this.#list = undefined
  }

  /** Returns the index of the key, or the index at which the key would be inserted. */
  #placeOf(key: Key): number {
    let [from, to] = [0, this.#keys.length]
    while (from < to) {
      const middle = (from + to) >>> 1
      if ((this.#keys[middle] ?? key) < key) from = middle + 1
      else to = middle
    }
    return from
  }
}
