// Determines the Linux capabilities of a container.
//
// The names come from linux/capability.h, and the default set is the same as Docker's.

import { CodedError } from '../../../../core/base/error.ts'
import { readFileSync } from '../../../../net/linux/kernel-files.ts'

/** The capability names, in the order of their numbers. */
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
 * Applies the added and dropped capabilities to the default set. ALL stands for every capability.
 * Throws `invalid-argument` for an unknown name.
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

/** Parses a capability name. "CAP_NET_ADMIN", "net_admin" and "NET_ADMIN" are equivalent. */
function parseCapability(text: string): Capability | 'ALL' {
  const name = text.toUpperCase().replace(/^CAP_/, '')
  const found = name === 'ALL' ? name : names.find((each) => each === name)
  if (found !== undefined) return found
  throw new CodedError('invalid-argument', `invalid capability: ${JSON.stringify(text)}`)
}

/** Reports whether the name is ALL. */
export function isAll(text: string): boolean {
  return parseCapability(text) === 'ALL'
}

/** Returns the bit number of a capability in the kernel's sets. */
export function capabilityNumber(capability: Capability): number {
  return names.indexOf(capability)
}

/** Encodes a set as the two 32-bit words that capset expects. */
export function capabilityWords(set: ReadonlySet<Capability>): readonly [number, number] {
  let words = 0n
  for (const one of set) words |= 1n << BigInt(capabilityNumber(one))
  return [Number(words & 0xffff_ffffn), Number(words >> 32n)]
}

/**
 * Returns the capabilities that this process can pass on to containers. On a virtual server or in
 * an LXC container, even root can lack some capabilities.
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
