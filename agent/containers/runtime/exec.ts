// Runs an additional program in a running container. A helper process enters the container and
// starts the program.
//
//   agent -- spawn --> helper: joins cgroups, enters the namespaces -- clone --> the program
//     |  control socket <-- pid, terminal, fault, end: 32 bytes each ----------'
//     '- stdin, stdout, stderr: pipes; or a terminal, whose other end the agent takes from the helper
//
// The helper executable exists only in memory and cannot be inspected from inside the container.
// The helper lives as long as the program, even if the agent exits. After the agent has exited,
// nothing reads the program's output.

import { closeSync, constants } from 'node:fs'
import type { Socket, SocketConstructorOpts } from 'node:net'
import { getSystemErrorName } from 'node:util'
import { present } from '../../../core/base/assert.ts'
import { CodedError, reasonOf } from '../../../core/base/error.ts'
import { PR_SET_DUMPABLE, SIGCHLD } from '../../../net/linux/constants.ts'
import { openSync } from '../../../net/linux/kernel-files.ts'
import { openSocket } from '../../../net/linux/sockets/tcp-socket.ts'
import { openPipe, openSocketPair, takeDescriptorOf, waitForEnd } from '../../../net/linux/spawn.ts'
import { openTerminal, type Terminal } from '../../../net/linux/terminal.ts'
import type { ReadFile } from '../../base/confined-path.ts'
import { imageMountStep, openHost, writeHost } from './launcher/host-program.ts'
import { holdRoot } from './launcher/inside-program.ts'
import {
  detachFromAgent,
  joinCgroup,
  openPty,
  setOomScore,
  setProfile,
  takeContext,
  useTerminal,
} from './launcher/launch.ts'
import { exitCodeOf } from './launcher/launch-status.ts'
import {
  becomeUser,
  closeFrom,
  controlDescriptor,
  type ProcessPlan,
  runProgram,
} from './launcher/process-program.ts'
import { failureAddress, type Program, ProgramBuilder } from './launcher/syscall-program.ts'
import { explainMissing } from './missing-interpreter.ts'
import { killFamily, killProcess } from './process-family.ts'

export interface ExecRequest {
  readonly args: readonly string[]
  readonly env?: readonly string[]
  readonly directory?: string
  readonly user?: string
  readonly isPrivileged?: boolean
  readonly isTty?: boolean
  readonly hasInput?: boolean
  /** Whether the users and groups of an earlier request in this run of the container may be used. */
  readonly isRepeated?: boolean
}

export interface Execution {
  /** The program's standard input, if it was requested. Closing it sends EOF to the program. */
  readonly input: Socket | undefined
  /**
   * The standard output, which includes standard error if there is a terminal. The program blocks
   * unless this stream is read.
   */
  readonly output: Socket
  readonly errors: Socket | undefined
  /** Returns the process ID on the host, or 0 if the program has not started. */
  readonly pid: () => number
  readonly ended: Promise<ExecExit>
  /** Resizes the program's terminal. */
  readonly resize: Terminal['resize']
  /** Sends a signal to the program. Does nothing if the program has exited. */
  readonly kill: (signal: number) => void
  /** Kills the program and the processes that it has started, as soon as the program has a process ID. */
  readonly killAll: () => void
}

export interface ExecExit {
  /** The exit code. As in Docker, 126 and 127 mean that the program could not be executed. */
  readonly exitCode: number
  /** The reason why the program could not be executed. */
  readonly error?: string
  /** The name of the system error behind `error`, such as "EAGAIN". */
  readonly errno?: string
}

export interface ExecPlan {
  /**
   * A descriptor for the /proc directory of the container's main process. The caller must close it.
   */
  readonly processFd: number
  readonly process: ProcessPlan
  readonly read: ReadFile
  readonly procsFiles: readonly string[]
  readonly isTty: boolean
  readonly hasInput: boolean
}

/** Starts an executable from memory and returns its process ID. */
export type SpawnInMemory = (program: Buffer, descriptors: readonly number[]) => number

const kinds = { pid: 1, terminal: 2, fault: 3, end: 4 } as const
const messageBytes = 32
/**
 * The file descriptor number that `processFd` has in the helper process. Numbers 0 to 3 are the
 * three standard streams and the control socket.
 */
const processDescriptor = 4
const O_RDONLY = 0
/** The mount namespace is entered last, because entering it changes /proc. */
const namespaces = ['cgroup', 'ipc', 'uts', 'net', 'pid', 'mnt'] as const
/** How long to wait for the helper to open a terminal. */
const terminalMsMax = 10_000

/**
 * Starts an additional program in a running container. Failures that occur after this function
 * returns are reported through `ended` in the result.
 */
export async function startExec(plan: ExecPlan, spawn: SpawnInMemory): Promise<Execution> {
  const program = execProgram(plan)
  const describe: Describe = (instruction, result) =>
    describeFailure(program, instruction, result, () => explainMissing(plan.process, plan.read))
  const { control, nothing, input, output, errors } = openStreams(plan)
  const given = [input?.read, output?.write, errors?.write]
  const kept = [input?.write, output?.read, errors?.read]
  try {
    const descriptors = [...given.map((fd) => fd ?? nothing), control.other, plan.processFd]
    waitForEnd(spawn(program.bytes, descriptors))
  } catch (error) {
    for (const fd of [control.own, ...kept]) if (fd !== undefined) closeSync(fd)
    throw error
  } finally {
    for (const fd of [control.other, nothing, ...given]) if (fd !== undefined) closeSync(fd)
  }
  const [own, ...ends] = socketsOf([{ fd: control.own }, ...kept.map(endOf)])
  const helper = new HelperControl(present(own, 'the control socket of the helper'), describe)
  const common = {
    pid: () => helper.pid,
    ended: helper.ended,
    kill: (signal: number) => killProcess(helper.pid, signal),
    killAll: () => helper.withPid((pid) => killFamily(pid, plan.procsFiles)),
  }
  const [writeTo, readFrom, readErrors] = ends
  if (readFrom !== undefined) {
    const streams = { input: writeTo, output: readFrom, errors: readErrors }
    return { ...common, ...streams, resize: () => undefined }
  }
  const { stream, resize } = openTerminal(await helper.terminal())
  return {
    ...common,
    input: plan.hasInput ? stream : undefined,
    output: stream,
    errors: undefined,
    resize,
  }
}

/** Opens the pipes and the control socket. If any of them cannot be opened, all are closed. */
function openStreams({ isTty, hasInput }: ExecPlan) {
  const all: number[] = []
  const opened = <Ends extends Readonly<Record<string, number>>>(ends: Ends): Ends => {
    all.push(...Object.values(ends))
    return ends
  }
  try {
    return {
      control: opened(openSocketPair()),
      nothing: opened({ fd: openSync('/dev/null', constants.O_RDWR) }).fd,
      input: !isTty && hasInput ? opened(openPipe()) : undefined,
      output: isTty ? undefined : opened(openPipe()),
      errors: isTty ? undefined : opened(openPipe()),
    }
  } catch (error) {
    for (const fd of all) closeSync(fd)
    throw error
  }
}

type End = SocketConstructorOpts & { readonly fd: number }

/**
 * Returns the socket options for a pipe. The agent writes to the first pipe (stdin) and reads from
 * the others.
 */
function endOf(fd: number | undefined, at: number): End | undefined {
  return fd === undefined
    ? undefined
    : { fd, ...(at === 0 ? { readable: false } : { writable: false }) }
}

/**
 * Wraps descriptors in sockets. An error on one socket closes only that socket. If wrapping fails,
 * closes all descriptors and throws `unavailable`.
 */
function socketsOf(ends: readonly (End | undefined)[]): readonly (Socket | undefined)[] {
  const made = new Map<number, Socket>()
  try {
    return ends.map((end) => {
      if (end === undefined) return undefined
      const socket = openSocket(end)
      made.set(end.fd, socket)
      return socket
    })
  } catch (error) {
    for (const end of ends) {
      if (end !== undefined && !made.has(end.fd)) closeSync(end.fd)
    }
    for (const socket of made.values()) socket.destroy()
    const text = `cannot open the program's standard streams: ${reasonOf(error)}`
    throw new CodedError('unavailable', text, { cause: error })
  }
}

type Describe = (instruction: number, result: number) => Promise<string>

/** The agent's end of the helper's control socket. */
class HelperControl {
  readonly ended: Promise<ExecExit>
  pid = 0
  readonly #socket: Socket
  readonly #describe: Describe
  readonly #terminal = Promise.withResolvers<number>()
  #rest: Buffer = Buffer.alloc(0)
  #error: Promise<string> | undefined
  #errno = ''
  #wait: number | undefined
  #onPid: ((pid: number) => void) | undefined

  constructor(socket: Socket, describe: Describe) {
    this.#socket = socket
    this.#describe = describe
    this.#terminal.promise.catch(() => undefined)
    const end = Promise.withResolvers<ExecExit>()
    this.ended = end.promise
    socket.on('data', (bytes: Buffer) => this.#take(bytes))
    socket.on('error', () => undefined)
    socket.on('close', async () => {
      const result = await this.#result()
      this.#terminal.reject(new CodedError('engine', result.error ?? 'the program has exited'))
      end.resolve(result)
    })
  }

  /** Calls `use` as soon as the program has started, unless the program has already exited. */
  withPid(use: (pid: number) => void): void {
    if (this.pid === 0) this.#onPid = use
    else if (this.#wait === undefined) use(this.pid)
  }

  /** Waits for the helper's terminal and returns the descriptor of its master side. */
  async terminal(): Promise<number> {
    const timer = setTimeout(() => this.#socket.destroy(), terminalMsMax)
    try {
      return await this.#terminal.promise
    } finally {
      clearTimeout(timer)
    }
  }

  #take(bytes: Buffer): void {
    this.#rest = Buffer.concat([this.#rest, bytes])
    while (this.#rest.length >= messageBytes) {
      const [kind, one, two] = [0, 8, 16].map((at) => Number(this.#rest.readBigInt64LE(at)))
      this.#rest = this.#rest.subarray(messageBytes)
      this.#receive(kind ?? 0, one ?? 0, two ?? 0)
    }
  }

  #receive(kind: number, one: number, two: number): void {
    if (kind === kinds.pid) {
      this.pid = one
      this.#onPid?.(one)
    }
    if (kind === kinds.fault) {
      this.#error = this.#describe(one, two)
      this.#errno = getSystemErrorName(two)
    }
    if (kind === kinds.end) this.#wait = one
    if (kind !== kinds.terminal) return
    try {
      this.#terminal.resolve(takeDescriptorOf({ pid: one, fd: two }))
      this.#socket.write('.')
    } catch (error) {
      this.#terminal.reject(error)
      this.#socket.destroy()
    }
  }

  async #result(): Promise<ExecExit> {
    const error = await this.#error
    if (error !== undefined)
      return { exitCode: /not found|no such/.test(error) ? 127 : 126, error, errno: this.#errno }
    // If the helper process reported no exit status, it was killed together with the container.
    // Exit code 137 stands for SIGKILL.
    return { exitCode: this.#wait === undefined ? 137 : exitCodeOf(this.#wait) }
  }
}

const words: Readonly<Record<string, string>> = {
  ENOENT: 'no such file or directory',
  EACCES: 'permission denied',
  ENOEXEC: 'exec format error',
  ENOTDIR: 'not a directory',
  ECANCELED: 'the program has failed',
  ETIMEDOUT: 'timed out',
  ELOOP: 'the path contains a symbolic link that is not allowed',
}

/**
 * Describes the step that failed and the reason, using Docker's wording for well-known errors.
 * `explain` returns what an existing program lacks, because execve then fails with ENOENT too.
 */
export async function describeFailure(
  program: Program,
  instruction: number,
  result: number,
  explain?: () => Promise<string | undefined>,
): Promise<string> {
  const step = program.stepAt(instruction)
  const errno = getSystemErrorName(result)
  const lack = errno === 'ENOENT' && step.startsWith('exec ') ? await explain?.() : undefined
  if (lack !== undefined) return `${step}: ${words[errno]}: ${lack}`
  if (step === imageMountStep && errno === 'EINVAL') {
    return `${step}: the kernel refuses it, usually because of the file system of the node's state directory; run "agent node exec NODE agent doctor"`
  }
  const isByPath = step.startsWith('exec ') && !step.includes('/')
  if (errno === 'ENOENT' && isByPath) return `${step}: executable file not found in $PATH`
  return `${step}: ${words[errno] ?? errno}`
}

function execProgram(plan: ExecPlan): Program {
  const { process, procsFiles, isTty, hasInput } = plan
  const program = new ProgramBuilder()
  const message = program.words([0, 0, 0, 0])
  const report = (kind: keyof typeof kinds): void => {
    program.subtract(kinds[kind], 0, { to: message })
    program.call('write', [controlDescriptor, message, messageBytes], { onError: 'ignore' })
  }
  program.call('prctl', [PR_SET_DUMPABLE, 0])
  detachFromAgent(program, processDescriptor + 1)
  const there = namespaces.map((name) => {
    const fd = program.variable()
    const options = { from: processDescriptor, flags: O_RDONLY, what: 'finding the container' }
    openHost(program, `ns/${name}`, { ...options, to: fd })
    return fd
  })
  setOomScore(program, process)
  setProfile(program, process)
  for (const path of procsFiles) joinCgroup(program, path)
  takeContext(program, process, writeHost)
  for (const fd of there) program.call('setns', [fd, 0], { what: 'entering the container' })
  closeFrom(program, controlDescriptor + 1)
  holdRoot(program)
  const master = program.variable()
  const slave = isTty ? openPty(program, master) : undefined
  if (slave !== undefined) {
    program.call('getpid', [], { to: message + 8 })
    program.subtract(master, 0, { to: message + 16 })
    report('terminal')
    // Wait until the agent has taken over the terminal's descriptor.
    program.call('read', [controlDescriptor, program.space(8), 1])
    program.call('close', [master])
  }
  const child = program.label()
  const own = program.variable()
  const status = program.variable()
  program.call('clone', [SIGCHLD, 0, 0, 0, 0], { to: own, onZero: child })
  program.subtract(own, 0, { to: message + 8 })
  report('pid')
  // The helper closes its copies of the streams, so that the agent sees EOF when the program exits.
  for (const fd of [0, 1, 2]) program.call('close', [fd], { onError: 'ignore' })
  if (slave !== undefined) program.call('close', [slave])
  program.call('wait4', [own, status.address, 0, 0])
  program.subtract(status, 0, { to: message + 8 })
  report('end')
  program.call('exit_group', [0], { onError: 'ignore' })

  program.place(program.fault)
  program.load8(failureAddress, { to: message + 8 })
  program.load8(failureAddress + 8, { to: message + 16 })
  report('fault')
  program.call('exit_group', [1], { onError: 'ignore' })

  program.place(child)
  program.call('setsid', [])
  if (slave !== undefined) useTerminal(program, slave)
  becomeUser(program, process, { streams: isTty ? [0, 1, 2] : hasInput ? [0, 1, 2] : [1, 2] })
  runProgram(program, process, { diesWithParent: true })
  return program.build()
}
