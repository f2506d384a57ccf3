// Starts, finds and ends traffic processes. Each process has a mailbox, which is a datagram socket
// beside the API socket that only root can use:
//
//   /run/skep/agent.sock.traffic.PID
//
// An agent attaches by sending one end of a channel to the mailbox. Only the process has that socket,
// so a mailbox that accepts a connection proves that the ID in its name is still valid.

import { basename, dirname, join, resolve } from 'node:path'
import { CodedError } from '../../core/base/error.ts'
import { codeOf } from '../../core/base/system-faults.ts'
import {
  existsSync,
  readdirSync,
  readlinkSync,
  readTextIfAny,
  renameSync,
  rmSync,
} from '../../net/linux/kernel-files.ts'
import { openPathSocket, sendDescriptors } from '../../net/linux/sockets/descriptor-passing.ts'
import { closeFd, hasErrno } from '../../net/native/ffi.ts'
import { ownProgram, startIndependent } from '../base/child.ts'
import type { Clock } from '../base/clock.ts'
import { type ChannelEnd, openChannelEnds } from './channel.ts'
import { endHolder, holderPathOf } from './socket-holder.ts'

export const trafficCommand = '__traffic'
export const trafficName = 'skep-traffic'
/** A process that waits for a disk cannot be killed. */
const endMsMax = 5_000

/** The agent to which a traffic process belongs. */
export interface Owner {
  readonly socketPath: string
  readonly stateDirectory: string
}

/** A traffic process, and the agent's end of the channel to it. */
export interface Attachment {
  readonly pid: number
  readonly end: ChannelEnd
}

/**
 * Starts a traffic process. `onExit` receives a phrase such as "was killed by SIGKILL". Throws if the
 * process cannot be started.
 *
 * A process exits if it has neither work nor an agent. The channel is therefore in the mailbox before
 * the process exists, and it does not matter how long the agent is delayed afterwards.
 */
export function startProcess(
  { socketPath, stateDirectory, build }: Owner & { readonly build: string },
  onExit: (how: string) => void,
): Attachment {
  const path = mailboxOf(socketPath, 'new')
  rmSync(path, { force: true })
  const fd = openPathSocket('bind', path)
  let end: ChannelEnd | undefined
  try {
    end = offerChannel(path)
    const args = [trafficCommand, socketPath, build, resolve(stateDirectory)]
    const pid = startIndependent([...ownProgram(), ...args], {
      fd,
      onExit,
    })
    renameSync(path, mailboxOf(socketPath, pid))
    return { pid, end }
  } catch (error) {
    for (const own of end ?? []) closeFd(own)
    throw error
  } finally {
    closeFd(fd)
    rmSync(path, { force: true })
  }
}

/** Returns the IDs of this agent's traffic processes, and removes the mailboxes of those that have ended. */
export function findProcesses(socketPath: string): readonly number[] {
  const directory = dirname(socketPath)
  const prefix = basename(mailboxOf(socketPath, ''))
  const names = existsSync(directory) ? readdirSync(directory) : []
  return names.flatMap((name) => {
    if (!name.startsWith(prefix)) return []
    const pid = Number(name.slice(prefix.length))
    const isOpen = isMailboxOpen(join(directory, name))
    if (!isOpen) rmSync(join(directory, name), { force: true })
    // The process may be in another PID namespace.
    return isOpen && ownerOf(pid) !== undefined ? [pid] : []
  })
}

/** Returns the state directories of the traffic processes that belong to the socket. */
export function trafficDirectories(socketPath: string): readonly string[] {
  return findProcesses(socketPath).flatMap((pid) => ownerOf(pid)?.stateDirectory || [])
}

/** Attaches to the process of an earlier agent. Returns undefined if it has ended. Throws with the errno. */
export function attachTo(socketPath: string, pid: number): Attachment | undefined {
  try {
    return { pid, end: offerChannel(mailboxOf(socketPath, pid)) }
  } catch (error) {
    if (hasErrno(error, 'ECONNREFUSED', 'ENOENT')) return undefined
    throw error
  }
}

/** Sends a new channel to a mailbox, and returns the agent's end. Throws with the errno. */
function offerChannel(path: string): ChannelEnd {
  const mailbox = openPathSocket('connect', path)
  try {
    const { own, other } = openChannelEnds()
    try {
      sendDescriptors(mailbox, other)
      return own
    } catch (error) {
      for (const fd of own) closeFd(fd)
      throw error
    } finally {
      for (const fd of other) closeFd(fd)
    }
  } finally {
    closeFd(mailbox)
  }
}

/** Kills the process if it still runs, waits until its sockets are closed, and removes its mailbox. */
export async function endProcess(
  socketPath: string,
  pid: number,
  clock: Pick<Clock, 'sleep'>,
): Promise<void> {
  const path = mailboxOf(socketPath, pid)
  const isOwn = ownerOf(pid)?.socketPath === socketPath
  try {
    if (isOwn || isMailboxOpen(path)) process.kill(pid, 'SIGKILL')
  } catch (error) {
    if (codeOf(error) !== 'ESRCH') throw error
  }
  rmSync(path, { force: true })
  // The main thread can be a zombie while the other threads still have the descriptors.
  const isRunning = (): boolean =>
    /^(State:\s+[^ZX\s]|Threads:\s+(?!1$)\d)/m.test(readTextIfAny(`/proc/${pid}/status`))
  for (let waitedMs = 0; waitedMs < endMsMax && isRunning(); waitedMs += 10) await clock.sleep(10)
}

/**
 * Ends the processes of the state directory that the agent cannot reach, because its socket has moved or
 * their mailboxes were removed. They would keep the ports with outdated access rules. Returns their IDs.
 */
export async function endStrays(
  { socketPath, stateDirectory }: Owner,
  clock: Pick<Clock, 'sleep'>,
): Promise<readonly number[]> {
  const reachable = findProcesses(socketPath)
  const ended: number[] = []
  for (const pid of readdirSync('/proc').map(Number)) {
    if (!(pid > 0) || readTextIfAny(`/proc/${pid}/comm`) !== `${trafficName}\n`) continue
    const owner = ownerOf(pid)
    if (owner?.stateDirectory !== resolve(stateDirectory) || reachable.includes(pid)) continue
    // An agent in a container can have the same paths.
    if (networkOf(pid) !== networkOf('self')) continue
    await endProcess(owner.socketPath, pid, clock)
    endHolder(holderPathOf(owner.socketPath))
    ended.push(pid)
  }
  return ended
}

/** Ends everything that still has the ports of an agent that has stopped. Returns true if a process ran. */
export async function endAllTraffic(owner: Owner, clock: Pick<Clock, 'sleep'>): Promise<boolean> {
  const { socketPath } = owner
  const strays = await endStrays(owner, clock)
  const pids = findProcesses(socketPath)
  await Promise.all(pids.map((pid) => endProcess(socketPath, pid, clock)))
  endHolder(holderPathOf(socketPath))
  return strays.length + pids.length > 0
}

/** Reads the arguments that `startProcess` has given. Returns undefined for any other program. */
function ownerOf(pid: number): Owner | undefined {
  const [, words] = readTextIfAny(`/proc/${pid}/cmdline`).split(`\0${trafficCommand}\0`)
  const [socketPath, , stateDirectory = ''] = words?.split('\0') ?? []
  return socketPath === undefined ? undefined : { socketPath, stateDirectory }
}

function networkOf(pid: number | 'self'): string | undefined {
  try {
    return readlinkSync(`/proc/${pid}/ns/net`)
  } catch {
    // The process has just ended.
    return undefined
  }
}

function mailboxOf(socketPath: string, pid: number | 'new' | ''): string {
  return `${socketPath}.traffic.${pid}`
}

/** If no descriptor is free for the test, the mailbox counts as open. */
function isMailboxOpen(path: string): boolean {
  try {
    closeFd(openPathSocket('connect', path))
    return true
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    return !hasErrno(error, 'ECONNREFUSED', 'ENOENT', 'EPROTOTYPE')
  }
}
