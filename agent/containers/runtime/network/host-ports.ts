// Reserves the host ports that containers publish. An idle socket is bound to each port, so that no
// other program can take the port. The firewall rules in network-rules.ts forward the port's
// traffic to the container.

import { CodedError } from '../../../../core/base/error.ts'
import { openTcpListener, openUdpSocket } from '../../../../net/linux/sockets/socket.ts'
import { checked, closeFd, hasErrno, libc } from '../../../../net/native/ffi.ts'
import type { PublishedHostPort } from '../../container-config.ts'

/** A port whose `publishedPort` is the number that was actually reserved. */
type TakenPort = PublishedHostPort & { readonly publishedPort: number }

/** A host port that is forwarded to a container. */
export interface ForwardedPort {
  readonly port: TakenPort
  readonly address: string
}

/**
 * The range for automatically assigned ports. As in Docker, it lies above the range that is
 * assigned to services.
 */
const dynamicPorts = { first: 32_768, last: 60_999 } as const
const portTriesMax = 50

/** A port that stays reserved as long as the descriptor is open. */
export interface HeldPort {
  readonly port: TakenPort
  readonly fd: number
}

/**
 * Reserves the published ports. If one is in use, releases the others and throws `conflict` with
 * Docker's message.
 */
export function holdPorts(wanted: readonly PublishedHostPort[]): readonly HeldPort[] {
  const held: HeldPort[] = []
  try {
    for (const port of wanted) held.push(holdPort(port))
    return held
  } catch (error) {
    for (const { fd } of held) closeFd(fd)
    throw error
  }
}

function holdPort(port: PublishedHostPort): HeldPort {
  const { protocol, hostAddress: host = '0.0.0.0', publishedPort = 0, lastPort } = port
  if (protocol === 'sctp') {
    const text = `port ${port.targetPort}/sctp cannot be published on this node: the embedded runtime supports only tcp and udp`
    throw new CodedError('not-supported', text)
  }
  for (const number of numbersFor(port)) {
    const address = { host, port: number }
    try {
      const fd = protocol === 'udp' ? openUdpSocket(address) : listening(openTcpListener(address))
      return { port: { ...port, publishedPort: number }, fd }
    } catch (error) {
      if (hasErrno(error, 'EADDRNOTAVAIL')) {
        const text = `listen ${protocol}4 ${host}:${number}: bind: cannot assign requested address`
        throw new CodedError('invalid-argument', text, { cause: error })
      }
      if (!hasErrno(error, 'EADDRINUSE')) throw error
      if (publishedPort === 0 || number < (lastPort ?? 0)) continue
      const which = lastPort === undefined ? `${number}` : `${publishedPort}-${lastPort}`
      const text = `Bind for ${host}:${which} failed: port is already allocated`
      throw new CodedError('conflict', text, { cause: error })
    }
  }
  throw new CodedError('resource-exhausted', 'no free port was found on this host')
}

/** Yields the port numbers to try, in order. */
function* numbersFor({ publishedPort = 0, lastPort }: PublishedHostPort): Iterable<number> {
  for (let port = publishedPort; port !== 0 && port <= (lastPort ?? publishedPort); port++)
    yield port
  if (publishedPort !== 0) return
  const count = dynamicPorts.last - dynamicPorts.first + 1
  for (let step = 0; step < portTriesMax; step++) {
    nextPort = (nextPort + 1) % count
    yield dynamicPorts.first + nextPort
  }
}

/**
 * Starts listening, which is necessary to reserve a TCP port. The socket receives no connections,
 * because the firewall rules redirect them to the container.
 */
function listening(fd: number): number {
  try {
    checked('listen on a published port', libc().listen(fd, 1))
    return fd
  } catch (error) {
    closeFd(fd)
    throw error
  }
}

/** Ports are assigned in rotation, so that a released port is not reused immediately. */
let nextPort = 0
