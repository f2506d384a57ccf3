// Serves GET /skep/overview, a summary of the cluster as JSON lines (see core/status/overview.ts).

import { OverviewTracker } from '../../../core/status/overview-tracker.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { readFlag, sendJson } from '../http/request-context.ts'
import { staleHeader } from '../read-view.ts'
import { followOverview } from './overview-feed.ts'
import { createClientSource } from './overview-source.ts'

/**
 * `follow=true` streams changes, and `services=false` omits services and tasks. Throws `bad-request`
 * or `resource-exhausted`.
 */
export async function showOverview(call: ClusterRequestContext): Promise<void> {
  const hasServices = !call.query.has('services') || readFlag(call, 'services')
  if (readFlag(call, 'follow')) return followOverview(call, { hasServices })
  const viewSource = createClientSource(call)
  await viewSource.catchUp()
  const input = await viewSource.examined()
  if (input.leaderlessSinceMs !== undefined) {
    call.response.setHeader(staleHeader, input.nowMs - input.leaderlessSinceMs)
  }
  const tracker = new OverviewTracker({ hasServices })
  tracker.look(input, 0)
  sendJson(call, 200, tracker.whole())
}
