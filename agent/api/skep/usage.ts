// Serves GET /skep/usage (also served as /skep/figures), the current or historical resource usage
// of nodes, services and tasks. core/usage/usage.ts describes the queries and responses. No leader
// is needed, because the data comes directly from the nodes.

import { CodedError } from '../../../core/base/error.ts'
import { shortId } from '../../../core/status/overview.ts'
import { findService } from '../../../core/store/query.ts'
import type { History, ServiceTrends, UsageSnapshot } from '../../../core/usage/usage.ts'
import { drained } from '../../base/drained.ts'
import type { ClusterUsage } from '../../usage/cluster-usage.ts'
import { type ClusterRequestContext, stackOf } from '../cluster-context.ts'
import { readFlag, sendJson } from '../http/request-context.ts'

/** Throws `bad-request`, `not-found` or `not-in-swarm`. */
export async function showUsage(call: ClusterRequestContext): Promise<void> {
  const { api, query, response, signal } = call
  const [isFollowed, hasAllTasks] = [readFlag(call, 'follow'), readFlag(call, 'tasks')]
  const isVisible = visibleServices(call)
  if (readFlag(call, 'history')) {
    if (isFollowed || hasAllTasks)
      throw badRequest('history=true cannot be combined with follow or tasks')
    const history = await readHistory(call, await api.backend.usage())
    const isShown = isVisible()
    const own = 'Services' in history && {
      Services: history.Services.filter(({ ID }) => isShown(ID)),
    }
    return sendJson(call, 200, withAlias({ ...history, ...own }))
  }
  if (query.has('node'))
    throw badRequest('node= requires history=true; current usage always includes all nodes')
  const source = await api.backend.usage()
  const ids = new Set(query.getAll('service').map((name) => source.serviceId(name)))
  const narrowed = (usage: UsageSnapshot): UsageSnapshot => {
    const isShown = isVisible()
    const tasks = usage.Tasks.filter(({ ServiceID }) => hasAllTasks || ids.has(ServiceID))
    return {
      ...usage,
      Services: usage.Services.filter(({ ID }) => isShown(ID)),
      Tasks: tasks.filter(({ ServiceID }) => isShown(ServiceID)),
    }
  }
  if (!isFollowed) return sendJson(call, 200, withAlias(narrowed(await source.now(signal))))
  response.writeHead(200, { 'Content-Type': 'application/json' })
  response.flushHeaders()
  for await (const usage of source.follow(signal)) {
    if (!response.write(`${JSON.stringify(withAlias(narrowed(usage)))}\n`)) await drained(response)
  }
  response.end()
}

/**
 * Returns a function that lists the services that the client may see now, as a test of their short IDs.
 * Throws if the query names something that the role `deploy` may not see.
 */
function visibleServices(call: ClusterRequestContext): () => (id: string) => boolean {
  const { api, query } = call
  if (stackOf(call) === undefined) return () => () => true
  if (query.has('node'))
    throw new CodedError(
      'forbidden',
      "the role deploy cannot see a node's history: use a key with the role read",
    )
  // The reference is replaced, because the whole cluster could resolve it to another service.
  const ids = query.getAll('service').map((name) => findService(api.backend.stale().view, name).id)
  query.delete('service')
  for (const id of ids) query.append('service', id)
  return () => {
    const own = new Set(
      api.backend
        .stale()
        .view.all('service')
        .map(({ id }) => shortId(id)),
    )
    return (id) => own.has(id)
  }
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
