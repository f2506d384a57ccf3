// An attachment connects a standalone container (from docker run, not a task) to a cluster network.
// It reserves the container's address until the node reports that the container has left, or until
// the node is removed.

import type { AttachmentId, NetworkId, NodeId } from '../base/id.ts'
import type { Meta } from './meta.ts'

export interface Attachment extends Meta<AttachmentId> {
  readonly kind: 'attachment'
  readonly networkId: NetworkId
  readonly nodeId: NodeId
  /**
   * The container's ID in the node's engine. Until the container exists, this is a placeholder
   * chosen by the node.
   */
  readonly containerId: string
  /** The container's name, which other containers can resolve through DNS. */
  readonly name: string
  readonly aliases: readonly string[]
  /** The addresses in CIDR notation, with IPv4 first. */
  readonly addresses: readonly string[]
  /**
   * The MAC address, such as "02:42:0a:00:01:05". It is present only if the node has reported a MAC
   * address that is not derived from the IP address.
   */
  readonly mac?: string
}
