// Opens the web UI in a browser on this machine. The login link is passed on the browser's command
// line, which every local user can read. To keep other users out, the server accepts the link only
// on a TCP connection that the current user owns. The kernel reports the owner of each connection.

import { readFile } from 'node:fs/promises'
import type { Socket } from 'node:net'
import { startDetached } from '../../base/child.ts'
import type { CliIo } from '../../cli/cli-io.ts'

/**
 * Reports whether a local browser can be opened. Returns false over ssh, where the display belongs
 * to another machine, and under sudo, where the browser would run as root. Other systems than Linux
 * do not report the owner of a connection, so the user opens the printed link there.
 */
export function hasBrowser({ env }: Pick<CliIo, 'env'>): boolean {
  if (process.platform !== 'linux') return false
  const isSet = (name: string): boolean => (env[name] ?? '') !== ''
  return ['DISPLAY', 'WAYLAND_DISPLAY'].some(isSet) && !['SSH_CONNECTION', 'SUDO_USER'].some(isSet)
}

/**
 * Opens the link in the default browser. Failures are ignored, because the user can still use the
 * link printed in the terminal.
 */
export function openBrowser(link: string): void {
  startDetached(['xdg-open', link])
}

/**
 * Returns the ID of the user who owns the client side of a connection to 127.0.0.1. It is read from
 * /proc/net/tcp (see proc(5)):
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
  // Only sockets in state 01 (established) are accepted. The owner of a closed socket cannot be
  // determined, because the kernel always lists root as the owner.
  const row = new RegExp(` ${end(remotePort)} ${end(localPort)} 01(?: +\\S+){3} +(\\d+) `)
  const userId = row.exec(table)?.[1]
  return userId === undefined ? undefined : Number(userId)
}
