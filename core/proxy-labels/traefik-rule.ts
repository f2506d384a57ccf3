// Parses Traefik rules into lists of host names and path prefixes.
//
//   v2, v3   Host(`a`) && (PathPrefix(`/x`) || PathPrefix(`/y`))      && binds tighter than ||; ! negates
//   v1       Host:a,b;PathPrefixStrip:/x                              ";" means AND, and "," means OR
//
// An unsupported matcher is reported, and is assumed to match every request that it possibly could.
// See "Rules and Priority" at doc.traefik.io, and "Basics" and "Matchers" for version 1.7.

import { CodedError } from '../base/error.ts'
import { limits } from '../base/limits.ts'
import { coversName } from '../object/domains/host-name.ts'
import { type Match, orRefusal, readName, readPrefix, refusal, shown } from './claim.ts'

export interface Rule {
  readonly matches: readonly Match[]
  /** The reason why `matches` only approximates the rule. Absent if `matches` is exact. */
  readonly fault?: CodedError | undefined
}

const anything: readonly Match[] = [{ prefix: '/' }]
const depthMax = 20

/** Parses a rule of Traefik v2 or v3. Throws if the syntax is invalid. */
export function parseRule(text: string): Rule {
  const tokens = (text.match(/`[^`]*`|"[^"\\]*"|\w+|&&|\|\||\S/g) ?? []).reverse()
  const take = (token: string): boolean => tokens.at(-1) === token && tokens.pop() !== undefined
  const unexpected = (): CodedError => {
    const token = tokens.at(-1)
    const where = token === undefined ? 'the rule is incomplete' : describePart(token, text)
    return refusal(`its rule cannot be parsed: ${where}`)
  }
  const next = (pattern: RegExp): string => {
    if (!pattern.test(tokens.at(-1) ?? '')) throw unexpected()
    return tokens.pop() ?? ''
  }
  const alternatives = (depth: number): Rule => {
    let rule = conjunction(depth)
    while (take('||')) rule = either(rule, conjunction(depth))
    return rule
  }
  const conjunction = (depth: number): Rule => {
    let rule = operand(depth)
    while (take('&&')) rule = both(rule, operand(depth))
    return rule
  }
  const operand = (depth: number): Rule => {
    if (depth > depthMax) throw refusal(`its rule is nested more than ${depthMax} levels deep`)
    if (take('!')) {
      operand(depth + 1)
      return { matches: anything, fault: unsupportedMatcher('!') }
    }
    const rule = take('(') ? alternatives(depth + 1) : call()
    next(/^\)$/)
    return rule
  }
  const call = (): Rule => {
    const matcher = next(/^\w+$/)
    next(/^\($/)
    const values: string[] = []
    do values.push(next(/^[`"]./s).slice(1, -1))
    while (take(',') && tokens.at(-1) !== ')')
    return readMatcher(matcher, values)
  }
  const rule = alternatives(0)
  if (tokens.length > 0) throw unexpected()
  return rule
}

/** Parses a `frontend.rule` of Traefik v1, and also returns the prefixes that it strips or adds. */
export function parseFrontendRule(
  text: string,
): Rule & Record<'stripped' | 'added', readonly string[]> {
  const added: string[] = []
  let rule: Rule = { matches: anything }
  let stripped: readonly string[] = []
  for (const part of text.split(';').filter((each) => each.trim() !== '')) {
    const [, matcher, list = ''] = /^(\w+) *:(.*)$/s.exec(part.trim()) ?? []
    if (matcher === undefined)
      throw refusal(`its rule cannot be parsed: ${describePart(part, text)}`)
    const values = splitList(list)
    if (matcher === 'AddPrefix') {
      added.push(list.trim())
      continue
    }
    if (matcher === 'PathPrefixStrip') stripped = values
    rule = both(rule, readMatcher(matcher === 'PathPrefixStrip' ? 'PathPrefix' : matcher, values))
  }
  return { ...rule, stripped, added }
}

/** A rule that matches a header or a query may contain a token, so no part of it is quoted. */
function describePart(part: string, rule: string): string {
  return /header|query/i.test(rule) ? 'check its quotes and separators' : `at ${shown(part)}`
}

/** Splits a comma-separated list such as "a, b", as Traefik does. */
export function splitList(text: string | undefined): readonly string[] {
  return (text ?? '').split(',').flatMap((item) => item.trim() || [])
}

function readMatcher(matcher: string, values: readonly string[]): Rule {
  const kind = matcher.toLowerCase()
  const rules = values.map((value): Rule => {
    if (kind === 'host' || kind === 'hostheader') return readHost(value)
    if (kind === 'hostregexp') return readHostPattern(value)
    if (kind !== 'pathprefix' && kind !== 'path') {
      return { matches: anything, fault: unsupportedMatcher(matcher) }
    }
    // In Traefik v1 and v2, a path may contain patterns such as /user/{id:[0-9]+}.
    const [plain = ''] = value.split('{')
    const prefix = orRefusal(() => readPrefix(plain))
    if (prefix instanceof CodedError) return { matches: anything, fault: prefix }
    if (kind === 'pathprefix' && plain === value) return { matches: [{ prefix }] }
    return { matches: [{ prefix }], fault: unsupportedMatcher(`${matcher}(${value})`) }
  })
  return rules.reduce(either, { matches: [] })
}

function readHost(value: string): Rule {
  const name = value.includes('*')
    ? unsupportedMatcher(`Host(${value})`)
    : orRefusal(() => readName(value))
  if (name instanceof CodedError) return { matches: anything, fault: name }
  return { matches: [{ name, prefix: '/' }] }
}

/** A regular expression for any text, or for any one part of a host name. */
const anyPart = String.raw`\(?(?:\.|\[\^\.\]|\[(?:a-z|A-Z|0-9|\\?[_-]){3,}\])[+*]\)?`
const anyName = /^(?:\^?\(?\.[+*]\)?\$?|\{\w+:\(?\.[+*]\)?\})$/
const anySubdomain = new RegExp(String.raw`^(?:\^?${anyPart}\\\.|\{\w+(?::${anyPart})?\}\.)(?=\w)`)

/**
 * Reads a HostRegexp that stands for any name, one name, or the subdomains of one name. Traefik v3
 * takes a regular expression, and earlier versions take a name with {variable:expression} parts.
 */
function readHostPattern(value: string): Rule {
  if (anyName.test(value)) return { matches: anything }
  const text = value
    .replace(anySubdomain, '*.')
    .replace(/^\^|\$$/g, '')
    .replaceAll('\\.', '.')
  const name = /^(?:\*\.)?[\w.-]+$/.test(text) ? orRefusal(() => readName(text)) : undefined
  if (typeof name === 'string') return { matches: [{ name, prefix: '/', isPattern: true }] }
  return { matches: anything, fault: unsupportedMatcher(`HostRegexp(${value})`) }
}

function either(left: Rule, right: Rule): Rule {
  return bounded([...left.matches, ...right.matches], left.fault ?? right.fault)
}

function both(left: Rule, right: Rule): Rule {
  const matches = left.matches.flatMap((a) =>
    right.matches.flatMap((b) => {
      const [wide, narrow] = coversHost(a, b) ? [a, b] : [b, a]
      const [short, prefix] =
        a.prefix.length < b.prefix.length ? [a.prefix, b.prefix] : [b.prefix, a.prefix]
      return coversHost(wide, narrow) && prefix.startsWith(short) ? [{ ...narrow, prefix }] : []
    }),
  )
  return bounded(matches, left.fault ?? right.fault)
}

function coversHost(wide: Match, narrow: Match): boolean {
  return wide.name === undefined || coversName(wide.name, narrow.name ?? '')
}

function bounded(matches: readonly Match[], fault: CodedError | undefined): Rule {
  if (matches.length <= limits.ruleMatchesMax) return { matches, fault }
  throw refusal(`its rule has more than ${limits.ruleMatchesMax} names and paths`)
}

function unsupportedMatcher(matcher: string): CodedError {
  return refusal(`its rule has ${shown(matcher)}, but only Host and PathPrefix are fully supported`)
}
