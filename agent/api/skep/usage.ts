// Serves GET /skep/usage (also served as /skep/figures), the current or historical resource usage
// of nodes, services and tasks. core/usage/usage.ts describes the queries and responses. No leader
// is needed, because the data comes directly from the nodes.

import { CodedError } from '../../../core/base/error.ts'
import type { History, ServiceTrends, UsageSnapshot } from '../../../core/usage/usage.ts'
import { drained } from '../../base/drained.ts'
import type { ClusterUsage } from '../../usage/cluster-usage.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { readFlag, sendJson } from '../http/request-context.ts'

/** Throws `bad-request`, `not-found` or `not-in-swarm`. */
export async function showUsage(call: ClusterRequestContext): Promise<void> {
  const { api, query, response, signal } = call
  const [isFollowed, hasAllTasks] = [readFlag(call, 'follow'), readFlag(call, 'tasks')]
  if (readFlag(call, 'history')) {
    if (isFollowed || hasAllTasks)
      throw badRequest('history=true cannot be combined with follow or tasks')
    return sendJson(call, 200, withAlias(await readHistory(call, await api.backend.usage())))
  }
  if (query.has('node'))
    throw badRequest('node= requires history=true; current usage always includes all nodes')
  const source = await api.backend.usage()
  const ids = new Set(query.getAll('service').map((name) => source.serviceId(name)))
  const narrowed = (usage: UsageSnapshot): UsageSnapshot =>
    hasAllTasks
      ? usage
      : { ...usage, Tasks: usage.Tasks.filter(({ ServiceID }) => ids.has(ServiceID)) }
  if (!isFollowed) return sendJson(call, 200, withAlias(narrowed(await source.now(signal))))
  response.writeHead(200, { 'Content-Type': 'application/json' })
  response.flushHeaders()
  for await (const usage of source.follow(signal)) {
    if (!response.write(`${JSON.stringify(withAlias(narrowed(usage)))}\n`)) await drained(response)
  }
  response.end()
}

/**
 * Adds the field `UnavailableNodes` to the response. It is the preferred name of the field
 * `Missed`, and has the same value.
 */
function withAlias(body: Pick<UsageSnapshot, 'Missed'>): object {
  return { ...body, UnavailableNodes: body.Missed }
}

function readHistory(
  { query, signal }: ClusterRequestContext,
  source: ClusterUsage,
): Promise<History | ServiceTrends> {
  const count = query.getAll('service').length + query.getAll('node').length
  if (count > 1)
    throw badRequest(`history=true accepts only one service or node, but ${count} were given`)
  const [service, node] = [query.get('service'), query.get('node')]
  if (service !== null) return source.serviceHistory(service, signal)
  return node === null ? source.trends(signal) : source.nodeHistory(node, signal)
}

function badRequest(text: string): CodedError {
  return new CodedError('bad-request', text)
}
