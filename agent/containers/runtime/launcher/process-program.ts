// The last steps before a program of the container runs, the same for its first process and for
// those that are started in it later: where it is, who it is, what it may do, and then execve.
//
// The order matters. What was open is closed before a path of the container is followed. The filter of
// system calls comes while we may still set one, the capabilities go before the user does, and the
// signal that ends the process with its parent comes last, since the kernel forgets it when the user
// changes.

import { ENOSYS, O_CLOEXEC, SIGKILL } from '../../../../net/linux/constants.ts'
import {
  allCapabilities,
  type Capability,
  capabilityNumber,
  capabilityWords,
} from '../security/capabilities.ts'
import { enterDirectory, execInside } from './inside-program.ts'
import type { ProgramBuilder, ProgramValue } from './syscall-program.ts'

/** A program to be run in a container. */
export interface ProcessPlan {
  readonly args: readonly string[]
  /** NAME=value, all of them. */
  readonly env: readonly string[]
  readonly directory: string
  /** Absent: 0, whatever the agent's own is. */
  readonly oomScoreAdj?: number
  readonly uid: number
  readonly gid: number
  readonly groups: readonly number[]
  readonly limits: readonly ResourceLimit[]
  readonly capabilities: ReadonlySet<Capability>
  /** The kernel's program (seccomp.ts); absent: all calls. */
  readonly filter?: Buffer
  readonly hasNoNewPrivileges: boolean
  /** Absent: none is to be set. */
  readonly profile?: ProcessProfile
  /** Absent: the agent's. */
  readonly selinuxContext?: string
}

/** A profile of AppArmor, and the folder in /proc where a process names its own. */
export interface ProcessProfile {
  readonly name: string
  readonly directory: string
}

/** RLIMIT_*, in its own unit; -1 is none. */
export interface ResourceLimit {
  readonly resource: number
  readonly soft: number
  readonly hard: number
}

/** Where a fault is reported until the program runs: all above it is closed. */
export const controlDescriptor = 3
const PR_SET_PDEATHSIG = 1
const PR_SET_CAPS = 8
const PR_CAPBSET_DROP = 24
const PR_SET_NO_NEW_PRIVS = 38
const SIG_SETMASK = 2
const signalSetBytes = 8
const capabilityVersion = 0x2008_0522
const SECCOMP_SET_MODE_FILTER = 1
const KEYCTL_JOIN_SESSION_KEYRING = 1
/** Where they must be closed one by one, before Linux 5.9: more than we and the agent's threads leak. */
const descriptorsMax = 1_024
const defaultPath = '/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin'

/** Signals that Node or the launcher ignores: programs expect the default. */
export const ignoredSignals = [1, 2, 3, 13, 15, 25, 32, 33] as const

/** Sets what becomes of the signals: 0 the default, 1 ignored. */
export function setSignals(program: ProgramBuilder, handler: 0 | 1): void {
  const action = program.words([handler, 0, 0, 0])
  for (const signal of ignoredSignals) {
    program.call('rt_sigaction', [signal, action, 0, signalSetBytes])
  }
}

/** Nothing of the agent's is open any more but the streams, and the control socket, which gets its number. */
export function keepStreams(program: ProgramBuilder, control: ProgramValue): void {
  const same = program.label()
  const distance = program.variable()
  program.subtract(control, controlDescriptor, { to: distance, onZero: same })
  program.call('dup3', [control, controlDescriptor, O_CLOEXEC])
  program.subtract(controlDescriptor, 0, { to: control })
  program.place(same)
  closeFrom(program, controlDescriptor + 1)
}

/** Closes all descriptors from that one on. */
export function closeFrom(program: ProgramBuilder, first: number): void {
  const [old, next, done] = [program.label(), program.label(), program.label()]
  program.call('close_range', [first, 0xffff_ffff, 0], { onError: old })
  program.jump(done)
  program.place(old)
  const fd = program.variable(first)
  program.place(next)
  program.call('close', [fd], { onError: 'ignore' })
  program.subtract(fd, -1, { to: fd })
  const left = program.variable()
  program.subtract(descriptorsMax, fd, { to: left, onZero: done })
  program.jump(next)
  program.place(done)
}

/**
 * Goes to its folder and becomes the user with the capabilities, behind the filter. The streams named
 * are pipes or a terminal of its own, and given to the user, who could not open /dev/stdout otherwise.
 */
export function becomeUser(
  program: ProgramBuilder,
  plan: ProcessPlan,
  { streams }: { readonly streams: readonly number[] },
): void {
  const { directory, uid, gid, groups, limits, capabilities, filter, hasNoNewPrivileges } = plan
  closeFrom(program, controlDescriptor + 1)
  const [refused, isThere, done] = [program.label(), program.variable(), program.label()]
  enterDirectory(program, directory, { onError: refused })
  program.subtract(1, 0, { to: isThere })
  program.place(refused)
  leaveKeyring(program)
  program.call('umask', [0o022])
  for (const { resource, soft, hard } of limits) {
    const what = `limit of resource ${resource} to ${soft}:${hard}`
    const values = program.words([limitWord(soft), limitWord(hard)])
    program.call('prlimit64', [0, resource, values, 0], { what })
  }
  if (uid !== 0) {
    // Terminals stay in their group.
    for (const fd of streams) program.call('fchown', [fd, uid, -1], { onError: 'ignore' })
  }
  if (!hasNoNewPrivileges) setFilter(program, filter)
  for (const one of allCapabilities) {
    // An older kernel does not know the newest.
    if (capabilities.has(one)) continue
    program.call('prctl', [PR_CAPBSET_DROP, capabilityNumber(one)], { onError: 'ignore' })
  }
  program.call('prctl', [PR_SET_CAPS, 1])
  const list = Buffer.alloc(Math.max(4, groups.length * 4))
  groups.forEach((group, index) => {
    list.writeUInt32LE(group, index * 4)
  })
  program.call('setgroups', [groups.length, program.bytes(list)])
  program.call('setresgid', [gid, gid, gid])
  program.call('setresuid', [uid, uid, uid])
  const header = Buffer.alloc(8)
  header.writeUInt32LE(capabilityVersion)
  const sets = Buffer.alloc(24)
  capabilityWords(capabilities).forEach((word, index) => {
    // Effective and permitted; nothing is inherited by what the program starts.
    sets.writeUInt32LE(uid === 0 ? word : 0, index * 12)
    sets.writeUInt32LE(uid === 0 ? word : 0, index * 12 + 4)
  })
  program.call('capset', [program.bytes(header), program.bytes(sets)])
  // A file system of the network may keep root out, and let the user in.
  program.subtract(isThere, 1, { onZero: done })
  enterDirectory(program, directory)
  program.place(done)
  if (!hasNoNewPrivileges) return
  program.call('prctl', [PR_SET_NO_NEW_PRIVS, 1])
  setFilter(program, filter)
}

/** What the agent's keyring has is the agent's: a filter alone would keep the container from it. */
function leaveKeyring(program: ProgramBuilder): void {
  const [result, failed, done] = [program.variable(), program.label(), program.label()]
  const what = 'a keyring of its own'
  program.call('keyctl', [KEYCTL_JOIN_SESSION_KEYRING, 0], { to: result, what, onError: failed })
  program.jump(done)
  program.place(failed)
  // A kernel without keyrings has none to share.
  program.subtract(result, -ENOSYS, { onZero: done })
  program.jump(program.fault)
  program.place(done)
}

/** -1 is no limit. */
function limitWord(value: number): bigint {
  return BigInt.asUintN(64, BigInt(value))
}

function setFilter(program: ProgramBuilder, filter: Buffer | undefined): void {
  if (filter === undefined) return
  const sockFprog = program.words([filter.length / 8, program.bytes(filter)])
  program.call('seccomp', [SECCOMP_SET_MODE_FILTER, 0, sockFprog])
}

/**
 * Becomes the program, found by PATH if its name has no slash. Whoever is still here goes on at
 * `fault`, with execve's error.
 */
export function runProgram(
  program: ProgramBuilder,
  plan: ProcessPlan,
  { diesWithParent }: { readonly diesWithParent: boolean },
): void {
  const { args, env } = plan
  setSignals(program, 0)
  program.call('rt_sigprocmask', [SIG_SETMASK, program.words([0]), 0, signalSetBytes])
  if (diesWithParent) program.call('prctl', [PR_SET_PDEATHSIG, SIGKILL])
  const [name = ''] = args
  execInside(program, candidates(name, env), { args, env, what: `exec ${JSON.stringify(name)}` })
}

function candidates(name: string, env: readonly string[]): readonly string[] {
  if (name.includes('/')) return [name]
  const given = env.findLast((each) => each.startsWith('PATH='))?.slice('PATH='.length)
  return (given ?? defaultPath)
    .split(':')
    .map((directory) => `${directory === '' ? '.' : directory}/${name}`)
}
