// Connects an HTTP agent through a SOCKS 5 proxy (RFC 1928, RFC 1929). The proxy resolves the host
// names.
//
//   05 N methods            -> 05 method          0: no authentication, 2: user and password
//   01 L user L password    -> 01 status
//   05 01 00 03 L host port -> 05 status 00 type address port

import type { Agent } from 'node:http'
import type { Socket } from 'node:net'
import type { Duplex } from 'node:stream'
import { CodedError, reasonOf } from '../../core/base/error.ts'
import { dialTcp } from '../../net/linux/sockets/tcp-socket.ts'
import { hostAndPortOf } from './proxy-rules.ts'

const usualPort = '1080'
/** The timeout for each reply from the proxy. */
const silenceMsMax = 30_000
const byLogin = 2
/** The meanings of the proxy's reply codes. */
const refusals = [
  ...['', 'general proxy failure', 'its rules forbid the connection', 'the network is unreachable'],
  ...['the host is unreachable', 'the host refused the connection', 'the connection timed out'],
]
/**
 * The length of an address in bytes, by SOCKS address type. The type for domain names is omitted,
 * because each domain name starts with a length byte.
 */
const addressBytes: Readonly<Record<number, number>> = { 1: 4, 4: 16 }

/** Makes the HTTP agent connect through the SOCKS proxy. TLS is tunnelled to the destination. */
export function connectBySocks(agent: Agent, proxy: URL): void {
  const connect = agent.createConnection.bind(agent)
  agent.createConnection = (options, done) => {
    const target = { host: String(options.host), port: Number(options.port) }
    open(proxy, target).then(
      (socket) => {
        const isSecure = 'secureContext' in options
        const stream = isSecure ? connect({ ...options, socket } as typeof options) : socket
        done?.(null, stream as Duplex)
      },
      (error: Error) => done?.(error, undefined as unknown as Duplex),
    )
    return undefined
  }
}

async function open(
  proxy: URL,
  { host, port }: { readonly host: string; readonly port: number },
): Promise<Socket> {
  const place = hostAndPortOf(proxy)
  const socket = dialTcp({ host: place.host, port: Number(place.port || usualPort) })
  socket.setTimeout(silenceMsMax, () => socket.destroy(new Error('the connection timed out')))
  const fail = (why: string): CodedError =>
    new CodedError('unavailable', `the proxy ${proxy.host} did not connect to ${host}: ${why}`)
  try {
    await greet(socket, proxy, fail)
    const name = Buffer.from(host)
    if (name.length > 255) throw fail('the host name is longer than 255 bytes')
    socket.write(
      Buffer.concat([Buffer.of(5, 1, 0, 3, name.length), name, Buffer.of(port >> 8, port & 255)]),
    )
    const [, status = 1, , type = 0] = await read(socket, 4)
    if (status !== 0) throw fail(refusals[status] ?? `it replied with code ${status}`)
    await read(socket, (addressBytes[type] ?? (await read(socket, 1))[0] ?? 0) + 2)
    return socket.setTimeout(0)
  } catch (error) {
    socket.destroy()
    throw error instanceof CodedError ? error : fail(reasonOf(error))
  }
}

async function greet(
  socket: Socket,
  { username, password }: URL,
  fail: (why: string) => CodedError,
): Promise<void> {
  const hasLogin = username !== ''
  socket.write(hasLogin ? Buffer.of(5, 2, 0, byLogin) : Buffer.of(5, 1, 0))
  const [version, method] = await read(socket, 2)
  if (version !== 5) throw fail('it does not support SOCKS 5')
  if (method === 0) return
  if (method !== byLogin || !hasLogin)
    throw fail('it requires credentials; use socks5://USER:PASSWORD@HOST')
  const parts = [username, password].map((part) => Buffer.from(decodeURIComponent(part)))
  if (parts.some((part) => part.length > 255))
    throw fail('the user name or password is longer than 255 bytes')
  socket.write(
    Buffer.concat([Buffer.of(1), ...parts.flatMap((part) => [Buffer.of(part.length), part])]),
  )
  const [, status] = await read(socket, 2)
  if (status !== 0) throw fail('it rejected the credentials')
}

/**
 * Reads exactly `count` bytes and leaves the rest in the socket. Throws if the connection closes
 * first.
 */
async function read(socket: Socket, count: number): Promise<Buffer> {
  for (;;) {
    const bytes: Buffer | null = socket.read(count)
    if (bytes?.length === count) return bytes
    if (socket.readableEnded || socket.destroyed)
      throw socket.errored ?? new Error('it closed the connection')
    const { promise, resolve } = Promise.withResolvers<void>()
    const events = ['readable', 'end', 'close', 'error']
    for (const event of events) socket.once(event, resolve)
    await promise
    for (const event of events) socket.off(event, resolve)
  }
}
