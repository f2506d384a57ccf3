// Serves GET /skep/nodes/{id}/logs, the recent log of a node's agent as plain text. Every agent
// serves its own log when {id} is `self` or its own node ID. A manager forwards requests for other
// nodes.

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { isOn, param, readTime } from '../http/request-context.ts'
import { readTail } from '../logs.ts'
import { passThrough } from '../proxy/pass-through.ts'
import { readView } from '../read-view.ts'

/** A slow client is disconnected when this much output is buffered for it. */
const unreadBytesMax = 1024 * 1024

/** Requires a full node ID. Throws `bad-request`, `not-found`, `not-a-manager` or `unavailable`. */
export async function nodeLog(call: ClusterRequestContext): Promise<void> {
  const { backend, remote } = call.api
  const id = param(call)
  if (id === 'self' || id === backend.state().nodeId) return ownLog(call)
  const known = backend.stale().view.get('node', id as NodeId)
  const node = known ?? (await readView(call)).get('node', id as NodeId)
  if (node === undefined) throw new CodedError('not-found', `node ${id} not found`)
  return passThrough(remote.agentOf(node.id), call.request, call.response)
}

async function ownLog(call: ClusterRequestContext): Promise<void> {
  const { response, signal } = call
  const { recentLog } = call.api.backend
  const sinceMs = readTime(call, 'since')
  const tail = readTail(call.query.get('tail') ?? '')
  const lines = recentLog.read({
    ...defined({ sinceMs, tail }),
  })
  response.writeHead(200, { 'Content-Type': 'text/plain; charset=utf-8' })
  response.flushHeaders()
  response.write(lines.join(''))
  if (isOn(call, 'follow')) {
    const gone = Promise.withResolvers<void>()
    const stop = recentLog.follow((text) => {
      response.write(text)
      if (response.writableLength > unreadBytesMax) response.destroy()
    })
    if (signal.aborted) gone.resolve()
    signal.addEventListener('abort', () => gone.resolve(), { once: true })
    await gone.promise
    stop()
  }
  response.end()
}
