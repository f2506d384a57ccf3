// Maps of many things of which few change: what finds the few, so that work is done for them alone.

import { equal } from './equal.ts'

/** Keys that one of the two lacks, or whose values are not the very same object. */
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

/** The function with its result kept for as long as the object that it was made of, which must never change. */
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

/** A multimap: under each key members with their values, in the order in which they came. */
export class Groups<Key, Member, Value> {
  readonly #groups = new Map<Key, Map<Member, Value>>()

  get(key: Key): readonly Value[] {
    return [...(this.#groups.get(key)?.values() ?? [])]
  }

  /** Undefined takes the member away. */
  set(key: Key, member: Member, value: Value | undefined): void {
    const group = this.#groups.get(key) ?? new Map<Member, Value>()
    if (value === undefined) group.delete(member)
    else group.set(member, value)
    if (group.size === 0) this.#groups.delete(key)
    else this.#groups.set(key, group)
  }
}

/** Rows of plain data in the order of their keys. One that says what it said stays the same object. */
export class SortedRows<Key extends string | number, Row> {
  readonly #keys: Key[] = []
  readonly #rows: Row[] = []
  #list: readonly Row[] | undefined = []

  /** The same list for as long as no row has changed. */
  get list(): readonly Row[] {
    this.#list ??= this.#rows.slice()
    return this.#list
  }

  /** Undefined takes the row away. */
  set(key: Key, row: Row | undefined): void {
    const at = this.#placeOf(key)
    const count = this.#keys[at] === key ? 1 : 0
    if (equal(row, count === 1 ? this.#rows[at] : undefined)) return
    this.#keys.splice(at, count, ...(row === undefined ? [] : [key]))
    this.#rows.splice(at, count, ...(row === undefined ? [] : [row]))
    this.#list = undefined
  }

  /** Where it stands, or would. */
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
