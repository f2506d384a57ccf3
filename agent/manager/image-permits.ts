// Image permits: a node gets an image from others if it has a task that needs it. An image of a private
// registry may hold what is nobody else's business, and any member can ask for any name. Which tasks a
// node has the managers know.
//
//   worker --image?--> worker --may it?--> manager
//   worker --image?--> manager, which knows; also where it only carries the stream
//
// A manager of an older version does not know the question: then the image is given, as it would.

import { hasCode } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import { isEnded, isWanted, type Task } from '../../core/object/task.ts'
import { type ImageReference, parseImage } from '../../core/spec/image.ts'
import type { View } from '../../core/store/view.ts'
import { field, flag, id, struct, text } from '../../net/wire/check.ts'
import { askManagers, type ManagerAsk } from '../peers/ask-managers.ts'
import type { ImagePermits } from '../peers/node-images.ts'
import type { LeaderClient } from './leader-client.ts'

const kind = 'image.permit'
const nameTextMax = 512
/** Whoever asks for an image gives up after 4 s, and asks another node. */
const askMsMax = 2_000

const readRequest = struct(kind, { nodeId: id<NodeId>, image: text(nameTextMax) })
const readIsGiven = field('permit', 'isGiven', flag)

export function createImagePermits(
  options: Omit<ManagerAsk, 'timeoutMs'> & {
    /** Of this node while it is a manager. */
    readonly leaderClient: () => Pick<LeaderClient, 'read' | 'stale'> | undefined
  },
): ImagePermits {
  const mayHave = async (nodeId: NodeId, image: string): Promise<boolean> => {
    const asked = parseImage(image)
    if (asked === undefined) return false
    const leaderClient = options.leaderClient()
    try {
      if (leaderClient !== undefined) {
        return (
          needsImage(leaderClient.stale().view, nodeId, asked) ||
          needsImage(await leaderClient.read(), nodeId, asked)
        )
      }
      const ask = { ...options, timeoutMs: askMsMax }
      return readIsGiven(await askManagers(ask, kind, { nodeId, image }))
    } catch (error) {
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

/** True if a task that the node is to run, or runs, is made of the image. */
function needsImage(view: View, nodeId: NodeId, asked: ImageReference): boolean {
  return view
    .tasksOfNode(nodeId)
    .some((task) => (isWanted(task) || !isEnded(task.status.state)) && isMadeOf(task, asked))
}

function isMadeOf({ spec, imageId }: Task, asked: ImageReference): boolean {
  const image = parseImage(spec.container.image)
  if (image?.domain !== asked.domain || image.path !== asked.path) return false
  const { tag = 'latest', digest } = asked
  // By the id that the name stood for where the service was made, too.
  if (digest !== undefined) return digest === image.digest || digest === imageId
  return tag === (image.tag ?? 'latest')
}
