// Lists the listening TCP sockets in the network namespace of a process, preferably with
// sock_diag(7). If that kernel module is missing or the agent may not enter the namespace,
// /proc/PID/net/tcp and tcp6 are read instead. Reading these files takes several milliseconds,
// because the kernel scans all connections of the machine.
//
//   sl  local_address rem_address   st tx_queue:rx_queue tr:tm->when retrnsmt uid timeout inode
//    0: 0100007F:0BB8 00000000:0000 0A 00000000:00000000 00:00000000 00000000   0       0 51966
//
// These files list the listening sockets first. Reading stops after them, which skips the thousands
// of connections that a server may have. The files for UDP have the same columns, but no order.

import { closeSync } from 'node:fs'
import { endianness } from 'node:os'
import { type Ip, parseIp } from '../../../core/base/address.ts'
import { CodedError } from '../../../core/base/error.ts'
import { hasErrno } from '../../native/ffi.ts'
import { AF_INET, AF_INET6 } from '../constants.ts'
import { openSync, readSync } from '../kernel-files.ts'
import { closeNamespace, inNamespace, openNamespace } from '../namespace.ts'
import { decodeIp } from '../sockets/ip-bytes.ts'
import { parseAttributes } from './netlink-message.ts'
import { NetlinkSocket } from './netlink-socket.ts'
import { protocolNumbers } from './nft-value.ts'

export interface ListeningSocket {
  readonly ip: Ip
  readonly port: number
  readonly inode: string
  /** Set for a socket on "::" that accepts no IPv4 clients. Only sock_diag reveals this. */
  readonly isIp6Only?: true
}

const TCP_ESTABLISHED = 1
const TCP_CLOSE = 7
const TCP_LISTEN = 10
const INET_DIAG_SKV6ONLY = 11
const NETLINK_SOCK_DIAG = 4
const SOCK_DIAG_BY_FAMILY = 20
/** The size of struct inet_diag_req_v2. */
const requestBytes = 56
/** The size of struct inet_diag_msg, which the attributes follow. */
const replyBytes = 72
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
  return socket
    .dump('list listening sockets', request)
    .flatMap((body): readonly ListeningSocket[] => {
      const ip = parseIp(decodeIp(body.subarray(8, family === AF_INET ? 12 : 24)) ?? '')
      if (ip === undefined) return []
      const found = { ip, port: body.readUInt16BE(4), inode: `${body.readUInt32LE(68)}` }
      const option = parseAttributes(body.subarray(replyBytes)).get(INET_DIAG_SKV6ONLY)
      return [ip.value === 0n && option?.[0] === 1 ? { ...found, isIp6Only: true } : found]
    })
}

/** Lists the sockets from /proc only. */
export function readListeningSockets(pid: number | 'self'): readonly ListeningSocket[] | undefined {
  return readTables(`/proc/${pid}/net/tcp`, TCP_LISTEN)
}

/** Lists the UDP sockets that receive from any sender. Returns undefined like `listeningSockets`. */
export function unconnectedUdpSockets(pid: number): readonly ListeningSocket[] | undefined {
  return readTables(`/proc/${pid}/net/udp`, TCP_CLOSE)
}

/** Lists the addresses to which this namespace has TCP connections. It is empty after an error. */
export function connectedPeers(): readonly Ip[] {
  const sockets = readTables('/proc/self/net/tcp', TCP_ESTABLISHED) ?? []
  // A socket that listens on "::" shows its IPv4 clients in ::ffff:0:0/96.
  return sockets.map(({ ip }) =>
    ip.value >> 32n === 0xffffn ? { version: 4, value: ip.value & 0xffff_ffffn } : ip,
  )
}

/** Returns the local end of each socket in a state, or the remote end of each connection. */
function readTables(path: string, wanted: number): readonly ListeningSocket[] | undefined {
  const ip4 = readTable(path, wanted)
  // A kernel without IPv6 has no such file.
  return ip4 && [...ip4, ...(readTable(`${path}6`, wanted) ?? [])]
}

function readTable(path: string, wanted: number): readonly ListeningSocket[] | undefined {
  let fd: number | undefined
  try {
    fd = openSync(path, 'r')
    const sockets: ListeningSocket[] = []
    for (const line of linesOf(fd)) {
      const [, local = '', remote = '', state, , , , , , inode = ''] = line.trim().split(/\s+/)
      if (local === 'local_address') continue
      if (Number.parseInt(state ?? '', 16) !== wanted) {
        if (wanted === TCP_LISTEN) break
        continue
      }
      const [address = '', port = ''] = (wanted === TCP_ESTABLISHED ? remote : local).split(':')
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
