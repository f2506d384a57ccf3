// Listens on the cluster port. Each connection goes through admission control and the handshake,
// and is passed on once the peer is authenticated. Invalid join tokens and access keys are counted
// and rejected after a delay. Connections that arrive through HTTPS take the same steps, but only workers
// and machines that join as workers may use them.

import type { Server, Socket } from 'node:net'
import type { Duplex } from 'node:stream'
import { CodedError, hasCode, reasonOf, shortReasonOf } from '../../core/base/error.ts'
import type { CredentialId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { slowFactorMax } from '../base/adaptive-timeout.ts'
import type { SteadyClock } from '../base/clock.ts'
import { findPortHolder } from '../linux/port-holder.ts'
import { makeTcpServer } from '../linux/sockets/tcp-socket.ts'
import type { CertificateRole } from '../secure/certificate.ts'
import type { HandshakeResponderOptions, Identity, TrustPolicy } from '../secure/handshake.ts'
import { acceptSecure, handshakeTimeoutMs, type SecureStream } from '../secure/secure-stream.ts'
import { type AdmissionLimits, createAdmission } from './admission.ts'
import { isTakenByOther, type OtherProtocol } from './protocol-detection.ts'
import { type Address, formatAddress, tune } from './tcp.ts'

export interface ListenerOptions {
  readonly others?: OtherProtocol
  readonly address: Address
  readonly identity: () => Identity
  readonly trust: TrustPolicy
  /**
   * Returns the role that a token's secret grants. Throws `no-leader` if the secret cannot be
   * checked now. Any other error means that the secret is invalid.
   */
  readonly admitGuest: (secret: string, host: string) => CertificateRole | Promise<CertificateRole>
  readonly admitKey?: (secret: string) => Promise<CredentialId>
  readonly clock: SteadyClock
  readonly log: Log
  readonly limits?: AdmissionLimits
  readonly onStream: (
    stream: SecureStream,
    from: { host: string; socket: Socket | undefined },
  ) => void
}

export interface Listener {
  /**
   * The listening address. If port 0 was requested, this contains the port that the kernel
   * assigned.
   */
  readonly address: Address
  /** Takes a connection that a client at `host` has opened through HTTPS. */
  readonly adopt: (link: Duplex, host: string) => void
  readonly counts: () => {
    readonly halfOpen: number
    readonly evicted: number
    readonly wrongTokens: number
  }
  readonly close: () => Promise<void>
}

/**
 * The delay before an invalid token is rejected. The delay limits log output. It is not needed to
 * prevent guessing, because the token's secret has 129 bits.
 */
const wrongTokenDelayMs = 1_000
/** The maximum number of log records per minute about rejected connections. */
const refusalsLoggedMax = 20
const backlog = 1_024

/**
 * Starts listening. If the address cannot be bound, rejects with an `unavailable` error that names
 * the address.
 */
export async function openListener(options: ListenerOptions): Promise<Listener> {
  const { clock, log, admitGuest, admitKey } = options
  const admission = createAdmission(clock, options.limits)
  const sockets = new Set<Duplex>()
  let wrongTokens = 0
  const mayLog = createLogBudget(clock)

  const accept = async (link: Duplex, host: string, socket?: Socket): Promise<void> => {
    const pending = admission.enter(host, () => link.destroy())
    sockets.add(link)
    link.on('close', () => {
      sockets.delete(link)
      pending.leave()
    })
    if (socket && options.others && (await isTakenByOther(socket, options.others, clock))) return
    if (socket) tune(socket)
    let wrongSecret: 'token' | 'key' | undefined
    const counted =
      <T>(admit: (secret: string, host: string) => T | Promise<T>, kind: 'token' | 'key') =>
      async (secret: string): Promise<T> => {
        try {
          return await admit(secret, host)
        } catch (error) {
          if (hasCode(error, 'no-leader')) throw error
          wrongSecret = kind
          wrongTokens++
          throw error
        }
      }
    const refuse = async ({ code, message: reason, detail }: CodedError): Promise<void> => {
      const [fields, isToken] = [{ host, code, reason, wrongTokens }, wrongSecret === 'token']
      if (wrongSecret === undefined) {
        if (mayLog()) log(detail['isDemoted'] === true ? 'info' : 'warn', 'peer.refused', fields)
        return
      }
      if (mayLog()) log('warn', isToken ? 'join.refused' : 'key.rejected', fields)
      await new Promise<void>((done) => clock.after(wrongTokenDelayMs, done))
    }
    const usual = {
      identity: options.identity(),
      trust: options.trust,
      admitGuest: counted(admitGuest, 'token'),
      ...(admitKey && { admitKey: counted(admitKey, 'key') }),
    }
    const responder = socket ? usual : forWorkersOnly(usual)
    // The dialer adapts its timeout to slow machines, so the listener allows the longest one, but only
    // to a client that has sent its first message in the usual time.
    const cancel = clock.after(handshakeTimeoutMs, () => link.destroy())
    const admit = (): Promise<void> => {
      cancel()
      return pending.turn()
    }
    const how = { timers: clock, timeoutMs: slowFactorMax * handshakeTimeoutMs, admit, refuse }
    const stream = await acceptSecure(link, responder, how).finally(cancel)
    pending.leave()
    options.onStream(stream, { host, socket })
  }
  const take = (link: Duplex, host: string, socket?: Socket): void => {
    accept(link, host, socket).catch((error: unknown) => {
      if (!(error instanceof CodedError)) throw error
      log('debug', 'peer.unheard', { host, reason: error.message })
    })
  }
  const server = makeTcpServer({
    noDelay: true,
    onConnection: (socket) => take(socket, withoutMapping(socket.remoteAddress ?? ''), socket),
    // A failed accept, for example for lack of file descriptors, affects only one connection.
    // `listen` handles bind errors.
    onError: (error) => {
      if (error.syscall === 'accept' && mayLog()) {
        log('warn', 'peer.not-accepted', { reason: reasonOf(error) })
      }
    },
  })
  await listen(server, options.address)
  const { halfOpen, evicted } = admission
  return {
    address: { host: options.address.host, port: portOf(server) ?? options.address.port },
    adopt: (link, host) => take(link, withoutMapping(host)),
    counts: () => ({
      halfOpen: halfOpen(),
      evicted: evicted(),
      wrongTokens,
    }),
    close: () =>
      new Promise((resolve) => {
        server.close(() => resolve())
        for (const socket of sockets) socket.destroy()
      }),
  }
}

function forWorkersOnly(usual: HandshakeResponderOptions): HandshakeResponderOptions {
  const refuse = (): never => {
    const text =
      'only workers can connect through HTTPS: managers and access keys need the cluster port'
    throw new CodedError('failed-precondition', text)
  }
  return {
    ...usual,
    trust: {
      ...usual.trust,
      roleOf: (certificate) =>
        certificate.role === 'manager' ? refuse() : usual.trust.roleOf(certificate),
    },
    admitGuest: async (secret): Promise<CertificateRole> =>
      (await usual.admitGuest(secret)) === 'worker' ? 'worker' : refuse(),
    admitKey: refuse,
  }
}

/**
 * Checks that the address can be bound by listening on it briefly. Rejects with the same errors as
 * `openListener`.
 */
export async function checkListening(address: Address): Promise<void> {
  const server = makeTcpServer({
    noDelay: true,
    onConnection: (socket) => socket.destroy(),
    onError: () => undefined,
  })
  await listen(server, address)
  await new Promise((resolve) => server.close(resolve))
}

function portOf(server: Server): number | undefined {
  const bound = server.address()
  return typeof bound === 'object' ? bound?.port : undefined
}

function listen(server: Server, address: Address): Promise<void> {
  return new Promise((resolve, reject) => {
    const failed = (error: NodeJS.ErrnoException): void => {
      if (error.code === 'EAFNOSUPPORT' && address.host === '::') {
        // The kernel has no IPv6, so all of the machine's addresses are IPv4 addresses.
        return resolve(listen(server, { host: '0.0.0.0', port: address.port }))
      }
      const why = explain(error, address)
      const text = `cannot listen on ${formatAddress(address)}: ${why}`
      reject(new CodedError('unavailable', text, { cause: error }))
    }
    server.once('error', failed)
    server.listen({ host: address.host, port: address.port, backlog }, () => {
      server.off('error', failed)
      resolve()
    })
  })
}

function explain(error: NodeJS.ErrnoException, address: Address): string {
  if (error.code === 'EADDRINUSE') return explainPortInUse(address)
  if (error.code !== 'EADDRNOTAVAIL') return shortReasonOf(error)
  return `this machine has no such address; use 0.0.0.0:${address.port} to listen on all of its addresses`
}

/**
 * Names the process that holds the port and suggests a remedy. That process is usually Docker
 * Swarm, which has the same default port.
 */
function explainPortInUse({ host, port }: Address): string {
  const holder = findPortHolder(port)
  const by = holder === undefined ? '' : ` by ${holder.name} (process ${holder.pid})`
  const other = formatAddress({ host, port: port === 65_535 ? port - 1 : port + 1 })
  const remedy = `choose another port with --listen-addr ${other}`
  if (holder?.name !== 'dockerd') return `the address is in use${by}: ${remedy}`
  return `the address is in use${by}, which is in a Docker Swarm: ${remedy} to run alongside it`
}

/** Returns a function that reports whether another log record is allowed in the current minute. */
function createLogBudget(clock: SteadyClock): () => boolean {
  let startedAtMs = clock.steadyMs()
  let used = 0
  return () => {
    if (clock.steadyMs() - startedAtMs > 60_000) {
      startedAtMs = clock.steadyMs()
      used = 0
    }
    return ++used <= refusalsLoggedMax
  }
}

/** Converts an IPv4-mapped IPv6 address to a plain IPv4 address. */
function withoutMapping(host: string): string {
  return host.startsWith('::ffff:') && host.includes('.') ? host.slice('::ffff:'.length) : host
}
