// Which program listens on a TCP port of this machine, as ss(8) finds it: the kernel lists sockets by inode
// (proc(5), /proc/net/tcp), and each process its own. For the text of an error: it looks at every process.

import { readdirSync, readFileSync, readlinkSync } from 'node:fs'
import { listeningSockets } from './netlink/listening-sockets.ts'

export interface PortHolder {
  readonly pid: number
  /** The name of its program, up to 15 letters. */
  readonly name: string
}

/** Undefined where nobody listens, or where this process may not see who does. */
export function findPortHolder(port: number): PortHolder | undefined {
  const found = (listeningSockets('self') ?? []).filter((socket) => socket.port === port)
  // As links in /proc/PID/fd name them.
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

/** Processes and their files go while they are looked at, and some are not ours to see. */
function tried<T>(read: () => T): T | undefined {
  try {
    return read()
  } catch {
    return undefined
  }
}
