// Implements the /nodes routes.

import { defined } from '../../core/base/defined.ts'
import { CodedError, hasCode } from '../../core/base/error.ts'
import { list, record, text } from '../../core/base/loose-json.ts'
import * as schema from '../../core/base/schema.ts'
import { sanitizeText } from '../../core/base/text.ts'
import type { Command, CommandAnswer } from '../../core/command/command.ts'
import { isUndecided } from '../../core/dispatch/lost-history.ts'
import { describeHeldCredentials } from '../../core/machine/held-credentials.ts'
import type { Labels } from '../../core/object/meta.ts'
import { hasLeft, type Node } from '../../core/object/node.ts'
import { formatNode, parseNodeSpec } from '../../core/spec/node-json.ts'
import { demotionWarnings, promotionWarnings } from '../../core/status/promotion-warnings.ts'
import { drainNotices } from '../../core/status/volume/drain-notices.ts'
import { departureWarnings } from '../../core/status/volume/sole-data.ts'
import { findNode, nodesOf, parseFilters } from '../../core/store/query.ts'
import type { View } from '../../core/store/view.ts'
import { type ClusterRequestContext, stackOf } from './cluster-context.ts'
import {
  isOn,
  param,
  readJson,
  readObjectVersion,
  sendJson,
  sendWarnings,
} from './http/request-context.ts'
import { readView } from './read-view.ts'
import { nodeTls } from './tls.ts'

/**
 * The maximum number of attempts to demote a manager while another, newly promoted manager is still
 * receiving the Raft log. The attempts take 15 seconds in total.
 */
const countedTries = 150
const countedPollMs = 100

/** GET /nodes. */
export async function listNodes(call: ClusterRequestContext): Promise<void> {
  const filters = parseFilters(call.query.get('filters') ?? undefined)
  const view = await readView(call)
  sendJson(
    call,
    200,
    nodesOf(view, filters).map((node) => format(call, view, node)),
  )
}

/** GET /nodes/{id}. */
export async function inspectNode(call: ClusterRequestContext): Promise<void> {
  const view = await readView(call)
  sendJson(call, 200, format(call, view, findNode(view, param(call))))
}

function format(call: ClusterRequestContext, view: View, node: Node): unknown {
  const { backend } = call.api
  const manager = backend.managerStatus(node.id)
  const cluster = view.cluster()
  const document = formatNode(node, {
    ...defined({ manager }),
    ...(cluster === undefined ? {} : { tls: nodeTls(backend, cluster, node) }),
  })
  // The response has the same value in two fields. UnavailablePorts is the current name. DeafPorts
  // is the former name, which clients from earlier releases still read.
  const fields = record(document)
  const ports =
    fields['DeafPorts'] === undefined
      ? undefined
      : list(fields['DeafPorts']).filter(
          (port) =>
            stackOf(call) === undefined ||
            view.named('service', text(record(port)['Service'])) !== undefined,
        )
  return { ...fields, ...defined({ DeafPorts: ports, UnavailablePorts: ports }) }
}

const readmissionJson = schema.object<{ readonly labels: Labels }>({
  labels: schema.always('Labels', schema.labels, {}),
})

/** POST /skep/nodes/{id}/readmit takes back a node that is trying to connect to this manager. */
export async function readmitNode(call: ClusterRequestContext): Promise<void> {
  const { backend } = call.api
  const { labels } = schema.parseAs(readmissionJson, await readJson(call))
  const [view, given] = [await backend.read(), param(call)]
  if (view.get('node', given) !== undefined)
    throw new CodedError('conflict', `node ${given} is already a member of the cluster`)
  const certificate = backend.untrustedNodes().find(({ id }) => id === given)
    ?.applicant?.certificate
  if (certificate === undefined || !isUndecided(view, certificate)) {
    const text = `no node with the ID ${sanitizeText(given, 80)} is waiting for its re-admission at this manager: use the full ID from "agent status", which lists such a node within a minute of its coming online`
    throw new CodedError('not-found', text)
  }
  const { nodeId: id, key, rotation = 0 } = certificate
  const { warnings } = await backend.submit({ type: 'node.readmit', id, key, rotation, labels })
  sendWarnings(call, warnings)
}

/** POST /nodes/{id}/update?version=N. */
export async function updateNode(call: ClusterRequestContext): Promise<void> {
  const { backend } = call.api
  const body = await readJson(call)
  const version = readObjectVersion(call, 'node')
  const view = await backend.read()
  const spec = parseNodeSpec(body)
  const node = findNode(view, param(call))
  const { id } = node
  const isDrain = spec.availability === 'drain' && node.spec.availability !== 'drain'
  const notices = isDrain ? drainNotices(view, node) : []
  const obstacles = spec.role === node.spec.role ? [] : roleWarnings(call, view, node)
  const answer = await submitNodeUpdate(call, { type: 'node.update', id, version, spec })
  const warnings = [...obstacles, ...answer.warnings]
  for (const warning of warnings) call.api.log('warn', 'node.warning', { node: id, warning })
  sendWarnings(call, [...warnings, ...notices])
}

function roleWarnings(
  { api: { backend } }: ClusterRequestContext,
  view: View,
  node: Node,
): readonly string[] {
  return node.spec.role === 'worker'
    ? promotionWarnings(view, node, backend.peerHost(node.id))
    : demotionWarnings(view, node, (id) => backend.peerHost(id))
}

/**
 * Submits a node update, and retries a demotion while another manager is still catching up. A newly
 * promoted manager counts towards quorum only after it has received the Raft log. Until then, no
 * other manager can be demoted.
 */
async function submitNodeUpdate(
  call: ClusterRequestContext,
  command: Extract<Command, { type: 'node.update' }>,
): Promise<CommandAnswer> {
  const { backend } = call.api
  for (let tries = 1; ; tries++) {
    try {
      return await backend.submit(command)
    } catch (error) {
      const isDemotion = command.spec.role === 'worker' && hasCode(error, 'failed-precondition')
      if (!isDemotion || tries >= countedTries) throw error
      const managers = [...(await backend.read()).all('node')].filter(
        ({ spec, status }) => spec.role === 'manager' && status.state === 'ready',
      )
      const isOneComing = managers.some(({ id }) => {
        const status = backend.managerStatus(id)
        return id !== command.id && (status?.reachability !== 'reachable' || !status.isVoter)
      })
      if (!isOneComing || call.signal.aborted) throw error
      await new Promise((resolve) => setTimeout(resolve, countedPollMs))
    }
  }
}

/** DELETE /nodes/{id}?force=1. */
export async function removeNode(call: ClusterRequestContext): Promise<void> {
  const { backend } = call.api
  const view = await backend.read()
  const node = findNode(view, param(call))
  const losses = departureWarnings(view, node)
  const force = isOn(call, 'force')
  // A node that has left has deleted its credentials.
  const held = force && !hasLeft(node) ? describeHeldCredentials(view, node) : []
  const answer = await backend.submit({ type: 'node.remove', id: node.id, force })
  const warnings = [...losses, ...answer.warnings, ...held]
  // Docker's CLI does not show the response.
  for (const warning of warnings) call.api.log('warn', 'node.warning', { node: node.id, warning })
  sendWarnings(call, warnings)
}
