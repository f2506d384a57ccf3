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
  // The symbolic links in /proc/PID/fd name sockets in this format.
  const sockets = new Set(found.map(({ inode }) => `socket:[${inode}]`))
  if (sockets.size === 0) return undefined
  const pids = tried(() => readdirSync('/proc').filter((name) => /^\d+$/.test(name))) ?? []
  const pid = pids.find((each) => holdsOne(each, sockets))
  if (pid === undefined) return undefined
  const name = tried(() => readFileSync(`/proc/${pid}/comm`, 'utf8').trim())
  return name === undefined ? undefined : { pid: Number(pid), name }
}

function holdsOne(pid: string, sockets: ReadonlySet<string>): boolean {
  const directory = `/proc/${pid}/fd`
  const files = tried(() => readdirSync(directory)) ?? []
  return files.some((file) => sockets.has(tried(() => readlinkSync(`${directory}/${file}`)) ?? ''))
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
