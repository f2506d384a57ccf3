// The browser of this machine. Its link stands in a command line, which every user here can read: so that link holds
// only for a connection that the kernel says is this user's.

import { readFile } from 'node:fs/promises'
import type { Socket } from 'node:net'
import { startDetached } from '../../base/child.ts'
import type { CliIo } from '../cli-io.ts'

/** False over ssh, where the screen is another machine's, and under sudo, where the browser would be root's. */
export function hasBrowser({ env }: Pick<CliIo, 'env'>): boolean {
  const isSet = (name: string): boolean => (env[name] ?? '') !== ''
  return ['DISPLAY', 'WAYLAND_DISPLAY'].some(isSet) && !['SSH_CONNECTION', 'SUDO_USER'].some(isSet)
}

/** Where that fails, the link in the terminal is left. */
export function openBrowser(link: string): void {
  startDetached(['xdg-open', link])
}

/**
 * Who has the other end of a connection to 127.0.0.1, by proc(5):
 *
 *   sl  local_address rem_address   st tx_queue:rx_queue tr:tm->when retrnsmt   uid
 *    3: 0100007F:D2A4 0100007F:1CD1 01 00000000:00000000 00:00000000 00000000  1000
 */
export async function userIdOf({
  remoteAddress,
  remotePort = 0,
  localPort = 0,
}: Socket): Promise<number | undefined> {
  if (remoteAddress !== '127.0.0.1') return undefined
  const end = (port: number): string =>
    `0100007F:${port.toString(16).toUpperCase().padStart(4, '0')}`
  const table = await readFile('/proc/net/tcp', 'latin1').catch(() => '')
  // State 01, established: a socket that was closed is listed as root's.
  const row = new RegExp(` ${end(remotePort)} ${end(localPort)} 01(?: +\\S+){3} +(\\d+) `)
  const userId = row.exec(table)?.[1]
  return userId === undefined ? undefined : Number(userId)
}
