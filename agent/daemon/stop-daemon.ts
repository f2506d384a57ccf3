// Stop daemon: how a command ends the agent that runs on this machine.

import {
  closeSync,
  existsSync,
  openSync,
  readFileSync,
  readlinkSync,
  rmSync,
  statSync,
} from 'node:fs'
import { CodedError } from '../../core/base/error.ts'
import { codeOf } from '../../core/base/system-faults.ts'
import { lockOwner } from '../../net/linux/file.ts'
import type { Clock } from '../base/clock.ts'
import { defaultSocket } from '../base/daemon-flags.ts'
import { formatShellWords } from '../base/shell.ts'
import { isListening } from '../base/sockets.ts'
import { writeVolatile } from '../base/volatile-file.ts'
import { isAbsent } from '../storage/disk.ts'
import { lockPathOf } from '../storage/lock.ts'
import { bootService } from './boot-service.ts'

const stopMsMax = 30_000
/** Containers have their own grace first (daemon.ts), and the agent's end comes after that. */
const stopAllMsMax = 100_000

export interface StopOptions {
  readonly stateDirectory: string
  readonly socketPath: string
  readonly clock: Clock
  readonly say: (line: string) => void
}

/**
 * Ends the agent with all its containers, as if the machine went down: other nodes take over, and the state
 * stays for the next start. Throws timeout.
 */
export async function stopWithContainers(options: StopOptions): Promise<void> {
  const { stateDirectory, socketPath, clock, say } = options
  const pid = visiblePid(stateDirectory)
  if (pid === undefined) return say('No agent runs here.')
  const found = bootService()
  const service = found?.owns(pid) === true ? found : undefined
  const startLine = service?.startLine ?? startLineOf(pid)
  writeVolatile(stopMarkOf(socketPath), '')
  try {
    if (service !== undefined) service.stop()
    else await stopDaemon(stateDirectory, clock, stopAllMsMax)
  } finally {
    rmSync(stopMarkOf(socketPath), { force: true })
  }
  say('Stopped the agent and its containers.')
  say(`To start it again: ${startLine}`)
}

/** As it runs now: in the background with a file for its log, or in front of whoever has started it. */
function startLineOf(pid: number): string {
  const line = formatShellWords(commandLine(pid).split('\0').slice(0, -1))
  const output = readlinkSync(`/proc/${pid}/fd/2`)
  if (!statSync(output, { throwIfNoEntry: false })?.isFile()) return line
  return `setsid ${line} </dev/null >>${formatShellWords([output])} 2>&1 &`
}

/**
 * The socket of the one agent that a state folder and a socket name, either of them perhaps by default. Throws
 * invalid-argument if they are those of two: who ends one must not end, or remove, the other.
 */
export async function socketOfAgent(
  stateDirectory: string,
  named: string | undefined,
): Promise<string> {
  const pid = visiblePid(stateDirectory)
  const present = pid === undefined ? undefined : socketOfProcess(pid)
  if (named === undefined) return present ?? defaultSocket
  if (present === named || (present === undefined && !(await isListening(named)))) return named
  const found =
    present === undefined ? 'no agent runs' : `the agent that runs answers at ${present}, and not`
  const text = `with state folder ${stateDirectory} ${found} at ${named}: name the folder of that one with --state-dir`
  throw new CodedError('invalid-argument', text)
}

/** As its command line has it. */
function socketOfProcess(pid: number): string {
  const [, path = defaultSocket] = /\0--socket[=\0]([^\0]+)/.exec(commandLine(pid)) ?? []
  return path.replace(/^unix:\/\//, '')
}

function commandLine(pid: number): string {
  return readFileSync(`/proc/${pid}/cmdline`, 'utf8')
}

/** True if whoever ends this agent wants its containers to end, too. */
export function hasStopMark(socketPath: string): boolean {
  return existsSync(stopMarkOf(socketPath))
}

/** A daemon that ends while this file is there ends its containers first. */
export function stopMarkOf(socketPath: string): string {
  return `${socketPath}.stop`
}

/** Ends the agent of a state folder; false if none runs. Throws timeout if it does not end. */
export async function stopDaemon(
  stateDirectory: string,
  clock: Clock,
  msMax = stopMsMax,
): Promise<boolean> {
  const pid = visiblePid(stateDirectory)
  if (pid === undefined) return false
  process.kill(pid, 'SIGTERM')
  const deadlineMs = clock.steadyMs() + msMax
  while (daemonPid(stateDirectory) === pid) {
    if (clock.steadyMs() > deadlineMs) {
      const text = `the agent (process ${pid}) did not end within ${msMax / 1000} s; end it and run this again`
      throw new CodedError('timeout', text)
    }
    await clock.sleep(50)
  }
  return true
}

/** The process of a state folder's agent; undefined if none runs. Throws if it is not for us to end. */
function visiblePid(stateDirectory: string): number | undefined {
  const pid = daemonPid(stateDirectory)
  if (pid !== 0) return pid
  const text = `the agent of ${stateDirectory} runs in another container or namespace: end it there, and run this again`
  throw new CodedError('failed-precondition', text)
}

/**
 * The process that holds the lock of this state folder, as the kernel has it: a number in a file may be
 * another program's by now. 0: it cannot be seen from here.
 */
function daemonPid(stateDirectory: string): number | undefined {
  const fd = openLock(stateDirectory)
  if (fd === undefined) return undefined
  try {
    return lockOwner(fd)
  } finally {
    closeSync(fd)
  }
}

/** Undefined if no agent was ever there. Without rights nobody can tell. */
function openLock(stateDirectory: string): number | undefined {
  try {
    return openSync(lockPathOf(stateDirectory), 'r')
  } catch (error) {
    if (isAbsent(error)) return undefined
    if (codeOf(error) !== 'EACCES') throw error
    const text = `permission denied while looking for the agent of ${stateDirectory}: run the command as root`
    throw new CodedError('forbidden', text, { cause: error })
  }
}
