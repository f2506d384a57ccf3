// Opens a tunnel through a SOCKS 5 proxy (RFC 1928, RFC 1929). The proxy resolves the host
// names.
//
//   05 N methods            -> 05 method          0: no authentication, 2: user and password
//   01 L user L password    -> 01 status
//   05 01 00 03 L host port -> 05 status 00 type address port

import type { Socket } from 'node:net'
import { CodedError, reasonOf } from '../../core/base/error.ts'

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

/** Asks the proxy at the other end of the socket to connect to the destination. Throws `unavailable`. */
export async function tunnelBySocks(
  socket: Socket,
  proxy: URL,
  { host, port }: { readonly host: string; readonly port: number },
): Promise<void> {
  const fail = (why: string): CodedError =>
    new CodedError('unavailable', `the proxy ${proxy.host} did not connect to ${host}: ${why}`)
  try {
    await greet(socket, proxy, fail)
    const name = Buffer.from(host)
    if (name.length > 255) throw fail('the host name is longer than 255 bytes')
    socket.write(
      Buffer.concat([Buffer.of(5, 1, 0, 3, name.length), name, Buffer.of(port >> 8, port & 255)]),
    )
    const [, status = 1, , type = 0] = await readExactly(socket, 4)
    if (status !== 0) throw fail(refusals[status] ?? `it replied with code ${status}`)
    await readExactly(socket, (addressBytes[type] ?? (await readExactly(socket, 1))[0] ?? 0) + 2)
  } catch (error) {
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
  const [version, method] = await readExactly(socket, 2)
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
  const [, status] = await readExactly(socket, 2)
  if (status !== 0) throw fail('it rejected the credentials')
}

/**
 * Reads exactly `count` bytes and leaves the rest in the socket. Throws if the connection closes
 * first.
 */
export async function readExactly(socket: Socket, count: number): Promise<Buffer> {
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
