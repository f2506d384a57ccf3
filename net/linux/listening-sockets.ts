// The TCP sockets that listen in the network namespace of a process (proc(5), /proc/PID/net/tcp and tcp6):
//
//   sl  local_address rem_address   st tx_queue:rx_queue tr:tm->when retrnsmt uid timeout inode
//    0: 0100007F:0BB8 00000000:0000 0A 00000000:00000000 00:00000000 00000000   0       0 51966
//
// The kernel lists those that listen before all others, so a server's thousands of connections are not read.

import { closeSync, openSync, readSync } from 'node:fs'
import { endianness } from 'node:os'
import { type Ip, parseIp } from '../../core/base/address.ts'

export interface ListeningSocket {
  readonly ip: Ip
  readonly port: number
  readonly inode: string
}

/** TCP_LISTEN of the kernel's tcp_states.h. */
const listening = '0A'
const chunkBytes = 4_096

/** Undefined where they cannot be read: the process is gone, or not ours to see. */
export function listeningSockets(pid: number | 'self'): readonly ListeningSocket[] | undefined {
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
      if (state !== listening) break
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
