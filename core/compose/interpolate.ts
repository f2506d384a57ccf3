// Replaces variables in the values of a Compose file, using the environment of the user who deploys
// it. Keys are not interpolated. substitute.ts describes the syntax.
//
// Under Swarm's rules, a value keeps the meaning that it has in `docker stack`, with a warning if
// Docker Compose reads it differently. A value that `docker stack` rejects has Compose's meaning.

import { CodedError } from '../base/error.ts'
import { type DocumentPath, type Findings, formatPlace } from './place.ts'
import { mayHoldPassword } from './private-places.ts'
import { isMapping } from './reader.ts'
import type { StackRules } from './rules.ts'
import {
  checkExpandedLength,
  type Environment,
  type Scope,
  substitute,
  substituteAsSwarm,
  valueIn,
} from './substitute.ts'

export type { Environment }

/** The variables of a document, and the rules that apply to each of its values. */
export interface Interpolation {
  readonly env: Environment
  readonly rulesAt: (place: DocumentPath) => StackRules
}

/**
 * Matches what follows a `$` in a password such as "x!$aB3" or "x$AB3". A real variable almost always has
 * braces, or is in upper case and has an underscore or begins a word.
 */
const passwordEnds = /(?<=\$)[A-Z\d_]*[a-z]\w*|(?<=[^\s=:/"']\$)[A-Z\d]+\b/g

/**
 * Returns the document with all variables replaced. A value that cannot be interpolated is left
 * unchanged and reported in `findings`.
 */
export function interpolate(
  document: unknown,
  { env, rulesAt }: Interpolation,
  findings: Findings,
): unknown {
  const unset = new Map<string, DocumentPath>()
  let characters = 0
  let isTooLarge = false
  const visitText = (text: string, place: DocumentPath): string => {
    const name = formatPlace(place)
    const isHidden = mayHoldPassword(place)
    try {
      const { value, missing, warning } = interpolateText(text, env, rulesAt(place))
      characters += value.length
      checkExpandedLength(characters)
      if (warning !== undefined) findings.warnings.push({ place, message: `${name}: ${warning}` })
      const inWords = new Set(isHidden ? text.match(passwordEnds) : [])
      const named = [...missing].filter((variable) => !inWords.has(variable))
      if (named.length < missing.size) {
        const message = `${name}: a $ inside the value begins a variable that is not set; using an empty string. Write $$ for a literal $`
        findings.warnings.push({ place, message })
      }
      for (const variable of named) if (!unset.has(variable)) unset.set(variable, place)
      // The note omits the interpolated value, because it may be a password and errors are often
      // logged.
      const note =
        named.length > 0
          ? notSet(named)
          : `the file has ${isHidden ? 'a variable' : shortText(text)}`
      if (value !== text) findings.variables.set(name, ` (${note})`)
      return value
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      isTooLarge = error.detail['isTooLarge'] === true
      const why =
        error.detail['isSyntax'] === true
          ? `invalid interpolation format${isHidden ? '' : ` ${shortText(text)}`}; you may need to escape any $ with another $`
          : error.message
      findings.problems.push({ place, message: `${name}: ${why}` })
      return text
    }
  }
  const visit = (value: unknown, place: DocumentPath): unknown => {
    if (isTooLarge) return value
    if (typeof value === 'string') return value.includes('$') ? visitText(value, place) : value
    if (Array.isArray(value)) return value.map((item, index) => visit(item, [...place, index]))
    if (!isMapping(value)) return value
    return Object.fromEntries(
      Object.entries(value).map(([key, item]) => [key, visit(item, [...place, key])]),
    )
  }
  const replaced = visit(document, [])
  const [first] = unset.values()
  if (first !== undefined) {
    const message = `${notSet([...unset.keys()])}; using an empty string`
    findings.warnings.push({ place: first, message })
  }
  return replaced
}

interface InterpolatedText {
  readonly value: string
  /** The variables that are not set and have no default. */
  readonly missing: ReadonlySet<string>
  readonly warning: string | undefined
}

/** Replaces the variables in one value of a Compose file. Throws `invalid-argument`. */
export function interpolateText(
  text: string,
  env: Environment,
  rules: StackRules,
): InterpolatedText {
  const missing = new Set<string>()
  const lookup = (name: string): string | undefined => valueIn(env, name)
  const scope = { lookup, onUnset: (name: string) => missing.add(name) }
  const value = rules === 'swarm' ? substituteAsSwarm(text, scope) : undefined
  if (value !== undefined) return { value, missing, warning: difference(text, value, { lookup }) }
  missing.clear()
  return { value: substitute(text, scope), missing, warning: undefined }
}

/** Returns a warning if Docker Compose would not interpolate `text` to `value`. */
function difference(text: string, value: string, scope: Scope): string | undefined {
  const unescaped = text.replaceAll('$$', ' ')
  const [, variable, operator] = /\$([_a-z]\w*)(:?[-?])/i.exec(unescaped) ?? []
  if (variable !== undefined) {
    // The rest of the value may hold a password.
    const start = `${variable}${operator}...`
    return `$${start} is interpreted as \${${start}}; write \${${variable}} if the variable name ends there`
  }
  const [, outer] = /\$\{(\w+):?-[^}$]*\$[{_a-z]/i.exec(unescaped) ?? []
  if (outer !== undefined) {
    return `the default of ${outer} contains a variable, but is treated as literal text up to the first "}", as in "docker stack"; set the default of ${outer} in .env instead, or use --rules compose`
  }
  try {
    if (substitute(text, scope) === value) return undefined
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    return undefined
  }
  return 'a default is treated as literal text up to the first "}", as in "docker stack", so Docker Compose gives a different value; use --rules compose to get that value'
}

/**
 * Returns the document with each $ doubled, so that interpolating the result restores the original.
 */
export function escapeVariables(document: unknown): unknown {
  if (typeof document === 'string') return document.replaceAll('$', '$$$$')
  if (Array.isArray(document)) return document.map(escapeVariables)
  if (!isMapping(document)) return document
  return Object.fromEntries(
    Object.entries(document).map(([key, item]) => [key, escapeVariables(item)]),
  )
}

function shortText(text: string): string {
  return JSON.stringify(text.length > textMax ? `${text.slice(0, textMax)}...` : text)
}

/** A message quotes at most this many characters of a value. */
const textMax = 80

/** Reports whether a note in `Findings.variables` names a variable that is not set. */
export function isUnsetNote(note: string): boolean {
  return note.endsWith(' not set)')
}

function notSet(names: readonly string[]): string {
  return `${names.join(', ')} ${names.length === 1 ? 'is' : 'are'} not set`
}
