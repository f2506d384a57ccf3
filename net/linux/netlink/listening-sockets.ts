// Lists the listening TCP sockets in the network namespace of a process, preferably with
// sock_diag(7). If that kernel module is missing or the agent may not enter the namespace,
// /proc/PID/net/tcp and tcp6 are read instead. Reading these files takes several milliseconds,
// because the kernel scans all connections of the machine.
//
//   sl  local_address rem_address   st tx_queue:rx_queue tr:tm->when retrnsmt uid timeout inode
//    0: 0100007F:0BB8 00000000:0000 0A 00000000:00000000 00:00000000 00000000   0       0 51966
//
// These files list the listening sockets first. Reading stops after them, which skips the thousands
// of connections that a server may have.

import { closeSync } from 'node:fs'
import { endianness } from 'node:os'
import { type Ip, parseIp } from '../../../core/base/address.ts'
import { CodedError } from '../../../core/base/error.ts'
import { hasErrno } from '../../native/ffi.ts'
import { AF_INET, AF_INET6 } from '../constants.ts'
import { openSync, readSync } from '../kernel-files.ts'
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
/** The size of struct inet_diag_req_v2. */
const requestBytes = 56
const chunkBytes = 4_096

/**
 * Becomes false once the kernel's sock_diag module is found to be missing. No further requests are
 * sent then, because each would make the kernel search for the module again.
 */
let hasDiag = true

/**
 * Returns the listening sockets. Returns undefined if the process has exited or the agent lacks
 * permission to inspect it.
 */
export function listeningSockets(pid: number | 'self'): readonly ListeningSocket[] | undefined {
  return askListeningSockets(pid) ?? readListeningSockets(pid)
}

/** Lists the sockets with sock_diag only. */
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
  // In struct inet_diag_msg, the port is at byte offset 4, the address at offset 8 and the inode at
  // offset 68.
  return socket.dump('list listening sockets', request).flatMap((body) => {
    const ip = parseIp(decodeIp(body.subarray(8, family === AF_INET ? 12 : 24)) ?? '')
    return ip === undefined
      ? []
      : [{ ip, port: body.readUInt16BE(4), inode: `${body.readUInt32LE(68)}` }]
  })
}

/** Lists the sockets from /proc only. */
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

/** Parses an address that is written as 32-bit words in the host's byte order. */
function parseAddress(hex: string): Ip | undefined {
  const bytes = Buffer.from(hex, 'hex')
  if (endianness() === 'LE') bytes.swap32()
  if (bytes.length === 4) return parseIp(bytes.join('.'))
  return parseIp(bytes.toString('hex').replace(/(.{4})(?!$)/g, '$1:'))
}
