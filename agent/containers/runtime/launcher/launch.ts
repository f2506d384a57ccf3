// Generates the launcher, a small program that starts a container. The launcher is the parent of
// the container's main process and writes the container's log. It runs until the container exits,
// even if the agent restarts.
//
//   agent -- spawn --> launcher --+-- clone --> main process of the container: root, user, execve
//                                 |                 stdout, stderr: pipes, or a terminal
//                                 +-- status   written when the container starts, fails to start, or exits
//                                 +-- bell     a FIFO to the agent: one byte per change, EOF when the launcher exits
//                                 +-- log      the container's output (log-program.ts)

import type { Namespaces } from '../../../../core/object/host-access.ts'
import {
  AF_UNIX,
  CLONE_NEWNET,
  CLONE_NEWNS,
  O_CLOEXEC,
  O_RDWR,
  O_WRONLY,
  SIGCHLD,
} from '../../../../net/linux/constants.ts'
import { writeHost } from './host-program.ts'
import { openInside } from './inside-program.ts'
import { launchFiles, phases, statusWords } from './launch-status.ts'
import { type LogPlan, storeTime, writeLog } from './log-program.ts'
import { enterRoot, type RootPlan } from './mount-program.ts'
import { bindOwn, writeOwn } from './own-program.ts'
import {
  becomeUser,
  closeFrom,
  keepStreams,
  type ProcessPlan,
  runProgram,
  setSignals,
} from './process-program.ts'
import {
  failureAddress,
  type Label,
  type Program,
  ProgramBuilder,
  type ProgramValue,
} from './syscall-program.ts'
import { AT_FDCWD, type Processor } from './syscalls.ts'

export interface LaunchPlan {
  readonly root: RootPlan
  readonly process: ProcessPlan
  /**
   * The cgroup files. A process of the container joins the cgroups by writing "0" to these files.
   */
  readonly procsFiles: readonly string[]
  /** By default, the container inherits the host's name. */
  readonly hostname?: string
  readonly domainname?: string
  readonly network: 'own' | 'host'
  /** By default, the container has its own namespaces. */
  readonly namespaces?: Namespaces
  readonly isTty: boolean
  /**
   * The source of the container's standard input. The value 'held' means that the launcher keeps a
   * pipe open for clients that attach. The value 'given' means that it is the launcher's descriptor 4.
   */
  readonly input: 'none' | 'held' | 'given'
  readonly hasInit: boolean
  /** The log settings. Without them, the output is discarded. */
  readonly log?: LogPlan
  readonly processor?: Processor
}

/**
 * The launcher receives three file descriptors: the network namespace, standard input, and the FIFO
 * that notifies the agent. If the launcher receives more descriptors, it keeps them open but does
 * not use them.
 */
const networkDescriptor = 3
const inputDescriptor = 4
const notifyDescriptor = 5

const CLONE_NEWCGROUP = 0x200_0000
const CLONE_NEWUTS = 0x400_0000
const CLONE_NEWIPC = 0x800_0000
const CLONE_NEWPID = 0x2000_0000
const O_CREAT = 0o100
const O_NOCTTY = 0o400
const O_TRUNC = 0o1000
const SIG_BLOCK = 0
const PR_SET_NAME = 15
const F_SETFD = 2
const FD_CLOEXEC = 1
const SOCK_SEQPACKET = 5
const TIOCSPTLCK = 0x4004_5431
const TIOCGPTPEER = 0x5441
const TIOCSCTTY = 0x540e
const TIOCSPGRP = 0x5410
const MSG_CMSG_CLOEXEC = 0x4000_0000
/**
 * The size of a failure report, which contains the address and the result of the failed
 * instruction.
 */
const faultBytes = 16
/** The maximum number of file descriptors that can be passed to a launcher. */
const givenMax = 64

/**
 * Builds the launcher of a container. `given` is the number of file descriptors that the launcher
 * receives.
 */
export function launchProgram(plan: LaunchPlan, given: number): Program {
  const program = new ProgramBuilder(plan.processor)
  const { isTty, input, log } = plan
  const status = Object.fromEntries(statusWords.map((word) => [word, program.variable()])) as Status
  const statusFile = program.variable(-1)

  program.call('prctl', [PR_SET_NAME, program.text(launchFiles.program)], { onError: 'ignore' })
  detachFromAgent(program, given)
  program.callPath('chdir', [program.text(plan.root.directory)])
  const statusFlags = O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC
  program.callPath('openat', [AT_FDCWD, program.text(launchFiles.status), statusFlags, 0o600], {
    to: statusFile,
  })
  program.call('getpid', [], { to: status.launcher })
  const report = (phase: keyof typeof phases): void => {
    reportPhase(program, { status, statusFile, phase })
  }

  const sync = pair(program, 'socketpair', [AF_UNIX, SOCK_SEQPACKET | O_CLOEXEC, 0])
  const streams = isTty ? [] : [pair(program, 'pipe2', []), pair(program, 'pipe2', [])]
  const held = !isTty && input === 'held' ? pair(program, 'pipe2', []) : undefined
  const child = program.label()
  const { pid, ipc, uts } = plan.namespaces ?? {}
  const own = (mode: string | undefined, flag: number): number => (mode === 'host' ? 0 : flag)
  const flags =
    CLONE_NEWNS | own(uts, CLONE_NEWUTS) | own(ipc, CLONE_NEWIPC) | own(pid, CLONE_NEWPID) | SIGCHLD
  // Without a PID namespace, other processes can outlive the main process and keep its streams open.
  const exits = pid === 'host' ? watchChild(program) : undefined
  program.call('clone', [flags, 0, 0, 0, 0], { to: status.pid, onZero: child })

  // The following instructions run in the launcher.
  for (const { other } of [sync, ...streams]) program.call('close', [other])
  if (held !== undefined) {
    program.call('close', [held.one])
    program.subtract(held.other, 0, { to: status.terminal })
  }
  if (plan.network === 'own') program.call('close', [networkDescriptor])
  const [runs, failed] = [program.label(), program.label()]
  // If the child's execve succeeds, the socket closes and the read returns 0. On failure, the child
  // sends the address and the result of the failed instruction.
  const fault = status.failedInstruction.address
  if (isTty) receiveTerminal(program, { sync: sync.one, terminal: status.terminal, fault, failed })
  program.call('read', [sync.one, fault, faultBytes], { onZero: runs })
  program.place(failed)
  program.call('wait4', [status.pid, status.wait.address, 0, 0], { onError: 'ignore' })
  report('failed')
  program.call('exit_group', [1], { onError: 'ignore' })
  program.place(runs)
  storeTime(program, status.startedSeconds.address)
  report('running')
  const sources = isTty ? [status.terminal] : streams.map(({ one }) => one)
  writeLog(program, sources, { log, pid: status.pid, exits })
  program.call('wait4', [status.pid, status.wait.address, 0, 0], { onError: 'ignore' })
  storeTime(program, status.endedSeconds.address)
  report('ended')
  program.call('exit_group', [0], { onError: 'ignore' })

  // The following instructions handle a failure in the launcher or its child.
  program.place(program.fault)
  const ownFault = program.label()
  const role = program.variable()
  program.subtract(role, 0, { onZero: ownFault })
  program.call('write', [sync.other, failureAddress, faultBytes], { onError: 'ignore' })
  program.call('exit_group', [1], { onError: 'ignore' })
  program.place(ownFault)
  program.load8(failureAddress, { to: status.failedInstruction })
  program.load8(failureAddress + 8, { to: status.failedResult })
  report('failed')
  program.call('exit_group', [1], { onError: 'ignore' })

  // The following instructions run in the container's main process.
  program.place(child)
  program.subtract(1, 0, { to: role })
  becomeContainer(program, plan, {
    sync: sync.other,
    streams: streams.map(({ other }) => other),
    input: held?.one ?? (input === 'given' && !isTty ? inputDescriptor : undefined),
  })
  return program.build()
}

/** Returns a descriptor that becomes readable when a child process has changed its state. */
function watchChild(program: ProgramBuilder): ProgramValue {
  const fd = program.variable()
  const signals = program.words([1 << (SIGCHLD - 1)])
  program.call('rt_sigprocmask', [SIG_BLOCK, signals, 0, 8])
  program.call('signalfd4', [-1, signals, 8, O_CLOEXEC], { to: fd })
  return fd
}

type Status = Readonly<Record<(typeof statusWords)[number], ProgramValue>>

/** Writes the status file and sends one byte to notify the agent. */
function reportPhase(
  program: ProgramBuilder,
  now: {
    readonly status: Status
    readonly statusFile: ProgramValue
    readonly phase: keyof typeof phases
  },
): void {
  const { phase } = now.status
  program.subtract(phases[now.phase], 0, { to: phase })
  const values = [now.statusFile, phase.address, statusWords.length * 8, 0] as const
  program.call('pwrite64', values, { onError: 'ignore' })
  program.call('write', [notifyDescriptor, phase.address, 1], { onError: 'ignore' })
}

/**
 * Detaches the process from the agent with a fork and a new session. Also closes the unneeded
 * descriptors that were inherited from the agent.
 */
export function detachFromAgent(program: ProgramBuilder, given: number): void {
  const alone = program.label()
  program.call('clone', [SIGCHLD, 0, 0, 0, 0], { onZero: alone })
  program.call('exit_group', [0])
  program.place(alone)
  program.call('setsid', [])
  setSignals(program, 1)
  for (let fd = networkDescriptor; fd < Math.min(given, givenMax); fd++) {
    program.call('fcntl', [fd, F_SETFD, FD_CLOEXEC], { onError: 'ignore' })
  }
  // Descriptors that the agent failed to mark close-on-exec must not leak into the container.
  closeFrom(program, given)
}

/** Creates a pipe or socket pair. The launcher keeps `one`, and the container gets `other`. */
function pair(
  program: ProgramBuilder,
  call: 'socketpair' | 'pipe2',
  values: readonly number[],
): { readonly one: ProgramValue; readonly other: ProgramValue } {
  const ends = program.variable()
  const [one, other] = [program.variable(), program.variable()]
  const args = call === 'pipe2' ? [ends.address, O_CLOEXEC] : [...values, ends.address]
  program.call(call, args)
  program.load4(ends.address, { to: one })
  program.load4(ends.address + 4, { to: other })
  return { one, other }
}

interface ChildEnds {
  readonly sync: ProgramValue
  readonly streams: readonly ProgramValue[]
  readonly input: ProgramValue | number | undefined
}

function becomeContainer(program: ProgramBuilder, plan: LaunchPlan, ends: ChildEnds): void {
  const { procsFiles, network, hostname, domainname, process, isTty } = plan
  program.call('setsid', [])
  setOomScore(program, process)
  if (!plan.hasInit) setProfile(program, process)
  for (const path of procsFiles) joinCgroup(program, path)
  if (plan.namespaces?.cgroup !== 'host') program.call('unshare', [CLONE_NEWCGROUP])
  if (network === 'own') {
    program.call('setns', [networkDescriptor, CLONE_NEWNET], {
      what: 'entering the network namespace',
    })
  }
  if (!isTty) connectStreams(program, ends)
  keepStreams(program, ends.sync)
  enterRoot(program, plan.root, () => {
    if (isTty) openTerminal(program, ends.sync)
  })
  if (plan.namespaces?.uts !== 'host') {
    if (hostname !== undefined) setName(program, 'sethostname', hostname)
    if (domainname !== undefined) setName(program, 'setdomainname', domainname)
  }
  if (plan.hasInit) takeProfile(program, process)
  takeContext(program, process, writeOwn)
  // Standard input keeps its owner, because it may be the host's /dev/null.
  becomeUser(program, process, { streams: isTty ? [0, 1, 2] : [1, 2], isInit: plan.hasInit })
  if (plan.hasInit) becomeInit(program, ends.sync, { isTty })
  runProgram(program, process, { diesWithParent: true, hasInit: plan.hasInit })
}

/** Adds the process to one of the container's cgroups. */
export function joinCgroup(program: ProgramBuilder, procsFile: string): void {
  writeHost(program, procsFile, { text: '0', what: `joining ${procsFile}` })
}

/**
 * Sets the OOM score, so that the container does not inherit the agent's score. A failure is
 * ignored unless the container's configuration specifies a score.
 */
export function setOomScore(program: ProgramBuilder, { oomScoreAdj }: ProcessPlan): void {
  writeHost(program, '/proc/self/oom_score_adj', {
    text: String(oomScoreAdj ?? 0),
    what: 'oom_score_adj',
    ...(oomScoreAdj === undefined ? { onError: 'ignore' } : {}),
  })
}

/**
 * Sets the AppArmor profile for the next execve of this process or its children. This step must run
 * while the process is still privileged and sees the host's /proc.
 */
export function setProfile(program: ProgramBuilder, { profile }: ProcessPlan): void {
  if (profile === undefined) return
  const { name, directory } = profile
  writeHost(program, `${directory}/exec`, { text: `exec ${name}`, what: profileStep(name) })
}

/**
 * Switches the container's init process to the container's AppArmor profile. The switch takes
 * effect immediately instead of at the next execve, because init never calls execve. Init needs the
 * profile, because only processes with the same profile can signal each other. This step must come
 * after the mounts, because the profile forbids mounting. The profile is set through a path in
 * /proc. That path can be trusted, because users cannot mount anything in /proc.
 */
function takeProfile(program: ProgramBuilder, { profile }: ProcessPlan): void {
  if (profile === undefined) return
  const { name, directory } = profile
  writeOwn(program, `${directory}/current`, {
    text: `changeprofile ${name}`,
    what: profileStep(name),
  })
}

function profileStep(name: string): string {
  return `AppArmor profile ${name}, which must be loaded on this host (aa-status)`
}

/**
 * Switches the process to its SELinux context. This step must come after the mounts. The switch
 * happens immediately, because a switch during execve would clear the parent-death signal. That
 * signal is needed to kill the container when its launcher dies. The `write` function determines
 * whether the host's or the container's /proc is used.
 */
export function takeContext(
  program: ProgramBuilder,
  { selinuxContext: text }: ProcessPlan,
  write: typeof writeOwn,
): void {
  if (text === undefined) return
  write(program, '/proc/self/attr/current', { text, what: `SELinux context ${text}` })
}

function setName(
  program: ProgramBuilder,
  call: 'sethostname' | 'setdomainname',
  name: string,
): void {
  const bytes = Buffer.from(name)
  program.call(call, [program.bytes(bytes), bytes.length])
}

function connectStreams(program: ProgramBuilder, { streams, input }: ChildEnds): void {
  if (input !== undefined) program.call('dup3', [input, 0, 0])
  streams.forEach((stream, index) => {
    program.call('dup3', [stream, index + 1, 0])
  })
}

/** Opens a terminal in the container and sends its master side to the launcher. */
function openTerminal(program: ProgramBuilder, sync: ProgramValue): void {
  const { message, descriptor } = descriptorMessage(program, {
    address: program.words([0]),
    length: 1,
  })
  const slave = openPty(program, descriptor)
  program.call('sendmsg', [sync, message, 0])
  program.call('close', [descriptor])
  // Output to /dev/console goes to the same terminal.
  bindOwn(program, '/dev/pts/0', '/dev/console')
  useTerminal(program, slave)
}

/**
 * Opens a pseudo-terminal in the container's devpts. Stores the master in `master` and returns the
 * slave.
 */
export function openPty(program: ProgramBuilder, master: ProgramValue): ProgramValue {
  const slave = program.variable()
  const flags = O_RDWR | O_NOCTTY
  openInside(program, '/dev/pts/ptmx', { to: master, flags, what: 'open of a terminal' })
  program.call('ioctl', [master, TIOCSPTLCK, program.words([0])])
  program.call('ioctl', [master, TIOCGPTPEER, O_RDWR | O_NOCTTY | O_CLOEXEC], { to: slave })
  return slave
}

/**
 * Makes the slave side of the pseudo-terminal the session's controlling terminal, and connects the
 * standard streams to that terminal.
 */
export function useTerminal(program: ProgramBuilder, slave: ProgramValue): void {
  program.call('ioctl', [slave, TIOCSCTTY, 0])
  for (const fd of [0, 1, 2]) program.call('dup3', [slave, fd, 0])
}

/**
 * Receives the terminal's file descriptor, which arrives attached to a one-byte message. A longer
 * message reports a failure instead.
 */
function receiveTerminal(
  program: ProgramBuilder,
  to: {
    readonly sync: ProgramValue
    readonly terminal: ProgramValue
    readonly fault: number
    readonly failed: Label
  },
): void {
  const { message, descriptor } = descriptorMessage(program, {
    address: to.fault,
    length: faultBytes,
  })
  const length = program.variable()
  program.call('recvmsg', [to.sync, message, MSG_CMSG_CLOEXEC], { to: length })
  program.subtract(length, faultBytes, { onZero: to.failed })
  program.load4(descriptor.address, { to: to.terminal })
}

/** Builds a msghdr for sendmsg or recvmsg that carries data and one descriptor (SCM_RIGHTS). */
function descriptorMessage(
  program: ProgramBuilder,
  data: { readonly address: number; readonly length: number },
): { readonly message: number; readonly descriptor: ProgramValue } {
  const part = program.words([data.address, data.length])
  // cmsghdr: length 20, level SOL_SOCKET, type SCM_RIGHTS, descriptor.
  const control = program.words([20, 2 ** 32 + 1, 0])
  const message = program.words([0, 0, part, 1, control, 24, 0])
  return { message, descriptor: { address: control + 16 } }
}

// The init process reaps orphaned processes and forwards signals.

function becomeInit(
  program: ProgramBuilder,
  sync: ProgramValue,
  { isTty }: Pick<LaunchPlan, 'isTty'>,
): void {
  const [child, again, bury, end, killed]: Label[] = Array.from({ length: 5 }, () =>
    program.label(),
  )
  if (!child || !again || !bury || !end || !killed) return
  const all = program.words([-1])
  const pid = program.variable()
  program.call('prctl', [1, 9], { what: 'setting the parent-death signal' })
  program.call('rt_sigprocmask', [2, all, 0, 8])
  program.call('clone', [SIGCHLD, 0, 0, 0, 0], { to: pid, onZero: child })
  const signal = program.variable()
  const facts = program.space(128)
  // The launcher detects the child's execve when this socket closes, so the init process must close
  // its copy.
  program.call('close', [sync])
  program.call('close_range', [3, 0xffff_ffff, 0], { onError: 'ignore' })
  program.place(again)
  program.call('rt_sigtimedwait', [all, 0, 0, 8], { to: signal, onError: again })
  program.subtract(signal, SIGCHLD, { onZero: bury })
  program.call('kill', [pid, signal], { onError: 'ignore' })
  program.jump(again)
  program.place(bury)
  program.subtract(0, 0, { to: facts + 16 })
  // The arguments are P_ALL and WNOHANG | WEXITED. In siginfo, the code is at offset 8, the pid at
  // 16 and the status at 24.
  program.call('waitid', [0, 0, facts, 5, 0], { onError: again })
  const [found, code, status] = [program.variable(), program.variable(), program.variable()]
  program.load4(facts + 16, { to: found, onZero: again })
  program.subtract(found, pid, { onZero: end })
  program.jump(bury)
  program.place(end)
  program.load4(facts + 8, { to: code })
  program.load4(facts + 24, { to: status })
  program.subtract(code, 1, { onZero: killed })
  program.subtract(status, -128, { to: status })
  program.place(killed)
  program.call('exit_group', [status], { onError: 'ignore' })
  program.place(child)
  // As under Docker's init, the program stays in the session and gets its own process group. That
  // group becomes the terminal's foreground group, so that Ctrl-C and job control work.
  program.call('setpgid', [0, 0])
  if (!isTty) return
  program.call('getpid', [], { to: pid })
  program.call('ioctl', [0, TIOCSPGRP, pid.address])
}
