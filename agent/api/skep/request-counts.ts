// Serves GET /skep/services/{id}/requests, the numbers of HTTP responses that all nodes have sent for
// a service's domains. The numbers come from each node's metrics, which older agents also have.

import { CodedError } from '../../../core/base/error.ts'
import { type Node, nodeName } from '../../../core/object/node.ts'
import { findService } from '../../../core/store/query.ts'
import { createSemaphore } from '../../../net/base/semaphore.ts'
import { formatMetrics } from '../../base/metrics.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { param, sendJson } from '../http/request-context.ts'
import { readView } from '../read-view.ts'
import { answerMsMax } from './placement.ts'

/** The maximum number of nodes that are queried concurrently. */
const asksMax = 32
const samplePattern = /^skep_host_requests_total\{(.*)\} (\d+)$/gm

export async function countRequests(call: ClusterRequestContext): Promise<void> {
  const view = await readView(call)
  const { name } = findService(view, param(call)).spec
  const Responses: Record<string, number> = { '1xx': 0, '2xx': 0, '3xx': 0, '4xx': 0, '5xx': 0 }
  const UnavailableNodes: string[] = []
  const turns = createSemaphore(asksMax)
  const count = async (node: Node): Promise<void> => {
    const text = await metricsOf(call, node)
    if (text === undefined) UnavailableNodes.push(nodeName(node))
    for (const [, labels = '', value] of text?.matchAll(samplePattern) ?? []) {
      const code = /\bcode="([1-5]xx)"/.exec(labels)?.[1]
      if (code !== undefined && labels.includes(`service="${name}"`))
        Responses[code] = (Responses[code] ?? 0) + Number(value)
    }
  }
  await Promise.all(view.all('node').map((node) => turns.run(() => count(node), call.signal)))
  sendJson(call, 200, { Responses, UnavailableNodes: UnavailableNodes.sort() })
}

async function metricsOf(
  { api: { backend, remote }, signal }: ClusterRequestContext,
  { id, status }: Node,
): Promise<string | undefined> {
  if (id === backend.state().nodeId) return formatMetrics(await backend.metrics())
  if (status.state === 'down') return undefined
  try {
    const request = { path: '/skep/metrics', timeoutMs: answerMsMax }
    const answer = await remote.agentOf(id).json({ signal }, request)
    return answer.status === 200 ? answer.body : undefined
  } catch (error) {
    if (error instanceof CodedError) return undefined
    throw error
  }
}
