// Restricts the devices that the processes of a cgroup may create and open. Cgroup v2 has no
// control file for this purpose, so the kernel runs a small BPF program (BPF_CGROUP_DEVICE)
// instead.
//
//   r1 -> { u32 kind | access << 16, u32 major, u32 minor }      result in r0: 1 allows, 0 denies
//
// Source: linux/bpf.h (union bpf_attr, BPF_*, struct bpf_cgroup_dev_ctx).

import { addressOf, checked, closeFd, cString, libc } from '../native/ffi.ts'

/** Allows access to a set of devices. Devices that match no rule are denied. */
export interface DeviceRule {
  readonly kind: 'char' | 'block'
  /** If a device number is absent, the rule matches any number. */
  readonly major?: number
  readonly minor?: number
  /** Any combination of r (read), w (write) and m (mknod). */
  readonly access: string
}

const kinds = { block: 1, char: 2 } as const
/** BPF_DEVCG_ACC_*. */
const accessBits = { m: 1, r: 2, w: 4 } as const

const BPF_PROG_LOAD = 5
const BPF_PROG_ATTACH = 8
const BPF_PROG_TYPE_CGROUP_DEVICE = 15
const BPF_CGROUP_DEVICE = 6
const O_RDONLY_CLOEXEC = 0o2000000
const SIG_SETMASK = 2
const sigsetBytes = 128

/**
 * Applies the device rules to a cgroup for the rest of its lifetime. Throws with the errno if the
 * kernel does not support device programs, or if the process may not load them.
 */
export function filterDevices(cgroupDirectory: string, rules: readonly DeviceRule[]): void {
  const program = loadProgram(encodeRules(rules))
  try {
    const what = `open of cgroup ${cgroupDirectory}`
    const directory = checked(what, libc().open(cString(cgroupDirectory), O_RDONLY_CLOEXEC, 0))
    try {
      const attributes = Buffer.alloc(16)
      attributes.writeInt32LE(directory, 0)
      attributes.writeInt32LE(program, 4)
      attributes.writeUInt32LE(BPF_CGROUP_DEVICE, 8)
      bpf(`device filter of cgroup ${cgroupDirectory}`, BPF_PROG_ATTACH, attributes)
    } finally {
      closeFd(directory)
    }
  } finally {
    closeFd(program)
  }
}

function loadProgram(instructions: Buffer): number {
  const license = cString('GPL')
  const attributes = Buffer.alloc(72)
  attributes.writeUInt32LE(BPF_PROG_TYPE_CGROUP_DEVICE, 0)
  attributes.writeUInt32LE(instructions.length / 8, 4)
  attributes.writeBigUInt64LE(addressOf(instructions), 8)
  attributes.writeBigUInt64LE(addressOf(license), 16)
  return withoutSignals(() => bpf('load of a device filter', BPF_PROG_LOAD, attributes))
}

/**
 * Runs `act` with all signals blocked, because the BPF verifier fails with EAGAIN if a signal is
 * pending (do_check in kernel/bpf/verifier.c). Signals come from exiting child processes and from
 * the CPU profiler. Retrying instead would not help, because on a slow machine the profiler would
 * interrupt every attempt.
 */
function withoutSignals<T>(act: () => T): T {
  const [all, before] = [Buffer.alloc(sigsetBytes, 0xff), Buffer.alloc(sigsetBytes)]
  libc().sigprocmask(SIG_SETMASK, all, before)
  try {
    return act()
  } finally {
    libc().sigprocmask(SIG_SETMASK, before, all)
  }
}

function bpf(what: string, command: number, attributes: Buffer): number {
  const number = process.arch === 'arm64' ? 280n : 321n
  const [address, length] = [addressOf(attributes), BigInt(attributes.length)]
  return checked(what, Number(libc().syscall(number, BigInt(command), address, length, 0n, 0n, 0n)))
}

/** Compiles the rules to BPF instructions. */
export function encodeRules(rules: readonly DeviceRule[]): Buffer {
  const [r0, r1, r2, r3, r4, r5] = [0, 1, 2, 3, 4, 5]
  return Buffer.concat([
    ...[loadWord(r2, r1, 0), copy(r3, r2), constant(and, r2, 0xffff), constant(shiftRight, r3, 16)],
    ...[loadWord(r4, r1, 4), loadWord(r5, r1, 8)],
    ...merged(rules).map(ruleInstructions),
    ...[constant(move, r0, 0), end],
  ])
}

/**
 * Joins the rules for the same devices, as cgroup v1 does. One rule for reading and another for
 * writing then allow a device to be opened for both.
 */
function merged(rules: readonly DeviceRule[]): readonly DeviceRule[] {
  const byDevices = new Map<string, DeviceRule>()
  for (const rule of rules) {
    const key = `${rule.kind} ${rule.major}:${rule.minor}`
    byDevices.set(key, { ...rule, access: `${byDevices.get(key)?.access ?? ''}${rule.access}` })
  }
  return [...byDevices.values()]
}

function ruleInstructions(rule: DeviceRule): Buffer {
  const { kind, major, minor, access } = rule
  const refused = Object.entries(accessBits).reduce(
    (bits, [letter, bit]) => (access.includes(letter) ? bits : bits | bit),
    0,
  )
  const checks: readonly ((skip: number) => Buffer)[] = [
    (skip) => unlessEqual(2, kinds[kind], skip),
    ...(refused === 0 ? [] : [(skip: number) => ifAnyBit(3, refused, skip)]),
    ...(major === undefined ? [] : [(skip: number) => unlessEqual(4, major, skip)]),
    ...(minor === undefined ? [] : [(skip: number) => unlessEqual(5, minor, skip)]),
  ]
  // A failed check jumps past this rule's two "allow" instructions to the next rule.
  const encoded = checks.map((check, index) => check(checks.length - index - 1 + 2))
  return Buffer.concat([...encoded, constant(move, 0, 1), end])
}

/** The BPF_ALU64 opcodes that take a constant operand. */
const move = 0xb7
const and = 0x57
const shiftRight = 0x77

function instruction(code: number, registers: number, offset: number, value: number): Buffer {
  const bytes = Buffer.alloc(8)
  bytes.writeUInt8(code, 0)
  bytes.writeUInt8(registers, 1)
  bytes.writeInt16LE(offset, 2)
  bytes.writeInt32LE(value, 4)
  return bytes
}

function loadWord(to: number, from: number, offset: number): Buffer {
  return instruction(0x61, to | (from << 4), offset, 0)
}

function copy(to: number, from: number): Buffer {
  return instruction(0xbf, to | (from << 4), 0, 0)
}

function constant(code: number, register: number, value: number): Buffer {
  return instruction(code, register, 0, value)
}

function unlessEqual(register: number, value: number, skip: number): Buffer {
  return instruction(0x55, register, skip, value)
}

function ifAnyBit(register: number, bits: number, skip: number): Buffer {
  return instruction(0x45, register, skip, bits)
}

const end = instruction(0x95, 0, 0, 0)
