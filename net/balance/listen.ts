// Listening on a published port: for both versions of IP, and what an error means to users.

import type { Server } from 'node:net'
import { formatIp, parseIp } from '../../core/base/address.ts'
import { CodedError, reasonOf } from '../../core/base/error.ts'
import { codeOf } from '../../core/base/system-faults.ts'
import { localAddress, type openTcpListener } from '../linux/sockets/socket.ts'
import type { ClientAddress } from './mesh/mesh-target.ts'

/** Opens a socket for IPv6 and IPv4, or for IPv4 where there is no IPv6. Throws with the errno. */
export function openForBoth(port: number, open: typeof openTcpListener): number {
  try {
    return open({ host: '::', port, hasBothVersions: true })
  } catch (error) {
    if (!isWithoutIpv6(error)) throw error
    return open({ host: '0.0.0.0', port })
  }
}

/** The same for a server of Node's. */
export async function listenForBoth(
  server: Server,
  where: { readonly port: number; readonly backlog: number },
): Promise<void> {
  try {
    await listenOn(server, { ...where, host: '::' })
  } catch (error) {
    if (!isWithoutIpv6(error)) throw error
    await listenOn(server, { ...where, host: '0.0.0.0' })
  }
}

async function listenOn(
  server: Server,
  where: { readonly port: number; readonly host: string; readonly backlog: number },
): Promise<void> {
  await new Promise<void>((resolve, reject) => {
    const failed = (error: Error): void => reject(error)
    server.once('error', failed)
    server.listen(where, () => {
      server.off('error', failed)
      resolve()
    })
  })
}

/** The address of this node that an accepted client has asked for. */
export function destinationOf(fd: number): ClientAddress {
  const { host, port } = localAddress(fd)
  const ip = parseIp(host)
  return { address: ip === undefined ? host : formatIp(ip), port }
}

/** True if the host has no IPv6 to listen on. */
function isWithoutIpv6(error: unknown): boolean {
  return ['EAFNOSUPPORT', 'EADDRNOTAVAIL', 'EINVAL', 'EPROTONOSUPPORT'].includes(errnoNameOf(error))
}

/** Of no help where host names need the port. */
export const orAnotherPort = ', or publish another port'

/** Why a port cannot be listened on, and what to do. */
export function explainListen(port: number, protocol: 'tcp' | 'udp', error: unknown): string {
  const name = `port ${port}/${protocol}`
  const code = errnoNameOf(error)
  if (code === 'EADDRINUSE') {
    const option = protocol === 'tcp' ? '-ltnp' : '-lunp'
    return `${name} is taken by another program on this node (ss ${option} 'sport = :${port}' names it): stop it${orAnotherPort}; tried again every second`
  }
  if (code === 'EACCES') return `${name} needs root or CAP_NET_BIND_SERVICE: run the agent as root`
  return `${name} cannot be listened on: ${reasonOf(error)}`
}

function errnoNameOf(error: unknown): string {
  return error instanceof CodedError ? String(error.detail['name'] ?? '') : codeOf(error)
}
