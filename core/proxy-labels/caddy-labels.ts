// The labels `caddy*` of one service, as the blocks of the Caddyfile that caddy-docker-proxy makes of them.
//
//   caddy: a.example                         a.example {
//   caddy.handle_path: /x/*                    handle_path /x/* {
//   caddy.handle_path.0_reverse_proxy: ...       reverse_proxy ...
//
// A dot nests, `N_` before a name orders, `_N` behind it only keeps equal names apart; `\.` is a dot in a name.
// Source: github.com/lucaslorentz/caddy-docker-proxy, "Labels to Caddyfile conversion".

import type { Labels } from '../object/meta.ts'

export interface Block {
  readonly name: string
  /** A template stays one word: "{{upstreams 80}}". */
  readonly words: readonly string[]
  /** In the Caddyfile's order. */
  readonly blocks: readonly Block[]
}

interface Growing {
  words: readonly string[]
  readonly children: Map<string, Growing>
}

/** Nothing that we carry out lies so deep: the rest of a key is one name, which nobody knows. */
const depthMax = 8

export function isCaddyLabel(label: string): boolean {
  return /^caddy(_\d+)?(\.|$)/.test(label)
}

/** The outermost blocks: sites and snippets, whose words are their addresses or their name. */
export function caddyBlocks(labels: Labels): readonly Block[] {
  const root: Growing = { words: [], children: new Map() }
  for (const [label, value] of Object.entries(labels)) {
    if (!isCaddyLabel(label)) continue
    const parts = label.split(/(?<!\\)\./)
    if (parts.length > depthMax) parts.push(parts.splice(depthMax).join('.'))
    let place = root
    for (const part of parts) {
      const child = place.children.get(part) ?? { words: [], children: new Map() }
      place.children.set(part, child)
      place = child
    }
    place.words = splitArguments(value)
  }
  return blocksOf(root)
}

function blocksOf({ children }: Growing): readonly Block[] {
  const all = [...children].map(([part, child]) => {
    const [, order = Number.MAX_SAFE_INTEGER, name = part] =
      /^(?:(\d+)_)?(.+?)(?:_\d+)?$/.exec(part) ?? []
    const block = { name: name.replaceAll('\\.', '.'), words: child.words, blocks: blocksOf(child) }
    return { part, order: Number(order), block }
  })
  return all
    .sort((a, b) => a.order - b.order || (a.part < b.part ? -1 : 1))
    .map(({ block }) => block)
}

function splitArguments(value: string): readonly string[] {
  const words =
    value.replaceAll('{{""}}', '').match(/"[^"]*"|`[^`]*`|(?:\{\{[^{}]*\}\}|\S)+/g) ?? []
  return words.map((word) => word.replace(/^(["`])(.*)\1$/s, '$2'))
}
