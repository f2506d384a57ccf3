// Lists and prunes the engine's networks. For each cluster network on this node, the agent creates
// a bridge network in the engine. These bridge networks are marked with a label and must be hidden
// from clients.

import { CodedError } from '../../../core/base/error.ts'
import { record, text, texts } from '../../../core/base/loose-json.ts'
import { parseFilters } from '../../../core/store/query.ts'
import { type ClusterRequestContext, isRestricted } from '../cluster-context.ts'
import { type EngineAnswer, engineErrorOf } from './engine.ts'

/**
 * The label that marks a bridge network that the agent created for a cluster network. Its value is
 * the ID of the cluster network.
 */
const helperLabel = 'skep.network'

export interface EngineNetwork {
  readonly id: string
  readonly name: string
  /**
   * The ID of the cluster network for which the agent created this bridge network. It is undefined
   * if a user created the network.
   */
  readonly helps: string | undefined
  readonly json: Readonly<Record<string, unknown>>
}

/** The timeout is long because the engine responds only after it has removed every network. */
const pruneTimeoutMs = 60_000

/**
 * Lists the engine's networks that match the filters. The list is empty if there is no engine, or if
 * the client is not an administrator.
 * Networks that belong to Docker's own Swarm mode are omitted. If they were listed, a Skep stack
 * would use the networks of a Docker Swarm stack with the same name. Throws `unavailable`.
 */
export async function engineNetworks(
  call: ClusterRequestContext,
  filters: string,
): Promise<readonly EngineNetwork[]> {
  const { engine } = call.api
  if (engine.socketPath === undefined || isRestricted(call)) return []
  const answer = await engine.json(call, { path: '/networks', filters })
  const all = checked(answer, Array.isArray).map(record)
  const local = all.filter((json) => json['Scope'] !== 'swarm')
  return local.map((json) => {
    const labels = texts(json['Labels'])
    return {
      id: text(json['Id']),
      name: text(json['Name']),
      json,
      helps: Object.hasOwn(labels, helperLabel) ? labels[helperLabel] : undefined,
    }
  })
}

/**
 * Prunes the engine's networks, except for the bridge networks that the agent created for overlay
 * networks. Returns the names of the removed networks.
 */
export async function pruneEngine(
  call: ClusterRequestContext,
  filters: string,
): Promise<readonly string[]> {
  const { engine } = call.api
  if (engine.socketPath === undefined) return []
  // Lists are the form of filter values that all engine versions accept.
  const asked = Object.fromEntries(
    [...parseFilters(filters)].map(([name, values]) => [name, [...values]]),
  )
  const spared = { ...asked, 'label!': [...(asked['label!'] ?? []), helperLabel] }
  const answer = await engine.json(call, {
    method: 'POST',
    path: '/networks/prune',
    filters: JSON.stringify(spared),
    timeoutMs: pruneTimeoutMs,
  })
  const isReport = (value: unknown): value is { readonly NetworksDeleted?: string[] | null } =>
    typeof value === 'object' && value !== null
  return checked(answer, isReport).NetworksDeleted ?? []
}

/** Returns the JSON of a successful response that has the expected shape. Otherwise throws the engine's error. */
function checked<T>(answer: EngineAnswer, isExpected: (value: unknown) => value is T): T {
  const { status, body, json } = answer
  if (json === undefined) {
    throw new CodedError(
      'engine',
      `the container engine's response is not JSON: ${body.slice(0, 200)}`,
    )
  }
  if (status >= 200 && status < 300 && isExpected(json)) return json
  throw engineErrorOf(answer)
}
