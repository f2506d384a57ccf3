// Serves GET /skep/stacks/{name}/nodes, which says how each node of a stack is doing.

import { CodedError } from '../../../core/base/error.ts'
import { formatFleet } from '../../../core/status/fleet-json.ts'
import { servicesOfStack } from '../../../core/store/stack-history.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { stackParam } from '../cluster-context.ts'
import { sendJson } from '../http/request-context.ts'
import { readView } from '../read-view.ts'

export async function listStackNodes(call: ClusterRequestContext): Promise<void> {
  const stack = stackParam(call)
  const view = await readView(call)
  if (servicesOfStack(view, stack).length === 0)
    throw new CodedError('not-found', `nothing found in stack: ${stack}`)
  sendJson(call, 200, formatFleet(view, stack, call.api.backend.leaderTime().nowMs))
}
