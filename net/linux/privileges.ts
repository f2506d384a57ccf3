// Turns a process of root into a process of another user that keeps a few capabilities.
//
// Capabilities belong to threads. The change of the user ID clears them in every thread except the
// calling one, and threads that start later inherit that thread's capabilities.
//
// A thread can change only its own bounding set and no_new_privs, and Node starts threads before it runs
// any code. The process therefore first sets both and executes itself again, so that all threads inherit them.
//
// Source: capabilities(7), "Effect of user ID changes on capabilities" and "Capabilities and execution of
// programs by root"; capset(2).

import { checked, libc } from '../native/ffi.ts'
import { execute } from './execute.ts'
import { readTextIfAny } from './kernel-files.ts'

const PR_SET_KEEPCAPS = 8
const PR_CAPBSET_DROP = 24
const PR_SET_NO_NEW_PRIVS = 38
const capabilityVersion3 = 0x2008_0522
const numbers = { DAC_READ_SEARCH: 2, NET_BIND_SERVICE: 10, NET_RAW: 13 } as const

type KeptCapability = keyof typeof numbers

/** The capabilities that a process needs until `dropPrivileges` has returned. */
const startupNumbers = { ...numbers, SETGID: 6, SETUID: 7, SYS_NICE: 23 } as const

export interface PrivilegeOptions {
  readonly kept: readonly KeptCapability[]
  /** The inherited descriptors that the program needs in addition to 0, 1 and 2. */
  readonly descriptors: readonly number[]
  /** Runs once, as the last step as root. */
  readonly prepare?: () => void
}

/**
 * Makes `id` the user and group ID. Everything that the program has done before this call runs twice.
 * Throws if the kernel refuses a step, as for an ID that is not mapped, but still attempts the later steps.
 */
export function dropPrivileges(id: number, { kept, descriptors, prepare }: PrivilegeOptions): void {
  try {
    restrictAllThreads(descriptors)
  } finally {
    try {
      prepare?.()
    } finally {
      changeUser(id, kept)
    }
  }
}

/**
 * Gives every thread no_new_privs and an empty bounding set. This restarts the program with the same
 * process ID, and returns in the second run.
 */
function restrictAllThreads(descriptors: readonly number[]): void {
  const { prctl, capset } = libc()
  const readLimits = (): string =>
    String(readTextIfAny('/proc/self/status').match(/^(CapBnd|NoNewPrivs):.*/gm))
  const before = readLimits()
  checked('prctl PR_SET_NO_NEW_PRIVS', prctl(PR_SET_NO_NEW_PRIVS, 1n, 0n, 0n, 0n))
  // Without a bounding set, root keeps only its inheritable set across execve. That set is the third word.
  const [header, sets] = readCapabilities()
  sets.writeUInt32LE(maskOf(Object.values(startupNumbers)) & sets.readUInt32LE(4), 8)
  checked('capset', capset(header, sets))
  // The kernel rejects the numbers beyond its last capability.
  for (let number = 0n; number < 64n; number++) prctl(PR_CAPBSET_DROP, number, 0n, 0n, 0n)
  if (readLimits() === before) return
  const args = readTextIfAny('/proc/self/cmdline').split('\0').slice(0, -1)
  execute({ path: '/proc/self/exe', args, environment: process.env, descriptors })
}

function changeUser(id: number, kept: readonly KeptCapability[]): void {
  const { prctl, capset } = libc()
  const [header, sets] = readCapabilities()
  const mask = maskOf(kept.map((name) => numbers[name])) & sets.readUInt32LE(4)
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

function readCapabilities(): readonly [header: Buffer, sets: Buffer] {
  const [header, sets] = [Buffer.alloc(8), Buffer.alloc(24)]
  header.writeUInt32LE(capabilityVersion3)
  checked('capget', libc().capget(header, sets))
  return [header, sets]
}

function maskOf(capabilities: readonly number[]): number {
  return capabilities.reduce((bits, number) => bits | (1 << number), 0)
}
