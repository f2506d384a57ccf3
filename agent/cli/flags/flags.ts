// Parses flags in the same way as the Docker CLI: `--name=value`, `--name value`, `-abc`,
// `-p8080:80`, repeated flags, and `--` to end the flags. Each value is validated according to the
// flag's kind, such as a number or a duration, and then stored as text. The command converts the
// text when it needs the value.

import { CodedError } from '../../../core/base/error.ts'
import { parseMemoryBytes, parseNanoCpus } from '../../../core/base/quantity.ts'
import { similarNames } from '../../../core/base/similar.ts'
import { parseDuration } from '../../../core/base/time.ts'
import { splitWords } from '../../../core/base/words.ts'
import { parseCsv } from './csv.ts'
import { invalid } from './invalid.ts'
import {
  checkDnsSearch,
  checkEnv,
  checkExtraHost,
  checkGenericResource,
  checkIp,
  checkLabel,
  cut,
  parseFilter,
} from './key-value.ts'
import { parseMount } from './mount.ts'
import { parseBool, parseFloat32, parseUint, readInt, readSeconds, readUint } from './number.ts'
import { parsePorts } from './port.ts'
import { parsePlacementPreference, parseUlimit } from './process.ts'
import { parseCredentialSpec, parseFileReference, parseNetwork } from './reference.ts'
import { parseSwapBytes, parseSwappiness } from './swap.ts'
import { checkAddressRange, checkExternalCa, checkNodeAddress } from './swarm.ts'

interface KindRow {
  /** The placeholder that the help text shows for the value. */
  readonly shown: string
  /** Throws if the text is not a valid value of this kind. */
  readonly check?: (text: string) => unknown
}

const listOf = (check?: (text: string) => unknown): KindRow =>
  check === undefined ? { shown: 'list' } : { shown: 'list', check }

/** Maps each kind of flag to its help placeholder and its validator. */
const kinds = {
  bool: { shown: '', check: parseBool },
  string: { shown: 'string' },
  int: { shown: 'int', check: readInt },
  uint: { shown: 'uint', check: readUint },
  uint32: { shown: 'uint32', check: (text) => parseUint(text, { base: 0, bits: 32 }) },
  float: { shown: 'float', check: parseFloat32 },
  duration: { shown: 'duration', check: parseDuration },
  positiveDuration: { shown: 'duration', check: checkPositiveDuration },
  seconds: { shown: 'seconds', check: readSeconds },
  decimal: { shown: 'decimal', check: parseNanoCpus },
  bytes: { shown: 'bytes', check: parseMemoryBytes },
  swap: { shown: 'bytes', check: parseSwapBytes },
  swappiness: { shown: 'int', check: parseSwappiness },
  filter: { shown: 'filter', check: parseFilter },
  list: listOf(),
  labelList: listOf(checkLabel),
  envList: listOf((text) => checkEnv(text, {})),
  ipList: listOf(checkIp),
  searchList: listOf(checkDnsSearch),
  hostList: listOf(checkExtraHost),
  genericList: listOf(checkGenericResource),
  map: { shown: 'map' },
  strings: { shown: 'strings', check: parseCsv },
  ipNetSlice: { shown: 'ipNetSlice', check: checkAddressRange },
  ip: { shown: 'ip', check: checkIp },
  ipSlice: { shown: 'strings', check: checkIpSlice },
  command: { shown: 'command', check: splitWords },
  credentialSpec: { shown: 'credential-spec', check: parseCredentialSpec },
  mount: { shown: 'mount', check: (text) => parseMount(text, '/') },
  network: { shown: 'network', check: parseNetwork },
  port: { shown: 'port', check: parsePorts },
  pref: { shown: 'pref', check: parsePlacementPreference },
  secret: { shown: 'secret', check: (text) => parseFileReference(text, 'secret') },
  config: { shown: 'config', check: (text) => parseFileReference(text, 'config') },
  ulimit: { shown: 'ulimit', check: parseUlimit },
  nodeAddress: { shown: 'node-addr', check: checkNodeAddress },
  externalCa: { shown: 'external-ca', check: checkExternalCa },
  pemFile: { shown: 'pem-file' },
} as const satisfies Record<string, KindRow>

export type FlagKind = keyof typeof kinds

/** One flag of a command. */
export interface Flag {
  readonly name: string
  readonly short?: string
  /** Another name, such as an older one that Docker still accepts. The help does not list it. */
  readonly alias?: string
  readonly shortAlias?: string
  readonly kind: FlagKind
  readonly help: string
  /** The default value as text. It is used when the flag is not given. */
  readonly default?: string
  /** The first API version that supports the flag. */
  readonly since?: string
  /**
   * The `docker run` flags that are equivalent to this flag. If the user types one of them, the
   * error suggests this flag with the example `value`.
   */
  readonly replaces?: readonly { readonly runFlags: readonly string[]; readonly value: string }[]
}

/**
 * Returns the placeholder that the help text shows for a flag's value. It is empty for a boolean
 * flag.
 */
export function shownKind(kind: FlagKind): string {
  return kinds[kind].shown
}

/** Gives access to the parsed flags. Querying a flag that the command does not define is a bug. */
export interface FlagValues {
  readonly isSet: (...names: readonly string[]) => boolean
  /**
   * Returns the last value that was given for the flag. If none was given, returns the flag's
   * default, or an empty string if there is no default.
   */
  readonly text: (name: string) => string
  /** Returns all values of the flag in order, or an empty list if the flag was not given. */
  readonly all: (name: string) => readonly string[]
  readonly isOn: (name: string) => boolean
  /** Returns the flags that appear on the command line. */
  readonly given: () => readonly Flag[]
}

/** The flags and remaining arguments of a parsed command line. */
export interface ParsedLine {
  readonly values: ReadonlyMap<string, readonly string[]>
  readonly rest: readonly string[]
  readonly isHelp: boolean
}

/**
 * Parses the flags of a command line. With `isInterspersed`, flags may follow arguments. Otherwise
 * the first argument ends the flags. Throws `invalid-argument` with the messages of Go's pflag
 * library.
 */
export function parseFlags(
  line: readonly string[],
  options: { readonly flags: readonly Flag[]; readonly isInterspersed: boolean },
): ParsedLine {
  const reader = new LineReader(line, options.flags)
  const rest: string[] = []
  for (let word = reader.next(); word !== undefined; word = reader.next()) {
    if (word === '--') return { ...reader.result(), rest: [...rest, ...reader.rest()] }
    if (word.startsWith('--')) reader.readLong(word)
    else if (word.startsWith('-') && word !== '-') reader.readShort(word)
    else if (options.isInterspersed) rest.push(word)
    else return { ...reader.result(), rest: [word, ...reader.rest()] }
  }
  return { ...reader.result(), rest }
}

/** Combines the parsed values with the defaults of the flag definitions. */
export function flagValues(
  flags: readonly Flag[],
  given: ReadonlyMap<string, readonly string[]>,
): FlagValues {
  const byName = new Map(flags.map((flag) => [flag.name, flag]))
  const all = (name: string): readonly string[] => given.get(name) ?? []
  const text = (name: string): string => all(name).at(-1) ?? byName.get(name)?.default ?? ''
  return {
    all,
    text,
    isSet: (...names) => names.some((name) => given.has(name)),
    isOn: (name) => given.has(name) && parseBool(text(name)),
    given: () => flags.filter((flag) => given.has(flag.name)),
  }
}

/** Converts a flag's value with `read`. Returns undefined if the flag was not given. */
export function given<T>(
  flags: FlagValues,
  name: string,
  read: (text: string) => T,
): T | undefined {
  return flags.isSet(name) ? read(flags.text(name)) : undefined
}

class LineReader {
  readonly #words: readonly string[]
  readonly #flags: readonly Flag[]
  readonly #values = new Map<string, string[]>()
  #at = 0
  #isHelp = false

  constructor(words: readonly string[], flags: readonly Flag[]) {
    this.#words = words
    this.#flags = flags
  }

  next(): string | undefined {
    return this.#words[this.#at++]
  }

  rest(): readonly string[] {
    return this.#words.slice(this.#at)
  }

  result(): { values: ReadonlyMap<string, readonly string[]>; isHelp: boolean } {
    return { values: this.#values, isHelp: this.#isHelp }
  }

  readLong(word: string): void {
    const { before: name, after, isCut } = cut(word.slice(2), '=')
    if (/^(-|=|$)/.test(word.slice(2))) throw invalid(`bad flag syntax: ${word}`)
    const flag = this.#flags.find((one) => one.name === name || one.alias === name)
    if (flag === undefined) {
      if (name !== 'help') throw unknownFlag(name, this.#flags)
      this.#isHelp = !isCut || parseBool(after)
    } else if (isCut) this.#add(flag, after)
    else if (flag.kind === 'bool') this.#add(flag, 'true')
    else this.#add(flag, this.#valueAfter(`--${name}`))
  }

  readShort(word: string): void {
    for (let letters = word.slice(1); letters !== ''; letters = letters.slice(1)) {
      const letter = letters.charAt(0)
      const flag = this.#flags.find((one) => one.short === letter || one.shortAlias === letter)
      if (flag === undefined && letter === 'h') {
        this.#isHelp = true
        continue
      }
      if (flag === undefined) {
        const hint = runFlagHint(`-${letter}`, this.#flags)
        throw invalid(`unknown shorthand flag: '${letter}' in -${letters}${hint}`)
      }
      if (letters.length > 2 && letters[1] === '=') {
        this.#add(flag, letters.slice(2))
        return
      }
      if (flag.kind !== 'bool') {
        const isOwn = letters.length > 1
        this.#add(flag, isOwn ? letters.slice(1) : this.#valueAfter(`'${letter}' in -${letters}`))
        return
      }
      this.#add(flag, 'true')
    }
  }

  #valueAfter(what: string): string {
    const value = this.next()
    if (value === undefined) throw invalid(`flag needs an argument: ${what}`)
    return value
  }

  #add(flag: Flag, value: string): void {
    const row: KindRow = kinds[flag.kind]
    try {
      row.check?.(value)
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      const shown = flag.short === undefined ? `--${flag.name}` : `-${flag.short}, --${flag.name}`
      throw invalid(
        `invalid argument ${JSON.stringify(value)} for "${shown}" flag: ${error.message}`,
      )
    }
    this.#values.set(flag.name, [...(this.#values.get(flag.name) ?? []), value])
  }
}

function unknownFlag(name: string, flags: readonly Flag[]): CodedError {
  const guesses = similarNames(
    name,
    flags.map((flag) => flag.name),
  )
  const guess =
    guesses.length === 0
      ? ''
      : `\n\nDid you mean this?\n${guesses.map((one) => `    --${one}`).join('\n')}`
  return invalid(`unknown flag: --${name}${guess}${runFlagHint(`--${name}`, flags)}`)
}

/**
 * Returns a hint if the user typed a flag of `docker run` that has a different name in this
 * command.
 */
function runFlagHint(typed: string, flags: readonly Flag[]): string {
  const examples = flags.flatMap(({ name, replaces = [] }) =>
    replaces
      .filter(({ runFlags }) => runFlags.includes(typed))
      .map(({ value }) => `\n    --${name} ${value}`),
  )
  if (examples.length === 0) return ''
  return `\n\nInstead of ${typed} from "docker run", use a service flag. For example:${examples.join('')}`
}

function checkPositiveDuration(text: string): void {
  if (parseDuration(text) < 0) throw invalid('duration cannot be negative')
}

function checkIpSlice(text: string): void {
  for (const ip of parseCsv(text)) {
    try {
      checkIp(ip)
    } catch {
      throw invalid(`invalid string being converted to IP address: ${ip}`)
    }
  }
}
