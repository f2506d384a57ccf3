// Manages floating addresses: GET /skep/addresses, POST /skep/addresses/create and
// DELETE /skep/addresses/{address}. A manager asks other nodes through two more routes, which every
// node serves: POST /skep/addresses/check and GET /skep/addresses/local.

import { formatIp } from '../../../core/base/address.ts'
import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import { list, record, text } from '../../../core/base/loose-json.ts'
import { sanitizeText } from '../../../core/base/text.ts'
import {
  answerIfAdded,
  checkNewAddress,
  outsideSubnets,
  usedByNode,
} from '../../../core/command/floating-address.ts'
import { type FloatingReport, floatingStates } from '../../../core/object/floating-address.ts'
import { type Node, nodeName } from '../../../core/object/node.ts'
import { parseFloatingIp } from '../../../core/spec/floating-address.ts'
import {
  explainExclusions,
  type FloatingStatus,
  floatingStatuses,
} from '../../../core/status/floating-status.ts'
import type { View } from '../../../core/store/view.ts'
import { systemClock } from '../../base/clock.ts'
import { checkAddress } from '../../floating/address-check.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { param, readSettings, sendJson, sendNothing } from '../http/request-context.ts'
import { readKnown } from '../read-view.ts'

/** The numbers of nodes that probe a new address, and that are asked for their current reports. */
const checkersMax = 8
const reportersMax = 64
const checkMsMax = 5_000
const reportMsMax = 1_500
/** How long a request to add an address waits for the first holder. */
const holderMsMax = 5_000
const pollMs = 100
const detailCharactersMax = 256

export async function listAddresses(call: ClusterRequestContext): Promise<void> {
  const { view, doubt } = await readKnown(call)
  const stored = floatingStatuses(view)
  // The stored reports are out of date without a leader, and until a lost holder is marked as down.
  const isDoubtful = doubt !== undefined || stored.some(({ holders }) => holders.length > 1)
  const statuses = isDoubtful ? floatingStatuses(view, await askReports(call, view)) : stored
  sendJson(call, 200, statuses.map(formatStatus))
}

/** Adds an address after the nodes in its subnet have found it to be free. */
export async function createAddress(call: ClusterRequestContext): Promise<void> {
  const { backend } = call.api
  const body = record(await readSettings(call))
  const constraints = body['Constraints'] ?? []
  if (!Array.isArray(constraints) || constraints.some((each) => typeof each !== 'string')) {
    throw new CodedError('bad-request', 'Constraints must be a list of strings')
  }
  const wanted = { address: text(body['Address']), constraints: constraints.map(text) }
  const view = await backend.read()
  const repeated = answerIfAdded(view, wanted)
  if (repeated === undefined) {
    const { address, nodes } = checkNewAddress(view, wanted)
    await checkOnLinks(call, address, nodes)
  }
  const { id: address, warnings } =
    repeated ?? (await backend.submit({ type: 'address.add', ...wanted }))
  const status = await awaitHolder(call, address)
  const isUnheld = status?.holders.length === 0
  const unheld = `No node holds ${address} yet. Run "agent status" to see why.`
  sendJson(call, 201, {
    ...(status === undefined ? { Address: address } : formatStatus(status)),
    Warnings: [...warnings, ...(isUnheld ? [unheld] : [])],
  })
}

export async function removeAddress(call: ClusterRequestContext): Promise<void> {
  await call.api.backend.submit({ type: 'address.remove', address: param(call) })
  sendNothing(call, 204)
}

/** Probes an address on this node's link. */
export async function checkAddressHere(call: ClusterRequestContext): Promise<void> {
  const address = formatIp(parseFloatingIp(text(record(await readSettings(call))['Address'])))
  sendJson(call, 200, await checkHere(call, address))
}

export async function listLocalAddresses(call: ClusterRequestContext): Promise<void> {
  sendJson(call, 200, localReports(call))
}

async function checkHere({ signal }: ClusterRequestContext, address: string): Promise<unknown> {
  const { result, detail } = await checkAddress(address, { clock: systemClock, signal })
  return { Result: result, ...defined({ Detail: detail }) }
}

function localReports({ api }: ClusterRequestContext): unknown {
  const reports = api.backend.own().node.description?.floating ?? []
  return reports.map(({ address, state, detail }) => ({
    Address: address,
    State: state,
    ...defined({ Detail: detail }),
  }))
}

function formatStatus(status: FloatingStatus): object {
  const nodeJson = (node: Node): object => ({ ID: node.id, Hostname: nodeName(node) })
  return {
    Address: status.address,
    Constraints: status.constraints,
    Holders: status.holders.map(nodeJson),
    Candidates: status.candidates.map(nodeJson),
    Excluded: status.excluded.map(({ node, reason }) => ({ ...nodeJson(node), Reason: reason })),
    Notes: explainExclusions(status),
    ...defined({ ConflictMAC: status.conflictMac }),
  }
}

/** Throws unless at least one node finds the address free and no node objects to it. */
async function checkOnLinks(
  call: ClusterRequestContext,
  address: string,
  nodes: readonly Node[],
): Promise<void> {
  const ready = nodes.filter(({ status }) => status.state === 'ready')
  const request = {
    method: 'POST',
    path: '/skep/addresses/check',
    body: { Address: address },
    timeoutMs: checkMsMax,
  } as const
  let failure = ready.length === 0 ? 'no node in its subnet is ready' : undefined
  // A node can have a route to the address without being on its link, so more may have to be asked.
  for (let at = 0; at < ready.length; at += checkersMax) {
    const answers = await Promise.all(
      ready.slice(at, at + checkersMax).map(async (node) => {
        const answer = await ask(call, node, { request, here: () => checkHere(call, address) })
        if (answer instanceof CodedError) return { node, result: 'failed', detail: answer.message }
        const { Result, Detail } = record(answer)
        return { node, result: text(Result), detail: shown(Detail) }
      }),
    )
    for (const { node, result, detail } of answers) {
      const objection = objectionOf(address, { node, result, detail })
      if (objection !== undefined) throw objection
      if (result === 'failed') failure = `${nodeName(node)} reports: ${detail}`
      if (result === 'unplugged') failure = `${detail} on ${nodeName(node)} has no carrier`
    }
    if (answers.some(({ result }) => result === 'free')) return
  }
  if (failure === undefined) throw outsideSubnets(address)
  const message = `cannot check whether ${address} is in use (${failure}): try again when a node in its subnet is available`
  throw new CodedError('unavailable', message)
}

function objectionOf(
  address: string,
  { node, result, detail }: { node: Node; result: string; detail: string },
): CodedError | undefined {
  const remedy = 'choose an unused address in the subnet of the nodes'
  switch (result) {
    case 'own':
      return usedByNode(address, node)
    case 'used':
      return new CodedError(
        'conflict',
        `${address} is in use by the machine with the MAC address ${detail}, which answered ${nodeName(node)}: ${remedy}`,
      )
    case 'container':
      return new CodedError(
        'conflict',
        `${address} belongs to the container network on ${detail} of ${nodeName(node)}: ${remedy}`,
      )
    case 'network':
    case 'broadcast':
      return new CodedError(
        'invalid-argument',
        `${address} is the ${result} address of ${detail} and cannot float: ${remedy}`,
      )
    default:
      return undefined
  }
}

async function awaitHolder(
  { api: { backend }, signal }: ClusterRequestContext,
  address: string,
): Promise<FloatingStatus | undefined> {
  for (let waitedMs = 0; ; waitedMs += pollMs) {
    const status = floatingStatuses(backend.stale().view).find((each) => each.address === address)
    if (waitedMs >= holderMsMax || (status?.holders.length ?? 0) > 0) return status
    await systemClock.sleep(pollMs, signal)
  }
}

/** Returns all nodes, with the reports that the candidates give now. */
async function askReports(call: ClusterRequestContext, view: View): Promise<readonly Node[]> {
  const request = { method: 'GET', path: '/skep/addresses/local', timeoutMs: reportMsMax } as const
  const statuses = floatingStatuses(view)
  const nodes = [
    ...statuses.flatMap(({ holders }) => holders),
    ...statuses.flatMap(({ candidates }) => candidates),
  ]
  const asked = new Set([...new Set(nodes.map(({ id }) => id))].slice(0, reportersMax))
  return await Promise.all(
    view.all('node').map(async (node): Promise<Node> => {
      const { description } = node
      const isSelf = node.id === call.api.backend.state().nodeId
      if (description === undefined || !(isSelf || asked.has(node.id))) return node
      const answer = await ask(call, node, { request, here: async () => localReports(call) })
      const floating =
        answer instanceof CodedError
          ? (description.floating ?? []).map(({ address }) => silent(address))
          : list(answer).flatMap(readReport)
      const status = isSelf ? ({ state: 'ready' } as const) : node.status
      return { ...node, status, description: { ...description, floating } }
    }),
  )
}

function silent(address: string): FloatingReport {
  return { address, state: 'unable', detail: 'it does not respond to this manager' }
}

function readReport(json: unknown): FloatingReport | [] {
  const { Address, State, Detail } = record(json)
  const state = floatingStates.find((each) => each === State)
  return state === undefined ? [] : { address: text(Address), state, detail: shown(Detail) }
}

function shown(value: unknown): string {
  return sanitizeText(text(value), detailCharactersMax)
}

/** Returns a node's response, which is not trusted, or the error that prevented a response. */
async function ask(
  { api: { backend, remote }, signal }: ClusterRequestContext,
  node: Node,
  question: {
    readonly request: Parameters<ReturnType<typeof remote.agentOf>['json']>[1]
    readonly here: () => Promise<unknown>
  },
): Promise<unknown> {
  try {
    if (node.id === backend.state().nodeId) return await question.here()
    const { status, json } = await remote.agentOf(node.id).json({ signal }, question.request)
    return status < 400 ? json : new CodedError('unavailable', shown(record(json)['message']))
  } catch (error) {
    if (error instanceof CodedError) return error
    throw error
  }
}
