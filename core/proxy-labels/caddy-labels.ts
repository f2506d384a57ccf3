// Converts one service's `caddy*` labels into the Caddyfile blocks that caddy-docker-proxy would
// generate.
//
//   caddy: a.example                         a.example {
//   caddy.handle_path: /x/*                    handle_path /x/* {
//   caddy.handle_path.0_reverse_proxy: ...       reverse_proxy ...
//
// A dot nests blocks, a prefix `N_` sets the order, a suffix `_N` only distinguishes equal names,
// and `\.` is a literal dot. See "Labels to Caddyfile conversion" at
// github.com/lucaslorentz/caddy-docker-proxy.

import type { CodedError } from '../base/error.ts'
import type { Labels } from '../object/meta.ts'
import { readPrefix, refusal, shown } from './claim.ts'

export interface Block {
  readonly name: string
  /** The block's arguments. A template such as "{{upstreams 80}}" counts as one word. */
  readonly words: readonly string[]
  /** The nested blocks, in Caddyfile order. */
  readonly blocks: readonly Block[]
}

interface MutableBlock {
  words: readonly string[]
  readonly children: Map<string, MutableBlock>
}

/**
 * The maximum nesting depth of Caddyfile blocks. No supported directive is nested this deeply. If a
 * label key has more levels, the remaining levels are treated as one unknown name.
 */
const depthMax = 8

export function isCaddyLabel(label: string): boolean {
  return /^caddy(_\d+)?(\.|$)/.test(label)
}

/**
 * Returns the top-level Caddyfile blocks. The arguments (`words`) of each block are either the
 * addresses of a site or the name of a snippet.
 */
export function caddyBlocks(labels: Labels): readonly Block[] {
  const root: MutableBlock = { words: [], children: new Map() }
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

function blocksOf({ children }: MutableBlock): readonly Block[] {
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

/**
 * Splits a directive's arguments into the path prefix of its optional matcher and the remaining
 * words.
 */
export function takeMatcher({ name, words }: Block): { prefix: string; words: readonly string[] } {
  const [matcher = ''] = words
  if (!/^([/@]|\*$)/.test(matcher)) return { prefix: '/', words }
  // Only ASCII paths are supported, because case-insensitive matching is not implemented for
  // non-ASCII characters.
  if (!/^(\/[\w./~@:+-]*)?\*$/.test(matcher)) {
    throw refusal(
      `${name} has the matcher ${shown(matcher)}, but only matchers like /path/* are supported`,
    )
  }
  return { prefix: readPrefix(matcher.slice(0, -1) || '/').toLowerCase(), words: words.slice(1) }
}

export function allowOnly({ name, blocks }: Block, known: RegExp): void {
  const other = blocks.find((block) => !known.test(block.name))
  if (other !== undefined) throw unsupportedDirective({ name: `${name}.${other.name}` })
}

export function unsupportedDirective({ name }: Pick<Block, 'name'>): CodedError {
  return refusal(`it has ${shown(name)}, which is not supported`)
}
