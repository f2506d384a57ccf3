// Serves POST /skep/nodes/{id}/host, the route of `agent node exec`. With ?address=HOST:PORT, it is the route of
// `agent port-forward` to a node's LAN. Without an upgrade, the request only checks the client's rights and the node's name.
//
// The route reads this manager's own copy of the state, so that it works without a quorum.

import type { IncomingMessage } from 'node:http'
import { type HostPort, parseNodeAddress } from '../../../core/base/address.ts'
import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import { sanitizeText } from '../../../core/base/text.ts'
import { minuteMs } from '../../../core/base/time.ts'
import { type Node, nodeName } from '../../../core/object/node.ts'
import { findNode } from '../../../core/store/query.ts'
import { formatHostPort } from '../../base/addresses.ts'
import { auditRequest } from '../access/job-audit.ts'
import type { ApiContext, ClusterRequestContext, UpgradeRequest } from '../cluster-context.ts'
import { param, sendJson } from '../http/request-context.ts'
import { pathOf } from '../http/version.ts'
import { acceptUpgrade, upgradedHeaders } from '../proxy/pass-through.ts'

/** A browser opens many connections to one device, and these share an audit record for this long. */
const sameVisitMs = 10 * minuteMs
const recentVisits = new Set<string>()

/** Responds with the node's ID, name and state. */
export async function checkHost(call: ClusterRequestContext): Promise<void> {
  const { node } = readRequest(call.api, param(call), call.request)
  sendJson(call, 200, { ID: node.id, Name: nodeName(node), State: node.status.state })
}

/** Joins the client to the node. Throws only before anything was written to the client. */
export async function enterHost(
  api: ApiContext,
  { id, request, client }: UpgradeRequest,
): Promise<void> {
  const { node, address } = readRequest(api, id, request)
  const visit = { nodeId: node.id, ...defined({ address: address && formatHostPort(address) }) }
  const key = JSON.stringify([api.access?.author, visit])
  if (!recentVisits.has(key)) {
    if (address !== undefined) recentVisits.add(key)
    setTimeout(() => recentVisits.delete(key), sameVisitMs).unref()
    api.log('info', 'host.requested', { ...api.access?.author, ...visit })
    await auditRequest(api, { type: 'host.accessed', ...visit })
  }
  const left = new AbortController()
  client.socket.once('close', () => left.abort())
  const socket = await api.backend
    .openHost(node.id, { ...defined({ address }), signal: left.signal })
    .catch((error: unknown) => {
      if (!(error instanceof CodedError)) throw error
      const why = error.message.replace(`node ${node.id} `, 'it ')
      throw new CodedError(error.code, `node ${nodeName(node)}: ${why}`)
    })
  await acceptUpgrade({ request, client, headers: upgradedHeaders }, { socket })
}

function readRequest(
  { backend, access }: ApiContext,
  id: string,
  { url = '' }: IncomingMessage,
): { readonly node: Node; readonly address: HostPort | undefined } {
  if (access?.author.type === 'key' && access.author.isWebSession)
    throw new CodedError('forbidden', 'a session of the web UI has no access to the hosts of nodes')
  const { view } = backend.stale()
  const node = findNode(view, id === 'self' ? (backend.state().nodeId ?? id) : id)
  const given = new URLSearchParams(url.slice(pathOf(url).length)).get('address')
  const address = given === null ? undefined : parseNodeAddress(given)
  if (given === null || address !== undefined) return { node, address }
  const text = `invalid address "${sanitizeText(given, 80)}": use HOST:PORT, such as 192.168.1.50:80`
  throw new CodedError('bad-request', text)
}
