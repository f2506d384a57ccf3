// A small ACME server that runs in the test's process and provides what Pebble 2.4 lacks: renewal
// information and `replaces` (RFC 9773), profiles, a rate limit, an adjustable clock, and a hook
// for each request. It checks signatures and nonces, and uses the error messages of Boulder, Let's
// Encrypt's server.

import { createHash, createPublicKey, type JsonWebKey, randomUUID, verify } from 'node:crypto'
import { closeSync, openSync } from 'node:fs'
import type { IncomingMessage, ServerResponse } from 'node:http'
import { createServer, type Server } from 'node:https'
import type { AddressInfo } from 'node:net'
import { text } from 'node:stream/consumers'
import { inNamespace } from '../../../net/linux/namespace.ts'
import { readDer } from '../../../net/secure/der.ts'
import { certify, makeRoot, type Root } from '../../../net/secure/x509.ts'
import { readChain } from '../../../net/secure/x509-chain.ts'
import type { Lab } from '../lab.ts'
import { switchAddress } from './pebble.ts'
import { makeSite } from './site-certificate.ts'

export type Step =
  | 'directory'
  | 'nonce'
  | 'new-account'
  | 'new-order'
  | 'order'
  | 'authorization'
  | 'challenge'
  | 'finalize'
  | 'certificate'
  | 'renewal'

export interface Reply {
  readonly status: number
  readonly headers?: Readonly<Record<string, string>>
  /** A string is sent unchanged, and any other value is sent as JSON. */
  readonly body?: unknown
}

export interface Asked {
  readonly step: Step
  /** The client's address. */
  readonly from: string
  readonly payload: Payload | undefined
}

interface Payload {
  readonly identifiers?: readonly { readonly type: string; readonly value: string }[]
  readonly profile?: string
  readonly replaces?: string
  readonly csr?: string
  readonly contact?: readonly string[]
}

export interface AuthorityOrder {
  readonly id: string
  readonly account: string
  readonly name: string
  readonly token: string
  readonly profile: string | undefined
  readonly replaces: string | undefined
  status: 'pending' | 'ready' | 'valid' | 'invalid'
  isChallenged: boolean
  error?: object
  chain?: string
}

/** Fetches a path from port 80 of a domain name. */
type Fetch = (name: string, path: string) => Promise<string>

const hourMs = 3_600_000
const livesMs: Readonly<Record<string, number>> = {
  classic: 90 * 24 * hourMs,
  shortlived: 160 * hourMs,
}

/** Starts the server on loopback. The server calls `fetch` to validate challenges. */
export async function startSmallAuthority(fetch: Fetch): Promise<SmallAuthority> {
  const authority = new SmallAuthority('127.0.0.1', fetch)
  await new Promise<void>((resolve) => authority.server.listen(0, '127.0.0.1', resolve))
  return authority
}

/**
 * Starts the server on the switch of a lab. It validates every name at the address that `where`
 * returns at that time.
 */
export function startSmallAuthorityIn(lab: Lab, where: () => string): SmallAuthority {
  const authority = new SmallAuthority(switchAddress, async (name, path) => {
    const curl = ['curl', '-sS', '--noproxy', '*', '--max-time', '20', '-H', `Host: ${name}`]
    return (await lab.runOnSwitch([...curl, `http://${where()}${path}`])).stdout
  })
  const fd = openSync(`/run/netns/${lab.namespace('sw')}`, 'r')
  // Without a host argument, `listen` creates the socket synchronously, and therefore inside the
  // namespace.
  inNamespace(fd, () => authority.server.listen(0))
  closeSync(fd)
  return authority
}

export function problem(status: number, type: string, detail: string): Reply {
  return { status, body: { type: `urn:ietf:params:acme:error:${type}`, detail, status } }
}

export class SmallAuthority {
  /** The root of both the server's HTTPS certificate and the certificates that it issues. */
  readonly root: Root = makeRoot('Small authority')
  readonly server: Server
  readonly orders: AuthorityOrder[] = []
  readonly asked: Asked[] = []
  /**
   * The renewal windows by renewal ID. The default window starts in the last third of the
   * certificate's lifetime.
   */
  readonly windows = new Map<string, { startMs: number; endMs: number }>()
  /** The contact URLs of the account that was last created or updated. */
  contact: readonly string[] = []
  /** How far the server's clock is ahead of the real time. */
  aheadMs = 0
  /** The rate limit, as the number of certificates for one name. */
  certificatesMax = 5
  /**
   * Intercepts each request. Calling `answer` performs the request and returns the normal response.
   */
  intercept: (asked: Asked, answer: () => Reply) => Reply | Promise<Reply> = (_, answer) => answer()
  readonly #address: string
  readonly #fetch: Fetch
  readonly #nonces = new Set<string>()
  /** The account keys, by account URL. */
  readonly #accounts = new Map<string, JsonWebKey>()

  constructor(address: string, fetch: Fetch) {
    this.#address = address
    this.#fetch = fetch
    const { chain, key } = makeSite({ root: this.root, names: [address], nowMs: Date.now() })
    this.server = createServer({ cert: chain, key }, (request, response) => {
      this.#serve(request, response).catch(() => response.destroy())
    })
  }

  get directoryUrl(): string {
    return this.#url('directory')
  }

  count(step: Step): number {
    return this.asked.filter((each) => each.step === step).length
  }

  /** Deletes all accounts, as if the server had been reinstalled. */
  forgetAccounts(): void {
    this.#accounts.clear()
  }

  close(): void {
    this.server.close()
    this.server.closeAllConnections()
  }

  #url(step: Step, id?: string): string {
    const { port } = this.server.address() as AddressInfo
    return `https://${this.#address}:${port}/${step}${id === undefined ? '' : `/${id}`}`
  }

  async #serve(request: IncomingMessage, response: ServerResponse): Promise<void> {
    const [, step, id = ''] = (request.url ?? '').split('/') as [string, Step, string?]
    const jws = request.method === 'POST' ? JSON.parse(await text(request)) : undefined
    const from = (request.socket.remoteAddress ?? '').replace('::ffff:', '')
    const asked = { step, from, payload: jws?.payload ? decode(jws.payload) : undefined }
    this.asked.push(asked)
    const { status, headers, body } = await this.intercept(asked, () =>
      jws === undefined ? this.#get(step, id) : this.#post(asked, id, jws),
    )
    const nonce = randomUUID()
    const isNonced = jws !== undefined || step === 'nonce'
    if (isNonced) this.#nonces.add(nonce)
    const date = new Date(Date.now() + this.aheadMs).toUTCString()
    response.writeHead(status, { date, ...(isNonced ? { 'replay-nonce': nonce } : {}), ...headers })
    response.end(typeof body === 'string' ? body : JSON.stringify(body))
  }

  #get(step: Step, id: string): Reply {
    if (step === 'nonce') return { status: 200 }
    if (step === 'renewal') return this.#advise(id)
    if (step !== 'directory') return problem(405, 'malformed', 'Method not allowed')
    const body = {
      newNonce: this.#url('nonce'),
      newAccount: this.#url('new-account'),
      newOrder: this.#url('new-order'),
      renewalInfo: this.#url('renewal'),
      meta: { profiles: { classic: '90 days', shortlived: '160 hours' } },
    }
    return { status: 200, body }
  }

  #advise(id: string): Reply {
    const chain = this.#issued(id)?.chain
    if (chain === undefined) return problem(404, 'malformed', 'Requested certificate was not found')
    const { notBeforeMs, notAfterMs } = readChain(chain)
    const thirdMs = (notAfterMs - notBeforeMs) / 3
    const usual = { startMs: notAfterMs - thirdMs, endMs: notAfterMs - thirdMs + hourMs }
    const { startMs, endMs } = this.windows.get(id) ?? usual
    const suggestedWindow = { start: new Date(startMs), end: new Date(endMs) }
    return { status: 200, headers: { 'retry-after': '21600' }, body: { suggestedWindow } }
  }

  #issued(renewalId: string): AuthorityOrder | undefined {
    return this.orders.find(({ chain }) => chain && readChain(chain).renewalId === renewalId)
  }

  #post({ step, payload = {} }: Asked, id: string, jws: Record<string, string>): Reply {
    const { jwk, kid, nonce, url } = decode(jws['protected'] ?? '')
    if (!this.#nonces.delete(nonce)) return problem(400, 'badNonce', 'JWS has an invalid nonce')
    const key = step === 'new-account' && id === '' ? jwk : this.#accounts.get(kid)
    if (key === undefined) return problem(400, 'accountDoesNotExist', `Account "${kid}" not found`)
    const isSigned = verify(
      'sha256',
      Buffer.from(`${jws['protected']}.${jws['payload']}`),
      { key: createPublicKey({ key, format: 'jwk' }), dsaEncoding: 'ieee-p1363' },
      Buffer.from(jws['signature'] ?? '', 'base64url'),
    )
    if (!isSigned || url !== this.#url(step, id || undefined)) {
      return problem(400, 'malformed', 'JWS verification error')
    }
    if (step === 'new-account') {
      const location = this.#url(step, thumbprintOf(key))
      const isNew = !this.#accounts.has(location)
      this.#accounts.set(location, key)
      // A request with an ID goes to the account's own URL, and updates the account.
      if (isNew || id !== '') this.contact = payload.contact ?? []
      return { status: isNew ? 201 : 200, headers: { location }, body: { status: 'valid' } }
    }
    if (step === 'new-order') return this.#takeOrder(kid, payload)
    const order = this.orders.find((each) => each.id === id && each.account === kid)
    if (order === undefined) return problem(404, 'malformed', `No order for ID ${id}`)
    if (step === 'certificate') return { status: 200, body: order.chain }
    if (step === 'authorization') return { status: 200, body: this.#showAuthorization(order) }
    if (step === 'challenge') {
      void this.#validate(order, key)
      return { status: 200, body: this.#showAuthorization(order).challenges[0] }
    }
    return step === 'finalize' ? this.#finalize(order, payload) : this.#show(order)
  }

  #takeOrder(account: string, { identifiers = [], profile, replaces }: Payload): Reply {
    const { type, value: name = '' } = identifiers[0] ?? {}
    if (type === 'ip' && profile !== 'shortlived') {
      return problem(400, 'rejectedIdentifier', 'Default profile does not permit IP identifiers')
    }
    if (replaces !== undefined && this.#issued(replaces)?.account !== account) {
      return problem(403, 'unauthorized', 'requester account did not request the certificate')
    }
    const rivals = this.orders.filter((each) => each.status !== 'invalid')
    if (replaces !== undefined && rivals.some((each) => each.replaces === replaces)) {
      return problem(409, 'alreadyReplaced', 'the certificate already has a replacement order')
    }
    const had = this.orders.filter((each) => each.name === name && each.chain !== undefined)
    if (replaces === undefined && had.length >= this.certificatesMax) return this.#limit()
    const order: AuthorityOrder = {
      id: randomUUID(),
      token: randomUUID(),
      account,
      name,
      profile,
      replaces,
      status: 'pending',
      isChallenged: false,
    }
    this.orders.push(order)
    return { ...this.#show(order), status: 201 }
  }

  #limit(): Reply {
    const waitMs = 34 * hourMs
    const when = new Date(Date.now() + waitMs).toISOString().slice(0, 19).replace('T', ' ')
    const detail = `too many certificates (${this.certificatesMax}) already issued for this exact set of identifiers in the last 168h0m0s, retry after ${when} UTC`
    return {
      ...problem(429, 'rateLimited', detail),
      headers: { 'retry-after': `${waitMs / 1000}` },
    }
  }

  async #validate(order: AuthorityOrder, key: JsonWebKey): Promise<void> {
    if (order.isChallenged) return
    order.isChallenged = true
    const path = `/.well-known/acme-challenge/${order.token}`
    const answer = await this.#fetch(order.name, path).catch(String)
    const isRight = answer.trim() === `${order.token}.${thumbprintOf(key)}`
    order.status = isRight ? 'ready' : 'invalid'
    if (isRight) return
    const detail = `Invalid response from http://${order.name}${path}: ${answer}`
    order.error = problem(403, 'unauthorized', detail).body as object
  }

  #finalize(order: AuthorityOrder, { csr = '' }: Payload): Reply {
    if (order.status !== 'ready') {
      return problem(403, 'orderNotReady', `Order's status ("${order.status}") is not acceptable`)
    }
    const [info] = readDer(readDer(Buffer.from(csr, 'base64url'))[0]?.content)
    const publicKey = readDer(info?.content)[2]?.whole
    if (publicKey === undefined) return problem(400, 'badCSR', 'Error parsing certificate request')
    const notBeforeMs = Date.now() + this.aheadMs - hourMs
    const notAfterMs = notBeforeMs + (livesMs[order.profile ?? 'classic'] ?? 0)
    const validity = { notBeforeMs, notAfterMs }
    order.chain = certify({ root: this.root, names: [order.name], publicKey, validity })
    order.status = 'valid'
    // As with Boulder, the certificate becomes available on the client's next poll.
    return this.#show({ ...order, status: 'processing' })
  }

  #show({ id, status }: { readonly id: string; readonly status: string }): Reply {
    const body = {
      status,
      finalize: this.#url('finalize', id),
      authorizations: [this.#url('authorization', id)],
      ...(status === 'valid' ? { certificate: this.#url('certificate', id) } : {}),
    }
    return { status: 200, headers: { location: this.#url('order', id) }, body }
  }

  #showAuthorization({ id, token, error, isChallenged, ...order }: AuthorityOrder): {
    readonly status: string
    readonly challenges: readonly object[]
  } {
    const status = order.status === 'ready' ? 'valid' : order.status
    const own = status === 'pending' && isChallenged ? 'processing' : status
    const url = this.#url('challenge', id)
    return { status, challenges: [{ type: 'http-01', status: own, url, token, error }] }
  }
}

function decode(base64Url: string): ReturnType<typeof JSON.parse> {
  return JSON.parse(Buffer.from(base64Url, 'base64url').toString())
}

function thumbprintOf({ crv, kty, x, y }: JsonWebKey): string {
  return createHash('sha256').update(JSON.stringify({ crv, kty, x, y })).digest('base64url')
}
