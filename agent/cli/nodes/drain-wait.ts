// Implements `node update --availability drain --wait`. An operator may switch the machine off
// afterwards, so the command also waits for the volumes that are leaving the node.

import { hasCode } from '../../../core/base/error.ts'
import { record } from '../../../core/base/loose-json.ts'
import type { VolumeJson } from '../api-json.ts'
import type { CommandContext } from '../command.ts'
import { waitUntilStopped } from '../tasks/stop-wait.ts'

export async function waitUntilDrained(context: CommandContext, nodeId: string): Promise<void> {
  const readMoves = async (signal: AbortSignal): Promise<readonly string[]> => {
    const request = { query: { node: nodeId }, signal }
    const answer = await context.api
      .get<{ readonly Volumes?: readonly VolumeJson[] }>('/skep/volumes', request)
      .catch((error: unknown) => {
        // Docker, an older agent and a node that is down move no volumes.
        if (hasCode(error, 'not-found', 'not-supported', 'unavailable')) return undefined
        throw error
      })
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
