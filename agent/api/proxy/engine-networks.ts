// Networks of the engine, and which of them are bridges that we have made to carry a network of the
// cluster on this node: those bear a label, and no client is to see them.

import { CodedError } from '../../../core/base/error.ts'
import { record, text, texts } from '../../../core/base/loose-json.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { pathForEngine, splitVersion } from '../http/version.ts'
import { engineTimeoutMs, parseObject } from './engine.ts'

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
  const query = filters === '' ? '' : `?filters=${encodeURIComponent(filters)}`
  const path = await pathOf(call, `/networks${query}`)
  const answer = await engine.get({ path, timeoutMs: engineTimeoutMs, signal: call.signal })
  const all = checked(answer.status, answer.body, Array.isArray).map(record)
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
  const query = `?filters=${encodeURIComponent(JSON.stringify(spared))}`
  const path = await pathOf(call, `/networks/prune${query}`)
  const answer = await engine.get({
    method: 'POST',
    path,
    timeoutMs: pruneTimeoutMs,
    signal: call.signal,
  })
  const isReport = (value: unknown): value is { readonly NetworksDeleted?: string[] | null } =>
    typeof value === 'object' && value !== null
  return checked(answer.status, answer.body, isReport).NetworksDeleted ?? []
}

/** Filters in the form that all engines read: lists. */
function listsOf(filters: Readonly<Record<string, unknown>>): Record<string, readonly string[]> {
  return Object.fromEntries(Object.entries(filters).map(([name, value]) => [name, listOf(value)]))
}

function listOf(value: unknown): readonly string[] {
  if (Array.isArray(value)) return value.map(String)
  return typeof value === 'object' && value !== null ? Object.keys(value) : []
}

async function pathOf(call: ClusterRequestContext, path: string): Promise<string> {
  const facts = await call.api.engine.facts()
  const version = splitVersion(call.request.url ?? '/').version ?? call.version
  return pathForEngine(
    `/v${version}${path}`,
    facts && { min: facts.minApiVersion, max: facts.apiVersion },
  )
}

/** The engine's answer; its refusals are passed on with their words and a code that fits. */
function checked<T>(status: number, body: string, isFit: (value: unknown) => value is T): T {
  let value: unknown
  try {
    value = JSON.parse(body)
  } catch {
    throw new CodedError('engine', `the engine's answer is no JSON: ${body.slice(0, 200)}`)
  }
  if (status >= 200 && status < 300 && isFit(value)) return value
  throw refusalOf(status, body)
}

/** An engine's refusal in its own words, with a code that fits. */
export function refusalOf(status: number, body: string): CodedError {
  const message = text(parseObject(body)?.['message']) || body.trim()
  return new CodedError(refusals[status] ?? 'engine', message)
}

const refusals: Readonly<Record<number, 'bad-request' | 'forbidden' | 'not-found' | 'conflict'>> = {
  400: 'bad-request',
  403: 'forbidden',
  404: 'not-found',
  409: 'conflict',
}
