// What one node asks of another for a client of a published port: which task, and who the client is.

import { isUnicast, parseIp } from '../../../core/base/address.ts'
import type { TaskId } from '../../../core/base/id.ts'

/** Who asked, as the node with the port saw it. */
export interface ClientAddress {
  readonly address: string
  readonly port: number
}

/**
 * The same as another node says it: an address and a port that a client can have come from, for the
 * task sees them as such. undefined for anything else.
 */
export function readClient(address: string, port: number): ClientAddress | undefined {
  // Behind "%" stands an interface of that node.
  const [plain = ''] = address.split('%', 1)
  const ip = parseIp(plain)
  const isPort = Number.isInteger(port) && port >= 0 && port < 65_536
  return ip !== undefined && isUnicast(ip) && isPort ? { address: plain, port } : undefined
}

/** A task of this node, the port that it answers on, and who asks for it. */
export interface MeshTarget {
  readonly taskId: TaskId
  readonly port: number
  readonly client: ClientAddress
}
