// Parses YAML into plain data in the same way as Docker, and remembers the line of each value. This
// is the only file that imports the YAML parser.
//
// The parser produces a syntax tree, and this file interprets it. Numbers keep the digits with
// which they were written (see core/compose/numeral.ts). An anchor is read once and shared by all
// its aliases. The key `<<` merges other mappings. The paths of Compose's !reset and !override tags
// are recorded for core/compose/reset.ts.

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

/** A parsed YAML document, with the line numbers of its values. */
export interface YamlText {
  readonly data: unknown
  /**
   * Returns the line number of the value at a path in the document. If that value does not exist,
   * returns the line number of its nearest existing ancestor.
   */
  readonly lineOf: (place: DocumentPath) => number | undefined
  /**
   * The paths tagged with !reset or !override. Values tagged with !reset are omitted from `data`.
   */
  readonly resets: readonly DocumentPath[]
  readonly warnings: readonly { readonly line: number; readonly message: string }[]
}

/**
 * The maximum number of values after aliases are expanded. A 4 MB file without aliases stays below
 * this limit.
 */
const valuesMax = 2_000_000

/**
 * Parses a text that contains a single YAML document. Throws `invalid-argument` with `detail.line`.
 */
export function parseYaml(text: string): YamlText {
  const lines = new LineCounter()
  const lineAt = (offset: number): number => lines.linePos(offset).line
  const documents = parseAllDocuments(text, {
    lineCounter: lines,
    prettyErrors: false,
    logLevel: 'silent',
    // Parse every scalar as a string, even in a %YAML 1.1 file, where "n" would otherwise be a
    // boolean.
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
    const remedy = 'move it to a separate file, and pass both files with --compose-file'
    throw invalidAt(line, `a second YAML document starts here, after "---": ${remedy}`)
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

/** The parsed value of an anchor. `size` is the number of values that it contains. */
interface Anchored {
  readonly value: unknown
  readonly size: number
  readonly tag: string | undefined
}

const resetTags: ReadonlySet<string | undefined> = new Set(['!reset', '!override'])

/** Converts the nodes of one YAML document to plain data. */
class NodeReader {
  readonly warnings: { readonly line: number; readonly message: string }[] = []
  readonly #lineAt: (offset: number) => number
  /** The anchors by name. An entry is undefined while the anchor's own node is still being read. */
  readonly #anchors = new Map<string, Anchored | undefined>()
  /** The source offsets of the keys of each mapping and the items of each list. */
  readonly #offsets = new WeakMap<object, ReadonlyMap<Key, number>>()
  /** For each mapping, the keys that are tagged with !reset or !override. */
  readonly #resets = new WeakMap<object, ReadonlySet<string>>()
  #size = 0

  constructor(lineAt: (offset: number) => number) {
    this.#lineAt = lineAt
  }

  read(node: unknown, depth: number): unknown {
    if (node === null || node === undefined) return null
    const here = node as Node
    if (depth > depthMax) throw this.#error(here, tooDeep)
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

  /**
   * Returns the paths tagged with !reset or !override. Lists are not searched. These tags replace
   * the value at the same path in an earlier Compose file, and list items cannot be matched between
   * files.
   */
  resetsIn(value: unknown): readonly DocumentPath[] {
    if (!isMapping(value)) return []
    const own = this.#resets.get(value) ?? new Set()
    const deeper = Object.entries(value).flatMap(([key, item]) =>
      own.has(key) ? [] : this.resetsIn(item).map((place) => [key, ...place]),
    )
    return [...[...own].map((key) => [key]), ...deeper]
  }

  /** Returns the tag of a node. An alias has the tag of its anchor. */
  #tagOf(node: unknown): string | undefined {
    return isAlias(node) ? this.#anchors.get(node.source)?.tag : (node as Node | null)?.tag
  }

  #value(node: Node, depth: number): unknown {
    if (isScalar(node)) return this.#scalar(node)
    this.#checkTag(node)
    if (isMap(node)) return this.#mapping(node, depth)
    if (!isSeq(node)) throw this.#error(node, 'a value is missing here')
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

  /**
   * Warns about an unknown tag, which Docker ignores. The usual cause is an unquoted value that
   * starts with "!".
   */
  #checkTag(node: Node): void {
    const { tag = '!' } = node as { readonly tag?: string }
    const name = tag.replace('tag:yaml.org,2002:', '!!')
    if (name === '!!binary')
      throw this.#error(node, '!!binary is not supported: write the text itself')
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
        throw this.#error(key, `duplicate key ${name}: it is already defined on line ${line}`)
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

  /** Returns a mapping key as a string. A key may have an anchor or be an alias. */
  #key(node: unknown, depth: number): string {
    if (isScalar(node) && node.anchor === undefined) return String(node.value)
    const value = isScalar(node) || isAlias(node) ? this.read(node, depth + 1) : undefined
    if (typeof value === 'string' || value instanceof Numeral) return String(value)
    throw this.#error(node, complexKey)
  }

  /** Returns the mappings that a `<<` key merges. */
  #sources(node: unknown, depth: number): readonly object[] {
    const value = this.read(node, depth + 1)
    const sources: readonly unknown[] = Array.isArray(value) ? value : [value]
    return sources.map((source) => {
      if (typeof source === 'object' && source !== null && !(source instanceof Numeral)) {
        return source
      }
      throw this.#error(node as Node, 'the value of << must be a mapping or a list of mappings')
    })
  }

  #resolve(node: Node, name: string): unknown {
    const anchored = this.#anchors.get(name)
    if (anchored === undefined) {
      const why = this.#anchors.has(name)
        ? 'refers to an anchor that contains it'
        : 'refers to an undefined anchor'
      const remedy = `put the value in quotes if it is text, or define &${name} earlier in the file`
      throw this.#error(node, `*${name} ${why}: ${remedy}`)
    }
    this.#count(node, anchored.size)
    return anchored.value
  }

  #count(node: Node, size: number): void {
    this.#size += size
    if (this.#size <= valuesMax) return
    throw this.#error(
      node,
      `the file has more than ${valuesMax} values after its aliases are expanded`,
    )
  }

  #error(node: unknown, message: string): CodedError {
    return invalidAt(this.#lineAt(offsetOf(node) ?? 0), message)
  }
}

const complexKey =
  'a mapping or list cannot be a key: put a value that begins with { or [ in quotes'

function offsetOf(node: unknown): number | undefined {
  return (node as Node | null)?.range?.[0]
}

/**
 * Formats data as YAML in the same way as Docker. Strings are quoted wherever a YAML 1.1 parser
 * might read a number or a boolean.
 */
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
