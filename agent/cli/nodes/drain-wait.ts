// Implements `node update --availability drain --wait`. An operator may switch the machine off
// afterwards, so the command also waits for the volumes that are leaving the node.

import { hasCode } from '../../../core/base/error.ts'
import { record } from '../../../core/base/loose-json.ts'
import type { NodeJson, VolumeJson } from '../api-json.ts'
import type { CommandContext } from '../command.ts'
import { waitUntilStopped } from '../tasks/stop-wait.ts'

export async function waitUntilDrained(context: CommandContext, nodeId: string): Promise<void> {
  const readMoves = async (signal: AbortSignal): Promise<readonly string[]> => {
    const request = { query: { node: nodeId }, signal }
    let answer: { readonly Volumes?: readonly VolumeJson[] } | undefined
    try {
      answer = await context.api.get('/skep/volumes', request)
    } catch (error) {
      // Docker and an older agent move no volumes.
      if (hasCode(error, 'not-found', 'not-supported')) return []
      if (!hasCode(error, 'unavailable')) throw error
      // A node that is down cannot send its volumes. Any other node may still be doing so.
      const node = await context.api.get<NodeJson>(`/nodes/${nodeId}`, { signal })
      return node.Status?.State === 'down' ? [] : ["the list of the node's volumes"]
    }
    return (answer?.Volumes ?? [])
      .filter(({ Role, Group }) => Role === 'primary' && record(Group)['Move'])
      .map(({ Name }) => `the move of volume ${Name}`)
  }
  await waitUntilStopped(context, {
    filters: { node: [nodeId] },
    readOthers: readMoves,
    isQuiet: false,
    continuing: 'The node continues to drain in the background.',
  })
}
