// Connects a command to a manager's API with an access key. All HTTP connections of the command are
// streams on one connection to the cluster port. That connection closes with its last stream, so
// that it does not keep the process alive. No error contains the key.

import type { Duplex } from 'node:stream'
import { CodedError } from '../../core/base/error.ts'
import { closeGraceMs, keyStreamKind } from '../../net/cluster/connection.ts'
import { dialFirst, dialStream } from '../../net/cluster/dialer.ts'
import { OpenConnections } from '../../net/cluster/open-connections.ts'
import { type Address, formatAddress } from '../../net/cluster/tcp.ts'
import { makeExchangeKeys } from '../../net/secure/crypto.ts'
import { type JoinToken, readToken } from '../../net/secure/join-token.ts'
import type { Mux } from '../../net/wire/mux.ts'
import { systemClock as clock } from '../base/clock.ts'
import { version } from '../base/version.ts'
import { asDuplex } from '../peers/stream-duplex.ts'

/** Each attempt has its own timeouts, whose sum is less than this limit. */
const dialMsMax = 30_000

/**
 * Returns a function that opens an HTTP connection with the key. Throws `invalid-argument` if the
 * key is malformed. The function throws `unauthenticated` or `unavailable`.
 */
export function createKeyClient(text: string): () => Promise<Duplex> {
  const key = readToken(text, 'SKEPKEY')
  if (key === undefined || key.addresses.length === 0) {
    const problem =
      'AGENT_KEY is not an access key: set it to the whole line that "agent key create" printed, which begins with SKEPKEY-1- and ends with the addresses of the managers'
    throw new CodedError('invalid-argument', problem)
  }
  let current: Mux | undefined
  let dialing: Promise<Mux> | undefined
  return async () => {
    if (current?.isUsable !== true) {
      dialing ??= dialManagers(key).finally(() => {
        dialing = undefined
      })
      current = await dialing
    }
    const mux = current
    const stream = mux.openStream(keyStreamKind, {})
    void stream.closed().then(() => (mux.openCount() === 0 ? mux.close(closeGraceMs) : undefined))
    return asDuplex(stream, new Uint8Array(0))
  }
}

/** Returns a connection to the first manager that accepts the key. */
async function dialManagers(key: JoinToken): Promise<Mux> {
  const failures = new Map<Address, CodedError>()
  const done = new AbortController()
  // The clock's other timers do not keep the process alive between two attempts.
  clock.sleep(dialMsMax, done.signal).catch(() => undefined)
  try {
    return await dialFirst(key.addresses, {
      timers: clock,
      signal: done.signal,
      attempt: (address, signal) =>
        dialManager(address, key, signal).catch((error: unknown) => {
          if (error instanceof CodedError) failures.set(address, error)
          throw error
        }),
      dispose: (late) => late.destroy(),
    })
  } catch (error) {
    throw error instanceof CodedError ? explainFailures(failures) : error
  } finally {
    done.abort()
  }
}

async function dialManager(address: Address, token: JoinToken, signal: AbortSignal): Promise<Mux> {
  const initiator = { type: 'key', keys: makeExchangeKeys(), token } as const
  const { stream, socket } = await dialStream(address, initiator, { timers: clock, signal })
  const ignore = (): void => undefined
  const connections = new OpenConnections({
    trust: { roleOf: () => undefined, clusterKeys: () => [] },
    agentVersion: version,
    features: [],
    clock,
    log: ignore,
    onFault: (error) => {
      throw error
    },
    onOpen: ignore,
    onLargeMessage: ignore,
    onLeave: ignore,
    onClose: ignore,
  })
  const handlers = { messages: {}, requests: {}, streams: {}, guests: {} }
  const how = { host: address.host, socket, isDialer: true, handlers, isSingleUse: true }
  return (await connections.open(stream, how).opened).mux
}

/** Returns a manager's rejection of the key, or else an error with one line for each address. */
function explainFailures(failures: ReadonlyMap<Address, CodedError>): CodedError {
  const rejection = [...failures.values()].find(({ code }) => code === 'unauthenticated')
  if (rejection !== undefined) return rejection
  const lines = [...failures].map(([address, error]) => {
    const where = formatAddress(address)
    const reason = reasonFor(error)
    return reason.includes(where) ? reason : `${where}: ${reason}`
  })
  const text = ['no manager in AGENT_KEY accepted the connection:', ...lines].join('\n  ')
  return new CodedError('unavailable', text)
}

/** Replaces the messages of the handshake that are written for a joining node. */
function reasonFor({ code, detail, message }: CodedError): string {
  if (detail['isOtherKey'] === true) {
    return 'the key belongs to another cluster, or "agent ca --rotate" has revoked it: create a new key on a manager'
  }
  return code === 'not-a-manager'
    ? 'the node is a worker or a locked manager, which cannot check keys: to unlock a manager, log in to it and run "agent unlock"'
    : message
}
