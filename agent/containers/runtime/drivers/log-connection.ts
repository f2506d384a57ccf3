// Connects to a log server and sends messages to it without ever blocking the event loop.
//
// Datagrams are sent with send(2), because Node has no Unix datagram sockets, and because its UDP
// sockets do not report which message was not sent.

import { lookup } from 'node:dns/promises'
import { once } from 'node:events'
import type { Socket } from 'node:net'
import { CodedError } from '../../../../core/base/error.ts'
import { untilAborted, withDeadline } from '../../../../net/base/abort.ts'
import {
  AF_UNIX,
  EAGAIN,
  MSG_NOSIGNAL,
  SOCK_CLOEXEC,
  SOCK_DGRAM,
  SOCK_NONBLOCK,
} from '../../../../net/linux/constants.ts'
import { dialHost } from '../../../../net/linux/sockets/host-dial.ts'
import { encodeSocketAddress } from '../../../../net/linux/sockets/socket-address.ts'
import { checked, closeFd, errno, libc, systemError } from '../../../../net/native/ffi.ts'
import type { Clock } from '../../../base/clock.ts'
import { dial } from '../../../base/sockets.ts'
import type { LogAddress } from './log-options.ts'

export interface LogConnection {
  /** Resolves when the kernel has accepted the message. After a failure, close the connection. */
  readonly send: (message: Buffer) => Promise<void>
  readonly close: () => void
}

export interface ConnectionOptions {
  readonly clock: Pick<Clock, 'after' | 'sleep'>
  readonly signal: AbortSignal
  /** Reports that the server has stopped reading. The message keeps waiting. */
  readonly onStall: (error: CodedError) => void
}

const connectMsMax = 5_000
const stallMs = 5_000
/** The time in which a host is expected to report that its UDP port is closed. */
const refusalMs = 200
const fullQueueWaitMsMax = 500

/** Connects to the first address that accepts a connection. Throws the error of the first address. */
export async function connectLog(
  addresses: readonly LogAddress[],
  options: ConnectionOptions,
): Promise<LogConnection> {
  const reason = new CodedError('unavailable', 'connection timed out')
  const errors: unknown[] = []
  for (const address of addresses) {
    try {
      return await withDeadline(
        { clock: options.clock, timeoutMs: connectMsMax, reason },
        (deadline) => connect(address, options, AbortSignal.any([deadline, options.signal])),
      )
    } catch (error) {
      errors.push(error)
    }
  }
  throw errors[0]
}

async function connect(
  address: LogAddress,
  options: ConnectionOptions,
  limit: AbortSignal,
): Promise<LogConnection> {
  if ('path' in address) {
    const { type, path } = address
    if (type === 'unix') return openStream(await dialUnix(path, limit), options)
    return openDatagrams(Buffer.concat([Buffer.of(AF_UNIX, 0), Buffer.from(path)]), options)
  }
  const { type, host, port } = address
  if (type === 'tcp') {
    const socket = await dialHost({ host, port }, { clock: options.clock, signal: limit })
    return openStream(socket.setKeepAlive(true), options)
  }
  const found = await untilAborted(lookup(host, { order: 'ipv4first' }), limit)
  return openDatagrams(encodeSocketAddress({ host: found.address, port }), options)
}

async function dialUnix(path: string, limit: AbortSignal): Promise<Socket> {
  const socket = dial({ path })
  try {
    await untilAborted(once(socket, 'connect'), limit)
    return socket
  } catch (error) {
    socket.destroy()
    throw error
  }
}

function openStream(socket: Socket, options: ConnectionOptions): LogConnection {
  // The socket must be read, or else Node would not notice that the server has closed it.
  socket.resume()
  return {
    send: async (message) => {
      if (!socket.writable) throw new CodedError('unavailable', 'the connection was closed')
      const { promise, resolve } = Promise.withResolvers<Error | null | undefined>()
      socket.write(message, resolve)
      if (socket.writableLength === 0 && socket.writable) return
      const error = await watchingStall(options, untilAborted(promise, options.signal))
      if (error instanceof Error) throw error
    },
    close: () => void socket.destroy(),
  }
}

function openDatagrams(address: Buffer, options: ConnectionOptions): LogConnection {
  const { clock, signal } = options
  const family = address.readUInt16LE(0)
  const fd = checked('socket', libc().socket(family, SOCK_DGRAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0))
  try {
    checked('connect', libc().connect(fd, address, address.length))
  } catch (error) {
    closeFd(fd)
    throw error
  }
  const isDone = (result: bigint): boolean => {
    const failure = result === -1n ? errno() : 0
    if (failure !== 0 && failure !== EAGAIN) throw systemError('send', failure)
    return failure === 0
  }
  const trySend = (message: Buffer): boolean =>
    isDone(libc().send(fd, message, BigInt(message.length), MSG_NOSIGNAL))
  const retry = async (message: Buffer): Promise<void> => {
    for (let waitMs = 1; !trySend(message); waitMs = Math.min(2 * waitMs, fullQueueWaitMsMax)) {
      await clock.sleep(waitMs, signal)
    }
  }
  let isConfirmed = family === AF_UNIX
  return {
    send: async (message) => {
      if (!trySend(message)) await watchingStall(options, retry(message))
      // A closed UDP port is reported only after a datagram was sent to it. That report arrives
      // immediately from the same machine. From another machine it arrives later, so the first
      // message waits for it. Otherwise every new attempt would lose one message.
      if (!isConfirmed) await clock.sleep(refusalMs, signal)
      isConfirmed = true
      if (family !== AF_UNIX) isDone(libc().recv(fd, null, 0n, 0))
    },
    close: () => closeFd(fd),
  }
}

async function watchingStall<T>(
  { clock, onStall }: ConnectionOptions,
  work: Promise<T>,
): Promise<T> {
  const cancel = clock.after(stallMs, () =>
    onStall(new CodedError('unavailable', 'the server has stopped reading')),
  )
  try {
    return await work
  } finally {
    cancel()
  }
}
