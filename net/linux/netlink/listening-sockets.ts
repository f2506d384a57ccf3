// The TCP sockets that listen in the network namespace of a process. The kernel is asked for just these (sock_diag(7)).
// Where it has not that module, or we may not enter the namespace, they are read from /proc/PID/net/tcp and tcp6, for
// which it walks its table of all connections of the machine: some milliseconds each time.
//
//   sl  local_address rem_address   st tx_queue:rx_queue tr:tm->when retrnsmt uid timeout inode
//    0: 0100007F:0BB8 00000000:0000 0A 00000000:00000000 00:00000000 00000000   0       0 51966
//
// The kernel lists those that listen before all others, so a server's thousands of connections are not read.

import { closeSync, openSync, readSync } from 'node:fs'
import { endianness } from 'node:os'
import { type Ip, parseIp } from '../../../core/base/address.ts'
import { CodedError } from '../../../core/base/error.ts'
import { hasErrno } from '../../native/ffi.ts'
import { AF_INET, AF_INET6 } from '../constants.ts'
import { closeNamespace, inNamespace, openNamespace } from '../namespace.ts'
import { decodeIp } from '../sockets/ip-bytes.ts'
import { NetlinkSocket } from './netlink-socket.ts'
import { protocolNumbers } from './nft-value.ts'

export interface ListeningSocket {
  readonly ip: Ip
  readonly port: number
  readonly inode: string
}

const TCP_LISTEN = 10
const NETLINK_SOCK_DIAG = 4
const SOCK_DIAG_BY_FAMILY = 20
/** struct inet_diag_req_v2. */
const requestBytes = 56
const chunkBytes = 4_096

/** Each question would have the kernel look for the module again. */
let hasDiag = true

/** Undefined where they cannot be read: the process is gone, or not ours to see. */
export function listeningSockets(pid: number | 'self'): readonly ListeningSocket[] | undefined {
  return askListeningSockets(pid) ?? readListeningSockets(pid)
}

/** By sock_diag alone. */
export function askListeningSockets(pid: number | 'self'): readonly ListeningSocket[] | undefined {
  if (!hasDiag) return undefined
  let namespace: number | undefined
  let socket: NetlinkSocket | undefined
  try {
    namespace = openNamespace(`/proc/${pid}/ns/net`)
    socket = inNamespace(namespace, () => new NetlinkSocket(NETLINK_SOCK_DIAG))
    return [...askFamily(socket, AF_INET), ...askFamily(socket, AF_INET6)]
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    if (namespace !== undefined && hasErrno(error, 'ENOENT', 'EPROTONOSUPPORT')) hasDiag = false
    return undefined
  } finally {
    socket?.close()
    if (namespace !== undefined) closeNamespace(namespace)
  }
}

function askFamily(socket: NetlinkSocket, family: number): readonly ListeningSocket[] {
  const header = Buffer.alloc(requestBytes)
  header.writeUInt8(family, 0)
  header.writeUInt8(protocolNumbers.tcp, 1)
  header.writeUInt32LE(1 << TCP_LISTEN, 4)
  const request = { type: SOCK_DIAG_BY_FAMILY, flags: 0, header, attributes: [] }
  // struct inet_diag_msg: the port at 4, the address at 8, the inode at 68.
  return socket.dump('list sockets that listen', request).flatMap((body) => {
    const ip = parseIp(decodeIp(body.subarray(8, family === AF_INET ? 12 : 24)) ?? '')
    return ip === undefined
      ? []
      : [{ ip, port: body.readUInt16BE(4), inode: `${body.readUInt32LE(68)}` }]
  })
}

/** From /proc alone. */
export function readListeningSockets(pid: number | 'self'): readonly ListeningSocket[] | undefined {
  const ip4 = readTable(`/proc/${pid}/net/tcp`)
  // A kernel without IPv6 has no such file.
  return ip4 && [...ip4, ...(readTable(`/proc/${pid}/net/tcp6`) ?? [])]
}

function readTable(path: string): readonly ListeningSocket[] | undefined {
  let fd: number | undefined
  try {
    fd = openSync(path, 'r')
    const sockets: ListeningSocket[] = []
    for (const line of linesOf(fd)) {
      const [, local = '', , state, , , , , , inode = ''] = line.trim().split(/\s+/)
      if (local === 'local_address') continue
      if (Number.parseInt(state ?? '', 16) !== TCP_LISTEN) break
      const [address = '', port = ''] = local.split(':')
      const ip = parseAddress(address)
      if (ip !== undefined) sockets.push({ ip, port: Number.parseInt(port, 16), inode })
    }
    return sockets
  } catch {
    return undefined
  } finally {
    if (fd !== undefined) closeSync(fd)
  }
}

function* linesOf(fd: number): Generator<string, void, undefined> {
  const chunk = Buffer.allocUnsafe(chunkBytes)
  let rest = ''
  for (let size = readSync(fd, chunk); size > 0; size = readSync(fd, chunk)) {
    const lines = (rest + chunk.toString('latin1', 0, size)).split('\n')
    rest = lines.pop() ?? ''
    yield* lines
  }
}

/** Words of 32 bits, each in the byte order of this machine. */
function parseAddress(hex: string): Ip | undefined {
  const bytes = Buffer.from(hex, 'hex')
  if (endianness() === 'LE') bytes.swap32()
  if (bytes.length === 4) return parseIp(bytes.join('.'))
  return parseIp(bytes.toString('hex').replace(/(.{4})(?!$)/g, '$1:'))
}
