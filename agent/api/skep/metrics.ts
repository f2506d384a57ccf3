// Serves GET /skep/metrics, the Prometheus metrics of this node. With `scope=cluster`, the leader
// adds the cluster-wide metrics.

import { CodedError } from '../../../core/base/error.ts'
import { sanitizeText } from '../../../core/base/text.ts'
import { formatMetrics, metricsContentType } from '../../base/metrics.ts'
import type { ControlApi } from '../backend.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'

export async function showMetrics({ api, query, response }: ClusterRequestContext): Promise<void> {
  const scope = query.get('scope') ?? 'node'
  if (scope !== 'node' && scope !== 'cluster') {
    const message = `invalid value for scope: ${sanitizeText(scope, 40)}: must be node or cluster`
    throw new CodedError('bad-request', message)
  }
  const text =
    scope === 'node' ? formatMetrics(await api.backend.metrics()) : await scrapeCluster(api.backend)
  response.writeHead(200, {
    'Content-Type': metricsContentType,
    'Content-Length': Buffer.byteLength(text),
  })
  response.end(text)
}

/** Returns the response text for `scope=cluster`. */
export async function scrapeCluster(backend: ControlApi): Promise<string> {
  const { leaderMetrics } = await import('./cluster-metrics.ts')
  return formatMetrics([...(await backend.metrics()), ...(await leaderMetrics(backend))])
}
