// A bounded table that is shared fairly between owners. When the table is full, the owner with the
// most items loses its oldest item, so one owner cannot crowd out the others.
//
//   group --+-- owner --+-- item, item, ...      the oldest first
//           +-- owner --+-- item
//
// One party may control many owner names, as a host with an IPv6 subnet controls many addresses.
// Owners therefore belong to groups, and eviction picks the largest owner within the largest group.

import { assert } from './assert.ts'

interface Group {
  readonly name: string
  count: number
}

interface Owner<Item> {
  readonly name: string
  readonly group: Group
  readonly items: Set<Item>
}

/** A table of at most `max` items. An item must not be added twice. */
export class FairShare<Item> {
  readonly #max: number
  readonly #owners = new Map<string, Owner<Item>>()
  readonly #groups = new Map<string, Group>()
  #size = 0

  constructor(max: number) {
    assert(max > 0, 'the capacity of a table is positive')
    this.#max = max
  }

  get size(): number {
    return this.#size
  }

  all(): readonly Item[] {
    return [...this.#owners.values()].flatMap(({ items }) => [...items])
  }

  /** Returns the number of items that belong to the owner. */
  countOf(owner: string): number {
    return this.#owners.get(owner)?.items.size ?? 0
  }

  /** Adds an item. If the table was full, returns the item that was evicted. */
  add(owner: string, item: Item, group = owner): Item | undefined {
    const row = this.#owners.get(owner) ?? this.#enlist(owner, group)
    assert(!row.items.has(item), 'an item is in the table once')
    row.items.add(item)
    row.group.count++
    // The new item is counted before an item is chosen for eviction. The evicted item may therefore
    // have the same owner as the new item.
    return ++this.#size > this.#max ? this.#removeOldest() : undefined
  }

  /** Removes an item. Returns false if the item is not in the table. */
  delete(owner: string, item: Item): boolean {
    const row = this.#owners.get(owner)
    if (row?.items.delete(item) !== true) return false
    if (row.items.size === 0) this.#owners.delete(owner)
    if (--row.group.count === 0) this.#groups.delete(row.group.name)
    this.#size--
    return true
  }

  #enlist(name: string, groupName: string): Owner<Item> {
    const group = this.#groups.get(groupName) ?? { name: groupName, count: 0 }
    const owner = { name, group, items: new Set<Item>() }
    this.#groups.set(groupName, group)
    this.#owners.set(name, owner)
    return owner
  }

  #removeOldest(): Item | undefined {
    let largest: Owner<Item> | undefined
    for (const owner of this.#owners.values()) {
      if (largest === undefined || isLarger(owner, largest)) largest = owner
    }
    for (const oldest of largest?.items ?? []) {
      this.delete(largest?.name ?? '', oldest)
      return oldest
    }
    return undefined
  }
}

function isLarger(one: Owner<unknown>, other: Owner<unknown>): boolean {
  const more = one.group.count - other.group.count
  return more === 0 ? one.items.size > other.items.size : more > 0
}
