// Parses env files. Docker Compose uses the dotenv syntax:
//
//   A=b c # comment     the value is "b c"
//   export A=b          the value is "b"
//   A="b\tc $D"         escapes and variables are expanded; the value may span lines
//   A='b $D'            the value is literal, and may span lines
//   A                   the value comes from the environment, if it is set there
//
// In the raw syntax, which `docker stack` and `format: raw` use, everything after the first "=" of
// a line is the value. See "env_file format" in 05-services.md of the Compose Specification.
//
// Parsing and expanding are separate steps, because each service that uses a file expands it with
// its own variables. Errors never quote a value, because env files often contain passwords.

import { CodedError } from '../base/error.ts'
import type { StackRules } from './rules.ts'
import {
  checkExpandedLength,
  type Environment,
  type Scope,
  substitute,
  valueIn,
} from './substitute.ts'

/** One variable of an env file. */
export interface EnvEntry {
  readonly name: string
  readonly line: number
  /** The value before expansion. It is undefined if the value comes from the environment. */
  readonly text: string | undefined
  readonly isLiteral: boolean
}

/** Is called for each entry whose value refers to a variable that is not set. */
export type UnsetHandler = (entry: EnvEntry) => void

/**
 * Returns the variables of a file such as `.env`. A reference to a variable is looked up first in
 * `env`, then in the earlier lines of `text`, and then in `earlier`, which holds the variables of
 * the preceding env files. Throws `invalid-argument` with the line number.
 */
export function parseDotenv(
  text: string,
  env: Environment,
  options: {
    readonly earlier?: Environment
    readonly rules?: StackRules
    readonly onUnset?: UnsetHandler
  } = {},
): Readonly<Record<string, string>> {
  const { earlier = env, rules = 'compose', onUnset } = options
  const found = new Map<string, string>()
  const lookup = (name: string): string | undefined =>
    valueIn(env, name) ?? found.get(name) ?? valueIn(earlier, name)
  expandEntries(dotenvEntries(text, rules), { into: found, lookup, rules, onUnset })
  return Object.fromEntries(found)
}

/**
 * Expands the entries in order, and stores each value in `into`. Returns the total length of the
 * values. Throws `invalid-argument` with the line number.
 */
export function expandEntries(
  entries: readonly EnvEntry[],
  how: {
    readonly into: Map<string, string>
    readonly lookup: Scope['lookup']
    readonly rules: StackRules
    readonly onUnset?: UnsetHandler | undefined
  },
): number {
  const { into, lookup, rules, onUnset } = how
  let characters = 0
  for (const entry of entries) {
    const { name, line, text, isLiteral } = entry
    try {
      let value = text ?? lookup(name)
      if (value === undefined) continue
      if (!isLiteral && value.includes('$')) {
        const scope = { lookup, onUnset: () => onUnset?.(entry), isBalanced: rules === 'swarm' }
        value = substitute(value, scope)
      }
      characters += value.length
      checkExpandedLength(characters)
      into.set(name, value)
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      const subject = error.detail['isSyntax'] === true ? `the value of ${name} ` : ''
      throw invalidAt(line, `${subject}${error.message}`)
    }
  }
  return characters
}

/** Parses the raw syntax. Throws `invalid-argument` with the line number. */
export function rawEntries(text: string): readonly EnvEntry[] {
  return text.split(/\r?\n/).flatMap((written, index) => {
    const [name = '', value] = written.trimStart().split(/=(.*)/s)
    if (name.startsWith('#') || (name === '' && value === undefined)) return []
    if (!/^[^ \t]+$/.test(name)) {
      throw invalidAt(index + 1, 'expected NAME=value, with no spaces in or after the name')
    }
    return [{ name, line: index + 1, text: value, isLiteral: true }]
  })
}

/** Parses the dotenv syntax. Throws `invalid-argument` with the line number. */
export function dotenvEntries(text: string, rules: StackRules): readonly EnvEntry[] {
  const entries: EnvEntry[] = []
  let [at, line] = [0, 1]
  const advance = (end: number): void => {
    for (; at < end; at++) if (text[at] === '\n') line += 1
  }
  const take = (pattern: RegExp): readonly string[] => {
    pattern.lastIndex = at
    const found = pattern.exec(text) ?? ['']
    advance(at + found[0].length)
    return found
  }
  for (take(/\s*/y); at < text.length; take(/\s*/y)) {
    if (take(/#[^\n]*/y)[0] !== '') continue
    const first = line
    const [, written = '', sign, space = ''] = take(keyPattern)
    const name = written.trim()
    if (!/^[\p{L}\p{N}_.[\]-]+$/u.test(name)) {
      throw invalidAt(first, 'expected NAME=value; a value that spans several lines must be quoted')
    }
    const quote = text[at]
    if (sign === '') entries.push({ name, line, text: undefined, isLiteral: true })
    else if (quote === '"' || quote === "'") {
      const end = closingQuote(text, at)
      if (end < 0) throw invalidAt(line, `the value of ${name} has no closing quote`)
      const value = quotedValue(text.slice(at + 1, end), quote, rules)
      entries.push({ name, line, text: value, isLiteral: quote === "'" })
      advance(end + 1)
    } else {
      // In Compose, a comment cannot directly follow the "=", so the value of "A= # b" is "# b".
      const rest = `${rules === 'swarm' ? space : ''}${take(/[^\n]*/y)[0]}`
      const [value = ''] = rest.split(' #', 1)
      entries.push({ name, line, text: value.trim(), isLiteral: false })
    }
  }
  return entries
}

const keyPattern = /(?:export[^\S\n]+)?([^=:\n]*)([=:]?)([^\S\n]*)/y

/** Returns the index of the quote that closes the quote at `start`, or -1. */
function closingQuote(text: string, start: number): number {
  for (let at = start + 1; at < text.length; at++) {
    if (text[at] === text[start]) return at
    if (text[at] === '\\') at += 1
  }
  return -1
}

const escapes: Readonly<Record<string, string>> = {
  a: '\x07',
  b: '\b',
  f: '\f',
  n: '\n',
  r: '\r',
  t: '\t',
  v: '\v',
  $: '$$',
  '"': '"',
  '\\': '\\',
}

function quotedValue(inside: string, quote: string, rules: StackRules): string {
  const plain = inside.replace(/\\(.)/gs, (both, letter) => (letter === quote ? quote : both))
  if (quote === "'") return plain
  return plain.replace(/\\(?:0(\d{0,3})|([abfnrtv$"\\]))/g, (all, digits?: string, letter = '') => {
    if (digits === undefined) return escapes[letter] ?? ''
    const octal = rules === 'swarm' ? /^[0-7]{3}$/ : /^[0-3][0-7]{2}$/
    if (octal.test(digits)) return String.fromCharCode(Number.parseInt(digits, 8))
    // Compose drops the zero of an invalid octal escape.
    return rules === 'swarm' ? all : `\\${digits}`
  })
}

function invalidAt(line: number, what: string): CodedError {
  return new CodedError('invalid-argument', `line ${line}: ${what}`, { detail: { line } })
}
