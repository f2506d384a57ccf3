// Checks the user name and password in a request's Authorization header (HTTP Basic authentication,
// RFC 7617).
//
// Hashing a password can take seconds, so a separate thread hashes passwords one at a time and
// exits when idle. The thread's queue is short, and clients with fewer failed attempts go first, so
// attackers mostly delay each other.
//
// Results are cached per client, because a shared cache would let an attacker guess passwords
// without waiting for the hash. With a shared cache and a full queue, a wrong guess would
// immediately get the result "busy". A password that another client has used would immediately get
// the result "right". The attacker could then test thousands of passwords per second.
//
// If the user name is unknown, the password is checked against the hash of an existing user, so
// that timing does not reveal which users exist.

import { isUtf8 } from 'node:buffer'
import type { Worker } from 'node:worker_threads'
import { clientNetworkOf } from '../../../core/base/address.ts'
import type { BasicAuth } from '../../../core/object/domains/host-route.ts'
import { parsePasswordHash } from '../../../core/object/domains/password-hash.ts'
import { startWorker } from '../../base/assets.ts'
import { makeRandomBytes, sha256 } from '../../secure/crypto.ts'
import type { PasswordQuestion } from '../password.worker.ts'

/** `busy` means that the password was not checked, and that the client may try again. */
export type Verdict = 'right' | 'wrong' | 'busy'

export const passwordLimits = {
  /**
   * The maximum length of the Authorization header. htpasswd allows 255 bytes each for the name and
   * the password.
   */
  authorizationCharactersMax: 1_024,
  /** The maximum number of passwords that wait to be checked, in total and per client. */
  waitingMax: 32,
  waitingPerClientMax: 4,
  /**
   * The maximum number of requests that wait for the same password check. Many requests can share a
   * check, because a browser requests all resources of a page concurrently.
   */
  requestsPerCheckMax: 256,
  /**
   * The maximum number of entries in each of the three caches: accepted passwords, rejected
   * passwords, and failure counts per client.
   */
  rememberedMax: 4_096,
  /**
   * The password hashing thread exits after this idle time. It uses about 10 MB, and takes 50 ms to
   * start.
   */
  idleMs: 5_000,
} as const

interface Check {
  readonly key: string
  readonly client: string
  readonly question: PasswordQuestion
  /**
   * False if the user name is unknown. The password is then compared with another user's hash, and
   * is rejected even if it matches.
   */
  readonly isUser: boolean
  readonly requests: ((verdict: Verdict) => void)[]
}

export class PasswordChecker {
  readonly #onError: ((error: unknown) => void) | undefined
  /** Cache keys are hashed with this salt, so that no password stays in memory. */
  readonly #salt = makeRandomBytes(32)
  /**
   * Accepted and rejected passwords have separate caches, so that failed attempts cannot evict
   * accepted passwords.
   */
  readonly #right = new Map<string, true>()
  readonly #wrong = new Map<string, true>()
  /** The number of failed attempts per client since the thread started. */
  readonly #guesses = new Map<string, number>()
  #waiting: Check[] = []
  #current: Check | undefined
  #thread: Worker | undefined
  #idleTimer: NodeJS.Timeout | undefined

  /**
   * `onError` is called if the thread fails. Waiting requests then get "busy", and the next check
   * starts a new thread.
   */
  constructor(onError?: (error: unknown) => void) {
    this.#onError = onError
  }

  /**
   * Checks the password and calls `onVerdict` once. `onVerdict` is called synchronously if the
   * result is cached or the queue is full. Otherwise it is called later, from Node's event loop.
   * `client` is an address without a port. It is safe to call this method from callbacks that run
   * outside Node's event loop.
   */
  check(
    auth: BasicAuth,
    authorization: string | undefined,
    client: string,
    onVerdict: (verdict: Verdict) => void,
  ): void {
    const verdict = this.#begin({ auth, authorization, client }, onVerdict)
    if (verdict !== undefined) onVerdict(verdict)
  }

  /** Stops the thread. Waiting requests get the verdict "busy". */
  close(): void {
    const checks = [...(this.#current === undefined ? [] : [this.#current]), ...this.#waiting]
    clearTimeout(this.#idleTimer)
    void this.#thread?.terminate()
    this.#thread = undefined
    this.#current = undefined
    this.#waiting = []
    this.#guesses.clear()
    for (const check of checks) deliverVerdict(check, 'busy')
  }

  /** Returns the verdict, or undefined if the request has been queued. */
  #begin(
    request: { auth: BasicAuth; authorization: string | undefined; client: string },
    onVerdict: (verdict: Verdict) => void,
  ): Verdict | undefined {
    const given = parseCredentials(request.authorization)
    if (given === undefined) return 'wrong'
    const { line, isUser } = this.#lineFor(request.auth, given.name)
    const client = request.client.includes(':') ? clientNetworkOf(request.client) : request.client
    const key = this.#digest([client, line, given.name, given.password]).toString('latin1')
    if (this.#right.has(key)) {
      remember(this.#right, key, true)
      return 'right'
    }
    if (this.#wrong.has(key)) return 'wrong'
    const same = [this.#current, ...this.#waiting].find((check) => check?.key === key)
    if (same !== undefined) {
      if (same.requests.length >= passwordLimits.requestsPerCheckMax) return 'busy'
      same.requests.push(onVerdict)
      return undefined
    }
    const hash = parsePasswordHash(line.slice(line.indexOf(':') + 1))
    if (hash === undefined) return 'wrong'
    const question = { password: given.password, hash }
    return this.#enqueue({ key, client, question, isUser, requests: [onVerdict] })
  }

  /**
   * Returns the htpasswd line to check. If several lines have the same user name, the last one is
   * used, as in Traefik. For an unknown user name, the line of an existing user is returned. The
   * same unknown name always gets the same line.
   */
  #lineFor({ users }: BasicAuth, name: string): { line: string; isUser: boolean } {
    const start = `${name}:`
    const own = users.filter((line) => line.startsWith(start)).at(-1)
    const other = users[this.#digest([name]).readUInt32BE(0) % users.length]
    return { line: own ?? other ?? '', isUser: own !== undefined }
  }

  #digest(texts: readonly string[]): Buffer {
    return Buffer.from(sha256(this.#salt, Buffer.from(JSON.stringify(texts))))
  }

  #enqueue(check: Check): Verdict | undefined {
    const own = this.#waiting.filter(({ client }) => client === check.client)
    if (own.length >= passwordLimits.waitingPerClientMax) return 'busy'
    if (this.#waiting.length === 0) setImmediate(() => this.#next())
    this.#waiting.push(check)
    if (this.#waiting.length <= passwordLimits.waitingMax) return undefined
    const last = this.#inPriorityOrder().at(-1)
    this.#waiting = this.#waiting.filter((each) => each !== last)
    if (last !== undefined) deliverVerdict(last, 'busy')
    return undefined
  }

  /**
   * Sorts the waiting password checks by priority. The score of a check is the number of its
   * client's failed attempts plus the number of that client's already queued attempts. The check
   * with the lowest score goes first. Checks with equal scores stay in their order of arrival.
   */
  #inPriorityOrder(): readonly Check[] {
    const counts = new Map<string, number>()
    const ranked = this.#waiting.map((check) => {
      const rank = counts.get(check.client) ?? this.#guesses.get(check.client) ?? 0
      counts.set(check.client, rank + 1)
      return { check, rank }
    })
    return ranked.sort((a, b) => a.rank - b.rank).map(({ check }) => check)
  }

  #next(): void {
    if (this.#current !== undefined) return
    clearTimeout(this.#idleTimer)
    const [check] = this.#inPriorityOrder()
    if (check === undefined) {
      this.#thread?.unref()
      this.#idleTimer = setTimeout(() => this.#onIdle(), passwordLimits.idleMs).unref()
      return
    }
    this.#waiting = this.#waiting.filter((each) => each !== check)
    this.#current = check
    try {
      this.#thread ??= this.#startThread()
      this.#thread.ref()
      this.#thread.postMessage(check.question)
    } catch (error) {
      this.#fail(error)
    }
  }

  #onIdle(): void {
    if (this.#waiting.length === 0) this.close()
  }

  #startThread(): Worker {
    const resourceLimits = { maxYoungGenerationSizeMb: 2, maxOldGenerationSizeMb: 32 }
    const thread = startWorker('net/web/password.worker.ts', { resourceLimits })
    thread.on('message', (isMatch: boolean) => {
      if (thread === this.#thread) this.#finish(isMatch)
    })
    thread.on('error', (error) => {
      if (thread === this.#thread) this.#fail(error)
    })
    return thread
  }

  #fail(error: unknown): void {
    this.close()
    this.#onError?.(error)
  }

  #finish(isMatch: boolean): void {
    const check = this.#current
    if (check === undefined) return
    const isRight = isMatch && check.isUser
    remember(isRight ? this.#right : this.#wrong, check.key, true)
    if (!isRight) remember(this.#guesses, check.client, (this.#guesses.get(check.client) ?? 0) + 1)
    this.#current = undefined
    this.#next()
    deliverVerdict(check, isRight ? 'right' : 'wrong')
  }
}

function deliverVerdict(check: Check, verdict: Verdict): void {
  for (const onVerdict of check.requests) onVerdict(verdict)
}

/** Stores an entry, and evicts the oldest entry if the map is full. */
function remember<T>(map: Map<string, T>, key: string, value: T): void {
  map.delete(key)
  map.set(key, value)
  if (map.size > passwordLimits.rememberedMax) map.delete(map.keys().next().value ?? key)
}

/**
 * Parses an Authorization header. The name and password must be UTF-8, which all current browsers
 * send.
 */
function parseCredentials(
  authorization: string | undefined,
): { readonly name: string; readonly password: string } | undefined {
  if (authorization === undefined) return undefined
  if (authorization.length > passwordLimits.authorizationCharactersMax) return undefined
  const token = /^basic +([a-z0-9+/]+={0,2})$/i.exec(authorization)?.[1] ?? ''
  const bytes = Buffer.from(token, 'base64')
  const text = bytes.toString()
  const colon = text.indexOf(':')
  if (colon === -1 || !isUtf8(bytes)) return undefined
  return { name: text.slice(0, colon), password: text.slice(colon + 1) }
}
