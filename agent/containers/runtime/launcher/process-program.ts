// Emits the final steps before a program runs in a container: setting its directory, user and
// privileges, and calling execve. The main process and exec processes share these steps.
//
// The order matters. Descriptors are closed before any container path is resolved. The seccomp
// filter is installed while the process still has the privileges to install it. Capabilities are
// dropped before the user changes. The parent-death signal is set last, because the kernel clears
// that setting when the user changes.

import type { Ulimit } from '../../../../core/object/service.ts'
import { ENOSYS, O_CLOEXEC, SIGKILL } from '../../../../net/linux/constants.ts'
import { formatUlimit, ulimitNames } from '../../ulimits.ts'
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
  /** The complete environment, in the form NAME=value. */
  readonly env: readonly string[]
  readonly directory: string
  /** The OOM score adjustment. The default is 0, regardless of the agent's own value. */
  readonly oomScoreAdj?: number
  readonly uid: number
  readonly gid: number
  readonly groups: readonly number[]
  /** The resource limits, in the unit of each resource. -1 means unlimited. */
  readonly limits: readonly Ulimit[]
  readonly capabilities: ReadonlySet<Capability>
  /** The compiled seccomp filter (see seccomp.ts). Without it, all system calls are allowed. */
  readonly filter?: Buffer
  readonly hasNoNewPrivileges: boolean
  /** The AppArmor profile to set, if any. */
  readonly profile?: ProcessProfile
  /** The SELinux context. By default, the process keeps the agent's context. */
  readonly selinuxContext?: string
}

/** An AppArmor profile, and the directory in /proc through which a process sets its profile. */
export interface ProcessProfile {
  readonly name: string
  readonly directory: string
}

/**
 * The descriptor on which failures are reported before execve. All higher descriptors are closed.
 */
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
/**
 * The number of file descriptors to close one by one on Linux before 5.9, which lacks close_range.
 * This is enough to cover all descriptors that a child process can inherit from the agent.
 */
const descriptorsMax = 1_024
const defaultPath = '/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin'

/**
 * The signals that Node or the launcher ignores. These signals are reset to their default handlers
 * before a container's program starts, because programs expect the defaults.
 */
const ignoredSignals = [1, 2, 3, 13, 15, 25, 32, 33] as const

/** Sets the handlers of `ignoredSignals` to the default (0) or to ignore (1). */
export function setSignals(program: ProgramBuilder, handler: 0 | 1): void {
  const action = program.words([handler, 0, 0, 0])
  for (const signal of ignoredSignals) {
    program.call('rt_sigaction', [signal, action, 0, signalSetBytes])
  }
}

/**
 * Moves the control socket to `controlDescriptor` and closes everything else except the standard
 * streams.
 */
export function keepStreams(program: ProgramBuilder, control: ProgramValue): void {
  const same = program.label()
  const distance = program.variable()
  program.subtract(control, controlDescriptor, { to: distance, onZero: same })
  program.call('dup3', [control, controlDescriptor, O_CLOEXEC])
  program.subtract(controlDescriptor, 0, { to: control })
  program.place(same)
  closeFrom(program, controlDescriptor + 1)
}

/** Closes all descriptors from `first` upward. */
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
 * Applies the working directory, user, capabilities and seccomp filter. The container's user
 * becomes the owner of the pipes or terminal in `streams`, because the program could not open
 * /dev/stdout otherwise. `isInit` means that the process becomes the container's init process,
 * which never calls execve.
 */
export function becomeUser(
  program: ProgramBuilder,
  plan: ProcessPlan,
  { streams, isInit = false }: { readonly streams: readonly number[]; readonly isInit?: boolean },
): void {
  const { directory, uid, gid, groups, limits, capabilities, filter, hasNoNewPrivileges } = plan
  closeFrom(program, controlDescriptor + 1)
  const [refused, isThere, done] = [program.label(), program.variable(), program.label()]
  enterDirectory(program, directory, { onError: refused })
  program.subtract(1, 0, { to: isThere })
  program.place(refused)
  leaveKeyring(program)
  program.call('umask', [0o022])
  for (const limit of limits) {
    const values = program.words([limitWord(limit.soft), limitWord(limit.hard)])
    const what = `ulimit ${formatUlimit(limit)}`
    program.call('prlimit64', [0, ulimitNames.indexOf(limit.name), values, 0], { what })
  }
  if (uid !== 0) {
    // fchown changes only the owner and not the group, so that a terminal stays in the tty group.
    for (const fd of streams) program.call('fchown', [fd, uid, -1], { onError: 'ignore' })
  }
  if (!hasNoNewPrivileges) setFilter(program, filter)
  for (const one of allCapabilities) {
    // Errors are ignored, because older kernels do not know the newest capabilities.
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
  // With no_new_privs, execve grants only those capabilities of a file that the process already has
  // in its permitted set. It clears the rest for a user other than root (capabilities(7)). An init
  // process would keep them, so it drops them here, as Docker's does through its own execve.
  const isPermitted = uid === 0 || (hasNoNewPrivileges && !isInit)
  capabilityWords(capabilities).forEach((word, index) => {
    // Only the effective and permitted capability sets are filled. The inheritable set stays empty.
    sets.writeUInt32LE(uid === 0 ? word : 0, index * 12)
    sets.writeUInt32LE(isPermitted ? word : 0, index * 12 + 4)
  })
  program.call('capset', [program.bytes(header), program.bytes(sets)])
  // If chdir failed as root, try again as the container's user. A network file system can deny
  // access to root but allow it to other users.
  program.subtract(isThere, 1, { onZero: done })
  enterDirectory(program, directory)
  program.place(done)
  if (!hasNoNewPrivileges) return
  program.call('prctl', [PR_SET_NO_NEW_PRIVS, 1])
  setFilter(program, filter)
}

/**
 * Joins a new session keyring. Otherwise the container would share the agent's keyring, and only
 * seccomp would stop it from reading the keys there.
 */
function leaveKeyring(program: ProgramBuilder): void {
  const [result, failed, done] = [program.variable(), program.label(), program.label()]
  const what = 'creating a session keyring'
  program.call('keyctl', [KEYCTL_JOIN_SESSION_KEYRING, 0], { to: result, what, onError: failed })
  program.jump(done)
  program.place(failed)
  // ENOSYS is harmless, because a kernel without keyrings has no keys to leak.
  program.subtract(result, -ENOSYS, { onZero: done })
  program.jump(program.fault)
  program.place(done)
}

/** Converts a limit to an unsigned word, so that -1 becomes RLIM_INFINITY. */
function limitWord(value: number): bigint {
  return BigInt.asUintN(64, BigInt(value))
}

function setFilter(program: ProgramBuilder, filter: Buffer | undefined): void {
  if (filter === undefined) return
  const sockFprog = program.words([filter.length / 8, program.bytes(filter)])
  program.call('seccomp', [SECCOMP_SET_MODE_FILTER, 0, sockFprog])
}

/**
 * Executes the container's program, searching PATH if its name has no slash. If execve fails, the
 * generated code jumps to its error handler, `fault`. Docker's init starts its child with execvp(3),
 * so with `hasInit`, a script needs no `#!` line.
 */
export function runProgram(
  program: ProgramBuilder,
  plan: ProcessPlan,
  {
    diesWithParent,
    hasInit = false,
  }: { readonly diesWithParent: boolean; readonly hasInit?: boolean },
): void {
  const { args, env } = plan
  setSignals(program, 0)
  program.call('rt_sigprocmask', [SIG_SETMASK, program.words([0]), 0, signalSetBytes])
  if (diesWithParent) program.call('prctl', [PR_SET_PDEATHSIG, SIGKILL])
  const [name = ''] = args
  execInside(program, candidates(name, env), {
    args,
    env,
    what: `exec ${JSON.stringify(name)}`,
    isSearch: !name.includes('/'),
    hasShellFallback: hasInit,
  })
}

/** Returns the paths at which a program is searched, in order. */
export function candidates(name: string, env: readonly string[]): readonly string[] {
  if (name.includes('/')) return [name]
  const given = env.findLast((each) => each.startsWith('PATH='))?.slice('PATH='.length)
  return (given ?? defaultPath)
    .split(':')
    .map((directory) => `${directory === '' ? '.' : directory}/${name}`)
}
