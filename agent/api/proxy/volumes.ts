// Volumes: the engine's. What is removed here is given up by a person, and the node is told so: else the tasks that
// had it would wait for it. And one question is understood differently by two versions. Until API 1.41
// `POST /volumes/prune` takes all volumes that no container has; from 1.42 on only those that nobody has
// named, unless `all` says otherwise. A client that was offered 1.42 or more has told its user the
// latter, and an older engine behind us would do the former: there we choose what goes.
//
//   client 1.41, any engine           all       passed on
//   client 1.42, engine from 1.42 on  unnamed   passed on
//   client 1.42, older engine         unnamed   listed, and removed one by one; `all`: passed on without

import { CodedError } from '../../../core/base/error.ts'
import { list, number, record, text, texts } from '../../../core/base/loose-json.ts'
import type { Labels } from '../../../core/object/meta.ts'
import { unnamedPattern } from '../../../core/object/volume.ts'
import {
  checkFilters,
  matchesLabels,
  parseFilters,
  type QueryFilters,
} from '../../../core/store/query.ts'
import { isOlder } from '../../base/api-version.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { param, sendJson, sendJsonText, sendNothing } from '../http/request-context.ts'
import { type EngineAnswer, type EngineJsonRequest, engineTimeoutMs, isObject } from './engine.ts'
import { passThrough } from './pass-through.ts'

/** From here on names are spared. */
const sparingVersion = '1.42'
/** Pruning waits for all files that go, and sizes are counted file by file. */
export const volumeTimeoutMs = 600_000

/** The mark that engines from 1.42 on give a volume that nobody has named. */
const unnamedLabel = 'com.docker.volume.anonymous'

/** What a request to prune volumes means. */
export interface VolumePrune {
  /** Also those with a name. */
  readonly isAll: boolean
  /** By its labels. */
  readonly isMeant: (labels: Labels) => boolean
}

/** Throws bad-request, in Docker's words, for filters that it does not have. */
export function readVolumePrune(filters: QueryFilters, version: string): VolumePrune {
  checkFilters(filters, ['all', 'label', 'label!'])
  const [all = 'false', ...more] = filters.get('all') ?? []
  if (more.length > 0) {
    const words = [all, ...more].join(' ')
    throw new CodedError(
      'bad-request',
      `invalid filter 'all=[${words}]': only one value is expected`,
    )
  }
  const isSpared = (labels: Labels): boolean =>
    (filters.get('label!')?.size ?? 0) > 0 && matchesLabels(filters, 'label!', labels)
  return {
    isAll: isOlder(version, sparingVersion) || readBoolean(all),
    isMeant: (labels) => matchesLabels(filters, 'label', labels) && !isSpared(labels),
  }
}

/** Go's ParseBool. */
function readBoolean(word: string): boolean {
  if (/^(1|t|T|true|TRUE|True)$/.test(word)) return true
  if (/^(0|f|F|false|FALSE|False)$/.test(word)) return false
  const text = `invalid filter 'all': strconv.ParseBool: parsing ${JSON.stringify(word)}: invalid syntax`
  throw new CodedError('bad-request', text)
}

/** DELETE /volumes/{name}: with `force` also one that is gone already, or whose disk is. */
export async function removeVolume(call: ClusterRequestContext): Promise<void> {
  const { engine } = call.api
  const facts = await engine.facts()
  // It says what is wrong with the engine.
  if (facts === undefined) return passThrough(engine, call.request, call.response)
  const name = param(call)
  const path = `/volumes/${encodeURIComponent(name)}?${call.query}`
  const answer = await engine.json(call, { method: 'DELETE', path, timeoutMs: volumeTimeoutMs })
  if (answer.status !== 204) return relay(call, answer)
  await giveUpVolumes(call, [name])
  sendNothing(call, 204)
}

/** POST /volumes/prune */
export async function pruneVolumes(call: ClusterRequestContext): Promise<void> {
  const { engine } = call.api
  const facts = await engine.facts()
  // It says what is wrong with the engine.
  if (facts === undefined) return passThrough(engine, call.request, call.response)
  const ask: Ask = (request) => engine.json(call, { timeoutMs: volumeTimeoutMs, ...request })
  const given = call.query.get('filters') ?? ''
  if (!isOlder(facts.apiVersion, sparingVersion) || isOlder(call.version, sparingVersion)) {
    // Never without a version: what an engine makes of that is its own affair.
    return relayPruned(call, await ask({ method: 'POST', path: '/volumes/prune', filters: given }))
  }
  const filters = parseFilters(given)
  const prune = readVolumePrune(filters, call.version)
  if (prune.isAll) {
    const rest = Object.fromEntries(
      [...filters].flatMap(([name, values]) => (name === 'all' ? [] : [[name, [...values]]])),
    )
    const asked = { method: 'POST', path: '/volumes/prune', filters: JSON.stringify(rest) } as const
    return relayPruned(call, await ask(asked))
  }
  const isGoing = ({ name, labels }: PrunedVolume): boolean =>
    isUnnamed({ name, labels }) && prune.isMeant(labels)
  sendJson(call, 200, await pruneEach(ask, isGoing))
}

async function relayPruned(call: ClusterRequestContext, answer: EngineAnswer): Promise<void> {
  const deleted = list(record(answer.json)['VolumesDeleted']).map(text)
  await giveUpVolumes(call, deleted)
  relay(call, answer)
}

type Ask = (request: EngineJsonRequest) => Promise<EngineAnswer>

function relay(call: ClusterRequestContext, { status, body }: EngineAnswer): void {
  sendJsonText(call, status, body.trimEnd())
}

export interface PrunedVolume {
  readonly name: string
  readonly labels: Labels
}

/** What our own runtime calls those of a container alone; Docker's pattern stands above. */
const ownUnnamedPattern = /^[0-9a-f]{32}-(image-)?\d+$/

/** A person has removed them from this node's engine: tasks may have new ones. */
export async function giveUpVolumes(
  { api }: Pick<ClusterRequestContext, 'api'>,
  names: readonly string[],
): Promise<void> {
  const named = names.filter((name) => !unnamedPattern.test(name) && !ownUnnamedPattern.test(name))
  if (named.length > 0) await api.backend.giveUpVolumes(named)
}

/** True for one that was made for a container alone. */
export function isUnnamed({ name, labels }: PrunedVolume): boolean {
  return unnamedPattern.test(name) || unnamedLabel in labels
}

/**
 * Removes those that no container has and that are to go, one by one. Those that are in use by now, or are gone,
 * are passed over.
 */
export async function pruneEach(
  ask: Ask,
  isGoing: (volume: PrunedVolume) => boolean,
): Promise<{ readonly VolumesDeleted: readonly string[]; readonly SpaceReclaimed: number }> {
  const filters = JSON.stringify({ dangling: ['true'], driver: ['local'] })
  const timeoutMs = engineTimeoutMs
  const listed = await ask({ method: 'GET', path: '/volumes', filters, timeoutMs })
  const answer = listed.json
  if (listed.status !== 200 || !isObject(answer)) {
    throw new CodedError('engine', `the engine does not list its volumes: ${listed.body.trim()}`)
  }
  const going = list(answer['Volumes'])
    .map(record)
    // As the engine: what has options is mounted from elsewhere.
    .filter((volume) => Object.keys(record(volume['Options'])).length === 0)
    .map((volume) => ({ name: text(volume['Name']), labels: texts(volume['Labels']) }))
    .filter(isGoing)
    .map(({ name }) => name)
  const sizes = going.length === 0 ? new Map<string, number>() : await sizesOf(ask)
  const deleted: string[] = []
  for (const name of going) {
    const { status } = await ask({ method: 'DELETE', path: `/volumes/${name}` })
    if (status === 204) deleted.push(name)
  }
  const SpaceReclaimed = deleted.reduce((sum, name) => sum + (sizes.get(name) ?? 0), 0)
  return { VolumesDeleted: deleted, SpaceReclaimed }
}

/** Counted file by file. */
export async function sizesOf(ask: Ask): Promise<ReadonlyMap<string, number>> {
  const { json } = await ask({ method: 'GET', path: '/system/df?type=volume' })
  return new Map(
    list(record(json)['Volumes'])
      .map(record)
      .map((volume) => [text(volume['Name']), number(record(volume['UsageData'])['Size'])]),
  )
}
