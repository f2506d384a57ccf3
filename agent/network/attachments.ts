// Attachments: how a node gets an address for a standalone container on a network of the cluster. The
// node asks any manager, that one the leader; the answer has all that is needed to join. Asking
// again for the same container gives the same address, so that a lost answer does no harm.
//
//   node --network.attach--> manager --command--> leader
//        <-- id, addresses, facts of the network --'

import { hostMac } from '../../core/base/address.ts'
import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import { type AttachmentId, asId, type NetworkId, type NodeId } from '../../core/base/id.ts'
import type { Command, CommandAnswer } from '../../core/command/command.ts'
import type { OverlayNetwork } from '../../core/dispatch/overlay.ts'
import { overlayNetworkOf } from '../../core/dispatch/overlay-objects.ts'
import { findNetworkId } from '../../core/store/query.ts'
import type { View } from '../../core/store/view.ts'
import type { PeerHandlers, RequestHandler } from '../../net/cluster/connection.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import { readFields, readList, readOptional, readShown, readText } from '../../net/wire/check.ts'
import { createLimit } from '../base/allowance.ts'
import type { Clock } from '../base/clock.ts'
import { askManagers } from '../peers/ask-managers.ts'

export interface AttachRequest {
  /** Id or name of the network. */
  readonly network: string
  /** The engine's id; before there is a container any text that stays the same. */
  readonly containerId: string
  /** Name of the container, as others look it up; '' if it has none yet. */
  readonly name: string
  readonly aliases: readonly string[]
  /** Addresses that the user asks for, without prefix length. */
  readonly wanted: readonly string[]
}

export interface Attached {
  readonly id: AttachmentId
  /** CIDR, IPv4 first. */
  readonly addresses: readonly string[]
  readonly network: OverlayNetwork
}

/** What has become of the container. */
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
  /** This node's own client of the leader, while it is a manager. */
  readonly leaderClient: () => Leader | undefined
  readonly clock: Pick<Clock, 'steadyMs'>
}

export interface Attachments {
  /**
   * Throws not-found, permission-denied (not attachable), resource-exhausted, conflict (address in
   * use), no-leader, unavailable.
   */
  readonly attach: (request: AttachRequest) => Promise<Attached>
  readonly update: (change: AttachmentChange) => Promise<void>
  /** Gives the addresses back; one that is not known any more is no error. */
  readonly detach: (id: AttachmentId) => Promise<void>
  /** What a manager answers nodes. */
  readonly managerHandlers: Pick<PeerHandlers, 'requests'>
}

const timeoutMs = 10_000
/** Of one node: each is an entry in the log. */
const changesOfNode = { what: 'changes containers on networks', most: 500, perMinute: 1_200 }
const textMax = 256
const listMax = 64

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
          const id = asId<AttachmentId>(readText(readFields(body, 'network.detach'), 'id', 25))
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
  if (leader === undefined) throw new CodedError('unavailable', 'this node is no manager any more')
  return leader
}

/** As a manager, for itself or for another node. */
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
    throw new CodedError('conflict', `attachment ${id} was removed meanwhile: try again`)
  }
  const { addresses } = attachment
  return { id: attachment.id, addresses, network: overlayNetworkOf(network) }
}

function readRequest(value: unknown): AttachRequest {
  const fields = readFields(value, 'network.attach')
  const item = (each: unknown): string => readShown({ each }, 'each', textMax)
  return {
    network: readText(fields, 'network', textMax),
    containerId: readShown(fields, 'containerId', textMax),
    name: readShown(fields, 'name', textMax),
    aliases: readList(fields, 'aliases', { max: listMax, item }),
    wanted: readList(fields, 'wanted', { max: 2, item }),
  }
}

function readChange(value: unknown): AttachmentChange {
  const fields = readFields(value, 'network.attachment')
  const optional = (name: string): string | undefined =>
    readOptional(fields, name, () => readShown(fields, name, textMax))
  const [containerId, name] = [optional('containerId'), optional('name')]
  const mac = hostMac(optional('mac') ?? '')
  return {
    id: asId(readText(fields, 'id', 25)),
    ...defined({ containerId, name, mac }),
  }
}

/** A manager has made it: the outer form only. */
function readAttached(value: unknown): Attached {
  const fields = readFields(value, 'attached')
  readFields(fields['network'], 'network')
  return {
    id: asId(readText(fields, 'id', 25)),
    addresses: readList(fields, 'addresses', {
      max: 4,
      item: (each) => readText({ each }, 'each', 64),
    }),
    network: fields['network'] as OverlayNetwork,
  }
}
