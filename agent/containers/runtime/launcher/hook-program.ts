// Emits the launcher instructions that run the hooks of CDI devices. A hook is a program of the
// host that expects the container's finished root at a path of the host (OCI runtime specification,
// "createContainer"). The launcher has detached the host by then, so it takes a detour:
//
//   a mount namespace with the host's files is kept --> the root is built in a second namespace
//     --> the root is attached in the first namespace --> hooks --> the host is detached again
//
// The launcher resolves no path of the container during the detour. Hooks come only from files that
// the node's administrator has installed, and run with the launcher's privileges.

import {
  CLONE_NEWNS,
  O_CLOEXEC,
  O_WRONLY,
  SIGCHLD,
  SIGKILL,
} from '../../../../net/linux/constants.ts'
import type { CdiHook } from '../../cdi/specification.ts'
import { detachHost, openHost, writeHost } from './host-program.ts'
import { hold, holdRoot, root } from './inside-program.ts'
import { setSignals } from './process-program.ts'
import type { ProgramBuilder, ProgramValue } from './syscall-program.ts'
import { AT_FDCWD } from './syscalls.ts'

export interface HookPlan {
  readonly hooks: readonly CdiHook[]
  readonly containerId: string
  /** The directory with the OCI config.json that names the root. It receives the hooks' output. */
  readonly bundle: string
  /** The directory in /proc through which the container's AppArmor profile has been requested. */
  readonly profileDirectory?: string
}

/** The fixed descriptor of the mount namespace that has the host's files. */
const hostNamespace = 205
const OPEN_TREE_CLONE = 1
const AT_EMPTY_PATH = 0x1000
const AT_RECURSIVE = 0x8000
const MOVE_MOUNT_F_EMPTY_PATH = 4
const O_CREAT_TRUNC = 0o1100
const WNOHANG = 1
const ETIMEDOUT = 110
const ECANCELED = 125
const pollMs = 5
/** The time limit of a hook that has none. NVIDIA's slowest hook runs ldconfig, which takes seconds. */
const timeoutSecondsUsual = 120

/** Keeps the current mount namespace for `runHooks`, and continues in a copy of that namespace. */
export function keepHost(program: ProgramBuilder): void {
  const [fd, what] = [program.variable(), 'preparing the CDI hooks']
  openHost(program, '/proc/self/ns/mnt', { flags: 0, to: fd, what })
  hold(program, fd, hostNamespace)
  program.call('unshare', [CLONE_NEWNS], { what })
}

/** Runs the hooks with the container's root at `rootPath`, and then enters that root again. */
export function runHooks(program: ProgramBuilder, plan: HookPlan, rootPath: string): void {
  const [tree, none] = [program.variable(), program.text('')]
  const what = 'preparing the CDI hooks, which need Linux 5.2'
  const flags = OPEN_TREE_CLONE | O_CLOEXEC | AT_EMPTY_PATH | AT_RECURSIVE
  program.callPath('open_tree', [root, none, flags], { to: tree, what })
  program.call('setns', [hostNamespace, CLONE_NEWNS], { what })
  program.call('close', [hostNamespace])
  const place = [AT_FDCWD, program.text(rootPath), MOVE_MOUNT_F_EMPTY_PATH]
  program.callPath('move_mount', [tree, none, ...place], { what })
  program.call('close', [tree])
  for (const hook of plan.hooks) runHook(program, hook, plan)
  holdRoot(program, rootPath)
  detachHost(program)
}

function runHook(program: ProgramBuilder, hook: CdiHook, plan: HookPlan): void {
  const [child, done] = [program.label(), program.label()]
  const [pid, output] = [program.variable(), program.variable()]
  const log = `${plan.bundle}/hook.log`
  const input = stateInput(program, plan)
  program.call('clone', [SIGCHLD, 0, 0, 0, 0], { to: pid, onZero: child })
  program.call('close', [input])
  const seconds = hook.timeoutSeconds || timeoutSecondsUsual
  awaitSuccess(program, pid, { seconds, what: `CDI hook ${hook.path} (its output is in ${log})` })
  program.jump(done)

  program.place(child)
  const what = `CDI hook ${hook.path}`
  const how = [O_WRONLY | O_CREAT_TRUNC | O_CLOEXEC, 0o600]
  program.callPath('openat', [AT_FDCWD, program.text(log), ...how], { to: output, what })
  program.call('dup3', [input, 0, 0])
  for (const fd of [1, 2]) program.call('dup3', [output, fd, 0])
  // The container's profile would otherwise apply to the hook, and would forbid it to mount.
  if (plan.profileDirectory !== undefined) {
    const text = 'exec unconfined'
    writeHost(program, `${plan.profileDirectory}/exec`, { text, onError: 'ignore' })
  }
  setSignals(program, 0)
  program.call('umask', [0o022])
  program.callPath('chdir', [program.text(plan.bundle)], { what })
  const args = program.texts(hook.args.length === 0 ? [hook.path] : hook.args)
  program.callPath('execve', [program.text(hook.path), args, program.texts(hook.env)], { what })
  program.place(done)
}

/** Returns a pipe that holds the container's state. Its process ID is valid in the host's /proc. */
function stateInput(program: ProgramBuilder, { containerId, bundle }: HookPlan): ProgramValue {
  const [ends, length] = [program.variable(), program.variable()]
  const [reader, writer] = [program.variable(), program.variable()]
  program.call('pipe2', [ends.address, O_CLOEXEC])
  program.load4(ends.address, { to: reader })
  program.load4(ends.address + 4, { to: writer })
  const state = { ociVersion: '1.0.2', id: containerId, status: 'creating', bundle }
  const head = Buffer.from(`${JSON.stringify(state).slice(0, -1)},"pid":`)
  const pid = program.space(16)
  program.callPath('readlinkat', [AT_FDCWD, program.text('/proc/self'), pid, 16], { to: length })
  program.call('write', [writer, program.bytes(head), head.length])
  program.call('write', [writer, pid, length])
  program.call('write', [writer, program.text('}'), 1])
  program.call('close', [writer])
  return reader
}

/** Waits for a child, and fails unless the child exits in time and with status 0. */
function awaitSuccess(
  program: ProgramBuilder,
  pid: ProgramValue,
  { seconds, what }: { readonly seconds: number; readonly what: string },
): void {
  const [again, running, late] = [program.label(), program.label(), program.label()]
  const done = program.label()
  const [status, left] = [program.variable(), program.variable((seconds * 1_000) / pollMs)]
  program.place(again)
  program.call('wait4', [pid, status.address, WNOHANG, 0], { onZero: running, what })
  program.subtract(status, 0, { onZero: done })
  program.fail(ECANCELED, what)
  program.place(running)
  program.subtract(left, 1, { to: left, onZero: late })
  program.call('nanosleep', [program.words([0, pollMs * 1_000_000]), 0], { onError: 'ignore' })
  program.jump(again)
  program.place(late)
  program.call('kill', [pid, SIGKILL], { onError: 'ignore' })
  program.fail(ETIMEDOUT, `waiting ${seconds} s for ${what}`)
  program.place(done)
}
