// Parses YAML into plain data in the same way as Docker, and remembers the line of each value. This
// is the only file of the CLI that imports the YAML parser. The parser's other importer is
// agent/containers/cdi/yaml.worker.ts.
//
// The parser produces a syntax tree, and this file interprets it. Numbers keep the digits with
// which they were written (see core/compose/numeral.ts). An anchor is read once and shared by all
// its aliases. The key `<<` merges other mappings. The paths of Compose's !reset and !override tags
// are recorded for core/compose/reset.ts.

import {
  Composer,
  type CST,
  type Document,
  isAlias,
  isMap,
  isScalar,
  isSeq,
  Lexer,
  LineCounter,
  type Node,
  Parser,
  type Scalar,
  stringify,
  type YAMLMap,
} from 'yaml'
import { CodedError } from '../../../../core/base/error.ts'
import { limits } from '../../../../core/base/limits.ts'
import { Numeral, readPlain } from '../../../../core/compose/numeral.ts'
import type { DocumentPath } from '../../../../core/compose/place.ts'
import { isMapping } from '../../../../core/compose/reader.ts'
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
  /** Returns the paths in `resets` that are nested under a path. */
  readonly resetsBelow: (place: DocumentPath) => readonly DocumentPath[]
  /** Reports whether the value of a mapping at a path has neither quotes nor a tag. */
  readonly isUnquoted: (place: DocumentPath) => boolean
  readonly warnings: readonly { readonly line: number; readonly message: string }[]
}

/**
 * The maximum number of lines in the text of a file, and of list items, keys, anchors and tags. The
 * parser needs about a kilobyte for each of them. A 4 MB file of services stays below this limit.
 */
const itemsMax = 400_000

/** The maximum length of a scalar. No config or service spec can hold a scalar of half this length. */
const scalarCharactersMax = 2 * limits.serviceSpecBytesMax

/**
 * This many characters are parsed before `checkShape` scans the whole text, so that an early error is
 * reported immediately.
 */
const earlyCharacters = 10_000

/**
 * Aliases may multiply the number of values by at most `factor`, unless the result has at most
 * `smallValues` values. Docker and Compose have the same factor.
 */
const aliasLimit = { factor: 100, smallValues: 10_000 }

/**
 * Parses a text that contains a single YAML document. Throws `invalid-argument` with `detail.line`.
 */
export function parseYaml(text: string): YamlText {
  const lines = new LineCounter()
  const lineAt = (offset: number): number => lines.linePos(offset).line
  const composer = new Composer({
    logLevel: 'silent',
    // Parse every scalar as a string, even in a %YAML 1.1 file, where "n" would otherwise be a
    // boolean.
    schema: 'failsafe',
    resolveKnownTags: false,
    uniqueKeys: false,
  })
  const all = [...composer.compose(tokensOf(text, lines))]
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
  return {
    data,
    resets,
    resetsBelow: (top) => reader.resetsIn(valueAt(data, top)).map((place) => [...top, ...place]),
    isUnquoted: (place) => reader.isUnquoted(valueAt(data, place.slice(0, -1)), `${place.at(-1)}`),
    lineOf: (place) => reader.lineOf(data, place),
    warnings: reader.warnings,
  }
}

function valueAt(data: unknown, place: DocumentPath): unknown {
  return place.reduce((value, key) => (isMapping(value) ? value[key] : undefined), data)
}

/**
 * Rejects a large text that the parser would need too much memory for. The lexer keeps nothing in
 * memory, so this check is much cheaper than parsing the text.
 */
function checkShape(text: string): void {
  let [items, depth, line] = [0, 0, 1]
  for (const lexeme of new Lexer().lex(text)) {
    if (lexeme === '[' || lexeme === '{') depth += 1
    else if (lexeme === ']' || lexeme === '}') depth -= 1
    // The parser stops at a bracket that closes nothing.
    if (depth < 0) return
    if (depth > depthMax + 1) throw invalidAt(line, tooDeep)
    if (lexeme.length > scalarCharactersMax) {
      const remedy = 'put large data in a volume or an image'
      throw invalidAt(line, `a value has more than ${scalarCharactersMax} characters: ${remedy}`)
    }
    if (itemStart.test(lexeme)) items += 1
    for (let at = lexeme.indexOf('\n'); at >= 0; at = lexeme.indexOf('\n', at + 1)) line += 1
    if (Math.max(items, line) > itemsMax) {
      const remedy = 'split it into several stacks'
      throw invalidAt(line, `the file has more than ${itemsMax} items or lines: ${remedy}`)
    }
  }
}

const itemStart = /^(?:[[{,?:-]$|[&!]|---$|\.\.\.$)/

/**
 * Yields the parser's tokens, and stops at the first error. Throws as soon as the nesting is too
 * deep, before the parser has built the rest of the tree.
 */
function* tokensOf(text: string, lines: LineCounter): Generator<CST.Token> {
  const parser = new Parser(lines.addNewLine)
  lines.addNewLine(0)
  let isChecked = text.length <= itemsMax
  for (const lexeme of new Lexer().lex(text)) {
    if (!isChecked && parser.offset + lexeme.length > earlyCharacters) {
      checkShape(text)
      isChecked = true
    }
    for (const token of parser.next(lexeme)) {
      yield token
      if (token.type === 'error') return yield* parser.end()
    }
    // The parser's stack also holds the document, the top-level value and the current scalar.
    if (parser.stack.length > depthMax + 3) {
      throw invalidAt(lines.linePos(parser.offset - lexeme.length).line, tooDeep)
    }
  }
  yield* parser.end()
}

function isFull({ contents }: Document): boolean {
  return contents !== null && !(isScalar(contents) && contents.source === '')
}

function invalidAt(line: number, message: string): CodedError {
  return new CodedError('invalid-argument', message, { detail: { line } })
}

type Key = string | number

/** The parsed value of an anchor. */
interface Anchored {
  readonly value: unknown
  /** The number of values and characters that the value contains. */
  readonly size: number
  readonly characters: number
  /** The number of levels below the value. */
  readonly height: number
  readonly node: Node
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
  /** For each mapping, the keys whose values have neither quotes nor a tag. */
  readonly #unquoted = new WeakMap<object, ReadonlySet<string>>()
  /** The number of values that were read, without and with the contents of aliases. */
  #written = 0
  #size = 0
  #characters = 0
  /** The greatest depth that was reached within the current node. */
  #deepest = 0

  constructor(lineAt: (offset: number) => number) {
    this.#lineAt = lineAt
  }

  read(node: unknown, depth: number): unknown {
    if (node === null || node === undefined) return null
    const here = node as Node
    if (depth > depthMax) throw this.#error(here, tooDeep)
    this.#written += 1
    if (isAlias(here)) return this.#resolve(here, here.source, depth)
    const anchor = 'anchor' in here && typeof here.anchor === 'string' ? here.anchor : undefined
    if (anchor !== undefined) this.#anchors.set(anchor, undefined)
    const [sizeBefore, charactersBefore, deepestBefore] = [
      this.#size,
      this.#characters,
      this.#deepest,
    ]
    this.#deepest = depth
    this.#count(here, 1, isScalar(here) ? String(here.value).length : 0)
    const value = this.#value(here, depth)
    if (anchor !== undefined) {
      const size = this.#size - sizeBefore
      const characters = this.#characters - charactersBefore
      const height = this.#deepest - depth
      this.#anchors.set(anchor, { value, size, characters, height, node: here })
    }
    this.#deepest = Math.max(this.#deepest, deepestBefore)
    return value
  }

  isUnquoted(mapping: unknown, key: string): boolean {
    return isMapping(mapping) && this.#unquoted.get(mapping)?.has(key) === true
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
    return this.#target(node)?.tag
  }

  /** Returns the node that an alias refers to, or else the node itself. */
  #target(node: unknown): Node | null | undefined {
    return isAlias(node) ? this.#anchors.get(node.source)?.node : (node as Node | null)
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
   * starts with "!". That value may be a password, so the warning does not quote the tag.
   */
  #checkTag(node: Node): void {
    const { tag = '!' } = node as { readonly tag?: string }
    const name = tag.replace('tag:yaml.org,2002:', '!!')
    if (name === '!!binary')
      throw this.#error(node, '!!binary is not supported: write the text itself')
    if (name === '!' || name.startsWith('!!') || resetTags.has(name)) return
    const message =
      'the tag that starts with "!" is ignored; if it is text, put the whole value in quotes'
    this.warnings.push({ line: this.#lineAt(offsetOf(node) ?? 0), message })
  }

  #mapping(node: YAMLMap, depth: number): unknown {
    const values = new Map<string, unknown>()
    const offsets = new Map<Key, number>()
    const merged = new Set<string>()
    const resets = new Set<string>()
    const unquoted = new Set<string>()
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
            if (this.isUnquoted(source, each)) unquoted.add(each)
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
      const target = this.#target(value)
      if (isScalar(target) && target.type === 'PLAIN' && tag === undefined) unquoted.add(name)
      else unquoted.delete(name)
      this.#characters += name.length
      values.set(name, tag === '!reset' ? undefined : read)
      offsets.set(name, offset)
    }
    const result = Object.fromEntries([...values].filter(([, item]) => item !== undefined))
    this.#resets.set(result, resets)
    this.#unquoted.set(result, unquoted)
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

  #resolve(node: Node, name: string, depth: number): unknown {
    const anchored = this.#anchors.get(name)
    if (anchored === undefined) {
      const why = this.#anchors.has(name)
        ? 'refers to an anchor that contains it'
        : 'refers to an undefined anchor'
      // The name is not quoted, because it may be a password that starts with "*".
      const remedy =
        'put the value in quotes if it is text, or define the anchor earlier in the file'
      throw this.#error(node, `the alias that starts with "*" ${why}: ${remedy}`)
    }
    this.#deepest = Math.max(this.#deepest, depth + anchored.height)
    if (this.#deepest > depthMax) throw this.#error(node, tooDeep)
    this.#count(node, anchored.size, anchored.characters)
    return anchored.value
  }

  #count(node: Node, size: number, characters: number): void {
    this.#size += size
    this.#characters += characters
    const proportionate = Math.max(aliasLimit.smallValues, aliasLimit.factor * this.#written)
    const valuesMax = Math.min(limits.composeValuesMax, proportionate)
    const isLong = this.#characters > limits.composeCharactersMax
    if (this.#size <= valuesMax && !isLong) return
    const limit = isLong ? `${limits.composeCharactersMax} characters` : `${valuesMax} values`
    throw this.#error(node, `the file has more than ${limit} after its aliases are expanded`)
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
