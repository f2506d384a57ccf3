// Converts the Caddy directives that restrict or modify requests into middleware settings. See
// "Directives" and "Request matchers" at caddyserver.com/docs/caddyfile.

import { equal } from '../base/equal.ts'
import {
  type HeaderSide,
  readCookieName,
  readForwardAuth,
  readNetworks,
  withoutHeaderValue,
} from '../object/domains/host-middleware.ts'
import type { FixedHeader } from '../object/domains/host-route.ts'
import { allowOnly, type Block, takeMatcher, unsupportedDirective } from './caddy-labels.ts'
import { orRefusal, type RouteSettings, readBasicAuth, refusal, shown } from './claim.ts'
import { headerSettings, validated } from './middleware.ts'

/** The effect of one directive on the requests whose paths start with `prefix`. */
export interface Step {
  readonly name: string
  readonly prefix: string
  readonly settings: RouteSettings
  /** The options that have no effect in Skep. */
  readonly ignored: readonly string[]
}

type Effect = Pick<Step, 'settings'> & Partial<Pick<Step, 'ignored'>>

/** The supported directives, in the order in which Caddy runs them outside a `route` block. */
const readers = new Map<string, (block: Block) => Effect>([
  ['log', readLog],
  ['header', (block) => ({ settings: readHeaders([block], 'response') })],
  ['basicauth', readPasswords],
  ['basic_auth', readPasswords],
  ['forward_auth', readAuthServer],
  ['request_header', (block) => ({ settings: readHeaders([block], 'request') })],
  ['encode', readEncode],
])

/**
 * Returns the directive's effect, or undefined if the directive is not a middleware. `scope` holds
 * the directives that may define a named matcher.
 */
export function readStep(block: Block, scope: readonly Block[]): Step | undefined {
  const { name } = block
  const matcher = isRejection(block) ? addressMatcher(block.words[0], scope) : undefined
  if (matcher?.isNegated === true) {
    const settings = { allowedNetworks: matcher.networks }
    return { name, prefix: matcher.prefix, settings, ignored: [] }
  }
  const read = readers.get(name)
  if (read === undefined) return undefined
  const { prefix, words } = takeMatcher(block)
  return { name, prefix, ignored: [], ...read({ ...block, words }) }
}

export function inCaddyOrder(steps: readonly Step[]): readonly Step[] {
  const names = [...readers.keys()]
  return steps.toSorted(
    (a, b) => names.indexOf(a.name) - names.indexOf(b.name) || b.prefix.length - a.prefix.length,
  )
}

/** Reports whether the directive only answers with an error or closes the connection. */
export function isRejection({ name, words, blocks }: Block): boolean {
  if (name === 'respond' || name === 'error') return /^4\d\d$/.test(words.at(-1) ?? '')
  if (name !== 'handle') return name === 'abort'
  const [only, other] = blocks
  if (only === undefined || other !== undefined || hasMatcher(only)) return false
  return isRejection(only)
}

export function hasMatcher({ words }: Block): boolean {
  return /^[/@]/.test(words[0] ?? '')
}

/** The networks for which Caddy's `private_ranges` stands. */
const privateRanges = [
  ...['192.168.0.0/16', '172.16.0.0/12', '10.0.0.0/8', '127.0.0.0/8'],
  ...['fd00::/8', '::1'],
]

/**
 * Reads a named matcher that consists of `[not] remote_ip` or `[not] client_ip` and an optional
 * path. Returns undefined for any other matcher.
 */
export function addressMatcher(
  name: string | undefined,
  scope: readonly Block[],
): { networks: readonly string[]; isNegated: boolean; prefix: string } | undefined {
  const definitions = scope.filter((block) => block.name === name && name.startsWith('@'))
  const [lines = [], ...others] = definitions.map(linesOf)
  if (others.some((other) => !equal(other, lines))) return undefined
  const paths = lines.filter(([first]) => first === 'path')
  const [line = [], extra] = lines.filter((each) => !paths.includes(each))
  const isNegated = line[0] === 'not'
  const [kind = '', ...items] = line.slice(Number(isNegated))
  const [path = '*', otherPath] = paths.flatMap((words) => words.slice(1))
  if (!/^(remote|client)_ip$/.test(kind) || (extra ?? otherPath) !== undefined) return undefined
  if (!/^[/*]/.test(path)) return undefined
  const addresses = items.flatMap((item) => (item === 'private_ranges' ? privateRanges : item))
  return {
    networks: validated(`matcher ${shown(name ?? '')}`, () => readNetworks(addresses)),
    isNegated,
    prefix: takeMatcher({ name: 'path', words: [path], blocks: [] }).prefix,
  }
}

/** Flattens a block, so that `not { remote_ip X }` equals `not remote_ip X`. */
function linesOf({ words, blocks }: Block): readonly (readonly string[])[] {
  if (blocks.length === 0) return [words]
  // A negation of several conditions is not the same as several negations.
  if (words.length > 0) return [['unsupported']]
  return blocks.flatMap((block) => {
    const lines = linesOf(block)
    return lines.length > 1 ? [['unsupported']] : lines.map((line) => [block.name, ...line])
  })
}

function readLog({ blocks }: Block): Effect {
  const isDiscarded = blocks.some(({ name, words }) => name === 'output' && words[0] === 'discard')
  if (isDiscarded) return { settings: {} }
  return { settings: { isLogged: true }, ignored: blocks.map(({ name }) => `log.${name}`) }
}

function readEncode({ words, blocks }: Block): Effect {
  const all = [...words, ...blocks.map(({ name }) => name)]
  const options = all.filter((word) => word !== 'gzip' && word !== 'zstd')
  const ignored = all.length === 0 || all.includes('gzip') ? options : all
  return { settings: { isCompressed: true }, ignored: ignored.map((word) => `encode ${word}`) }
}

function readPasswords({ words, blocks }: Block): Effect {
  const [algorithm = 'bcrypt', realm = 'restricted'] = words
  if (algorithm !== 'bcrypt') throw refusal('basicauth is only supported with bcrypt')
  const users = blocks.map(({ name, words }) => `${name}:${words.join(' ')}`)
  return { settings: { basicAuth: readBasicAuth({ realm, users, isRemoved: false }) } }
}

function readAuthServer(block: Block): Effect {
  allowOnly(block, /^(uri|copy_headers)$/)
  const valuesOf = (option: string): readonly string[] =>
    block.blocks
      .filter(({ name }) => name === option)
      .flatMap(({ words, blocks }) => [...words, ...blocks.flatMap((b) => [b.name, ...b.words])])
  const [uri = '', otherUri] = valuesOf('uri')
  const [server = '', otherServer] = block.words
  const url = `${server.includes('://') ? '' : 'http://'}${server}${uri}`
  if (!uri.startsWith('/') || (otherUri ?? otherServer) !== undefined || url.includes('{')) {
    throw refusal('forward_auth must have one server and one uri, both without placeholders')
  }
  const read = () => readForwardAuth(url, valuesOf('copy_headers'))
  return { settings: { forwardAuth: validated('forward_auth', read) } }
}

/** Request headers with placeholders that Skep fills in automatically. */
const automaticHeaders =
  /^(host|x-forwarded-host) \{(http\.request\.)?host(port)?\}$|^(x-real-ip|x-forwarded-for) \{(remote|remote_host|client_ip|http\.request\.remote(\.host)?)\}$|^x-forwarded-proto \{(http\.request\.)?scheme\}$/i

/** Reads directives of the form `NAME value` or `-NAME`, which may also be nested in a block. */
function readHeaders(directives: readonly Block[], side: HeaderSide): RouteSettings {
  const headers = directives.flatMap(({ name: directive, words, blocks }) =>
    [words, ...blocks.map((block) => [block.name, ...block.words, ...block.blocks.map(() => '{')])]
      .filter((line) => line.length > 0 && line.join() !== 'defer')
      .filter((line) => side === 'response' || !automaticHeaders.test(line.join(' ')))
      .map((line): FixedHeader => {
        const [field = '', value, replacement] = line
        const [, sign, name] = /^([->]?)(\w[\w.-]*):?$/.exec(field) ?? []
        const isPlain = sign === '-' ? value === undefined : value && !/\{\S*\}|^\{$/.test(value)
        if (name !== undefined && isPlain && replacement === undefined)
          return { name, value: value ?? '' }
        throw unsupportedDirective({
          name: `${directive} ${withoutHeaderValue(field)} in this form`,
        })
      }),
  )
  return headerSettings(headers, { side, owner: directives[0]?.name ?? '' })
}

/** Reads the options inside `reverse_proxy`. */
export function readProxyOptions(proxy: Block): Required<Effect> {
  allowOnly(proxy, /^(lb_\w+|health_\w+|fail_duration|max_fails|flush_interval|header_(up|down))$/)
  const named = (wanted: string): readonly Block[] =>
    proxy.blocks.filter(({ name }) => name === wanted)
  const [policy, cookie = 'lb'] = named('lb_policy')[0]?.words ?? []
  const name = policy === 'cookie' ? orRefusal(() => readCookieName(cookie)) : undefined
  const isApplied = (option: Block): boolean => {
    if (option.name !== 'lb_policy') return /^(header_|flush_interval)/.test(option.name)
    const isEven = /^(random|round_robin|least_conn)$/.test(policy ?? '')
    return option.blocks.length === 0 && (isEven || typeof name === 'string')
  }
  return {
    settings: {
      ...readHeaders(named('header_up'), 'request'),
      ...readHeaders(named('header_down'), 'response'),
      ...(typeof name === 'string' ? { stickyCookie: { name, attributes: ['Path=/'] } } : {}),
    },
    ignored: proxy.blocks.filter((option) => !isApplied(option)).map((option) => option.name),
  }
}
