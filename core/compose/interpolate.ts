// Variables in the values of a compose file, from the environment of whoever deploys it:
//
//   $NAME  ${NAME}      the value; nothing when it is not set
//   ${NAME:-text}       the text when it is not set or empty;  ${NAME-text}: only when it is not set
//   ${NAME:?message}    an error when it is not set or empty;  ${NAME?message}: only when it is not set
//   $$                  one $
//
// Docker reads the last four without braces too: "app:$TAG-slim" is the value of TAG, or "slim". Files
// that work there must mean the same here, so it stays, with a warning: hardly anybody means it.

import { CodedError } from '../base/error.ts'
import { type DocumentPath, type Findings, formatPlace } from './place.ts'
import { isMapping } from './reader.ts'

/** Variables by name. */
export type Environment = Readonly<Record<string, string | undefined>>

/** The document with all variables replaced. What cannot be is left as it is, and told. */
export function interpolate(document: unknown, env: Environment, findings: Findings): unknown {
  const unset = new Map<string, DocumentPath>()
  const visitText = (text: string, place: DocumentPath): string => {
    const name = formatPlace(place)
    try {
      const swallowed = /(?<!\$)(?:\$\$)*\$([_a-z][_a-z0-9]*)(:?[-?][^}]*)/i.exec(text)
      if (swallowed !== null) {
        const [, variable, rest] = swallowed
        const message = `${name}: $${variable}${rest} is read as \${${variable}${rest}}; write \${${variable}} to end the name there`
        findings.warnings.push({ place, message })
      }
      const [, outer] = /(?<!\$)(?:\$\$)*\$\{(\w+):?-[^}$]*\$[{_a-z]/i.exec(text) ?? []
      if (outer !== undefined) {
        const message = `${name}: the default of ${outer} has a variable, which docker's stacks take for text up to the first "}": give ${outer} its default in .env`
        findings.warnings.push({ place, message })
      }
      const missing = new Set<string>()
      const value = substitute(text, env, (variable) => missing.add(variable))
      for (const variable of missing) if (!unset.has(variable)) unset.set(variable, place)
      // Not the value: it may be a password, and errors end up in logs.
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
    const message = `${notSet([...unset.keys()])}, and so empty`
    findings.warnings.push({ place: first, message })
  }
  return replaced
}

/** The document with each $ doubled: interpolated, it is what it was. */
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

/** Characters of a text that a message shows. */
const textMax = 80

function notSet(names: readonly string[]): string {
  return `${names.join(', ')} ${names.length === 1 ? 'is' : 'are'} not set`
}

const name = '([_a-z][_a-z0-9]*)(?:(:?[-?])([^}]*))?'
const reference = new RegExp(`\\$(?:(\\$)|${name}|\\{${name}\\}|)`, 'gi')

/** Replaces the variables of one text, and tells those that are not set. Throws invalid-argument. */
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
