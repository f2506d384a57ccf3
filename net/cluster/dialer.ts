// Opens a TCP connection and performs the handshake. If a node has several addresses, the attempts
// start at short intervals and the first success wins, as in Happy Eyeballs (RFC 8305). An address with a
// tunnel is the last resort, and waits until the others have failed or have been silent for some seconds.

import type { Socket } from 'node:net'
import { assert } from '../../core/base/assert.ts'
import { CodedError, hasCode } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import { withDeadline } from '../base/abort.ts'
import type { Timers } from '../base/clock.ts'
import { overlapAttempts } from '../base/overlapping-attempts.ts'
import type { Certificate } from '../secure/certificate.ts'
import type { Identity, InitiatorOptions, TrustPolicy } from '../secure/handshake.ts'
import { dialSecure, type HandshakeOptions, type SecureStream } from '../secure/secure-stream.ts'
import { type Address, connectTimeoutMs, dial, formatAddress } from './tcp.ts'

const namedFailuresMax = 4

export interface DialOptions {
  readonly timers: Timers
  /** Cancels the dial. */
  readonly signal: AbortSignal
}

export interface DialedStream {
  readonly stream: SecureStream
  readonly socket: Socket
}

/**
 * Connects and performs the handshake. Rejects with a CodedError. After a network failure, the
 * error names the address.
 */
export async function dialStream(
  address: Address,
  initiator: InitiatorOptions,
  options: DialOptions & Pick<HandshakeOptions, 'timeoutMs'>,
): Promise<DialedStream> {
  const nodeId = initiator.type === 'member' ? initiator.nodeId : undefined
  const tunnel = await address.tunnel?.({ nodeId, signal: options.signal })
  const socket = tunnel?.socket ?? (await dial(address, options))
  try {
    const stream = await dialSecure(tunnel?.link ?? socket, initiator, options)
    return { stream, socket }
  } catch (error) {
    if (!(error instanceof CodedError) || !['timeout', 'unavailable'].includes(error.code)) {
      throw error
    }
    const text = `${formatAddress(address)}: ${error.message}`
    throw new CodedError(error.code, text, { cause: error })
  }
}

/**
 * Returns the result of the first successful attempt and cancels the other attempts. If all
 * attempts fail, rejects with an error that a node sent. If no node sent an error, rejects with the
 * first failure, whose message also names the others.
 */
export async function dialFirst<T>(
  addresses: readonly Address[],
  options: DialOptions & {
    readonly attempt: (address: Address, signal: AbortSignal) => Promise<T>
    /**
     * Closes the result of an attempt that succeeded after another attempt had already been chosen.
     */
    readonly dispose: (late: T) => void
    /** True if the last connection needed a tunnel, which then has no reason to wait. */
    readonly isTunnelLikely?: boolean
  },
): Promise<T> {
  assert(addresses.length > 0, 'there is an address to try')
  const { timers } = options
  const errors: CodedError[] = []
  let tunneled: CodedError | undefined
  let directCount = addresses.filter(({ tunnel }) => tunnel === undefined).length
  const exhausted = Promise.withResolvers<void>()
  if (directCount === 0) exhausted.resolve()
  const attempt = async (address: Address, lost: AbortSignal): Promise<T> => {
    const signal = AbortSignal.any([options.signal, lost])
    if (address.tunnel !== undefined && options.isTunnelLikely !== true && !signal.aborted)
      await pause(exhausted.promise, { timers, signal })
    // The attempts that have started still report their errors after a cancellation.
    if (signal.aborted) throw dialAborted()
    // A member that has refused would do so through the tunnel too. Any other answer may be a firewall's.
    if (address.tunnel !== undefined && errors.some(isRefusal)) throw dialAborted()
    try {
      return await options.attempt(address, signal)
    } catch (error) {
      if (error instanceof CodedError) errors.push(error)
      if (error instanceof CodedError && address.tunnel && isAnswer(error)) tunneled = error
      if (address.tunnel === undefined && --directCount === 0) exhausted.resolve()
      throw error
    }
  }
  try {
    return await overlapAttempts(addresses, { clock: timers, attempt, discard: options.dispose })
  } catch (error) {
    const bug = error instanceof AggregateError ? error.errors.find(isNotCoded) : error
    if (bug !== undefined) throw bug
    // An error that a node sent is more informative than a timeout on another address.
    // Where a proxy is required, the other addresses are expected to fail.
    const ofProxy = errors.find(({ detail }) => detail['isOfProxy'] === true)
    const answer = tunneled ?? errors.find(isRefusal) ?? ofProxy ?? errors.find(isAnswer)
    throw answer ?? (options.signal.aborted ? errors[0] : joinFailures(errors)) ?? dialAborted()
  }
}

/** A private address usually fails first, and would hide the failure of the public one. */
function joinFailures(errors: readonly CodedError[]): CodedError | undefined {
  const [first] = errors
  if (first === undefined || errors.length === 1) return first
  const texts = [...new Set(errors.map(({ message }) => message))].slice(-namedFailuresMax)
  return new CodedError(first.code, texts.join('; '), { detail: first.detail, cause: first })
}

/** Checks whether the address accepts TCP connections. Rejects with `unavailable` or `timeout`. */
export async function probeAddress(
  address: Address,
  options: DialOptions & { readonly timeoutMs: number },
): Promise<void> {
  const { timers, timeoutMs } = options
  await withDeadline({ clock: timers, timeoutMs }, async (deadline) => {
    try {
      const signal = AbortSignal.any([options.signal, deadline])
      const socket = await dial(address, { timers, signal })
      socket.destroy()
    } catch (error) {
      if (!deadline.aborted || !(error instanceof CodedError)) throw error
      const text = `${formatAddress(address)} did not respond within ${timeoutMs / 1_000} s`
      throw new CodedError('timeout', text)
    }
  })
}

/**
 * Returns the certificate of the member at the address. The connection is closed after the handshake,
 * so it never replaces a working connection to that member. Rejects like `dialStream`. If the member
 * has authenticated but one side does not accept the other's key, the error's detail `refusedBy` is
 * the member's ID.
 */
export async function identifyMember(
  address: Address,
  options: DialOptions & { readonly identity: Identity; readonly trust: TrustPolicy },
): Promise<Certificate> {
  const { identity } = options
  let refusedBy: NodeId | undefined
  const trust: TrustPolicy = {
    ...options.trust,
    roleOf: (certificate) => {
      refusedBy = certificate.nodeId
      return options.trust.roleOf(certificate)
    },
  }
  const initiator = { type: 'member', identity, trust, lane: 'control', isAnyMember: true } as const
  const { stream } = await dialStream(address, initiator, options).catch((error: unknown) => {
    // `roleOf` is called only after the responder's certificate and key have been verified.
    const isRefused = error instanceof CodedError && refusedBy !== undefined
    if (!isRefused || !hasCode(error, 'not-a-member', 'permission-denied')) throw error
    const detail = { ...error.detail, refusedBy }
    throw new CodedError(error.code, error.message, { detail, cause: error })
  })
  const { peer } = stream
  stream.destroy()
  assert(peer.type === 'member', 'a responder is a member')
  return peer.certificate
}

export function dialAborted(): CodedError {
  return new CodedError('unavailable', 'the dial was cancelled')
}

/** Waits until the direct addresses have failed or have had their time, or until the signal aborts. */
function pause(exhausted: Promise<void>, { timers, signal }: DialOptions): Promise<unknown> {
  const { promise, resolve } = Promise.withResolvers<unknown>()
  const cancel = timers.after(connectTimeoutMs, () => resolve(undefined))
  signal.addEventListener('abort', resolve, { once: true })
  return Promise.race([promise, exhausted]).finally(() => {
    cancel()
    signal.removeEventListener('abort', resolve)
  })
}

function isRefusal({ detail }: CodedError): boolean {
  return 'refusedBy' in detail
}

function isAnswer({ code }: CodedError): boolean {
  return code !== 'unavailable' && code !== 'timeout'
}

function isNotCoded(error: unknown): boolean {
  return !(error instanceof CodedError)
}
