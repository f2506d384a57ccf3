// Keeps a list short if its length grows with the cluster. A long list shows its most important entries,
// a search field and a button for more.

import { note } from './parts.ts'
import { fewNodesMax } from './protocol.ts'
import { type Content, h } from './tree.ts'
import type { View } from './view.ts'

const firstCountMax = 8
const moreCountMax = 50

export interface ShortList<Item> {
  /** A plural such as "nodes", which must be unique within a screen. */
  readonly noun: string
  readonly items: readonly Item[]
  /** Returns the text in which the search looks for each of its words. */
  readonly textOf: (item: Item) => string
  /** A long list starts with the lowest rank. */
  readonly rankOf?: (item: Item) => number
  /** Lowers the number of entries that a long list shows at first. */
  readonly firstCount?: number
}

export function shortList<Item>(
  { local, set }: Pick<View, 'local' | 'set'>,
  { noun, items, textOf, rankOf = () => 0, firstCount = firstCountMax }: ShortList<Item>,
  render: (shown: readonly Item[]) => Content,
): Content {
  const { search = '', moreCount = 0 } = local.lists?.[noun] ?? {}
  if (items.length <= fewNodesMax && search === '') return render(items)
  const words = search.toLowerCase().split(/\s+/)
  const found = items
    .filter((item) =>
      words.every((word) => word === '' || textOf(item).toLowerCase().includes(word)),
    )
    .sort((a, b) => rankOf(a) - rankOf(b))
  const count = moreCount + Math.min(firstCountMax, search === '' ? firstCount : Infinity)
  const oninput = ({ target }: { readonly target: HTMLInputElement }): void =>
    set({ lists: { ...local.lists, [noun]: { search: target.value, moreCount: 0 } } })
  const onclick = (): void =>
    set({ lists: { ...local.lists, [noun]: { search, moreCount: moreCount + moreCountMax } } })
  const label = `Search ${noun}`
  return [
    h(
      'div',
      { key: 'search', class: 'tools' },
      h('input', {
        type: 'search',
        value: search,
        placeholder: label,
        'aria-label': label,
        oninput,
      }),
    ),
    found.length === 0 ? note(`No ${noun} match the search.`) : render(found.slice(0, count)),
    found.length > count &&
      h(
        'div',
        { key: 'more', class: 'actions' },
        h('button', { onclick }, count === 0 ? `Show ${noun}` : `Show more ${noun}`),
        count > 0 && h('span', { class: 'dim' }, `${count} of ${found.length}`),
      ),
  ]
}
