// Compiles the seccomp filters that restrict a container's system calls.
//
// The default filter matches Docker's. It allows every known call, with two exceptions: calls that
// require a capability which the container lacks (see `gated`), and calls that no container needs.
// Calls that are newer than the known calls return ENOSYS, so that libraries fall back to older
// calls. A profile in Docker's JSON format replaces the default.
//
//   32-bit call?      -> the same policy with 32-bit numbers, or ENOSYS (see `profileFilter`)
//   number in [a, b)? -> a binary search of about seven comparisons -> an action, or a check of the arguments
//
// See linux/seccomp.h and linux/bpf_common.h.

import { CodedError, reasonOf } from '../../../../core/base/error.ts'
import { lookUp } from '../../../../core/base/look-up.ts'
import { text } from '../../../../core/base/loose-json.ts'
import { ENOSYS, EPERM } from '../../../../net/linux/constants.ts'
import {
  type Processor,
  type Processor32,
  processor32Of,
  syscallNumbers,
} from '../launcher/syscalls.ts'
import type { Capability } from './capabilities.ts'

type Operator = 'NE' | 'LT' | 'LE' | 'EQ' | 'GE' | 'GT' | 'MASKED_EQ'

interface Condition {
  readonly index: number
  readonly operator: Operator
  readonly value: bigint
  /** For MASKED_EQ, the expected result of masking the argument with `value`. */
  readonly masked: bigint
}

interface CallRule {
  readonly action: number
  /** The rule applies only if all conditions hold. */
  readonly conditions: readonly Condition[]
}

/** The rules for each system call. A call that matches no rule gets the default action. */
interface Policy {
  readonly defaultAction: number
  readonly rules: ReadonlyMap<number, readonly CallRule[]>
  /**
   * The highest call number that the policy knows. Higher numbers return ENOSYS instead of being
   * denied.
   */
  readonly last: number
}

const allowed = 0x7fff_0000
const refusedWith = 0x0005_0000

/**
 * The calls that require a capability. If a call is listed under several capabilities, any one of
 * them is enough.
 */
const gated: Readonly<Partial<Record<Capability, string>>> = {
  DAC_READ_SEARCH: 'open_by_handle_at',
  SYS_ADMIN: `
    bpf fanotify_init fsconfig fsmount fsopen fspick lookup_dcookie lsm_get_self_attr
    lsm_list_modules lsm_set_self_attr mount mount_setattr move_mount open_tree perf_event_open
    quotactl quotactl_fd setdomainname sethostname setns syslog umount umount2 unshare`,
  SYS_BOOT: 'reboot',
  SYS_CHROOT: 'chroot',
  SYS_MODULE: 'delete_module finit_module init_module',
  SYS_PACCT: 'acct',
  SYS_PTRACE: 'kcmp pidfd_getfd process_madvise',
  SYS_RAWIO: 'ioperm iopl',
  SYS_TIME: 'clock_settime clock_settime64 settimeofday stime',
  SYS_TTY_CONFIG: 'vhangup',
  SYS_NICE: 'get_mempolicy mbind set_mempolicy set_mempolicy_home_node',
  SYSLOG: 'syslog',
  BPF: 'bpf',
  PERFMON: 'perf_event_open',
}

/**
 * The calls that are never allowed. They affect the host's keys, modules or swap, or have a history
 * of vulnerabilities.
 */
const closed = `
  _sysctl add_key afs_syscall create_module get_kernel_syms getpmsg io_uring_enter io_uring_register
  io_uring_setup kexec_file_load kexec_load keyctl migrate_pages move_pages nfsservctl pivot_root
  putpmsg query_module request_key security swapoff swapon sysfs tuxcall uselib userfaultfd ustat
  vserver`

/** The flags of clone that create namespaces. */
const namespaceFlags = 0x7e02_0000n
/**
 * The denied socket families: obsolete protocols, the kernel's crypto API (AF_ALG) and connections
 * to the hypervisor (AF_VSOCK). On 32-bit x86, socketcall can bypass this check, because socketcall
 * passes the family through a pointer, which a seccomp filter cannot follow. As in Docker,
 * socketcall stays allowed because the C library needs it (moby/profiles, pull request 23). To
 * prevent this bypass, AppArmor and SELinux also deny AF_ALG and AF_VSOCK.
 */
const closedFamilies = [12n, 19n, 20n, 23n, 25n, 34n, 37n, 38n, 40n]
/** AF_MCTP is the highest known socket family. */
const lastFamily = 45n
/**
 * The allowed arguments of personality(2). They select the default personality, PER_LINUX32,
 * UNAME26, or PER_LINUX32 with UNAME26. The last value only queries the current personality.
 */
const personalities = [0n, 8n, 0x2_0000n, 0x2_0008n, 0xffff_ffffn]

/** Returns the default filter as BPF instructions of eight bytes each. */
export function defaultFilter(options: {
  readonly processor: Processor
  readonly capabilities: ReadonlySet<Capability>
}): Buffer {
  const { processor, capabilities } = options
  const key = `${processor} ${[...capabilities].sort().join()}`
  const known = filters.get(key)
  if (known !== undefined) return known
  const narrow = defaultPolicy({ processor: processor32Of[processor], capabilities })
  const filter = compile(defaultPolicy(options), { processor, narrow })
  if (filters.size >= filtersMax) filters.clear()
  filters.set(key, filter)
  return filter
}

/** Compiled filters are cached, because most containers have the same capabilities. */
const filters = new Map<string, Buffer>()
const filtersMax = 64

function defaultPolicy({
  processor,
  capabilities,
}: {
  readonly processor: Processor | Processor32
  readonly capabilities: ReadonlySet<Capability>
}): Policy {
  const refused = new Set(words(closed))
  for (const text of Object.values(gated)) for (const name of words(text)) refused.add(name)
  for (const one of capabilities) for (const name of words(gated[one] ?? '')) refused.delete(name)
  const rules = new Map<number, readonly CallRule[]>()
  for (const [name, number] of syscallNumbers(processor)) {
    if (!refused.has(name)) rules.set(number, [{ action: allowed, conditions: [] }])
  }
  const set = (name: string, ...own: readonly CallRule[]): void => {
    const number = syscallNumbers(processor).get(name)
    if (number !== undefined) rules.set(number, own)
  }
  const when = (index: number, operator: Operator, value: bigint): CallRule => ({
    action: allowed,
    conditions: [{ index, operator, value, masked: 0n }],
  })
  set('personality', ...personalities.map((value) => when(0, 'EQ', value)))
  const families = [
    ...closedFamilies.map((value) => when(0, 'NE', value)),
    when(0, 'LE', lastFamily),
  ]
  set('socket', {
    action: allowed,
    conditions: families.flatMap(({ conditions }) => conditions),
  })
  if (!capabilities.has('SYS_ADMIN')) {
    set('clone', when(0, 'MASKED_EQ', namespaceFlags))
    // A seccomp filter cannot inspect the flags of clone3, because they are passed through a
    // pointer. The filter therefore returns ENOSYS, which makes libraries fall back to clone.
    set('clone3', { action: refusedWith | ENOSYS, conditions: [] })
  }
  const numbers = [...syscallNumbers(processor).values()]
  const last = Math.max(...numbers.filter((number) => number < armPrivate))
  return { defaultAction: refusedWith | EPERM, rules, last }
}

/** The start of the system call numbers that are private to 32-bit arm. */
const armPrivate = 0xf0000

function words(text: string): readonly string[] {
  return text.split(/\s+/).filter((word) => word !== '')
}

// The following code compiles profiles in Docker's JSON format.

const actions: Readonly<Record<string, number>> = {
  SCMP_ACT_ALLOW: allowed,
  SCMP_ACT_ERRNO: refusedWith,
  SCMP_ACT_KILL: 0,
  SCMP_ACT_KILL_THREAD: 0,
  SCMP_ACT_KILL_PROCESS: 0x8000_0000,
  SCMP_ACT_TRAP: 0x0003_0000,
  SCMP_ACT_LOG: 0x7ffc_0000,
}

/** Docker's names for the architectures. */
const architectures = { x64: 'amd64', arm64: 'arm64' } as const
const profileBytesMax = 1024 * 1024

type Fields = Readonly<Record<string, unknown>>

/** Compiles a custom profile. Throws `invalid-argument` if the profile is invalid. */
export function profileFilter(
  json: string,
  options: { readonly processor: Processor; readonly capabilities: ReadonlySet<Capability> },
): Buffer {
  const { processor } = options
  if (json.length > profileBytesMax) throw badProfile(`more than ${profileBytesMax} bytes`)
  const profile = fieldsOf(parsed(json), 'the profile')
  const policy = profilePolicy(profile, processor, options)
  const processor32 = processor32Of[processor]
  const listed = [
    ...listOf(profile['architectures'] ?? []),
    ...listOf(profile['archMap'] ?? []).flatMap((row) =>
      listOf(fieldsOf(row, 'an entry of archMap')['subArchitectures'] ?? []),
    ),
  ]
  // Skep's table of 32-bit call numbers is incomplete, so a 32-bit filter could miss calls that the
  // profile denies, unless it denies them by default.
  const isOpen = [allowed, actions['SCMP_ACT_LOG']].includes(policy.defaultAction)
  return isOpen || !listed.includes(`SCMP_ARCH_${processor32.toUpperCase()}`)
    ? compile(policy, { processor })
    : compile(policy, { processor, narrow: profilePolicy(profile, processor32, options) })
}

/** Returns the rules of a profile with the call numbers of `caller`. */
function profilePolicy(
  profile: Fields,
  caller: Processor | Processor32,
  options: Parameters<typeof profileFilter>[1],
): Policy {
  const { processor, capabilities } = options
  const rules = new Map<number, CallRule[]>()
  const has = (value: unknown): boolean => {
    const { caps, arches } = fieldsOf(value ?? {}, 'includes')
    return (
      (caps === undefined ||
        listOf(caps).every((cap) => capabilities.has(text(cap).slice(4) as Capability))) &&
      (arches === undefined || listOf(arches).includes(architectures[processor]))
    )
  }
  for (const entry of listOf(profile['syscalls'] ?? [])) {
    const call = fieldsOf(entry, 'an entry of syscalls')
    const { includes, excludes } = call
    const isExcluded = Object.values(fieldsOf(excludes ?? {}, 'excludes')).some(
      (value) => listOf(value).length > 0,
    )
    if (!has(includes) || (isExcluded && hasAny(excludes, options))) continue
    const rule: CallRule = {
      action: actionOf(call['action'], call['errnoRet']),
      conditions: listOf(call['args'] ?? []).map(conditionOf),
    }
    const names = call['names'] ?? [call['name']]
    for (const name of listOf(names)) {
      const number = syscallNumbers(caller).get(text(name))
      if (number !== undefined) rules.set(number, [...(rules.get(number) ?? []), rule])
    }
  }
  const defaultAction = actionOf(profile['defaultAction'], profile['defaultErrnoRet'])
  const last = Math.max(...rules.keys().filter((number) => number < armPrivate))
  return { defaultAction, rules, last }
}

/**
 * Reports whether an `excludes` clause matches the container's architecture or any of the
 * container's capabilities.
 */
function hasAny(
  value: unknown,
  options: { readonly processor: Processor; readonly capabilities: ReadonlySet<Capability> },
): boolean {
  const { caps = [], arches = [] } = fieldsOf(value, 'excludes')
  const { processor, capabilities } = options
  return (
    listOf(caps).some((cap) => capabilities.has(text(cap).slice(4) as Capability)) ||
    listOf(arches).includes(architectures[processor])
  )
}

function actionOf(name: unknown, errno: unknown): number {
  const action = lookUp(actions, text(name))
  if (action === undefined) throw badProfile(`action ${JSON.stringify(name)}`)
  if (action !== refusedWith) return action
  return action | (typeof errno === 'number' ? errno & 0xffff : EPERM)
}

function conditionOf(value: unknown): Condition {
  const { index, op, value: one = 0, valueTwo: two = 0 } = fieldsOf(value, 'an entry of args')
  const operator = text(op).replace(/^SCMP_CMP_/, '')
  const isKnown = ['NE', 'LT', 'LE', 'EQ', 'GE', 'GT', 'MASKED_EQ'].includes(operator)
  const isWhole = [one, two].every(
    (each) => (each === null || typeof each !== 'object') && Number.isInteger(Number(each)),
  )
  if (!isKnown || !isWhole || typeof index !== 'number' || index < 0 || index > 5) {
    throw badProfile(`args ${JSON.stringify(value)}`)
  }
  const [first, second] = [one, two].map((each) => BigInt(Number(each)))
  return { index, operator: operator as Operator, value: first ?? 0n, masked: second ?? 0n }
}

function parsed(json: string): unknown {
  try {
    return JSON.parse(json)
  } catch (error) {
    throw badProfile(reasonOf(error))
  }
}

function fieldsOf(value: unknown, what: string): Fields {
  if (typeof value === 'object' && value !== null && !Array.isArray(value)) return value as Fields
  throw badProfile(`${what} is not an object`)
}

function listOf(value: unknown): readonly unknown[] {
  if (value === null) return []
  if (Array.isArray(value)) return value
  throw badProfile(`${JSON.stringify(value)} is not a list`)
}

function badProfile(why: string): CodedError {
  return new CodedError('invalid-argument', `seccomp profile: ${why}`)
}

// The following code generates BPF instructions.

/** The field offsets in struct seccomp_data. */
const numberOffset = 0
const processorOffset = 4
const argumentsOffset = 16
/** The AUDIT_ARCH_* values. */
const auditNumbers = {
  x64: 0xc000_003e,
  arm64: 0xc000_00b7,
  x86: 0x4000_0003,
  arm: 0x4000_0028,
} as const
/** The bit that marks calls of the x32 ABI on x86-64. */
const x32Bit = 0x4000_0000

/**
 * The opcodes BPF_LD|W|ABS, BPF_RET|K, BPF_JMP|JA and BPF_ALU|AND|K, followed by the comparisons.
 */
const load = 0x20
const give = 0x06
const skip = 0x05
const and = 0x54
const comparisons = { equal: 0x15, greater: 0x25, atLeast: 0x35 } as const
const instructionsMax = 4_096

interface Instruction {
  readonly code: number
  readonly ifTrue: number
  readonly ifFalse: number
  readonly value: number
}

function one(code: number, value: number, ifTrue = 0, ifFalse = 0): Instruction {
  return { code, value, ifTrue, ifFalse }
}

function compile(
  policy: Policy,
  { processor, narrow }: { readonly processor: Processor; readonly narrow?: Policy },
): Buffer {
  const missing = one(give, refusedWith | ENOSYS)
  const own = [
    one(load, numberOffset),
    ...[one(comparisons.atLeast, x32Bit, 0, 1), missing],
    ...tree(rangesOf(policy)),
  ]
  const other =
    narrow === undefined ? [missing] : [one(load, numberOffset), ...tree(rangesOf(narrow))]
  const instructions = [
    one(load, processorOffset),
    one(comparisons.equal, auditNumbers[processor], 3),
    one(comparisons.equal, auditNumbers[processor32Of[processor]], 1),
    ...[missing, one(skip, own.length)],
    ...[...own, ...other],
  ]
  if (instructions.length > instructionsMax) {
    throw badProfile(
      `it compiles to ${instructions.length} instructions, but the limit is ${instructionsMax}`,
    )
  }
  const bytes = Buffer.alloc(instructions.length * 8)
  for (const [index, { code, ifTrue, ifFalse, value }] of instructions.entries()) {
    bytes.writeUInt16LE(code, index * 8)
    bytes.writeUInt8(ifTrue, index * 8 + 2)
    bytes.writeUInt8(ifFalse, index * 8 + 3)
    bytes.writeUInt32LE(value >>> 0, index * 8 + 4)
  }
  return bytes
}

/**
 * A range of system call numbers that are all handled by the same BPF instructions. The range
 * extends from `first` to the start of the next range.
 */
interface Range {
  readonly first: number
  readonly body: readonly Instruction[]
}

function rangesOf({ defaultAction, rules, last }: Policy): readonly Range[] {
  const refused = [one(give, defaultAction)]
  const isRefusal = (defaultAction & 0xffff_0000) === refusedWith
  const unknown = isRefusal ? [one(give, refusedWith | ENOSYS)] : refused
  const otherwise = (number: number): readonly Instruction[] => (number > last ? unknown : refused)
  const ranges: Range[] = [{ first: 0, body: otherwise(0) }]
  const add = (first: number, body: readonly Instruction[]): void => {
    const before = ranges.at(-1)
    if (before !== undefined && isSame(before.body, body)) return
    if (before?.first === first) ranges.pop()
    ranges.push({ first, body })
  }
  const all = new Map([[Math.max(0, last + 1), []], ...rules])
  for (const [number, own] of [...all].sort(([left], [right]) => left - right)) {
    add(number, [...own.flatMap(ruleBody), ...otherwise(number)])
    add(number + 1, otherwise(number + 1))
  }
  return merged(ranges)
}

/** Merges adjacent ranges that have the same instructions. */
function merged(ranges: readonly Range[]): readonly Range[] {
  return ranges.filter(({ body }, index) => {
    const before = ranges[index - 1]
    return before === undefined || !isSame(before.body, body)
  })
}

function isSame(left: readonly Instruction[], right: readonly Instruction[]): boolean {
  const key = (body: readonly Instruction[]): string => {
    // If a list of BPF instructions starts with a return, only the returned value is compared,
    // because the remaining instructions are unreachable.
    const end = body.findIndex(({ code }) => code === give)
    return body[0]?.code === give ? String(body[0].value) : JSON.stringify([end, body])
  }
  return key(left) === key(right)
}

function tree(ranges: readonly Range[]): readonly Instruction[] {
  const middle = ranges.length >> 1
  const pivot = ranges[middle]
  if (pivot === undefined || middle === 0) {
    const body = ranges[0]?.body ?? []
    return body[0]?.code === give ? body.slice(0, 1) : body
  }
  const left = tree(ranges.slice(0, middle))
  const right = tree(ranges.slice(middle))
  // A conditional jump can skip at most 255 instructions, so a longer branch is skipped with an
  // unconditional jump.
  const head =
    left.length <= 255
      ? [one(comparisons.atLeast, pivot.first, left.length)]
      : [one(comparisons.atLeast, pivot.first, 0, 1), one(skip, left.length)]
  return [...head, ...left, ...right]
}

/**
 * Compiles a rule. The code returns the action if all conditions hold, and falls through otherwise.
 */
function ruleBody({ action, conditions }: CallRule): readonly Instruction[] {
  let body: readonly Instruction[] = [one(give, action)]
  for (const condition of [...conditions].reverse()) {
    body = [...conditionBody(condition, body.length), ...body]
  }
  return body
}

/**
 * Compiles a condition, comparing the 64-bit argument in two halves. `over` is the number of
 * instructions to skip if the condition fails.
 */
function conditionBody(condition: Condition, over: number): readonly Instruction[] {
  const { index, operator, value, masked } = condition
  const low = argumentsOffset + index * 8
  const high = low + 4
  const [valueLow, valueHigh] = halves(value)
  switch (operator) {
    case 'EQ':
      return [
        ...[one(load, high), one(comparisons.equal, valueHigh, 0, over + 2)],
        ...[one(load, low), one(comparisons.equal, valueLow, 0, over)],
      ]
    case 'NE':
      return [
        ...[one(load, high), one(comparisons.equal, valueHigh, 0, 2)],
        ...[one(load, low), one(comparisons.equal, valueLow, over, 0)],
      ]
    case 'MASKED_EQ': {
      const [maskedLow, maskedHigh] = halves(masked)
      return [
        ...[one(load, high), one(and, valueHigh), one(comparisons.equal, maskedHigh, 0, over + 3)],
        ...[one(load, low), one(and, valueLow), one(comparisons.equal, maskedLow, 0, over)],
      ]
    }
    case 'GT':
    case 'GE': {
      const last = operator === 'GT' ? comparisons.greater : comparisons.atLeast
      return [
        ...[one(load, high), one(comparisons.greater, valueHigh, 3, 0)],
        ...[one(comparisons.equal, valueHigh, 0, over + 2)],
        ...[one(load, low), one(last, valueLow, 0, over)],
      ]
    }
    case 'LT':
    case 'LE': {
      const last = operator === 'LT' ? comparisons.atLeast : comparisons.greater
      return [
        ...[one(load, high), one(comparisons.greater, valueHigh, over + 3, 0)],
        ...[one(comparisons.equal, valueHigh, 0, 2)],
        ...[one(load, low), one(last, valueLow, over, 0)],
      ]
    }
    default:
      return operator satisfies never
  }
}

function halves(value: bigint): readonly [number, number] {
  return [Number(value & 0xffff_ffffn), Number((value >> 32n) & 0xffff_ffffn)]
}
