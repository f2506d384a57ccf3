// Turns a process of root into a process of another user that keeps a few capabilities.
//
// Capabilities belong to threads. The change of the user ID clears them in every thread except the
// calling one, and threads that start later inherit that thread's capabilities.
//
// Source: capabilities(7), "Effect of user ID changes on capabilities"; capset(2).

import { checked, libc } from '../native/ffi.ts'

const PR_SET_KEEPCAPS = 8
const PR_CAPBSET_DROP = 24
const PR_SET_NO_NEW_PRIVS = 38
const capabilityVersion3 = 0x2008_0522
const numbers = { DAC_READ_SEARCH: 2, NET_BIND_SERVICE: 10, NET_RAW: 13 } as const

export type KeptCapability = keyof typeof numbers

/** `id` becomes the user and group ID. Throws if the kernel refuses, as for an ID that is not mapped. */
export function dropPrivileges(id: number, kept: readonly KeptCapability[]): void {
  const { prctl, capget, capset } = libc()
  const [header, sets] = [Buffer.alloc(8), Buffer.alloc(24)]
  header.writeUInt32LE(capabilityVersion3)
  checked('capget', capget(header, sets))
  const mask = kept.reduce((bits, name) => bits | (1 << numbers[name]), 0) & sets.readUInt32LE(4)
  checked('prctl PR_SET_NO_NEW_PRIVS', prctl(PR_SET_NO_NEW_PRIVS, 1n, 0n, 0n, 0n))
  // The kernel rejects the numbers beyond its last capability.
  for (let number = 0n; number < 64n; number++) prctl(PR_CAPBSET_DROP, number, 0n, 0n, 0n)
  checked('prctl PR_SET_KEEPCAPS', prctl(PR_SET_KEEPCAPS, 1n, 0n, 0n, 0n))
  try {
    process.setgroups?.([])
    process.setgid?.(id)
    process.setuid?.(id)
  } finally {
    // The first two words are the effective and the permitted set of the capabilities 0 to 31.
    sets.fill(0).writeUInt32LE(mask, 0)
    sets.writeUInt32LE(mask, 4)
    checked('capset', capset(header, sets))
  }
}
