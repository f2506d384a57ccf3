// YAML as docker reads it, into plain data that knows its lines. The one file that has the parser.
//
// The parser gives nodes; what they mean is decided here: scalars keep their digits (core's numeral.ts),
// an anchor is read once and shared by all its aliases, `<<` takes the keys of others. Of Compose's tags !reset and
// !override the places are noted (core's reset.ts).

import {
  type Document,
  isAlias,
  isMap,
  isScalar,
  isSeq,
  LineCounter,
  type Node,
  parseAllDocuments,
  type Scalar,
  stringify,
  type YAMLMap,
} from 'yaml'
import { CodedError } from '../../../core/base/error.ts'
import { Numeral, readPlain } from '../../../core/compose/numeral.ts'
import type { DocumentPath } from '../../../core/compose/place.ts'
import { isMapping } from '../../../core/compose/reader.ts'
import { depthMax, explainSyntax, tooDeep } from './yaml-errors.ts'

/** A text as it was read: its data, and where each part of it stands. */
export interface YamlText {
  readonly data: unknown
  /** The line of the deepest part of a place that exists. */
  readonly lineOf: (place: DocumentPath) => number | undefined
  /** The keys whose values have !reset, which the data lacks, or !override. */
  readonly resets: readonly DocumentPath[]
  readonly warnings: readonly { readonly line: number; readonly message: string }[]
}

/** Values of a document with all aliases written out, more than 4 MB have without them. */
const valuesMax = 2_000_000

/** Reads the one document of a text. Throws invalid-argument with `detail.line`. */
export function parseYaml(text: string): YamlText {
  const lines = new LineCounter()
  const lineAt = (offset: number): number => lines.linePos(offset).line
  const documents = parseAllDocuments(text, {
    lineCounter: lines,
    prettyErrors: false,
    logLevel: 'silent',
    // Texts only, also in a file that says %YAML 1.1, where "n" would be a switch.
    schema: 'failsafe',
    resolveKnownTags: false,
    uniqueKeys: false,
  })
  const all = 'empty' in documents ? [] : documents
  const [first] = all.flatMap(({ errors }) => errors)
  if (first !== undefined) {
    const [offset] = first.pos
    throw invalidAt(lineAt(offset), explainSyntax(first, { text, line: lineAt(offset) }))
  }
  const [document, second] = all.filter(isFull)
  if (second !== undefined) {
    const line = lineAt(second.contents?.range?.[0] ?? 0)
    const remedy = 'make it a file of its own, and name both with --compose-file'
    throw invalidAt(line, `a second document begins here, behind "---": ${remedy}`)
  }
  const reader = new NodeReader(lineAt)
  const data = document === undefined ? null : reader.read(document.contents, 0)
  const resets = reader.resetsIn(data)
  return { data, resets, lineOf: (place) => reader.lineOf(data, place), warnings: reader.warnings }
}

function isFull({ contents }: Document): boolean {
  return contents !== null && !(isScalar(contents) && contents.source === '')
}

function invalidAt(line: number, message: string): CodedError {
  return new CodedError('invalid-argument', message, { detail: { line } })
}

type Key = string | number

/** What an anchor stands for, once it is read; `size` counts the values in it. */
interface Anchored {
  readonly value: unknown
  readonly size: number
  readonly tag: string | undefined
}

const resetTags: ReadonlySet<string | undefined> = new Set(['!reset', '!override'])

/** Turns the nodes of one document into data. */
class NodeReader {
  readonly warnings: { readonly line: number; readonly message: string }[] = []
  readonly #lineAt: (offset: number) => number
  /** By name; undefined while its own node is being read. */
  readonly #anchors = new Map<string, Anchored | undefined>()
  /** Where the keys and items of each mapping and list begin. */
  readonly #offsets = new WeakMap<object, ReadonlyMap<Key, number>>()
  /** The keys of each mapping that have !reset or !override. */
  readonly #resets = new WeakMap<object, ReadonlySet<string>>()
  #size = 0

  constructor(lineAt: (offset: number) => number) {
    this.#lineAt = lineAt
  }

  read(node: unknown, depth: number): unknown {
    if (node === null || node === undefined) return null
    const here = node as Node
    if (depth > depthMax) throw this.#wrong(here, tooDeep)
    if (isAlias(here)) return this.#resolve(here, here.source)
    const anchor = 'anchor' in here && typeof here.anchor === 'string' ? here.anchor : undefined
    if (anchor !== undefined) this.#anchors.set(anchor, undefined)
    const before = this.#size
    this.#count(here, 1)
    const value = this.#value(here, depth)
    const size = this.#size - before
    if (anchor !== undefined) this.#anchors.set(anchor, { value, size, tag: here.tag })
    return value
  }

  lineOf(data: unknown, place: DocumentPath): number | undefined {
    let value = data
    let offset: number | undefined
    for (const key of place) {
      if (typeof value !== 'object' || value === null) break
      offset = this.#offsets.get(value)?.get(key) ?? offset
      value = Object.hasOwn(value, key) ? (value as Readonly<Record<Key, unknown>>)[key] : undefined
    }
    return offset === undefined ? undefined : this.#lineAt(offset)
  }

  /** Lists are not looked into: an item has no place in an earlier file. */
  resetsIn(value: unknown): readonly DocumentPath[] {
    if (!isMapping(value)) return []
    const own = this.#resets.get(value) ?? new Set()
    const deeper = Object.entries(value).flatMap(([key, item]) =>
      own.has(key) ? [] : this.resetsIn(item).map((place) => [key, ...place]),
    )
    return [...[...own].map((key) => [key]), ...deeper]
  }

  /** An alias has the tag of its anchor. */
  #tagOf(node: unknown): string | undefined {
    return isAlias(node) ? this.#anchors.get(node.source)?.tag : (node as Node | null)?.tag
  }

  #value(node: Node, depth: number): unknown {
    if (isScalar(node)) return this.#scalar(node)
    this.#checkTag(node)
    if (isMap(node)) return this.#mapping(node, depth)
    if (!isSeq(node)) throw this.#wrong(node, 'there is no value here')
    const items: unknown[] = []
    const offsets = new Map<Key, number>()
    for (const item of node.items) {
      const value = this.read(item, depth + 1)
      if (this.#tagOf(item) === '!reset') continue
      offsets.set(items.length, offsetOf(item) ?? 0)
      items.push(value)
    }
    this.#offsets.set(items, offsets)
    return items
  }

  #scalar(node: Scalar): unknown {
    const text = String(node.value)
    const tag = node.tag?.replace('tag:yaml.org,2002:', '!!')
    if (tag === undefined || resetTags.has(tag)) {
      return node.type === 'PLAIN' ? readPlain(text) : text
    }
    if (['!!int', '!!float', '!!bool', '!!null'].includes(tag)) return readPlain(text)
    this.#checkTag(node)
    return text
  }

  /** Docker passes over tags that it does not know. Mostly somebody forgot the quotes of `!text`. */
  #checkTag(node: Node): void {
    const { tag = '!' } = node as { readonly tag?: string }
    const name = tag.replace('tag:yaml.org,2002:', '!!')
    if (name === '!!binary')
      throw this.#wrong(node, '!!binary is not supported: write the text itself')
    if (name === '!' || name.startsWith('!!') || resetTags.has(name)) return
    const message = `the tag ${name} is ignored; if it is text, put the whole value in quotes`
    this.warnings.push({ line: this.#lineAt(offsetOf(node) ?? 0), message })
  }

  #mapping(node: YAMLMap, depth: number): unknown {
    const values = new Map<string, unknown>()
    const offsets = new Map<Key, number>()
    const merged = new Set<string>()
    const resets = new Set<string>()
    for (const { key, value } of node.items) {
      const name = this.#key(key ?? node, depth)
      const offset = offsetOf(key) ?? 0
      if (name === '<<' && isScalar(key) && key.type === 'PLAIN') {
        for (const source of this.#sources(value, depth)) {
          for (const each of this.#resets.get(source) ?? []) resets.add(each)
          for (const [each, item] of Object.entries(source)) {
            if (values.has(each)) continue
            values.set(each, item)
            merged.add(each)
            offsets.set(each, this.#offsets.get(source)?.get(each) ?? offset)
          }
        }
        continue
      }
      if (values.has(name) && !merged.delete(name)) {
        const line = this.#lineAt(offsets.get(name) ?? 0)
        throw this.#wrong(key, `${name} stands here a second time, the first is in line ${line}`)
      }
      const read = this.read(value, depth + 1)
      const tag = this.#tagOf(value)
      if (resetTags.has(tag)) resets.add(name)
      values.set(name, tag === '!reset' ? undefined : read)
      offsets.set(name, offset)
    }
    const result = Object.fromEntries([...values].filter(([, item]) => item !== undefined))
    this.#resets.set(result, resets)
    this.#offsets.set(result, offsets)
    return result
  }

  /** Keys are texts as they are written; they may have an anchor, or be an alias. */
  #key(node: unknown, depth: number): string {
    if (isScalar(node) && node.anchor === undefined) return String(node.value)
    const value = isScalar(node) || isAlias(node) ? this.read(node, depth + 1) : undefined
    if (typeof value === 'string' || value instanceof Numeral) return String(value)
    throw this.#wrong(node, complexKey)
  }

  /** The mappings whose keys `<<` takes. */
  #sources(node: unknown, depth: number): readonly object[] {
    const value = this.read(node, depth + 1)
    const sources: readonly unknown[] = Array.isArray(value) ? value : [value]
    return sources.map((source) => {
      if (typeof source === 'object' && source !== null && !(source instanceof Numeral)) {
        return source
      }
      throw this.#wrong(node as Node, '<< takes a mapping, or a list of them')
    })
  }

  #resolve(node: Node, name: string): unknown {
    const anchored = this.#anchors.get(name)
    if (anchored === undefined) {
      const why = this.#anchors.has(name) ? 'is part of its own anchor' : 'has no anchor before it'
      const remedy = `if it is text, put the value in quotes; else write &${name} where it begins`
      throw this.#wrong(node, `*${name} ${why}: ${remedy}`)
    }
    this.#count(node, anchored.size)
    return anchored.value
  }

  #count(node: Node, size: number): void {
    this.#size += size
    if (this.#size <= valuesMax) return
    throw this.#wrong(node, `with its aliases the file has more than ${valuesMax} values`)
  }

  #wrong(node: unknown, message: string): CodedError {
    return invalidAt(this.#lineAt(offsetOf(node) ?? 0), message)
  }
}

const complexKey =
  'a mapping or list cannot be a key: put a value that begins with { or [ in quotes'

function offsetOf(node: unknown): number | undefined {
  return (node as Node | null)?.range?.[0]
}

/** Data as docker prints it: quotes wherever an older reader might see a number or a switch. */
export function formatYaml(value: unknown): string {
  return stringify(value, {
    version: '1.1',
    lineWidth: 0,
    aliasDuplicateObjects: false,
    nullStr: 'null',
    customTags: (tags) => [numeralTag, ...tags],
  })
}

const numeralTag = {
  identify: (value: unknown) => value instanceof Numeral,
  tag: 'tag:yaml.org,2002:int',
  default: true,
  resolve: readPlain,
  stringify: ({ value }: Scalar) => String(value),
} as const
