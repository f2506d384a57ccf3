// Finds the process that listens on a TCP port, in the same way as ss(8): it looks up the socket's
// inode (proc(5), /proc/net/tcp) and searches the descriptors of every process for it. This is
// slow, so use it only for error messages.

import { readdirSync, readFileSync, readlinkSync } from './kernel-files.ts'
import { listeningSockets } from './netlink/listening-sockets.ts'

export interface PortHolder {
  readonly pid: number
  /** The name of the program, truncated to 15 characters. */
  readonly name: string
}

/**
 * Returns the process that listens on the port. Returns undefined if there is none, or if the agent
 * lacks permission to inspect that process.
 */
export function findPortHolder(port: number): PortHolder | undefined {
  const found = (listeningSockets('self') ?? []).filter((socket) => socket.port === port)
  const [holder] = findSocketHolders(found.map(({ inode }) => inode)).values()
  return holder
}

/** Returns one process for each of the sockets whose holder is visible, by inode. */
export function findSocketHolders(inodes: readonly string[]): ReadonlyMap<string, PortHolder> {
  // The symbolic links in /proc/PID/fd name sockets in this format.
  const sought = new Map(inodes.map((inode) => [`socket:[${inode}]`, inode]))
  const holders = new Map<string, PortHolder>()
  for (const pid of tried(() => readdirSync('/proc').filter((name) => /^\d+$/.test(name))) ?? []) {
    if (sought.size === 0) break
    for (const file of tried(() => readdirSync(`/proc/${pid}/fd`)) ?? []) {
      const link = tried(() => readlinkSync(`/proc/${pid}/fd/${file}`)) ?? ''
      const inode = sought.get(link)
      const name = inode && tried(() => readFileSync(`/proc/${pid}/comm`, 'utf8').trim())
      if (inode === undefined || name === undefined) continue
      holders.set(inode, { pid: Number(pid), name })
      sought.delete(link)
    }
  }
  return holders
}

/**
 * Ignores errors, because processes and descriptors can disappear during the search, and some are
 * not accessible.
 */
function tried<T>(read: () => T): T | undefined {
  try {
    return read()
  } catch {
    return undefined
  }
}
