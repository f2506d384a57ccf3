// HTTP Basic authentication (RFC 7617): whether the Authorization field of a request names a user with his password.
//
// A hash takes up to seconds, so a thread of its own makes them, one at a time, and ends when it has nothing to do.
// The queue before it is short, and who has guessed least goes first: guessers wait for each other, and lose their
// places to other clients. Verdicts are remembered for each client apart. Else a guesser who is told "busy" at once,
// but "right" at once for a password that somebody else has used, could try thousands a second.
//
// A name that is no user's takes the same way, with the hash of one who is: time does not tell who exists.

import { isUtf8 } from 'node:buffer'
import type { Worker } from 'node:worker_threads'
import { formatCidr, parseIp, subnetOf } from '../../core/base/address.ts'
import type { BasicAuth } from '../../core/object/host-route.ts'
import { parsePasswordHash } from '../../core/object/password-hash.ts'
import { startWorker } from '../base/assets.ts'
import { makeRandomBytes, sha256 } from '../secure/crypto.ts'
import type { PasswordQuestion } from './password.worker.ts'

/** `busy`: it was not looked at; the client may ask again. */
export type Verdict = 'right' | 'wrong' | 'busy'

export const passwordLimits = {
  /** Of the field; htpasswd takes 255 bytes each for name and password. */
  authorizationCharactersMax: 1_024,
  /** Passwords that wait for their hash, and those of them that one client may have. */
  waitingMax: 32,
  waitingPerClientMax: 4,
  /** Requests that wait for the same password: a page asks for all its parts at once. */
  requestsPerCheckMax: 256,
  /** Right verdicts, wrong ones, and clients that have guessed: of each so many are remembered. */
  rememberedMax: 4_096,
  /** The thread holds some 10 MB, and starts in 50 ms. */
  idleMs: 5_000,
} as const

interface Check {
  readonly key: string
  readonly client: string
  readonly question: PasswordQuestion
  /** If not, the hash is another's, and the verdict is "wrong" whatever the thread says. */
  readonly isUser: boolean
  readonly requests: ((verdict: Verdict) => void)[]
}

export class PasswordChecker {
  readonly #onError: ((error: unknown) => void) | undefined
  /** Salts the keys of what is remembered: no password stays in memory. */
  readonly #salt = makeRandomBytes(32)
  /** Apart, so that guesses push out no right verdict. */
  readonly #right = new Map<string, true>()
  readonly #wrong = new Map<string, true>()
  /** Wrong verdicts by client, since the thread has started. */
  readonly #guesses = new Map<string, number>()
  #waiting: Check[] = []
  #current: Check | undefined
  #thread: Worker | undefined
  #idleTimer: NodeJS.Timeout | undefined

  /** `onError`: the thread has failed, and who waited was told "busy". The next check starts another. */
  constructor(onError?: (error: unknown) => void) {
    this.#onError = onError
  }

  /**
   * Calls back once: before it returns if the verdict is known or there is no room, else from an event of Node's.
   * `client` is an address without a port. May be called from callbacks that Node does not know of.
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

  /** Ends the thread; who waits is told "busy". */
  close(): void {
    const checks = [...(this.#current === undefined ? [] : [this.#current]), ...this.#waiting]
    clearTimeout(this.#idleTimer)
    void this.#thread?.terminate()
    this.#thread = undefined
    this.#current = undefined
    this.#waiting = []
    this.#guesses.clear()
    for (const check of checks) tell(check, 'busy')
  }

  /** Undefined: the request waits. */
  #begin(
    request: { auth: BasicAuth; authorization: string | undefined; client: string },
    onVerdict: (verdict: Verdict) => void,
  ): Verdict | undefined {
    const given = parseCredentials(request.authorization)
    if (given === undefined) return 'wrong'
    const { line, isUser } = this.#lineFor(request.auth, given.name)
    const client = request.client.includes(':') ? networkOf(request.client) : request.client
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

  /** Of two lines for a name the last counts, as with Traefik. A stranger gets the same user's each time. */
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
    const last = this.#inTurn().at(-1)
    this.#waiting = this.#waiting.filter((each) => each !== last)
    if (last !== undefined) tell(last, 'busy')
    return undefined
  }

  /** By the guesses of their clients, those that wait before them included; else as they came. */
  #inTurn(): readonly Check[] {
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
    const [check] = this.#inTurn()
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
    tell(check, isRight ? 'right' : 'wrong')
  }
}

function tell(check: Check, verdict: Verdict): void {
  for (const onVerdict of check.requests) onVerdict(verdict)
}

/** Forgets what was set longest ago. */
function remember<T>(map: Map<string, T>, key: string, value: T): void {
  map.delete(key)
  map.set(key, value)
  if (map.size > passwordLimits.rememberedMax) map.delete(map.keys().next().value ?? key)
}

/** Name and password are UTF-8, as all browsers of today send them. */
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

/** Who has one IPv6 address has its whole /64. */
function networkOf(address: string): string {
  const ip = /^::ffff:/i.test(address) ? undefined : parseIp(address)
  return ip === undefined ? address : formatCidr(subnetOf({ ip, prefix: 64 }))
}
