// Reconnects containers that bind-mount the agent's socket file, such as Traefik or Prometheus. A
// bind mount refers to an inode, and every start of the agent creates a new one. Such containers
// are therefore left with a deleted socket, which this file replaces while they keep running.
//
// The mounts are found in /proc and not through the container engine, so it does not matter which
// runtime or which version of the agent has started a container.

import { closeSync } from 'node:fs'
import { realpath } from 'node:fs/promises'
import { posix } from 'node:path'
import { reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { codeOf } from '../../core/base/system-faults.ts'
import type { Finding } from '../../core/object/node.ts'
import { openSync, readdirSync, readFileSync, readlinkSync } from '../../net/linux/kernel-files.ts'
import { type MountEntry, mountEntries } from '../../net/linux/mount-points.ts'
import type { Clock } from '../base/clock.ts'
import type { Remount } from '../containers/runtime/launcher/remount-program.ts'

export interface SocketMounts {
  /** Replaces the outdated mounts. Call it when the new socket is listening. Never throws. */
  readonly repair: () => Promise<void>
  /** Describes the running containers whose mounts could not be replaced. */
  readonly findings: () => readonly Finding[]
  readonly close: () => void
}

export interface SocketMountsOptions {
  readonly socketPath: string
  readonly clock: Pick<Clock, 'after'>
  readonly log: Log
}

/** A process that represents a mount namespace. */
interface Member {
  readonly pid: number
  readonly namespace: string
}

/**
 * The search is repeated once after this time, because a container that was starting while the
 * socket was replaced may have been missed.
 */
const repeatMs = 10_000

export function createSocketMounts({ socketPath, clock, log }: SocketMountsOptions): SocketMounts {
  const failures = new Map<string, Member & { readonly name: string; readonly reason: string }>()
  let searchFailure: string | undefined
  let cancel: (() => void) | undefined
  const search = async (): Promise<void> => {
    const source = await realpath(socketPath)
    const isOutdated = outdatedMountsOf(source, mountEntries('self'))
    for (const member of otherNamespaces()) {
      const { pid, namespace } = member
      const mounts = unlessExited(() => mountEntries(pid)) ?? []
      for (const { point: target, isReadOnly } of mounts.filter(isOutdated)) {
        const name = unlessExited(() => readFileSync(`/proc/${pid}/comm`, 'utf8').trim()) ?? ''
        try {
          await remountIn(member, { source, target, isReadOnly })
          failures.delete(`${namespace}${target}`)
          log('info', 'socket.remounted', { process: name, pid, target })
        } catch (error) {
          if (!isAlive(member)) continue
          const reason = reasonOf(error)
          failures.set(`${namespace}${target}`, { ...member, name, reason })
          log('warn', 'socket.not-remounted', { process: name, pid, target, reason })
        }
      }
    }
  }
  const searchSafely = async (): Promise<void> => {
    try {
      await search()
      searchFailure = undefined
    } catch (error) {
      searchFailure = reasonOf(error)
      log('warn', 'socket.not-remounted', { reason: searchFailure })
    }
  }
  return {
    repair: async () => {
      await searchSafely()
      cancel = clock.after(repeatMs, () => void searchSafely())
    },
    findings: () => {
      const alive = [...failures.values()].filter(isAlive)
      const [first] = alive
      const remedy = `restart the containers that mount ${socketPath}, for example with "agent service update --force SERVICE"; a container that mounts the directory ${posix.dirname(socketPath)} instead always keeps its access`
      if (first !== undefined) {
        const names = alive.slice(0, 5).map(({ name, pid }) => `${name} (process ${pid})`)
        const text = `containers have lost the agent's socket since the agent restarted: ${names.join(', ')}; the new socket could not be mounted (${first.reason})`
        return [{ level: 'fault', text, remedy }]
      }
      if (searchFailure === undefined) return []
      const text = `containers may have lost the agent's socket, because their mounts could not be checked (${searchFailure})`
      return [{ level: 'fault', text, remedy: `restart the agent, or ${remedy}` }]
    },
    close: () => cancel?.(),
  }
}

/**
 * Returns a predicate for the bind mounts of a deleted file that had this path. The kernel names
 * the source of a bind mount by its device and by its path within that device's file system.
 */
export function outdatedMountsOf(
  path: string,
  own: readonly MountEntry[],
): (mount: MountEntry) => boolean {
  // Every mount that could contain the file is considered, because one mount can hide another.
  const sources = own
    .filter(({ point }) => point === '/' || path.startsWith(`${point}/`))
    .map(({ device, root, point }) => `${device} ${posix.join(root, path.slice(point.length))}`)
  return ({ device, root }) =>
    sources.some((source) => `${device} ${root}` === `${source}//deleted`)
}

/** Returns one process of each mount namespace, except for the agent's own namespace. */
function otherNamespaces(): readonly Member[] {
  const seen = new Set([readlinkSync('/proc/self/ns/mnt')])
  const pids = readdirSync('/proc').map(Number).filter(Number.isInteger)
  return pids.flatMap((pid) => {
    const namespace = namespaceOf(pid)
    if (namespace === undefined || seen.has(namespace)) return []
    seen.add(namespace)
    return [{ pid, namespace }]
  })
}

async function remountIn(member: Member, plan: Omit<Remount, 'namespaceFd'>): Promise<void> {
  // Most nodes never need this code, so it is loaded on demand.
  const { remount } = await import('../containers/runtime/launcher/remount-program.ts')
  const namespaceFd = openSync(`/proc/${member.pid}/ns/mnt`, 'r')
  try {
    // The process ID may have been reused in the meantime.
    if (readlinkSync(`/proc/self/fd/${namespaceFd}`) !== member.namespace) return
    await remount({ ...plan, namespaceFd })
  } finally {
    closeSync(namespaceFd)
  }
}

function isAlive({ pid, namespace }: Member): boolean {
  return namespaceOf(pid) === namespace
}

/** Returns undefined if the process has exited, or if this agent may not inspect it. */
function namespaceOf(pid: number): string | undefined {
  try {
    return readlinkSync(`/proc/${pid}/ns/mnt`)
  } catch (error) {
    if (codeOf(error) === undefined) throw error
    return undefined
  }
}

/** Reads a file of a process in /proc. Returns undefined if the process has exited. */
function unlessExited<T>(read: () => T): T | undefined {
  try {
    return read()
  } catch (error) {
    if (['ENOENT', 'ESRCH', 'EINVAL'].includes(codeOf(error) ?? '')) return undefined
    throw error
  }
}
