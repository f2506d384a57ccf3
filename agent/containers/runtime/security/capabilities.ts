// Capabilities: the parts of root's power, by name, and which of them a container has.
//
// Source: linux/capability.h; the default is Docker's.

import { readFileSync } from 'node:fs'
import { CodedError } from '../../../../core/base/error.ts'

/** In the order of their numbers. */
const names = [
  ...['CHOWN', 'DAC_OVERRIDE', 'DAC_READ_SEARCH', 'FOWNER', 'FSETID', 'KILL', 'SETGID', 'SETUID'],
  ...['SETPCAP', 'LINUX_IMMUTABLE', 'NET_BIND_SERVICE', 'NET_BROADCAST', 'NET_ADMIN', 'NET_RAW'],
  ...['IPC_LOCK', 'IPC_OWNER', 'SYS_MODULE', 'SYS_RAWIO', 'SYS_CHROOT', 'SYS_PTRACE', 'SYS_PACCT'],
  ...['SYS_ADMIN', 'SYS_BOOT', 'SYS_NICE', 'SYS_RESOURCE', 'SYS_TIME', 'SYS_TTY_CONFIG', 'MKNOD'],
  ...['LEASE', 'AUDIT_WRITE', 'AUDIT_CONTROL', 'SETFCAP', 'MAC_OVERRIDE', 'MAC_ADMIN', 'SYSLOG'],
  ...['WAKE_ALARM', 'BLOCK_SUSPEND', 'AUDIT_READ', 'PERFMON', 'BPF', 'CHECKPOINT_RESTORE'],
] as const

export type Capability = (typeof names)[number]

export const allCapabilities: readonly Capability[] = names

const usual: readonly Capability[] = [
  ...(['CHOWN', 'DAC_OVERRIDE', 'FSETID', 'FOWNER', 'MKNOD', 'NET_RAW', 'SETGID'] as const),
  ...(['SETUID', 'SETFCAP', 'SETPCAP', 'NET_BIND_SERVICE', 'SYS_CHROOT', 'KILL'] as const),
  'AUDIT_WRITE',
]

export interface CapabilityRequest {
  readonly add?: readonly string[] | undefined
  readonly drop?: readonly string[] | undefined
}

/**
 * What a container has: the default with those added and without those dropped, where ALL means
 * all of them. Throws invalid-argument for a name that there is not.
 */
export function capabilitiesOf({
  add = [],
  drop = [],
}: CapabilityRequest): ReadonlySet<Capability> {
  const added = add.map(parseCapability)
  const dropped = drop.map(parseCapability)
  const base = added.includes('ALL') ? names : dropped.includes('ALL') ? [] : usual
  const result = new Set<Capability>(base)
  for (const one of dropped) if (one !== 'ALL') result.delete(one)
  for (const one of added) if (one !== 'ALL') result.add(one)
  return result
}

/** "CAP_NET_ADMIN", "net_admin" and "NET_ADMIN" are the same. */
function parseCapability(text: string): Capability | 'ALL' {
  const name = text.toUpperCase().replace(/^CAP_/, '')
  const found = name === 'ALL' ? name : names.find((each) => each === name)
  if (found !== undefined) return found
  throw new CodedError('invalid-argument', `invalid capability: ${JSON.stringify(text)}`)
}

/** True for the word that stands for all of them. */
export function isAll(text: string): boolean {
  return parseCapability(text) === 'ALL'
}

/** Number of a capability in the kernel's sets. */
export function capabilityNumber(capability: Capability): number {
  return names.indexOf(capability)
}

/** The set as capset takes it: two words of 32 bits. */
export function capabilityWords(set: ReadonlySet<Capability>): readonly [number, number] {
  let words = 0n
  for (const one of set) words |= 1n << BigInt(capabilityNumber(one))
  return [Number(words & 0xffff_ffffn), Number(words >> 32n)]
}

/**
 * Those that this process has and may hand on: a virtual server or an LXC container may lack some, of which root
 * there cannot give any away.
 */
export function ownCapabilities(
  status = readFileSync('/proc/self/status', 'utf8'),
): ReadonlySet<Capability> {
  const setOf = (name: string): bigint =>
    BigInt(
      `0x${new RegExp(`^${name}:\\s*([0-9a-f]+)$`, 'm').exec(status)?.[1] ?? 'ffffffffffffffff'}`,
    )
  const both = setOf('CapPrm') & setOf('CapBnd')
  return new Set(names.filter((_, number) => ((both >> BigInt(number)) & 1n) === 1n))
}
