// Reads the IPv4 filter table of iptables-legacy, which nftables cannot see. The layouts are those of
// linux/netfilter_ipv4/ip_tables.h, with offsets in bytes:
//
//   ipt_getinfo       0 name, 64 offset of the FORWARD policy's entry, 80 size of all entries
//   ipt_get_entries   0 name, 32 size of all entries, 40 entries
//   ipt_entry         96 packet counter, 144 verdict (in an entry without matches)

import { checked, closeFd, libc } from '../native/ffi.ts'
import { readTextIfAny } from './kernel-files.ts'

const AF_INET = 2
const SOCK_DGRAM_CLOEXEC = 0x80002
const SOL_IP = 0
const IPT_SO_GET_INFO = 64
const IPT_SO_GET_ENTRIES = 65
const dropVerdict = -1

/**
 * Reports whether the FORWARD policy has dropped packets while no rule names the interface. Throws
 * the kernel's error.
 */
export function isDroppedByLegacyPolicy(name: string): boolean {
  // Asking for a table that is not in use would create it.
  if (!/^filter$/m.test(readTextIfAny('/proc/thread-self/net/ip_tables_names'))) return false
  const fd = checked('socket for iptables', libc().socket(AF_INET, SOCK_DGRAM_CLOEXEC, 0))
  const read = (option: number, value: Buffer): Buffer => {
    value.write('filter')
    const length = Buffer.alloc(4)
    length.writeUInt32LE(value.length)
    checked('getsockopt of iptables', libc().getsockopt(fd, SOL_IP, option, value, length))
    return value
  }
  try {
    const info = read(IPT_SO_GET_INFO, Buffer.alloc(84))
    const sizeBytes = info.readUInt32LE(80)
    const request = Buffer.alloc(40 + sizeBytes)
    request.writeUInt32LE(sizeBytes, 32)
    const entries = read(IPT_SO_GET_ENTRIES, request).subarray(40)
    const policy = entries.subarray(info.readUInt32LE(64))
    const hasDropped = policy.readInt32LE(144) === dropVerdict && policy.readBigUInt64LE(96) > 0n
    return hasDropped && !entries.includes(`${name}\0`)
  } finally {
    closeFd(fd)
  }
}
