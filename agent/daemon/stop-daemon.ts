// Finds and stops the daemon that runs on this machine, on behalf of CLI commands.

import { closeSync, existsSync, openSync, readFileSync, realpathSync, rmSync } from 'node:fs'
import { CodedError } from '../../core/base/error.ts'
import { codeOf } from '../../core/base/system-faults.ts'
import { shutdownGraceSecondsMax } from '../../core/object/defaults.ts'
import { ReturnRoutes } from '../../net/balance/return-routes.ts'
import { lockOwner } from '../../net/linux/file.ts'
import type { Clock } from '../base/clock.ts'
import { defaultSocket, defaultStateDirectory } from '../base/daemon-flags.ts'
import { formatShellWords } from '../base/shell.ts'
import { isListening } from '../base/sockets.ts'
import { writeVolatile } from '../base/volatile-file.ts'
import { isAbsent } from '../storage/disk.ts'
import { lockPathOf } from '../storage/lock.ts'
import { endAllTraffic, trafficDirectories } from '../traffic/mailbox.ts'
import { type BootService, bootService } from './boot-service.ts'
import { stopMarkOf } from './own-service.ts'
import { trialMarkOf } from './replace/executable-paths.ts'
import { saveStartFlags } from './start-flags.ts'

const stopMsMax = 30_000
/** The stop timeout is longer than the time that daemon.ts allows for stopping containers. */
const stopAllMsMax = (shutdownGraceSecondsMax + 30) * 1_000

export interface StopOptions {
  readonly stateDirectory: string
  readonly socketPath: string
  readonly clock: Clock
  readonly say: (line: string) => void
}

/**
 * Stops the agent and all its containers, as a machine shutdown would. Other nodes take over the
 * tasks, and the node's state is kept until the agent starts again. Throws `timeout`.
 */
export async function stopWithContainers(options: StopOptions): Promise<void> {
  const { stateDirectory, socketPath, clock, say } = options
  const pid = visiblePid(stateDirectory)
  rmSync(trialMarkOf(stateDirectory), { force: true })
  if (pid === undefined) {
    // The service may be about to restart an agent that has crashed.
    serviceOf(stateDirectory)?.stop()
    say('No agent is running on this machine.')
    if (!(await endAllTraffic(options, clock))) return
    new ReturnRoutes({ log: () => undefined }).remove()
    return say(
      'Closed its published ports. To stop its containers too, start the agent and repeat this command.',
    )
  }
  const found = bootService()
  const service = found?.owns(pid) === true ? found : undefined
  const words = commandLine(pid).split('\0').slice(0, -1)
  const flags = service === undefined ? words.slice(words.indexOf('daemon') + 1) : undefined
  const isSaved = await saveStartFlags(stateDirectory, flags)
  const startLine = formatShellWords(isSaved || service !== undefined ? startWords(options) : words)
  await writeVolatile(stopMarkOf(socketPath), '')
  try {
    if (service !== undefined) service.stop()
    else await stopDaemon(stateDirectory, clock, stopAllMsMax)
  } finally {
    rmSync(stopMarkOf(socketPath), { force: true })
  }
  await endAllTraffic(options, clock)
  say('Stopped the agent and its containers.')
  say(`To start the agent again, run: ${startLine}`)
}

function startWords({ stateDirectory, socketPath }: StopOptions): readonly string[] {
  return [
    ...['agent', 'start'],
    ...(stateDirectory === defaultStateDirectory ? [] : ['--state-dir', stateDirectory]),
    ...(socketPath === defaultSocket ? [] : ['--socket', socketPath]),
  ]
}

/**
 * Returns the socket of the agent that uses the state directory. Throws `invalid-argument` if that
 * socket belongs to a different agent. This check keeps a command from stopping or removing the
 * wrong agent.
 */
export async function socketOfAgent(
  stateDirectory: string,
  named: string | undefined,
  clock: Clock,
): Promise<string> {
  const pid = visiblePid(stateDirectory) ?? (await awaitStartingAgent(stateDirectory, clock))
  const present = pid === undefined ? undefined : socketOfProcess(pid)
  const socket = named ?? present ?? defaultSocket
  if (present === socket) return socket
  if (present !== undefined) {
    const text = `the agent of ${stateDirectory} listens at ${present}, not at ${socket}: correct --socket or --state-dir`
    throw new CodedError('invalid-argument', text)
  }
  // The traffic process of a killed agent still serves its ports.
  const other = trafficDirectories(socket).find((each) => !isSameFile(each, stateDirectory))
  if (other === undefined && !(await isListening(socket))) return socket
  const text = `the agent at ${socket} uses ${other ?? 'another state directory'}, not ${stateDirectory}: name its directory with --state-dir`
  throw new CodedError('invalid-argument', text)
}

function isSameFile(first: string, second: string): boolean {
  const realOf = (path: string): string => (existsSync(path) ? realpathSync(path) : path)
  return realOf(first) === realOf(second)
}

/**
 * Waits until the agent that the service has just started holds the lock, and returns its process
 * ID. Returns undefined if the service has no process, or if that process exits or takes too long.
 */
async function awaitStartingAgent(
  stateDirectory: string,
  clock: Clock,
): Promise<number | undefined> {
  const starting = serviceOf(stateDirectory)?.pid() ?? 0
  const deadlineMs = clock.steadyMs() + stopAllMsMax
  while (isAlive(starting) && clock.steadyMs() < deadlineMs) {
    await clock.sleep(100)
    const pid = visiblePid(stateDirectory)
    if (pid !== undefined) return pid
  }
  return undefined
}

export function isAlive(pid: number): boolean {
  // PID 0 must not be passed to kill, where it means the caller's own process group.
  if (pid === 0) return false
  try {
    process.kill(pid, 0)
    return true
  } catch {
    return false
  }
}

/** Returns the service that runs the agent of the state directory, if this user may control it. */
function serviceOf(stateDirectory: string): BootService | undefined {
  const service = process.getuid?.() === 0 ? bootService() : undefined
  return service?.serves(stateDirectory) === true ? service : undefined
}

/** Reports whether the boot service is installed for an agent with another state directory. */
export function isServiceForeign(stateDirectory: string): boolean {
  const service = bootService()
  if (service?.isInstalled() !== true || service.serves(stateDirectory)) return false
  // A custom unit may pass the directory through a variable or a wrapper.
  const pid = visiblePid(stateDirectory)
  return pid === undefined || !service.owns(pid)
}

/** Returns the socket path from the process's command line. */
function socketOfProcess(pid: number): string {
  const [, path = defaultSocket] = /\0--socket[=\0]([^\0]+)/.exec(commandLine(pid)) ?? []
  return path.replace(/^unix:\/\//, '')
}

function commandLine(pid: number): string {
  return readFileSync(`/proc/${pid}/cmdline`, 'utf8')
}

/**
 * Stops the agent that uses the state directory. Returns false if none is running. Throws `timeout`
 * if the agent does not exit.
 */
export async function stopDaemon(
  stateDirectory: string,
  clock: Clock,
  msMax = stopMsMax,
): Promise<boolean> {
  const pid = visiblePid(stateDirectory)
  rmSync(trialMarkOf(stateDirectory), { force: true })
  if (pid === undefined) return false
  process.kill(pid, 'SIGTERM')
  const deadlineMs = clock.steadyMs() + msMax
  while (daemonPid(stateDirectory) === pid) {
    if (clock.steadyMs() > deadlineMs) {
      const text = `the agent (process ${pid}) did not stop within ${msMax / 1000} seconds; kill it and run this command again`
      throw new CodedError('timeout', text)
    }
    await clock.sleep(50)
  }
  return true
}

/**
 * Returns the process ID of the agent that uses the state directory, if any. Throws if the agent is
 * in another PID namespace.
 */
function visiblePid(stateDirectory: string): number | undefined {
  const pid = daemonPid(stateDirectory)
  if (pid !== 0) return pid
  const text = `the agent that uses ${stateDirectory} runs in another container or namespace: stop it there, and run this command again`
  throw new CodedError('failed-precondition', text)
}

/**
 * Returns the ID of the process that holds the state directory's lock, or 0 if that process is in
 * another PID namespace. The ID comes from the kernel. A PID file would be unreliable, because
 * another process may have reused the ID in the file.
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

/**
 * Opens the lock file. Returns undefined if no agent has ever used the directory, and throws
 * `forbidden` if access is denied.
 */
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
