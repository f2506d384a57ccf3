// Defines what nodes report about container ports that clients cannot use. The task's node reports
// ports that accept no connections. The node that received a request reports a task that does not
// speak HTTP, because only that node parses the response.

import { isLoopback, parseIp } from '../base/address.ts'
import type { TaskId } from '../base/id.ts'
import type { TaskProtocol } from './domains/host-route.ts'

/** The maximum length of each list in these reports. */
export const portCheckItemsMax = 16

export interface ContainerPort {
  readonly port: number
  readonly protocol: 'tcp' | 'udp'
}

/** A listening TCP socket, or an unconnected UDP socket. */
export interface OpenSocket extends ContainerPort {
  readonly address: string
  /** True for a socket on "::" that accepts no IPv4 clients. */
  readonly isIp6Only?: boolean
}

/** A container port that is the target of a published port or a domain, and does not work. */
export interface PortFault extends ContainerPort {
  /** True if connections keep failing. Otherwise the port is closed, and may be unused. */
  readonly isFailing: boolean
  /** True if connections fail although the program listens on the port. */
  readonly isOpen: boolean
}

export interface PortCheck {
  readonly faults: readonly PortFault[]
  /** The program's sockets, starting with those that have the number of a faulty port. */
  readonly sockets: readonly OpenSocket[]
  /** True if the program has opened any of the ports that are published or serve a domain. */
  readonly hasOpenedAny: boolean
}

/** A task that accepts the proxy's connections, but keeps failing to send a valid response. */
export interface UnansweredTask {
  readonly taskId: TaskId
  readonly port: number
  readonly protocol: TaskProtocol
}

/** The proxy's counters for a TCP port of a local task whose latest connection attempt has failed. */
export interface RefusingTask {
  readonly taskId: TaskId
  readonly port: number
  readonly failures: number
  readonly connections: number
}

export interface TaskFailures {
  readonly refusing: readonly RefusingTask[]
  readonly unanswered: readonly UnansweredTask[]
}

export const noTaskFailures: TaskFailures = { refusing: [], unanswered: [] }

export function isSamePort(one: ContainerPort, other: ContainerPort): boolean {
  return one.port === other.port && one.protocol === other.protocol
}

export function isOnLoopback({ address }: OpenSocket): boolean {
  const ip = parseIp(address)
  return ip !== undefined && isLoopback(ip)
}

/** Reports whether a socket receives what is sent to one of the container's addresses. */
export function isReachable(socket: OpenSocket, addresses: readonly string[]): boolean {
  const bound = parseIp(socket.address)
  return addresses.map(parseIp).some((ip) => {
    if (ip === undefined || bound === undefined) return false
    if (ip.version === bound.version) return bound.value === 0n || bound.value === ip.value
    return socket.address === '::' && socket.isIp6Only !== true
  })
}
