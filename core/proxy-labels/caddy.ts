// Converts Caddy labels into claims (see claim.ts). As in caddy-docker-proxy, all blocks with the
// same address are merged into one site, even if they belong to different services. One service's
// basicauth therefore also protects the paths of the other services.
//
// Within a site, Caddy runs `basicauth`, then the `handle` block with the longest path, then
// `route` blocks, then `reverse_proxy`. Paths are case-insensitive. See "Directive order", "Path
// matchers" and "Addresses" at caddyserver.com/docs/caddyfile.

import { equal } from '../base/equal.ts'
import { CodedError } from '../base/error.ts'
import { limits } from '../base/limits.ts'
import type { BasicAuth } from '../object/host-route.ts'
import type { Labels } from '../object/meta.ts'
import { type Block, caddyBlocks } from './caddy-labels.ts'
import {
  type Claim,
  type Handling,
  orRefusal,
  pathOfPrefix,
  readBasicAuth,
  readName,
  readPort,
  readPrefix,
  readProtocol,
  refusal,
  type Scheme,
  type Served,
  shown,
  unserved,
} from './claim.ts'

interface Site {
  readonly title: string
  readonly name?: string
  readonly schemes: readonly Scheme[]
  readonly fault?: CodedError
}

/**
 * Handles the requests for one path prefix of a site. `owner` is the index of the service whose
 * labels define the handler.
 */
interface Handler extends Pick<Claim, 'prefix' | 'priority' | 'handling'> {
  readonly owner: number
}

interface Directive extends Block {
  readonly owner: number
}

/**
 * The priorities of the directives that handle requests. Among equal priorities, the longer path
 * wins.
 */
const ranks = new Map([
  ['handle', 2_000],
  ['handle_path', 2_000],
  ['route', 1_000],
  ['reverse_proxy', 0],
])
const tooLarge = `it has more than ${limits.claimsPerNameMax} addresses or directives`
const isAuth = ({ name }: Block): boolean => name === 'basicauth' || name === 'basic_auth'
/**
 * Reports whether the block has no effect on routing. A named matcher has no effect until a
 * directive uses it.
 */
const isIdle = ({ name }: Block): boolean => name === 'log' || name.startsWith('@')

/**
 * Returns each service's claims, in the order of `services`. A claim describes the requests that a
 * Caddy directive matches, and how they are handled.
 */
export function caddyClaims(services: readonly Labels[]): readonly (readonly Claim[])[] {
  const outermost = services.flatMap((labels, owner) =>
    caddyBlocks(labels).map((block) => ({ ...block, owner })),
  )
  const snippets = Map.groupBy(outermost, ({ words }) => /^\((.*)\)$/.exec(words[0] ?? '')?.[1])
  const sites = new Map<string, { site: Site; owners: Set<number>; directives: Directive[] }>()
  for (const { words, blocks, owner } of snippets.get(undefined) ?? []) {
    const directives = blocks.flatMap((block) => imported(block, snippets))
    const addresses = words.flatMap((word) => word.split(',')).filter(Boolean)
    const isLarge = Math.max(addresses.length, directives.length) > limits.claimsPerNameMax
    for (const address of addresses) {
      const site = { ...readAddress(address), ...(isLarge ? { fault: refusal(tooLarge) } : {}) }
      const key = `${site.schemes.join()} ${site.name ?? address}`
      const entry = sites.get(key) ?? { site, owners: new Set<number>(), directives: [] }
      sites.set(key, { ...entry, site: site.fault === undefined ? entry.site : site })
      entry.owners.add(owner)
      if (isLarge) continue
      for (const block of directives) entry.directives.push({ ...block, owner })
    }
  }
  const claims = services.map((): Claim[] => [])
  for (const { site, owners, directives } of sites.values()) {
    const { fault, ...place } = site
    const read = fault ?? orRefusal(() => handlersOf(directives))
    const handlers =
      read instanceof CodedError
        ? [...owners].map((owner) => ({
            owner,
            prefix: '/',
            priority: 0,
            handling: unserved(read),
          }))
        : read
    for (const { owner, ...handler } of handlers) claims[owner]?.push({ ...place, ...handler })
  }
  return claims
}

/**
 * Replaces a Caddy `import` directive with the snippet that it names, if the import passes no
 * arguments. Any other import is kept and later rejected as unsupported.
 */
function imported(
  block: Block,
  snippets: ReadonlyMap<string | undefined, Block[]>,
): readonly Block[] {
  const isPlain = block.name === 'import' && block.words.length === 1
  const found = isPlain ? snippets.get(block.words[0]) : undefined
  return found?.flatMap(({ blocks }) => blocks) ?? [block]
}

function readAddress(address: string): Site {
  const title = `site ${shown(address)}`
  const [, scheme, host = address, port, path] =
    /^(?:(https?):\/\/)?(\[.*\]|[^:/]*)(?::(\d+))?(\/.*)?$/.exec(address) ?? []
  const usual = (scheme ?? (port === '80' ? 'http' : 'https')) === 'http' ? '80' : '443'
  if ((port ?? usual) !== usual) {
    return { title, schemes: [], fault: refusal('only ports 80 and 443 are served') }
  }
  const name = host === '' ? refusal('it has no host name') : orRefusal(() => readName(host))
  if (name instanceof CodedError) return { title, schemes: [], fault: name }
  const site = { title, name, schemes: [usual === '80' ? 'http' : 'https'] } as const
  if (path === undefined) return site
  return { ...site, fault: refusal('a path in an address is not supported: use handle') }
}

/** Returns the handlers of a site. Throws if a problem affects the whole site. */
function handlersOf(directives: readonly Directive[]): readonly Handler[] {
  const isLocal = directives
    .filter(({ name }) => name === 'tls')
    .map(readTls)
    .includes(true)
  const guards = directives.filter(isAuth).map(readGuard)
  const rest = directives.filter(
    (block) => !isIdle(block) && !isAuth(block) && block.name !== 'tls',
  )
  const handlers = rest.map((directive): Handler => {
    const rank = ranks.get(directive.name)
    if (rank === undefined) throw unsupportedDirective(directive)
    const { prefix, words } = takeMatcher(directive)
    const served = orRefusal(() => readHandler({ ...directive, words }, prefix))
    const handling = served instanceof CodedError ? unserved(served) : { ...served, isLocal }
    return { owner: directive.owner, prefix, priority: rank + prefix.length, handling }
  })
  if (handlers.length === 0) throw refusal('it has no reverse_proxy')
  // If a password protects only some of a handler's paths, those paths need a separate route.
  const parts = guards.flatMap(({ prefix }): Handler[] => {
    const above = handlers.filter((handler) => prefix.startsWith(handler.prefix))
    const [first] = above.sort((a, b) => b.priority - a.priority)
    if (first === undefined || first.prefix === prefix) return []
    if (first.handling.type === 'served' && first.handling.isStripped) {
      throw refusal(`basicauth for ${prefix} inside a stripped path is not supported`)
    }
    return [{ ...first, prefix, priority: first.priority + prefix.length - first.prefix.length }]
  })
  return [...handlers, ...parts].map((handler) => {
    const own = guards.filter(({ prefix }) => handler.prefix.startsWith(prefix))
    return { ...handler, handling: own.reduce(guarded, handler.handling) }
  })
}

function guarded<Kind extends Handling>(
  handling: Kind,
  { basicAuth }: { basicAuth: BasicAuth },
): Kind {
  if (handling.type === 'unserved') return handling
  if (equal(handling.basicAuth ?? basicAuth, basicAuth)) return { ...handling, basicAuth }
  throw refusal('it uses basicauth more than once for one path')
}

/**
 * Reports whether the block is `tls internal`. Options that control how Caddy obtains certificates
 * are ignored, because the cluster obtains the certificates itself.
 */
function readTls(tls: Block): boolean {
  allowOnly(tls, /^(dns|resolvers|issuer|ca|key_type|propagation_\w+)$/)
  const [first = '@', second] = tls.words
  if (second === undefined && (first === 'internal' || first.includes('@')))
    return first === 'internal'
  throw refusal('tls with files is not supported: use skep.host.https=secret:NAME')
}

function readGuard(block: Block): { prefix: string; basicAuth: BasicAuth } {
  const { prefix, words } = takeMatcher(block)
  const [algorithm = 'bcrypt', realm = 'restricted'] = words
  if (algorithm !== 'bcrypt') throw refusal('basicauth is only supported with bcrypt')
  const users = block.blocks.map(({ name, words }) => `${name}:${words.join(' ')}`)
  return { prefix, basicAuth: readBasicAuth({ realm, users, isRemoved: false }) }
}

/**
 * Splits a directive's arguments into the path prefix of its optional matcher and the remaining
 * words.
 */
function takeMatcher({ name, words }: Block): { prefix: string; words: readonly string[] } {
  const [matcher = ''] = words
  if (!/^([/@]|\*$)/.test(matcher)) return { prefix: '/', words }
  // Only ASCII paths are supported, because case-insensitive matching is not implemented for
  // non-ASCII characters.
  if (!/^(\/[\w./~@:+-]*)?\*$/.test(matcher)) {
    throw refusal(
      `${name} has the matcher ${shown(matcher)}, but only matchers like /path/* are supported`,
    )
  }
  return { prefix: readPrefix(matcher.slice(0, -1) || '/').toLowerCase(), words: words.slice(1) }
}

function readHandler(handler: Block, prefix: string): Served {
  if (handler.name === 'reverse_proxy') return readProxy(handler)
  if (handler.words.length > 0) throw unsupportedDirective(handler)
  const inner = handler.blocks.filter((block) => !isIdle(block))
  const [proxy] = inner.filter(({ name }) => name === 'reverse_proxy')
  let isStripped = handler.name === 'handle_path' && prefix !== '/'
  for (const [at, block] of inner.entries()) {
    const { prefix: own, words } = takeMatcher(block)
    const [verb, path = ''] = words
    const isStrip = block.name === 'uri' && verb === 'strip_prefix' && !isStripped
    // Inside a `route` block, Caddy runs directives in the written order, so the prefix must be
    // stripped before `reverse_proxy`. In other blocks, the written order does not matter.
    const isInTime = handler.name !== 'route' || (proxy !== undefined && at < inner.indexOf(proxy))
    if (own !== '/') throw refusal(`a path inside ${handler.name} is not supported`)
    if (isStrip && isInTime && pathOfPrefix(path.toLowerCase()) === pathOfPrefix(prefix)) {
      isStripped = prefix !== '/'
    } else if (block !== proxy && !isAuth(block)) throw unsupportedDirective(block)
  }
  if (proxy === undefined) throw refusal(`${handler.name} has no reverse_proxy`)
  const served = { ...readProxy({ ...proxy, words: takeMatcher(proxy).words }), isStripped }
  return inner.filter(isAuth).map(readGuard).reduce(guarded, served)
}

const upstreamsPattern = /^(?:(\w+):\/\/)?\{\{ *upstreams(?: +"?([a-z]\w*)"?)?(?: +(\d+))? *\}\}$/

function readProxy(proxy: Block): Served {
  allowOnly(proxy, /^(lb_\w+|health_\w+|fail_duration|max_fails|flush_interval)$/)
  const match = upstreamsPattern.exec(proxy.words.join(' '))
  if (match === null) {
    throw refusal(
      `it proxies to "${shown(proxy.words.join(' '))}", but only {{upstreams PORT}} is supported`,
    )
  }
  const protocol = readProtocol(match[1] ?? match[2] ?? 'http')
  const port = readPort(match[3] ?? (protocol === 'https' ? '443' : '80'))
  return { type: 'served', port, protocol, isStripped: false, isCaseless: true, isLocal: false }
}

function allowOnly({ name, blocks }: Block, known: RegExp): void {
  const other = blocks.find((block) => !known.test(block.name))
  if (other !== undefined) throw unsupportedDirective({ name: `${name}.${other.name}` })
}

function unsupportedDirective({ name }: Pick<Block, 'name'>): CodedError {
  return refusal(`it has ${shown(name)}, which is not supported`)
}
