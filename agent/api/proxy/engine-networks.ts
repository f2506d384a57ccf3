// Networks of the engine, and which of them are bridges that we have made to carry a network of the
// cluster on this node: those bear a label, and no client is to see them.

import { CodedError } from '../../../core/base/error.ts'
import { record, text, texts } from '../../../core/base/loose-json.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { type EngineAnswer, refusalOf } from './engine.ts'

/** Label of the engine's network below one of the cluster's; its value is that one's id. */
export const helperLabel = 'skep.network'

export interface EngineNetwork {
  readonly id: string
  readonly name: string
  /** The network of the cluster that it carries; undefined: it is the user's own. */
  readonly helps: string | undefined
  readonly json: Readonly<Record<string, unknown>>
}

/** Pruning waits for each network that goes. */
const pruneTimeoutMs = 60_000

/**
 * What the engine lists with these filters; nothing on a node without one. Networks of a Swarm that the
 * engine itself is in are no cluster's of ours: whoever deploys the same stack here must not find them.
 * Throws unavailable.
 */
export async function engineNetworks(
  call: ClusterRequestContext,
  filters: string,
): Promise<readonly EngineNetwork[]> {
  const { engine } = call.api
  if (engine.socketPath === undefined) return []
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

/** Lets the engine prune its networks, but for our bridges. Returns the names of those that went. */
export async function pruneEngine(
  call: ClusterRequestContext,
  filters: string,
): Promise<readonly string[]> {
  const { engine } = call.api
  if (engine.socketPath === undefined) return []
  const asked = (filters === '' ? {} : JSON.parse(filters)) as Record<string, unknown>
  const spared = { ...listsOf(asked), 'label!': [...listOf(asked['label!']), helperLabel] }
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

/** Filters in the form that all engines read: lists. */
function listsOf(filters: Readonly<Record<string, unknown>>): Record<string, readonly string[]> {
  return Object.fromEntries(Object.entries(filters).map(([name, value]) => [name, listOf(value)]))
}

function listOf(value: unknown): readonly string[] {
  if (Array.isArray(value)) return value.map(String)
  return typeof value === 'object' && value !== null ? Object.keys(value) : []
}

/** Returns the JSON of a successful response that has the expected shape. Otherwise throws the engine's error. */
function checked<T>(answer: EngineAnswer, isExpected: (value: unknown) => value is T): T {
  const { status, body, json } = answer
  if (json === undefined) {
    throw new CodedError('engine', `the engine's answer is no JSON: ${body.slice(0, 200)}`)
  }
  if (status >= 200 && status < 300 && isExpected(json)) return json
  throw refusalOf(answer)
}
