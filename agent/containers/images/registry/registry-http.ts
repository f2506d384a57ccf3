// HTTP to registries, with the care that strangers need: which hosts may be asked without encryption, and that
// each host is told only what was meant for it.

import type { Agent, AgentOptions, ClientRequest, IncomingMessage } from 'node:http'
import type { LookupFunction } from 'node:net'
import { defined } from '../../../../core/base/defined.ts'
import { CodedError } from '../../../../core/base/error.ts'
import { codeOf } from '../../../../core/base/system-faults.ts'
import { untilAborted } from '../../../../net/base/semaphore.ts'
import { ignoreErrors } from '../../../../net/linux/sockets/tcp-socket.ts'
import type { RegistrySettings } from '../../../base/registry-settings.ts'
import { type ProxySettings, proxyFor } from '../../../outbound/proxy-rules.ts'
import { faultOf, type Way } from '../../../outbound/registry-faults.ts'
import { certificatesFolder, secureContextFor, trustOf } from '../../../outbound/registry-hosts.ts'
import { connectBySocks } from '../../../outbound/socks.ts'

export interface RegistryRequest {
  /** Only the head of the answer is wanted. */
  readonly isHead?: boolean
  readonly headers?: Readonly<Record<string, string>>
  /** What this place is told in `Authorization`: asked anew for each that a redirect leads to. */
  readonly authorizationFor?: (url: URL) => string | undefined
  /** Makes it a POST with a form, for the first host alone. */
  readonly form?: URLSearchParams | undefined
  readonly signal: AbortSignal
}

export interface RegistryAnswer {
  readonly answer: IncomingMessage
  /** Who has given it. */
  readonly url: URL
}

export interface RegistryHttpOptions extends RegistrySettings {
  readonly proxies: ProxySettings
  /** Absent: Docker's. */
  readonly certificatesFolder?: string
}

/** How a host is reached, as long as that goes well. */
interface Line extends Way {
  readonly agent: Agent
  readonly isInsecure: boolean
}

/** Where a registry's API begins. `fault`: why it is not spoken to with TLS. */
interface Root {
  readonly url: URL
  readonly fault?: string
}

export const redirectsMax = 5
/** No byte for so long, and the connection counts as dead. */
const silenceMsMax = 30_000
/** A registry without TLS may lie behind something that drops what comes for its port. */
const probeMsMax = 10_000
const redirects = new Set([301, 302, 303, 307, 308])
/** Those that want the same request again, with its form. */
const repeated = new Set([307, 308])

export class RegistryHttp {
  readonly #options: RegistryHttpOptions
  readonly #lines = new Map<string, Promise<Line>>()
  readonly #roots = new Map<string, Root>()

  constructor(options: RegistryHttpOptions) {
    this.#options = options
  }

  /**
   * Asks, following redirects. Throws unavailable when there is no answer, forbidden where it leads to a
   * host that may not be asked, invalid-argument for a proxy or certificates that cannot be used.
   */
  async get(first: URL, request: RegistryRequest): Promise<RegistryAnswer> {
    let { form } = request
    let url = first
    for (let hops = 0; hops <= redirectsMax; hops++) {
      const line = await this.#lineTo(url, request.signal)
      checkTarget(line, { first, hasForm: form !== undefined && !isSameRegistry(url, first) })
      const answer = await this.#send(line, url, { ...request, form })
      const status = answer.statusCode ?? 0
      // TLS may have failed only for a moment: its port answers plain text by 400, a proxy by 5xx, port 80 by anything.
      if (url.protocol === 'http:' && status >= 400 && status !== 401) this.#forgetRoots(url)
      if (!redirects.has(status)) return { answer, url }
      answer.destroy()
      url = targetOf(answer, url)
      // RFC 9110, 15.4: the new place is asked by a GET, without the form.
      if (!repeated.has(status)) form = undefined
    }
    throw tooManyRedirects(first)
  }

  /**
   * Where a registry's API begins: https, or http for one that is listed and does not speak TLS. Throws bad-request
   * for what is no host.
   */
  async rootOf(host: string, signal: AbortSignal): Promise<URL> {
    const known = this.#roots.get(host)
    if (known !== undefined) return known.url
    const url = URL.parse(`https://${host}/v2/`)
    if (url === null) {
      const text = `${JSON.stringify(host)} is no registry: HOST or HOST:PORT is expected, the port at most 65535`
      throw new CodedError('bad-request', text)
    }
    const line = await this.#lineTo(url, signal)
    const fault = line.isInsecure ? await this.#probe(line, signal) : undefined
    const root = fault === undefined ? { url } : { url: new URL(`http://${host}/v2/`), fault }
    this.#roots.set(host, root)
    return root.url
  }

  close(): void {
    for (const making of this.#lines.values()) {
      making.then(({ agent }) => agent.destroy()).catch(() => undefined)
    }
  }

  /** Why a host does not speak TLS; undefined if it does. */
  async #probe(line: Line, signal: AbortSignal): Promise<string | undefined> {
    const limit = AbortSignal.timeout(probeMsMax)
    try {
      const answer = await this.#send(line, line.url, { signal: AbortSignal.any([signal, limit]) })
      answer.destroy()
      return undefined
    } catch (error) {
      signal.throwIfAborted()
      return error instanceof CodedError ? error.message : `no answer within ${probeMsMax / 1000} s`
    }
  }

  async #send(line: Line, url: URL, options: RegistryRequest): Promise<IncomingMessage> {
    const { request } = await (url.protocol === 'http:'
      ? import('node:http')
      : import('node:https'))
    const body = options.form?.toString()
    const authorization = options.authorizationFor?.(url)
    const call = request(url, {
      method: body === undefined ? (options.isHead === true ? 'HEAD' : 'GET') : 'POST',
      agent: line.agent,
      signal: options.signal,
      headers: {
        'User-Agent': 'skep',
        ...options.headers,
        ...defined({ Authorization: authorization }),
        ...(body === undefined ? {} : { 'Content-Type': 'application/x-www-form-urlencoded' }),
      },
    })
    try {
      return await answerOf(call, body)
    } catch (cause) {
      options.signal.throwIfAborted()
      // It was closed while it lay idle, which says nothing of the host.
      if (call.reusedSocket && codeOf(cause) === 'ECONNRESET') {
        return await this.#send(line, url, options)
      }
      throw this.#forget({ ...line, url }, cause)
    }
  }

  /** What was known of the host may be why: its address, its certificates, that it speaks no TLS. */
  #forget({ url, proxy }: Way, cause: unknown): CodedError {
    this.#lines.delete(url.origin)
    const roots = this.#forgetRoots(url)
    const fault = faultOf(cause, { url, proxy })
    const others = roots.flatMap((root) => root.fault ?? []).filter((each) => each !== fault)
    const text = [fault, ...others.map((each) => `by TLS: ${each}`)]
    return new CodedError('unavailable', text.join('; '), { cause })
  }

  #forgetRoots({ origin }: URL): readonly Root[] {
    const found = [...this.#roots].filter(([, root]) => root.url.origin === origin)
    for (const [host] of found) this.#roots.delete(host)
    return found.map(([, root]) => root)
  }

  async #lineTo(url: URL, signal: AbortSignal): Promise<Line> {
    const known = this.#lines.get(url.origin)
    const making = known ?? this.#openLine(url)
    if (known === undefined) {
      this.#lines.set(url.origin, making)
      making.catch(() => this.#lines.delete(url.origin))
    }
    return await untilAborted(making, signal)
  }

  async #openLine(url: URL): Promise<Line> {
    const { insecure, mirrors, proxies, certificatesFolder: folder } = this.#options
    const proxy = proxyFor(url, proxies)
    // Who names a mirror by http:// means that.
    const listed = mirrors
      .filter((mirror) => mirror.startsWith('http:'))
      .map((each) => new URL(each))
    const trust = await trustOf(url, {
      insecure: [...insecure, ...listed.map(({ host }) => host)],
      isDialled: proxy === undefined,
    }).catch((cause: unknown) => {
      throw new CodedError('unavailable', faultOf(cause, { url, proxy }), { cause })
    })
    const isSocks = proxy?.protocol.startsWith('socks') === true
    const settings = {
      // Idle for longer, a connection may be dead without a word: a router on the way has forgotten it.
      keepAlive: true,
      maxSockets: 8,
      timeout: silenceMsMax,
      ...(trust.addresses === undefined ? {} : { lookup: lookupOf(trust.addresses) }),
      ...(proxy === undefined || isSocks
        ? {}
        : { proxyEnv: { HTTP_PROXY: proxy.href, HTTPS_PROXY: proxy.href } }),
    }
    const agent = await makeAgent(url, settings, {
      isInsecure: trust.isInsecure,
      folder: folder ?? certificatesFolder,
    })
    if (proxy !== undefined && isSocks) connectBySocks(agent, proxy)
    return { url, proxy, agent, isInsecure: trust.isInsecure }
  }
}

export function tooManyRedirects({ host }: URL): CodedError {
  return new CodedError('unavailable', `${host} redirects over ${redirectsMax} times`)
}

async function makeAgent(
  url: URL,
  settings: AgentOptions,
  { isInsecure, folder }: { readonly isInsecure: boolean; readonly folder: string },
): Promise<Agent> {
  if (url.protocol === 'http:') return new (await import('node:http')).Agent(settings)
  const { Agent: SecureAgent } = await import('node:https')
  return new SecureAgent({
    ...settings,
    rejectUnauthorized: !isInsecure,
    // Made once: from a list of authorities each connection would make its own, and hold up all else.
    secureContext: await secureContextFor(url, { folder, isInsecure }),
  })
}

/** A look-up that has been made already. */
function lookupOf(addresses: readonly string[]): LookupFunction {
  const all = addresses.map((address) => ({ address, family: address.includes(':') ? 6 : 4 }))
  return (_host, options, done) => {
    const [first = { address: '', family: 4 }] = all
    if (options.all === true) done(null, all)
    else done(null, first.address, first.family)
  }
}

/** The same host, or the same by TLS: what was meant for the one is safe with the other. */
export function isSameRegistry(url: URL, first: URL): boolean {
  return url.host === first.host && (url.protocol === first.protocol || url.protocol === 'https:')
}

/** Throws forbidden for a host without encryption, and for one that would get another's login. */
function checkTarget(
  { url: { protocol, host }, isInsecure }: Line,
  { first, hasForm }: { readonly first: URL; readonly hasForm: boolean },
): void {
  if (protocol !== 'https:' && !isInsecure) {
    // A registry may name a token service so, too.
    const what =
      host === first.host
        ? `${protocol}//${host} is not encrypted`
        : `${first.host} leads to ${protocol}//${host}, which is not encrypted`
    throw new CodedError(
      'forbidden',
      `${what}: list it with --insecure-registry ${host} if that is meant`,
    )
  }
  if (hasForm) {
    throw new CodedError(
      'forbidden',
      `${first.host} sends the login on to ${protocol}//${host}, for which it is not meant: log in there`,
    )
  }
}

function answerOf(call: ClientRequest, body: string | undefined): Promise<IncomingMessage> {
  return new Promise((resolve, reject) => {
    // Counts again with each byte, also of the body.
    call.setTimeout(silenceMsMax, () =>
      call.destroy(new Error(`no byte for ${silenceMsMax / 1000} s`)),
    )
    // One that is kept for the next call has a moment in which Node itself does not listen.
    call.on('socket', ignoreErrors)
    call.on('response', resolve)
    call.on('error', reject)
    call.end(body)
  })
}

/** Where a redirect leads. Throws unavailable for one that leads nowhere. */
function targetOf({ headers, statusCode }: IncomingMessage, from: URL): URL {
  const { location = '' } = headers
  const place = location === '' ? null : URL.parse(location, from)
  if (place?.protocol === 'https:' || place?.protocol === 'http:') return place
  const target = JSON.stringify(location)
  throw new CodedError('unavailable', `${from.host} answers ${statusCode} and leads to ${target}`)
}
