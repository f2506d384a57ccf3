// Decides whether a node may copy an image from other nodes. A node may do so only if one of its
// tasks needs the image, or a task whose data is copied to it. Without this rule, any member could
// request any image by name, including confidential images from private registries. Only managers
// know which tasks a node has, so workers ask a manager.
//
//   worker --image request--> worker --permit request--> manager
//   worker --image request--> manager (decides itself, even if it only relays the stream)
//
// A manager of an older version does not support the permit request. The image is then served
// without a check, as it was in that older version.

import { hasCode } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import { type ImageReference, parseImage } from '../../core/spec/image.ts'
import type { View } from '../../core/store/view.ts'
import { field, flag, id, struct, text } from '../../net/wire/check.ts'
import { askManagers, type ManagerRequestOptions } from '../peers/ask-managers.ts'
import type { ImagePermits } from '../peers/node-images.ts'
import type { LeaderClient } from './leader-client.ts'

const kind = 'image.permit'
const nameTextMax = 512
/**
 * The timeout for asking a manager whether a node is allowed to copy an image. It must be shorter
 * than 4 s, because after 4 s the node that wants the image gives up and tries another node.
 */
const askMsMax = 2_000

const readRequest = struct(kind, { nodeId: id<NodeId>, image: text(nameTextMax) })
const readIsGiven = field('permit', 'isGiven', flag)

export function createImagePermits(
  options: Omit<ManagerRequestOptions, 'timeoutMs'> & {
    /** Returns this node's leader client, or undefined if this node is not a manager. */
    readonly leaderClient: () => Pick<LeaderClient, 'read' | 'stale'> | undefined
    /** Returns the pinned indexes that list the image as the 32-bit platform of a task on the node. */
    readonly indexesOf?: (
      view: View,
      nodeId: NodeId,
      image: ImageReference,
    ) => Promise<readonly ImageReference[]>
  },
): ImagePermits {
  const mayHave = async (nodeId: NodeId, image: string): Promise<boolean> => {
    const asked = parseImage(image)
    if (asked === undefined) return false
    const leaderClient = options.leaderClient()
    try {
      if (leaderClient !== undefined) {
        const { needsImage } = await import('./image-needs.ts')
        const isNeeded = async (view: View): Promise<boolean> => {
          if (needsImage(view, nodeId, asked)) return true
          const indexes = (await options.indexesOf?.(view, nodeId, asked)) ?? []
          return indexes.some((index) => needsImage(view, nodeId, index))
        }
        return (
          (await isNeeded(leaderClient.stale().view)) || (await isNeeded(await leaderClient.read()))
        )
      }
      const ask = { ...options, timeoutMs: askMsMax }
      return readIsGiven(await askManagers(ask, kind, { nodeId, image }))
    } catch (error) {
      // A refusal would fail the task, although this manager may only be waiting for an election.
      if (leaderClient !== undefined) throw error
      if (hasCode(error, 'unimplemented')) return true
      if (hasCode(error, 'unavailable', 'timeout', 'no-leader', 'locked')) return false
      throw error
    }
  }
  return {
    mayHave,
    managerHandlers: {
      requests: {
        [kind]: {
          from: ['manager', 'worker'],
          handle: async (_peer, body) => {
            const { nodeId, image } = readRequest(body)
            return { isGiven: await mayHave(nodeId, image) }
          },
        },
      },
    },
  }
}
