// Defines the request with which one node forwards a client of a published port to another node. It
// names the task and the client.

import { isUnicast, parseIp } from '../../../core/base/address.ts'
import type { TaskId } from '../../../core/base/id.ts'

/** The client's address and port, as seen by the node that accepted the connection. */
export interface ClientAddress {
  readonly address: string
  readonly port: number
}

/**
 * Validates a client address that another node has reported, because the task will see it as the
 * source address. Returns undefined unless it is a unicast address with a valid port.
 */
export function readClient(address: string, port: number): ClientAddress | undefined {
  // Drop the IPv6 zone (the text after "%"), because it names a network interface of the other
  // node.
  const [plain = ''] = address.split('%', 1)
  const ip = parseIp(plain)
  const isPort = Number.isInteger(port) && port >= 0 && port < 65_536
  return ip !== undefined && isUnicast(ip) && isPort ? { address: plain, port } : undefined
}

/** Identifies a task on this node, the task's target port, and the client that wants to connect. */
export interface MeshTarget {
  readonly taskId: TaskId
  readonly port: number
  readonly client: ClientAddress
}
