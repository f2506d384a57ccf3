// Serves GET /skep/services/{id}/access-log, the merged access logs of all nodes, as one JSON object
// per line. The query parameters `follow`, `since`, `until` and `tail` work as for container logs.

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import { asId, type NodeId, type TaskId } from '../../../core/base/id.ts'
import { supports } from '../../../core/object/agent-capability.ts'
import type { Service } from '../../../core/object/service.ts'
import { changeAdvice } from '../../../core/spec/service-advice.ts'
import { type MissedNode, summarizeMissed } from '../../../core/status/wording.ts'
import { routesOfService } from '../../../core/store/hosts.ts'
import { findService } from '../../../core/store/query.ts'
import type { View } from '../../../core/store/view.ts'
import { drained } from '../../base/drained.ts'
import type { LogOptions } from '../../containers/executor.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { isOn, param, readTime } from '../http/request-context.ts'
import { readTail } from '../logs.ts'
import { collectMissedLogs } from '../missed-logs.ts'
import { readView } from '../read-view.ts'

/** A `tail` that selects all lines. Existing lines are sorted by time only if there is a `tail`. */
const allLines = 999_999_999

/** Throws `bad-request`, `not-found`, `not-a-manager` or `unavailable`. */
export async function accessLog(call: ClusterRequestContext): Promise<void> {
  const { response } = call
  const { backend } = call.api
  const options = readOptions(call)
  const view = await readView(call)
  const service = findService(view, param(call))
  checkLogged(view, service)
  const nameOf = (id: NodeId): string => view.get('node', id)?.description?.hostname ?? id
  const warn = ({ name, reason }: MissedNode): void => {
    const Warning = `The requests that node ${name} served may be missing: ${reason}.`
    response.write(`${JSON.stringify({ Warning })}\n`)
  }
  const missed = collectMissedLogs((nodes) => {
    const named = nodes.map(({ nodeId, reason }) => ({ name: nameOf(nodeId), reason }))
    for (const each of summarizeMissed(named)) warn(each)
  })
  const removed = new AbortController()
  const signal = AbortSignal.any([call.signal, removed.signal])
  // The log transport identifies an access log by the ID of its service (net/wire/log-messages.ts).
  const log = backend.logs([asId<TaskId>(service.id)], options, {
    signal,
    onMissed: missed.add,
  })
  response.writeHead(200, { 'Content-Type': 'application/x-ndjson' })
  response.flushHeaders()
  for (const node of view.all('node')) {
    if (supports(node, 'domains') && !supports(node, 'access-logs'))
      warn({
        name: nameOf(node.id),
        reason: 'its agent is too old to keep an access log, so upgrade the agent',
      })
  }
  const unwatch = backend.watch(() => {
    if (backend.stale().view.get('service', service.id) === undefined) removed.abort()
  })
  try {
    for await (const entries of log) {
      if (signal.aborted) break
      const lines = entries.map(({ time, nodeId, data }) => {
        const Line = Buffer.from(data).toString('latin1')
        return `${JSON.stringify({ Time: time, NodeID: nodeId, Node: nameOf(nodeId), Line })}\n`
      })
      if (lines.length > 0 && !response.write(lines.join(''))) await drained(response)
    }
  } finally {
    unwatch()
    missed.close()
  }
  response.end()
}

function readOptions(call: ClusterRequestContext): LogOptions {
  const follow = isOn(call, 'follow')
  const tail = readTail(call.query.get('tail') ?? '') ?? (follow ? allLines : undefined)
  const [sinceMs, untilMs] = [readTime(call, 'since'), readTime(call, 'until')]
  return { stdout: false, stderr: false, follow, ...defined({ sinceMs, untilMs, tail }) }
}

function checkLogged(view: View, service: Service): void {
  const { name } = service.spec
  const routes = routesOfService(view, service)
  if (routes.some(({ isLogged }) => isLogged === true)) return
  const labels = [...(routes.length === 0 ? ['skep.host=DOMAIN'] : []), 'skep.host.log=true']
  const advice = changeAdvice(service.spec, {
    flags: labels.map((label) => `--label-add ${label}`).join(' '),
    edit: `add ${labels.join(' and ')} to "labels"`,
  })
  throw new CodedError('bad-request', `service ${name} has no access log: to enable it, ${advice}`)
}
