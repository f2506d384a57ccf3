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
  const services = namedServices(call)
  if (readFlag(call, 'history')) {
    if (isFollowed || hasAllTasks)
      throw badRequest('history=true cannot be combined with follow or tasks')
    const history = await readHistory(call, await api.backend.usage(), services)
    const ownIds = ownServiceIds(call)
    const own = 'Services' in history && {
      Services: history.Services.filter(({ ID }) => ownIds?.has(ID) ?? true),
    }
    return sendJson(call, 200, withAlias({ ...history, ...own }))
  }
  if (query.has('node'))
    throw badRequest('node= requires history=true; current usage always includes all nodes')
  const source = await api.backend.usage()
  const ids = new Set(services.map((name) => source.serviceId(name)))
  const narrowed = (all: UsageSnapshot): UsageSnapshot => {
    const usage = withinStack(call, all)
    return {
      ...usage,
      Tasks: usage.Tasks.filter(({ ServiceID }) => hasAllTasks || ids.has(ServiceID)),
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
 * Returns the services that the query names. For the role `deploy`, these are IDs from its own stack,
 * because the whole cluster could resolve a reference to another service.
 */
function namedServices(call: ClusterRequestContext): readonly string[] {
  const { api, query } = call
  const references = query.getAll('service')
  if (stackOf(call) === undefined) return references
  if (query.has('node'))
    throw new CodedError(
      'forbidden',
      "the role deploy cannot see a node's history: use a key with the role read",
    )
  return references.map((name) => findService(api.backend.stale().view, name).id)
}

/** Returns the short IDs of the stack's services if the client has the role `deploy`. */
function ownServiceIds(call: ClusterRequestContext): ReadonlySet<string> | undefined {
  if (stackOf(call) === undefined) return undefined
  const services = call.api.backend.stale().view.all('service')
  return new Set(services.map(({ id }) => shortId(id)))
}

function withinStack(call: ClusterRequestContext, usage: UsageSnapshot): UsageSnapshot {
  const own = ownServiceIds(call)
  if (own === undefined) return usage
  const Tasks = usage.Tasks.filter(({ ServiceID }) => own.has(ServiceID))
  const byNode = Map.groupBy(Tasks, ({ NodeID }) => NodeID)
  return {
    ...usage,
    Nodes: usage.Nodes.map((node) => ({ ...node, Tasks: byNode.get(node.ID)?.length ?? 0 })),
    Services: usage.Services.filter(({ ID }) => own.has(ID)),
    Tasks,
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
  services: readonly string[],
): Promise<History | ServiceTrends> {
  const count = services.length + query.getAll('node').length
  if (count > 1)
    throw badRequest(`history=true accepts only one service or node, but ${count} were given`)
  const [service, node] = [services[0], query.get('node')]
  if (service !== undefined) return source.serviceHistory(service, signal)
  return node === null ? source.trends(signal) : source.nodeHistory(node, signal)
}

function badRequest(text: string): CodedError {
  return new CodedError('bad-request', text)
}
