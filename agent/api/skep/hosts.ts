// Serves /skep/hosts and /skep/host-ca. Requests may spell a host name in any way that is valid in
// a service label.

import { CodedError } from '../../../core/base/error.ts'
import { record } from '../../../core/base/loose-json.ts'
import { sanitizeText } from '../../../core/base/text.ts'
import { clusterWithRoot } from '../../../core/command/domains/host-root.ts'
import { nextRootGeneration } from '../../../core/object/cluster.ts'
import { parseHostName } from '../../../core/object/domains/host-labels.ts'
import { belongsTo } from '../../../core/object/stack.ts'
import { nodeReportsOf } from '../../../core/status/port-faults.ts'
import { type Host, hostsOf, type RouteOwner } from '../../../core/store/hosts.ts'
import {
  checkFilters,
  matchesExactly,
  matchesPrefix,
  parseFilters,
  type QueryFilters,
  readSwitch,
} from '../../../core/store/query.ts'
import type { View } from '../../../core/store/view.ts'
import { type ClusterRequestContext, stackOf, unscoped } from '../cluster-context.ts'
import { param, readSettings, sendJson, sendWarnings } from '../http/request-context.ts'
import { readView } from '../read-view.ts'
import { formatHost, formatWarnings, type HostJson, hasProblem } from './host-json.ts'

/**
 * Handles GET /skep/hosts. The filters are `name` (a prefix), `service` (a full name or ID) and
 * `problem` (formerly `trouble`).
 */
export async function listHosts(call: ClusterRequestContext): Promise<void> {
  const filters = parseFilters(call.query.get('filters') ?? undefined)
  checkFilters(filters, ['name', 'service', 'problem', 'trouble'])
  const wantsTrouble = readSwitch(filters, 'problem') ?? readSwitch(filters, 'trouble')
  // The certificate of a stack's host name may depend on secrets and wildcards outside the stack.
  const view = await readView({ ...call, api: unscoped(call.api) })
  const stack = stackOf(call)
  const nowMs = call.api.backend.nowMs()
  const isAsked = ({ id, spec }: RouteOwner): boolean =>
    (stack === undefined || belongsTo(spec, stack)) &&
    (matchesExactly(filters, 'service', id) || matchesExactly(filters, 'service', spec.name))
  const reports = nodeReportsOf(view)
  const Hosts = [...hostsOf(view).values()]
    .map((host) => ({ ...host, routes: host.routes.filter(({ service }) => isAsked(service)) }))
    .filter(({ routes }) => routes.length > 0)
    .map((host) => formatHost(view, host, { nowMs, hasChain: false, reports }))
    .filter((host) => matchesName(filters, host))
    .filter((host) => wantsTrouble === undefined || wantsTrouble === hasProblem(host))
  sendJson(call, 200, { Hosts, Warnings: formatWarnings(view, isAsked) })
}

function matchesName(filters: QueryFilters, { Name, DisplayName }: HostJson): boolean {
  const isWhole = [...(filters.get('name') ?? [])].some((text) => parseHostName(text) === Name)
  return isWhole || [Name, DisplayName].some((name) => matchesPrefix(filters, 'name', name))
}

/** Handles GET /skep/hosts/{name}, and includes the certificate chain that the nodes serve. */
export async function inspectHost(call: ClusterRequestContext): Promise<void> {
  const view = await readView(call)
  const nowMs = call.api.backend.nowMs()
  sendJson(
    call,
    200,
    formatHost(view, findHost(view, param(call)), {
      nowMs,
      hasChain: true,
      reports: nodeReportsOf(view),
    }),
  )
}

/**
 * Handles POST /skep/hosts/{name}/retry. Throws `not-found`, `failed-precondition` or
 * `resource-exhausted`.
 */
export async function retryHost(call: ClusterRequestContext): Promise<void> {
  const { backend } = call.api
  const { name } = findHost(await backend.read(), param(call))
  sendWarnings(call, (await backend.submit({ type: 'certificate.retry', name })).warnings)
}

/** Handles POST /skep/hosts/{name}/rekey, and throws like `retryHost`. */
export async function rekeyHost(call: ClusterRequestContext): Promise<void> {
  const { backend } = call.api
  const { name } = findHost(await backend.read(), param(call))
  sendWarnings(call, (await backend.submit({ type: 'certificate.rekey', name })).warnings)
}

/**
 * Finds a Host object by name. A URL path after the name, as in "shop.example/api", is allowed but
 * ignored, because `host ls` shows names in that form.
 */
function findHost(view: View, text: string): Host {
  const host = hostsOf(view).get(parseHostName(text.replace(/\/.*/s, '')) ?? '')
  if (host !== undefined) return host
  throw new CodedError('not-found', `no service uses the host name ${sanitizeText(text, 300)}`)
}

/**
 * Handles GET /skep/host-ca. During a rotation, `Certificate` holds the current root followed by
 * the new root. Throws `not-found` until the cluster has an internal CA.
 */
export async function showHostRoot(call: ClusterRequestContext): Promise<void> {
  sendRoots(call, await readView(call))
}

/**
 * Handles POST /skep/host-ca/rotate, and responds like GET /skep/host-ca. Throws `bad-request`,
 * `not-found`, `failed-precondition` or `conflict`.
 */
export async function rotateHostRoot(call: ClusterRequestContext): Promise<void> {
  const { backend } = call.api
  const { Step: type } = record(await readSettings(call))
  if (type === 'finish' || type === 'abort') {
    await backend.submit({ type: 'root.rotate', step: { type } })
  } else if (type === 'begin' || type === 'replace') {
    const cluster = clusterWithRoot((await backend.read()).cluster())
    const generation = nextRootGeneration(cluster)
    // Each root has its own name, so that users can distinguish the roots on a device.
    const name = `Skep cluster ${cluster.id} root ${generation}`
    const root = { ...(await backend.makeHostRoot(name)), generation }
    await backend.submit({ type: 'root.rotate', step: { type, root } })
  } else {
    const text = 'the body must be {"Step": "begin", "finish", "abort" or "replace"}'
    throw new CodedError('bad-request', text)
  }
  sendRoots(call, await backend.read())
}

function sendRoots(call: ClusterRequestContext, view: View): void {
  const { hostRoot, nextHostRoot, spec } = clusterWithRoot(view.cluster())
  const warning = `Anyone with a manager's disk can impersonate any website to the devices that trust this root. Before you install it on a device, consider "agent swarm update --autolock=true", after which managers need a key at every boot.`
  sendJson(call, 200, {
    Certificate: hostRoot.certificate + (nextHostRoot?.certificate ?? ''),
    ...(!spec.encryption.autoLockManagers && { Warnings: [warning] }),
  })
}
