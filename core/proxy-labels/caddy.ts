// Converts Caddy labels into claims (see claim.ts). As in caddy-docker-proxy, all blocks with the
// same address are merged into one site, even if they belong to different services. One service's
// basicauth therefore also protects the paths of the other services.
//
// Within a site, Caddy runs the middlewares, then the `handle` block with the longest path, then
// `route` blocks, then `reverse_proxy`. Paths are case-insensitive. See "Directive order", "Path
// matchers" and "Addresses" at caddyserver.com/docs/caddyfile.

import { CodedError } from '../base/error.ts'
import { limits } from '../base/limits.ts'
import { withoutCredentials } from '../base/url-credentials.ts'
import type { ServiceSpec } from '../object/service.ts'
import {
  allowOnly,
  type Block,
  caddyBlocks,
  takeMatcher,
  unsupportedDirective,
} from './caddy-labels.ts'
import {
  addressMatcher,
  hasMatcher,
  inCaddyOrder,
  isRejection,
  readProxyOptions,
  readStep,
  type Step,
} from './caddy-middlewares.ts'
import {
  type Claim,
  orRefusal,
  pathOfPrefix,
  readName,
  readPort,
  readProtocol,
  refusal,
  type Scheme,
  type Served,
  shown,
  unserved,
} from './claim.ts'
import { combine, wrongOrder } from './middleware.ts'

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
interface Handler extends Pick<Claim, 'prefix' | 'priority' | 'handling' | 'ignored'> {
  readonly owner: number
  /** True for a `handle`, `handle_path` or `route` block. */
  readonly isBlock?: boolean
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
/** A named matcher has no effect until a directive uses it. */
const isMatcher = ({ name }: Block): boolean => name.startsWith('@')

/**
 * Returns each service's claims, in the order of `services`. A claim describes the requests that a
 * Caddy directive matches, and how they are handled.
 */
export function caddyClaims(services: readonly ServiceSpec[]): readonly (readonly Claim[])[] {
  const outermost = services.flatMap(({ labels }, owner) =>
    caddyBlocks(labels).map((block) => ({ ...block, owner })),
  )
  const snippets = Map.groupBy(outermost, ({ words }) => /^\((.*)\)$/.exec(words[0] ?? '')?.[1])
  const sites = new Map<string, { site: Site; owners: Set<number>; directives: Directive[] }>()
  for (const { words, blocks, owner } of snippets.get(undefined) ?? []) {
    const directives = blocks.flatMap((block) => imported(block, snippets))
    const addresses = words.flatMap((word) => word.split(',')).filter(Boolean)
    const isLarge = Math.max(addresses.length, directives.length) > limits.claimsPerNameMax
    const refused = isLarge ? { fault: refusal(tooLarge) } : {}
    for (const address of addresses) {
      const site = { ...readAddress(address), ...refused }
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
  const { steps, rest } = splitSteps(
    directives.filter(({ name }) => name !== 'tls'),
    directives,
  )
  // Caddy runs `respond` and `abort` after the `handle` and `route` blocks. Without a matcher, they
  // reject the remaining requests, for which Skep has no route either.
  const isFallback = (block: Block): boolean =>
    isRejection(block) &&
    !hasMatcher(block) &&
    rest.every(
      (other) => isRejection(other) || (other.name.startsWith('handle') && other.words.length > 0),
    )
  const handlers = rest
    .filter((directive) => !isFallback(directive))
    .map((directive) => handlerOf(directive, { directives, isLocal }))
  if (handlers.length === 0) throw refusal('it has no reverse_proxy')
  // If a middleware applies to only some of a handler's paths, those paths need a separate route.
  const parts = [...Map.groupBy(steps, ({ prefix }) => prefix)].flatMap(([prefix, [step]]) => {
    const above = handlers.filter((handler) => prefix.startsWith(handler.prefix))
    const [first] = above.sort((a, b) => b.priority - a.priority)
    if (first === undefined || first.prefix === prefix) return []
    if (first.handling.type === 'served' && first.handling.isStripped) {
      throw refusal(`${step?.name} for ${prefix} inside a stripped path is not supported`)
    }
    return [{ ...first, prefix, priority: first.priority + prefix.length - first.prefix.length }]
  })
  return [...handlers, ...parts].map((handler) => {
    const { handling, ignored = [] } = handler
    if (handling.type === 'unserved') return handler
    const own = inCaddyOrder(steps.filter(({ prefix }) => handler.prefix.startsWith(prefix)))
    // Caddy would not apply these allow lists to a `handle` or `route` block, but Skep does.
    const late = own.filter(
      ({ name, settings }) => handler.isBlock && settings.allowedNetworks && name !== 'handle',
    )
    const reordered = late.map(({ name }) => lateDirective(name))
    return { ...handler, ...withSteps({ handling, ignored: [...ignored, ...reordered] }, own) }
  })
}

/** Separates the middlewares from the other directives, and leaves out the named matchers. */
function splitSteps<Kind extends Block>(
  blocks: readonly Kind[],
  scope: readonly Block[],
): { steps: readonly Step[]; rest: readonly Kind[] } {
  const steps: Step[] = []
  const rest: Kind[] = []
  for (const block of blocks.filter((each) => !isMatcher(each))) {
    const step = readStep(block, scope)
    if (step === undefined) rest.push(block)
    else steps.push(step)
  }
  return { steps, rest }
}

function handlerOf(
  directive: Directive,
  { directives, isLocal }: { directives: readonly Block[]; isLocal: boolean },
): Handler {
  const { owner, name } = directive
  const rank = ranks.get(name)
  if (rank === undefined) throw unsupportedDirective(directive)
  const matcher = addressMatcher(directive.words[0], directives)
  const allowed = matcher?.isNegated === false && name !== 'handle_path' ? matcher : undefined
  const { prefix, words } = allowed
    ? { prefix: allowed.prefix, words: directive.words.slice(1) }
    : takeMatcher(directive)
  // Caddy tries a directive with a named matcher before a directive without a matcher.
  const priority = rank + prefix.length + (allowed ? 0.5 : 0)
  const read = orRefusal(() => {
    const proxied = readHandler({ ...directive, words }, prefix, directives)
    const settings = allowed ? { allowedNetworks: allowed.networks } : {}
    return withSteps(proxied, [{ settings, ignored: [] }])
  })
  if (read instanceof CodedError) return { owner, prefix, priority, handling: unserved(read) }
  return {
    owner,
    prefix,
    priority,
    isBlock: rank > 0,
    ignored: read.ignored,
    handling: { ...read.handling, isLocal },
  }
}

function lateDirective(name: string): string {
  return `that Caddy would run ${name} too late to have an effect`
}

interface Proxied {
  readonly handling: Served
  readonly ignored: readonly string[]
}

/** Puts middlewares in front of a handler. */
function withSteps(
  { handling, ignored }: Proxied,
  steps: readonly Pick<Step, 'settings' | 'ignored'>[],
): Proxied {
  const outer = steps.map(({ settings }) => settings).reduce(combine, {})
  return {
    handling: { ...handling, ...combine(outer, handling) },
    ignored: [...steps.flatMap((step) => step.ignored), ...ignored],
  }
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

function readHandler(handler: Block, prefix: string, scope: readonly Block[]): Proxied {
  if (handler.name === 'reverse_proxy') return readProxy(handler)
  if (handler.words.length > 0) throw unsupportedDirective(handler)
  const inner = handler.blocks.filter((block) => !isMatcher(block))
  const [proxy] = inner.filter(({ name }) => name === 'reverse_proxy')
  // Inside a `route` block, Caddy runs directives in the written order, so a directive after
  // `reverse_proxy` has no effect. In other blocks, the written order does not matter.
  const isOrdered = handler.name === 'route'
  const steps: Step[] = []
  let isStripped = handler.name === 'handle_path' && prefix !== '/'
  for (const [at, block] of inner.entries()) {
    const step = readStep(block, [...scope, ...handler.blocks])
    const { prefix: own, words } = step ? { prefix: step.prefix, words: [] } : takeMatcher(block)
    const [verb, path = ''] = words
    const isStrip = block.name === 'uri' && verb === 'strip_prefix' && !isStripped
    const isInTime = !isOrdered || (proxy !== undefined && at < inner.indexOf(proxy))
    if (own !== '/') throw refusal(`a path inside ${handler.name} is not supported`)
    if (step !== undefined) {
      steps.push(isInTime ? step : { ...step, ignored: [lateDirective(step.name)] })
    } else if (isStrip && isInTime && pathOfPrefix(path.toLowerCase()) === pathOfPrefix(prefix)) {
      isStripped = prefix !== '/'
    } else if (block !== proxy) throw unsupportedDirective(block)
  }
  if (proxy === undefined) throw refusal(`${handler.name} has no reverse_proxy`)
  const positionOf = (wanted: string): number => inner.findIndex(({ name }) => name === wanted)
  const authAt = positionOf('forward_auth')
  if (isStripped && authAt >= 0 && !(isOrdered && authAt < positionOf('uri')))
    throw wrongOrder('strips a prefix', 'forward authentication')
  const { handling, ignored } = readProxy({ ...proxy, words: takeMatcher(proxy).words })
  const proxied = { handling: { ...handling, isStripped }, ignored }
  return withSteps(proxied, isOrdered ? steps : inCaddyOrder(steps))
}

const upstreamsPattern = /^(?:(\w+):\/\/)?\{\{ *upstreams(?: +"?([a-z]\w*)"?)?(?: +(\d+))? *\}\}$/

function readProxy(proxy: Block): Proxied {
  const { settings, ignored } = readProxyOptions(proxy)
  const match = upstreamsPattern.exec(proxy.words.join(' '))
  if (match === null) {
    throw refusal(
      `it proxies to "${shown(withoutCredentials(proxy.words.join(' ')))}", but only {{upstreams PORT}} is supported`,
    )
  }
  const protocol = readProtocol(match[1] ?? match[2] ?? 'http')
  const port = readPort(match[3] ?? (protocol === 'https' ? '443' : '80'))
  return {
    handling: {
      type: 'served',
      port,
      protocol,
      isStripped: false,
      isCaseless: true,
      isLocal: false,
      ...settings,
    },
    ignored,
  }
}
