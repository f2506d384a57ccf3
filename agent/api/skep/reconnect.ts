// Implements the route that tells this node where its managers are.

import { parseReconnect } from '../../../core/spec/cluster-json.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { readJson, sendJson } from '../http/request-context.ts'

/**
 * POST /skep/reconnect contacts the given addresses or join tokens. It responds with what it found at
 * each address, and with whether the node is now connected.
 */
export async function reconnectNode(call: ClusterRequestContext): Promise<void> {
  const request = parseReconnect(await readJson(call))
  const { results, isConnected, isLocked } = await call.api.backend.reconnect(request)
  sendJson(call, 200, {
    Results: results.map(({ type, address, detail }) => ({
      Address: address,
      Result: type,
      Detail: detail,
    })),
    Connected: isConnected,
    Locked: isLocked,
  })
}
