// Ports of this host that containers publish: each is held by a socket that nobody connects to, so that no
// other program takes it. The rules (network-rules.ts) lead what comes to the container.

import { CodedError } from '../../../../core/base/error.ts'
import { openTcpListener, openUdpSocket } from '../../../../net/linux/sockets/socket.ts'
import { checked, closeFd, hasErrno, libc } from '../../../../net/native/ffi.ts'
import type { PublishedHostPort } from '../../container-config.ts'

/** The number that was found for it is `publishedPort`. */
type TakenPort = PublishedHostPort & { readonly publishedPort: number }

/** A port of this host that leads to a container. */
export interface ForwardedPort {
  readonly port: TakenPort
  readonly address: string
}

/** Where the host chooses: as Docker, above the ports that are given out by services. */
const dynamicPorts = { first: 32_768, last: 60_999 } as const
const portTriesMax = 50

/** A port that is taken: as long as the descriptor is open, nobody else gets it. */
export interface HeldPort {
  readonly port: TakenPort
  readonly fd: number
}

/** Takes the ports that are published on this host. Throws conflict in Docker's words, and has none. */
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
    const text = `port ${port.targetPort}/sctp cannot be published on this node: its runtime has tcp and udp`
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

/** The numbers that may be tried for it, in turn. */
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

/** Only then others cannot have its port. Nobody comes: the rules lead past it. */
function listening(fd: number): number {
  try {
    checked('listen on a published port', libc().listen(fd, 1))
    return fd
  } catch (error) {
    closeFd(fd)
    throw error
  }
}

/** One after the other, so that a port that was just let go is not given out at once. */
let nextPort = 0
