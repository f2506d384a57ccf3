// Parses env files with Compose's dotenv rules. These rules apply to `.env` and to env files that
// use the long `env_file` syntax.
//
//   A=b c # comment     the value is "b c"
//   export A=b          the value is "b"
//   A="b\tc $D"         escapes and variables are expanded; the value may span lines
//   A='b $D'            the value is literal, and may span lines
//   A                   the value comes from the environment, if it is set there
//
// Docker's `--env-file` and `docker stack` use different rules, in which quotes are part of the
// value. See "env_file format" in 05-services.md of the Compose Specification.

import { CodedError } from '../base/error.ts'
import { limits } from '../base/limits.ts'
import { type Environment, substitute } from './interpolate.ts'

/**
 * Returns the variables of an env file. A value can refer to other variables. Such a reference is
 * looked up first in `env`, then in the earlier lines of `text`, and then in the preceding env
 * files. `earlier` holds the variables of `env` and of the preceding env files. Throws
 * `invalid-argument` with the line number.
 */
export function parseDotenv(
  text: string,
  env: Environment,
  { earlier = env }: { readonly earlier?: Environment } = {},
): Readonly<Record<string, string>> {
  const found = new Map<string, string>()
  // The properties of `earlier` may be getters that record which variables are used. Copying the
  // values would call every getter, so copy the property descriptors instead.
  const known: Record<string, string | undefined> = Object.defineProperties(
    Object.create(null),
    Object.getOwnPropertyDescriptors(earlier),
  )
  const set = (name: string, value: string): void => {
    found.set(name, value)
    if (Object.hasOwn(env, name)) return
    Object.defineProperty(known, name, { value, enumerable: true, configurable: true })
  }
  let rest = text.replace(/^\ufeff/, '')
  const fail = (what: string): CodedError => {
    const line = text.slice(0, text.length - rest.length).split('\n').length
    return new CodedError('invalid-argument', `line ${line}: ${what}`, { detail: { line } })
  }
  // Error messages never quote a value, because env files often contain passwords.
  const expand = (name: string, value: string): string => {
    try {
      return expandValue(value, { name, env: known })
    } catch (error) {
      throw error instanceof CodedError ? fail(error.message) : error
    }
  }
  for (;;) {
    rest = rest.replace(/^(?:\s|#.*)+/, '')
    if (rest === '') return Object.fromEntries(found)
    const [start, written = '', sign] = /^(?:export[^\S\n]+)?([^=:\n]*)([=:]?)/.exec(rest) ?? ['']
    const name = written.trim()
    if (!/^[\p{L}\p{N}_.[\]-]+$/u.test(name)) {
      throw fail('expected NAME=value; a value that spans several lines must be quoted')
    }
    if (sign === '') {
      const outside = Object.hasOwn(known, name) ? known[name] : undefined
      if (outside !== undefined) set(name, outside)
      rest = rest.slice(start.length)
      continue
    }
    const [all, quoted] = readValue(rest.slice(start.length)) ?? []
    if (all === undefined) throw fail(`the value of ${name} has no closing quote`)
    if (quoted === undefined) set(name, expand(name, all.replace(/ #.*/, '').trim()))
    else set(name, quoted.quote === '"' ? expand(name, unescaped(quoted.text)) : quoted.text)
    rest = rest.slice(start.length + all.length)
  }
}

interface Quoted {
  readonly quote: string
  readonly text: string
}

/**
 * Returns the source text of a value and, if the value is quoted, the text inside the quotes.
 * Returns undefined if the closing quote is missing.
 */
function readValue(text: string): readonly [string, Quoted?] | undefined {
  const [before = '', quote = ''] = /^[^\S\n]*(["']?)/.exec(text) ?? []
  if (quote === '') return [/^.*/.exec(text)?.[0] ?? '']
  const pattern = quote === '"' ? /(?:\\[\s\S]|[^"\\])*"/y : /(?:\\[\s\S]|[^'\\])*'/y
  pattern.lastIndex = before.length
  const inside = pattern.exec(text)?.[0]
  if (inside === undefined) return undefined
  const plain = inside
    .slice(0, -1)
    .replace(/\\([\s\S])/g, (both, letter: string) => (letter === quote ? quote : both))
  return [before + inside, { quote, text: plain }]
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

function unescaped(text: string): string {
  return text.replace(/\\(?:0([0-7]{3})|([abfnrtv$"\\]))/g, (_, octal?: string, letter = '') =>
    octal === undefined ? (escapes[letter] ?? '') : String.fromCharCode(Number.parseInt(octal, 8)),
  )
}

/**
 * Expands the variables in a value. Unlike `docker stack`, this function allows variables inside
 * default values, supports `${A:+text}`, and treats a lone $ as text.
 */
function expandValue(
  text: string,
  of: { readonly name: string; readonly env: Environment },
): string {
  const start = /\$(?:\$|([_a-z]\w*)|\{)/gi
  let [done, from] = ['', 0]
  for (let found = start.exec(text); found !== null; found = start.exec(text)) {
    done += text.slice(from, found.index)
    if (found[0] === '${') {
      const inside = insideBraces(text.slice(start.lastIndex))
      done += expandBraces(inside, of)
      start.lastIndex += inside.length + 1
    } else done += substitute(found[0], of.env)
    from = start.lastIndex
  }
  return done + text.slice(from)
}

/**
 * Returns the text up to the brace that closes a `${`, counting nested braces. Unbalanced text is
 * cut at its last closing brace. Returns '' if there is no closing brace or the nesting is too
 * deep.
 */
function insideBraces(text: string): string {
  let depth = 1
  for (const { 0: sign, index } of text.matchAll(/[{}]/g)) {
    depth += sign === '}' ? -1 : 1
    if (depth === 0) return text.slice(0, index)
    if (depth > limits.composeDepthMax) return ''
  }
  return text.slice(0, Math.max(0, text.lastIndexOf('}')))
}

function expandBraces(inside: string, of: Parameters<typeof expandValue>[1]): string {
  const [, variable, colon, how, rest = ''] =
    /^([_a-z]\w*)(?:(:?)([-?+])(.*))?$/is.exec(inside) ?? []
  if (variable === undefined) {
    const text = `the value of ${of.name} contains "\${" without a variable name: write $$ for a literal $`
    throw new CodedError('invalid-argument', text)
  }
  const value = of.env[variable]
  const isMissing = value === undefined || (value === '' && colon === ':')
  if (how === '+') return isMissing ? '' : expandValue(rest, of)
  if (!isMissing) return value
  return how === '-' ? expandValue(rest, of) : substitute(`\${${inside}}`, of.env)
}
