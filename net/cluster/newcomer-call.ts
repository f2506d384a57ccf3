// Sends one request from a node that is not a member yet. The node authenticates with a join token,
// and uses the first of several addresses at which a manager responds.

import { assert } from '../../core/base/assert.ts'
import { CodedError, hasCode } from '../../core/base/error.ts'
import { withDeadline } from '../base/abort.ts'
import type { SteadyClock } from '../base/clock.ts'
import type { Certificate, Succession } from '../secure/certificate.ts'
import type { KeyPair } from '../secure/crypto.ts'
import type { JoinToken } from '../secure/join-token.ts'
import { type DialedStream, dialFirst, dialStream } from './dialer.ts'
import type { OpenConnections } from './open-connections.ts'
import { type Address, formatAddress } from './tcp.ts'

/** The manager's reply, with information from the handshake. */
export interface CallReply {
  readonly value: unknown
  /** The certificate of the manager that responded. */
  readonly certificate: Certificate
  readonly clusterKey: Uint8Array
  readonly successions: readonly Succession[]
  /** The address at which that manager responded. */
  readonly address: Address
  /** The local address of the socket. Other nodes see this address unless there is a NAT. */
  readonly localHost: string
}

export interface CallOptions {
  /**
   * The addresses are dialed at short intervals, and the request goes to the first address that
   * responds.
   */
  readonly addresses: readonly Address[]
  /** The key pair of the joining node. */
  readonly keys: KeyPair
  readonly token: JoinToken
  readonly kind: string
  readonly body: unknown
  readonly timeoutMs: number
  readonly signal?: AbortSignal
}

export interface CallContext {
  readonly connections: OpenConnections
  readonly clock: SteadyClock
  /** Aborts when this node shuts down its connections. */
  readonly signal: AbortSignal
}

const noHandlers = { messages: {}, requests: {}, streams: {}, guests: {} }

/**
 * Sends the request. Rejects with the manager's error, with `unavailable` or with `timeout`. The
 * detail `isUnsent` means that no connection was made.
 */
export async function callAsNewcomer(call: CallOptions, context: CallContext): Promise<CallReply> {
  const { addresses, keys, token, timeoutMs } = call
  const { clock } = context
  return await withDeadline({ clock, timeoutMs }, async (deadline) => {
    const callers = call.signal === undefined ? [] : [call.signal]
    const signal = AbortSignal.any([context.signal, deadline, ...callers])
    const startedAtMs = clock.steadyMs()
    try {
      const dialed = await dialFirst(addresses, {
        timers: clock,
        signal,
        attempt: async (address, signal) => ({
          ...(await dialStream(address, { type: 'guest', keys, token }, { timers: clock, signal })),
          address,
        }),
        dispose: ({ stream }) => stream.destroy(),
      }).catch((error: unknown) => {
        if (!(error instanceof CodedError) || !hasCode(error, 'unavailable', 'timeout')) throw error
        const detail = { ...error.detail, isUnsent: true }
        throw new CodedError(error.code, error.message, { detail, cause: error })
      })
      const leftMs = (): number =>
        Math.max(1, Math.ceil(startedAtMs + timeoutMs - clock.steadyMs()))
      return await request(dialed, { ...call, signal }, { ...context, leftMs })
    } catch (error) {
      if (!deadline.aborted || !(error instanceof CodedError)) throw error
      const all = addresses.map(formatAddress).join(', ')
      throw new CodedError('timeout', `no response from ${all} within ${timeoutMs / 1_000} s`)
    }
  })
}

async function request(
  { stream, socket, address }: DialedStream & { readonly address: Address },
  { kind, body, signal }: CallOptions,
  context: CallContext & { readonly leftMs: () => number },
): Promise<CallReply> {
  const { peer: proof } = stream
  const localHost = socket.localAddress ?? ''
  assert(proof.type === 'member', 'a responder is a member')
  const how = { host: '', socket, isDialer: true, handlers: noHandlers, isSingleUse: true }
  const { mux } = await context.connections.open(stream, how).opened
  const value = await mux
    .request(kind, body, { timeoutMs: context.leftMs(), signal })
    .catch((error: unknown) => {
      // If the connection was lost, it is unknown whether the manager executed the request. The
      // manager must therefore be able to recognize a repeated request.
      const isLost = mux.loss !== undefined && error instanceof CodedError
      if (!isLost) throw error
      throw new CodedError(error.code, error.message, { detail: { isLost }, cause: error })
    })
    // A `leave` frame would give other requests time to finish. There are none on this connection,
    // so it is closed without that frame.
    .finally(() => stream.close())
  const { certificate, clusterKey, successions } = proof
  return { value, certificate, clusterKey, successions, address, localHost }
}
