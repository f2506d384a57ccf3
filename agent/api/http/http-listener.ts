// HTTP listener: a server on a unix socket or a port, whose clients may do what they like. What one of them does
// wrong ends its own request or connection: also one that has left HTTP (an upgrade), which Node's
// server no longer looks after, and one that the kernel could not accept.

import {
  createServer,
  type IncomingMessage,
  type ServerOptions,
  type ServerResponse,
} from 'node:http'
import type { Duplex } from 'node:stream'
import type { HostPort } from '../../../core/base/address.ts'
import { CodedError, reasonOf, shortReasonOf } from '../../../core/base/error.ts'
import type { Log } from '../../../core/base/log-record.ts'
import { formatHostPort } from '../../base/addresses.ts'

export interface HttpListener {
  /** Resolves when clients can connect: to a socket root alone, at first. Throws unavailable as the system says. */
  readonly listen: (at: string | HostPort) => Promise<void>
  /** Stops accepting, and ends what is left after so long. Node removes the socket's file. */
  readonly close: (graceMs: number) => Promise<void>
}

export interface HttpListenerOptions {
  readonly settings: ServerOptions
  readonly connectionsMax?: number
  /** Rejects with failed assertions alone, which end the process. */
  readonly answer: (request: IncomingMessage, response: ServerResponse) => Promise<void>
  /** The same for a client that leaves HTTP; `head` is what it has sent already. */
  readonly upgrade: (
    request: IncomingMessage,
    client: { readonly socket: Duplex; readonly head: Buffer },
  ) => Promise<void>
  /** A request that is no HTTP, is too long or comes too slowly. */
  readonly refuse?: (error: Error & { readonly code?: string }, socket: Duplex) => void
  readonly log: Log
}

/** Without descriptors or memory every connection fails: that is logged once in so long. */
const warnIntervalMs = 60_000

/** Nothing happens before `listen`. */
export function createHttpListener(options: HttpListenerOptions): HttpListener {
  const { settings, connectionsMax, log } = options
  const server = createServer(settings)
  if (connectionsMax !== undefined) server.maxConnections = connectionsMax
  const answer = (request: IncomingMessage, response: ServerResponse): void => {
    // The connection may die at any time; what matters of it is seen by the streams' users.
    response.on('error', () => response.destroy())
    void options.answer(request, response)
  }
  server.on('request', answer)
  server.on('checkContinue', answer)
  const upgraded = new Set<Duplex>()
  server.on('upgrade', (request, socket, head) => {
    upgraded.add(socket)
    socket.on('close', () => upgraded.delete(socket)).on('error', () => socket.destroy())
    void options.upgrade(request, { socket, head })
  })
  if (options.refuse !== undefined) server.on('clientError', options.refuse)
  let hasWarned = false
  server.on('error', (error) => {
    if (!server.listening || hasWarned) return
    hasWarned = true
    setTimeout(() => {
      hasWarned = false
    }, warnIntervalMs).unref()
    log('warn', 'http.not-accepted', { reason: reasonOf(error) })
  })
  return {
    listen: (at) =>
      new Promise((resolve, reject) => {
        const fail = (error: Error): void => {
          const where = typeof at === 'string' ? at : formatHostPort(at)
          const message = `cannot listen on ${where}: ${shortReasonOf(error)}`
          reject(new CodedError('unavailable', message, { cause: error }))
        }
        // The socket exists from bind on: its first mode must not be wider than its last.
        const mask = process.umask(0o177)
        server.once('error', fail)
        server.listen(typeof at === 'string' ? { path: at } : at, () => {
          server.off('error', fail)
          resolve()
        })
        process.umask(mask)
      }),
    close: (graceMs) =>
      new Promise((resolve) => {
        if (!server.listening) return resolve()
        const timer = setTimeout(() => server.closeAllConnections(), graceMs)
        server.close(() => {
          clearTimeout(timer)
          resolve()
        })
        server.closeIdleConnections()
        for (const socket of upgraded) socket.destroy()
      }),
  }
}
