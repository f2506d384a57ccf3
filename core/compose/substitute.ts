// Replaces the variables in one string.
//
//   $NAME  ${NAME}      the value, or an empty string if NAME is not set
//   ${NAME:-text}       the text if NAME is unset or empty;  ${NAME-text}: only if it is unset
//   ${NAME:+text}       the text if NAME is not empty;  ${NAME+text}: also if it is empty
//   ${NAME:?message}    an error if NAME is unset or empty;  ${NAME?message}: only if it is unset
//   $$                  a literal $
//
// In Docker Compose, the text can contain variables, and any other $ is literal. `docker stack` has
// an older syntax, which `substituteAsSwarm` implements. See 12-interpolation.md in the Compose
// Specification.

import { CodedError } from '../base/error.ts'
import { limits } from '../base/limits.ts'

/** Variables by name. */
export type Environment = Readonly<Record<string, string | undefined>>

/** The source of the values of variables. */
export interface Scope {
  readonly lookup: (name: string) => string | undefined
  /** Is called for each variable that is not set and has no default. */
  readonly onUnset?: (name: string) => void
  /**
   * Whether the text of a default ends at the brace that balances its `${`, even on a later line.
   * Env files are read in this way under Swarm's rules.
   */
  readonly isBalanced?: boolean
}

/** Returns the value of a variable. Inherited properties such as `toString` are not variables. */
export function valueIn(env: Environment, name: string): string | undefined {
  return Object.hasOwn(env, name) ? env[name] : undefined
}

/**
 * Replaces the variables in a string as Docker Compose does. Throws `invalid-argument`, with
 * `detail.isSyntax` if a `${` is malformed. Errors never quote the string.
 */
export function substitute(text: string, scope: Scope): string {
  const reference = /\$(?:(\$)|([_a-z]\w*)|\{(?:([_a-z]\w*)(?:\}|(:?[-+?])))?)/gi
  let [done, from] = ['', 0]
  for (let found = reference.exec(text); found !== null; found = reference.exec(text)) {
    const [, dollar, bare, name = bare, operator] = found
    done += text.slice(from, found.index)
    from = reference.lastIndex
    if (dollar !== undefined) done += dollar
    else if (name === undefined) throw malformed()
    else if (operator === undefined) done += plainValue(name, scope)
    else {
      const end = closingBrace(text, from, scope)
      done += chosenValue({ name, operator, operand: text.slice(from, end) }, scope)
      from = end + 1
      reference.lastIndex = from
    }
    checkExpandedLength(done.length)
  }
  return done + text.slice(from)
}

function plainValue(name: string, { lookup, onUnset }: Scope): string {
  const value = lookup(name)
  if (value === undefined) onUnset?.(name)
  return value ?? ''
}

interface Choice {
  readonly name: string
  readonly operator: string
  readonly operand: string
}

function chosenValue({ name, operator, operand }: Choice, scope: Scope): string {
  const value = scope.lookup(name)
  const isMissing = value === undefined || (value === '' && operator.startsWith(':'))
  if (operator.endsWith('+')) return isMissing ? '' : substitute(operand, scope)
  if (!isMissing) return value
  const text = substitute(operand, scope)
  if (operator.endsWith('-')) return text
  const message = `required variable ${name} is missing a value${text === '' ? '' : `: ${text}`}`
  throw new CodedError('invalid-argument', message)
}

/**
 * Returns the index of the brace that closes a `${`, searching from `start`. If the braces are not
 * balanced, Compose takes the last closing brace of the line. It also skips the character after
 * each opening brace, so `{{` counts once and `{}` stays open.
 */
function closingBrace(text: string, start: number, { isBalanced = false }: Scope): number {
  let [depth, last] = [1, -1]
  let isSkipped = false
  for (let at = start; at < text.length && (isBalanced || text[at] !== '\n'); at++) {
    const character = text[at]
    if (character === '}') last = at
    if (isSkipped) isSkipped = false
    else if (character === '}' && --depth === 0) break
    else if (character === '{') {
      isSkipped = !isBalanced
      if (++depth > limits.composeDepthMax) {
        const message = `variables and braces are nested more than ${limits.composeDepthMax} levels deep`
        throw new CodedError('invalid-argument', message)
      }
    }
  }
  if (last < 0) throw malformed()
  return last
}

function malformed(): CodedError {
  const message = 'contains "${" without a variable name: write $$ for a literal $'
  return new CodedError('invalid-argument', message, { detail: { isSyntax: true } })
}

/**
 * Replaces the variables in a string as `docker stack` does, or returns undefined if `docker stack`
 * rejects the string. A default is literal text up to the first closing brace. The braces are
 * optional, so in "app:$TAG-slim" the word "slim" is the default for TAG.
 */
export function substituteAsSwarm(text: string, scope: Scope): string | undefined {
  const name = '([_a-z]\\w*)(?:(:?[-?])([^}]*))?'
  const reference = new RegExp(`\\$(?:(\\$)|${name}|\\{${name}\\}|)`, 'gi')
  let [done, from] = ['', 0]
  for (const found of text.matchAll(reference)) {
    const [all, dollar, ...parts] = found
    const [variable, operator, operand = ''] = parts[0] === undefined ? parts.slice(3) : parts
    done += text.slice(from, found.index)
    from = found.index + all.length
    if (dollar !== undefined) done += dollar
    else if (variable === undefined) return undefined
    else if (operator === undefined) done += plainValue(variable, scope)
    else {
      const value = scope.lookup(variable)
      const isMissing = value === undefined || (value === '' && operator.startsWith(':'))
      if (isMissing && operator.endsWith('?')) return undefined
      done += isMissing ? operand : value
    }
    checkExpandedLength(done.length)
  }
  return done + text.slice(from)
}

/** Throws `invalid-argument` if variables have expanded to too many characters. */
export function checkExpandedLength(characters: number): void {
  if (characters <= limits.composeCharactersMax) return
  const message = `the variables expand to more than ${limits.composeCharactersMax} characters: use shorter values, or put large data in a config`
  throw new CodedError('invalid-argument', message, { detail: { isTooLarge: true } })
}
