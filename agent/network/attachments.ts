// Gets addresses for standalone containers on cluster networks. The node asks any manager, and that
// manager forwards the request to the leader. The response has everything needed to join the
// network. A repeated request for the same container returns the same address, so a lost response
// is harmless.
//
//   node --network.attach--> manager --command--> leader
//        <-- ID, addresses, network configuration --'

import { hostMac } from '../../core/base/address.ts'
import { CodedError } from '../../core/base/error.ts'
import { type AttachmentId, asId, type NetworkId, type NodeId } from '../../core/base/id.ts'
import type { Command, CommandAnswer } from '../../core/command/command.ts'
import type { OverlayNetwork } from '../../core/dispatch/overlay.ts'
import { overlayNetworkOf } from '../../core/dispatch/overlay-objects.ts'
import { findNetworkId } from '../../core/store/query.ts'
import type { View } from '../../core/store/view.ts'
import type { PeerHandlers, RequestHandler } from '../../net/cluster/connection.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import {
  field,
  list,
  optional,
  readFields,
  refine,
  shown,
  struct,
  text,
  trusted,
} from '../../net/wire/check.ts'
import { createLimit } from '../base/allowance.ts'
import type { Clock } from '../base/clock.ts'
import { askManagers } from '../peers/ask-managers.ts'

export interface AttachRequest {
  /** The ID or name of the network. */
  readonly network: string
  /** The engine's container ID, or any stable string if the container does not exist yet. */
  readonly containerId: string
  /**
   * The DNS name under which other containers find this container, or an empty string if it has no
   * name yet.
   */
  readonly name: string
  readonly aliases: readonly string[]
  /** The addresses that the user requested, without a prefix length. */
  readonly wanted: readonly string[]
}

export interface Attached {
  readonly id: AttachmentId
  /** The addresses in CIDR notation, with IPv4 first. */
  readonly addresses: readonly string[]
  readonly network: OverlayNetwork
}

/** Updated information about a container that is attached to a network. */
export interface AttachmentChange {
  readonly id: AttachmentId
  readonly containerId?: string
  readonly name?: string
  readonly mac?: string
}

export interface AttachmentsOptions {
  readonly ownId: NodeId
  readonly peers: Pick<Peers, 'request' | 'peer'>
  readonly managers: () => readonly NodeId[]
  /** Returns this node's leader client, or undefined if this node is not a manager. */
  readonly leaderClient: () => Leader | undefined
  readonly clock: Pick<Clock, 'steadyMs'>
}

export interface Attachments {
  /**
   * Allocates addresses for a container. Throws `not-found`, `permission-denied` (the network is
   * not attachable), `resource-exhausted`, `conflict` (the address is in use), `no-leader` or
   * `unavailable`.
   */
  readonly attach: (request: AttachRequest) => Promise<Attached>
  readonly update: (change: AttachmentChange) => Promise<void>
  /** Releases the addresses. An unknown attachment is not an error. */
  readonly detach: (id: AttachmentId) => Promise<void>
  /** The requests that a manager handles for other nodes. */
  readonly managerHandlers: Pick<PeerHandlers, 'requests'>
}

const timeoutMs = 10_000
/** Each node's changes are rate-limited, because every change adds an entry to the Raft log. */
const changesOfNode = { what: 'connects or disconnects containers', most: 500, perMinute: 1_200 }
const textMax = 256
const listMax = 64

const attachmentId = refine(text(25), asId<AttachmentId>)

const readRequest = struct<AttachRequest>('network.attach', {
  network: text(textMax),
  containerId: shown(textMax),
  name: shown(textMax),
  aliases: list(shown(textMax), listMax, 'each'),
  wanted: list(shown(textMax), 2, 'each'),
})

const readChange = struct<AttachmentChange>('network.attachment', {
  id: attachmentId,
  containerId: optional(shown(textMax)),
  name: optional(shown(textMax)),
  mac: optional(refine(shown(textMax), hostMac)),
})

const readDetachedId = field('network.detach', 'id', attachmentId)

const readAttached = struct<Attached>('attached', {
  id: attachmentId,
  addresses: list(text(64), 4, 'each'),
  network: trusted(readFields),
})

export function createAttachments(options: AttachmentsOptions): Attachments {
  const { ownId, clock } = options
  const checkChanges = createLimit(clock, changesOfNode)
  const ask = (kind: string, body: unknown): Promise<unknown> =>
    askManagers({ ...options, timeoutMs }, kind, body)
  const answer = (handle: (nodeId: NodeId, body: unknown) => Promise<unknown>): RequestHandler => ({
    from: ['manager', 'worker'],
    handle: async ({ nodeId }, body) => {
      checkChanges(nodeId)
      return (await handle(nodeId, body)) ?? {}
    },
  })
  return {
    attach: async (request) => {
      const leader = options.leaderClient()
      if (leader !== undefined) return attachFor(leader, ownId, request)
      return readAttached(await ask('network.attach', request))
    },
    update: async (change) => {
      const leader = options.leaderClient()
      if (leader === undefined) await ask('network.attachment', change)
      else await leader.submit({ type: 'attachment.update', nodeId: ownId, ...change })
    },
    detach: async (id) => {
      const leader = options.leaderClient()
      if (leader === undefined) await ask('network.detach', { id })
      else await leader.submit({ type: 'attachment.remove', nodeId: ownId, id })
    },
    managerHandlers: {
      requests: {
        'network.attach': answer((nodeId, body) =>
          attachFor(leaderOf(options), nodeId, readRequest(body)),
        ),
        'network.attachment': answer(async (nodeId, body) => {
          const change = readChange(body)
          await leaderOf(options).submit({ type: 'attachment.update', nodeId, ...change })
        }),
        'network.detach': answer(async (nodeId, body) => {
          const id = readDetachedId(body)
          await leaderOf(options).submit({ type: 'attachment.remove', nodeId, id })
        }),
      },
    },
  }
}

/** A manager's access to the leader. */
interface Leader {
  submit(command: Command): Promise<CommandAnswer>
  read(): Promise<View>
}

function leaderOf({ leaderClient }: AttachmentsOptions): Leader {
  const leader = leaderClient()
  if (leader === undefined) throw new CodedError('unavailable', 'this node is no longer a manager')
  return leader
}

/** Creates an attachment for this manager or for another node. */
async function attachFor(
  leader: Leader,
  nodeId: NodeId,
  request: AttachRequest,
): Promise<Attached> {
  const networkId = asId<NetworkId>(findNetworkId(await leader.read(), request.network))
  const { containerId, name, aliases, wanted } = request
  const { id } = await leader.submit({
    type: 'attachment.create',
    nodeId,
    networkId,
    containerId,
    name,
    aliases,
    ...(wanted.length === 0 ? {} : { wanted }),
  })
  const view = await leader.read()
  const attachment = view.get('attachment', id)
  const network = view.get('network', networkId)
  if (attachment === undefined || network === undefined) {
    throw new CodedError(
      'conflict',
      `attachment ${id} was removed while it was being created; try again`,
    )
  }
  const { addresses } = attachment
  return { id: attachment.id, addresses, network: overlayNetworkOf(network) }
}
