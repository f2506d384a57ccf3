// Replaces variables in the values of a Compose file, using the environment of the user who deploys
// it.
//
//   $NAME  ${NAME}      the value, or an empty string if NAME is not set
//   ${NAME:-text}       the text if NAME is unset or empty;  ${NAME-text}: only if it is unset
//   ${NAME:?message}    an error if NAME is unset or empty;  ${NAME?message}: only if it is unset
//   $$                  a literal $
//
// Docker also accepts the default and error forms without braces, so in "app:$TAG-slim" the word
// "slim" is the default for TAG. Skep keeps this behaviour for compatibility, but warns because it
// is rarely intended.

import { CodedError } from '../base/error.ts'
import { type DocumentPath, type Findings, formatPlace } from './place.ts'
import { isMapping } from './reader.ts'

/** Variables by name. */
export type Environment = Readonly<Record<string, string | undefined>>

/**
 * Returns the document with all variables replaced. A value that cannot be interpolated is left
 * unchanged and reported in `findings`.
 */
export function interpolate(document: unknown, env: Environment, findings: Findings): unknown {
  const unset = new Map<string, DocumentPath>()
  const visitText = (text: string, place: DocumentPath): string => {
    const name = formatPlace(place)
    try {
      const swallowed = /(?<!\$)(?:\$\$)*\$([_a-z][_a-z0-9]*)(:?[-?][^}]*)/i.exec(text)
      if (swallowed !== null) {
        const [, variable, rest] = swallowed
        const message = `${name}: $${variable}${rest} is interpreted as \${${variable}${rest}}; write \${${variable}} if the variable name ends there`
        findings.warnings.push({ place, message })
      }
      const [, outer] = /(?<!\$)(?:\$\$)*\$\{(\w+):?-[^}$]*\$[{_a-z]/i.exec(text) ?? []
      if (outer !== undefined) {
        const message = `${name}: the default of ${outer} contains a variable, but is treated as literal text up to the first "}", as in "docker stack"; set the default of ${outer} in .env instead`
        findings.warnings.push({ place, message })
      }
      const missing = new Set<string>()
      const value = substitute(text, env, (variable) => missing.add(variable))
      for (const variable of missing) if (!unset.has(variable)) unset.set(variable, place)
      // The note omits the interpolated value, because it may be a password and errors are often
      // logged.
      const note = missing.size > 0 ? notSet([...missing]) : `the file has ${shortText(text)}`
      if (value !== text) findings.variables.set(name, ` (${note})`)
      return value
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      findings.problems.push({ place, message: `${name}: ${error.message}` })
      return text
    }
  }
  const visit = (value: unknown, place: DocumentPath): unknown => {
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

function notSet(names: readonly string[]): string {
  return `${names.join(', ')} ${names.length === 1 ? 'is' : 'are'} not set`
}

const name = '([_a-z][_a-z0-9]*)(?:(:?[-?])([^}]*))?'
const reference = new RegExp(`\\$(?:(\\$)|${name}|\\{${name}\\}|)`, 'gi')

/**
 * Replaces the variables in one string, and calls `onUnset` for each unset variable that has no
 * default. Throws `invalid-argument`.
 */
export function substitute(
  text: string,
  env: Environment,
  onUnset: (variable: string) => void = () => undefined,
): string {
  return text.replace(reference, (_, dollar?: string, ...parts: (string | undefined)[]) => {
    if (dollar !== undefined) return dollar
    const [variable, how, rest = ''] = parts[0] === undefined ? parts.slice(3) : parts
    if (variable === undefined) {
      throw invalid(
        `invalid interpolation format ${JSON.stringify(text)}; you may need to escape any $ with another $`,
      )
    }
    const value = Object.hasOwn(env, variable) ? env[variable] : undefined
    const isMissing = value === undefined || (value === '' && how?.startsWith(':') === true)
    if (value === undefined && how === undefined) onUnset(variable)
    if (!isMissing || how === undefined) return value ?? ''
    if (how.endsWith('-')) return rest
    throw invalid(
      `required variable ${variable} is missing a value${rest === '' ? '' : `: ${rest}`}`,
    )
  })
}

function invalid(message: string): CodedError {
  return new CodedError('invalid-argument', message)
}
