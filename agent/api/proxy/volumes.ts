// Handles the removal and pruning of the engine's volumes. The agent records each volume that the
// user removes. Without that record, tasks that used the volume would treat it as temporarily
// missing and wait for it.
//
// Up to API 1.41, `POST /volumes/prune` removes all unused volumes. From 1.42 on, it removes only
// anonymous volumes unless `all` is set. A newer client tells its user that only anonymous volumes
// will be removed, but an older engine would remove named volumes too. In that case, the agent
// selects the volumes itself:
//
//   client 1.41, any engine      all volumes   forwarded
//   client 1.42, engine >= 1.42  anonymous     forwarded
//   client 1.42, older engine    anonymous     listed and removed one by one; with `all`, forwarded without that filter

import { CodedError } from '../../../core/base/error.ts'
import {
  type JsonRecord,
  list,
  number,
  record,
  text,
  texts,
} from '../../../core/base/loose-json.ts'
import type { Labels } from '../../../core/object/meta.ts'
import { type Destruction, decideDestruction } from '../../../core/object/volume/destruction.ts'
import { findReservation } from '../../../core/object/volume/reservation.ts'
import {
  describeVolume,
  isDirectoryName,
  unnamedPattern,
} from '../../../core/object/volume/volume.ts'
import {
  checkFilters,
  matchesLabels,
  parseFilters,
  type QueryFilters,
} from '../../../core/store/query.ts'
import { isOlder } from '../../base/api-version.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import {
  isOn,
  param,
  readJsonBytes,
  sendJson,
  sendJsonText,
  sendNothing,
} from '../http/request-context.ts'
import {
  type EngineAnswer,
  type EngineJsonRequest,
  engineTimeoutMs,
  isObject,
  parseObject,
} from './engine.ts'
import { passThrough } from './pass-through.ts'

/** From this API version on, pruning keeps named volumes by default. */
const sparingVersion = '1.42'
/**
 * The timeout is long because the engine visits every file when it removes or measures a volume.
 */
export const volumeTimeoutMs = 600_000

/** From API 1.42 on, engines put this label on anonymous volumes. */
const unnamedLabel = 'com.docker.volume.anonymous'

/** A parsed request to prune volumes. */
export interface VolumePrune {
  /** Whether named volumes are pruned too. */
  readonly isAll: boolean
  /** Reports whether a volume's labels match the filters. */
  readonly isMeant: (labels: Labels) => boolean
}

/** Parses the prune filters. Throws `bad-request` with Docker's message for an unsupported filter. */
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

/** Parses a boolean like Go's ParseBool. */
function readBoolean(word: string): boolean {
  if (/^(1|t|T|true|TRUE|True)$/.test(word)) return true
  if (/^(0|f|F|false|FALSE|False)$/.test(word)) return false
  const text = `invalid filter 'all': strconv.ParseBool: parsing ${JSON.stringify(word)}: invalid syntax`
  throw new CodedError('bad-request', text)
}

/** POST /volumes/create */
export async function createVolume(call: ClusterRequestContext): Promise<void> {
  const bytes = await readJsonBytes(call)
  refuseClusterVolume(parseObject(bytes.toString('utf8')) ?? {})
  await passThrough(call.api.engine, call.request, call.response, bytes)
}

/**
 * Throws `not-supported` for a request to create one of Swarm's CSI volumes. An engine would create
 * a local volume instead, or a volume in its own swarm.
 */
export function refuseClusterVolume(body: JsonRecord): void {
  if (!isObject(body['ClusterVolumeSpec'])) return
  throw new CodedError(
    'not-supported',
    'cluster volumes (ClusterVolumeSpec) are not supported: omit --type, --scope, --sharing, --group, --availability, --limit-bytes and --required-bytes; to share files between nodes, use an NFS volume with --opt type=nfs',
  )
}

/**
 * DELETE /volumes/{name}. With `force`, the request succeeds even if the volume or its disk no
 * longer exists. A manager sets `abandon` to remove a copy that belongs to no volume group.
 */
export async function removeVolume(call: ClusterRequestContext): Promise<void> {
  const { engine, backend } = call.api
  const name = param(call)
  const isAbandoned = isOn(call, 'abandon')
  if (isAbandoned && isDirectoryName(name)) {
    await releaseLocalDirectory(call, name)
    return sendNothing(call, 204)
  }
  if (!isAbandoned) refuseReserved(call, [name], 'removed')
  const facts = await engine.facts()
  // The engine is unreachable. Forward the request anyway, so that `passThrough` reports the usual
  // error for an unreachable engine.
  if (facts === undefined) return passThrough(engine, call.request, call.response)
  const answer = await removeOwnVolume(call, name, `${call.query}`)
  if (answer.status !== 204) return relay(call, answer)
  if (isAbandoned) await backend.localVolumes()?.unreserve(name)
  sendNothing(call, 204)
}

/** Deletes a volume that the user has named, even if the containers of finished tasks mount it. */
export async function removeOwnVolume(
  call: ClusterRequestContext,
  name: string,
  query: string,
): Promise<EngineAnswer> {
  const answer = await deleteOwnVolume(call, name, query)
  if (answer.status !== 409) return answer
  await call.api.backend.freeVolume(name, call.signal)
  return await deleteOwnVolume(call, name, query)
}

/** Deletes a volume of this node and records the removal, as one step. Returns the engine's answer. */
export async function deleteOwnVolume(
  call: ClusterRequestContext,
  name: string,
  query = '',
): Promise<EngineAnswer> {
  const { engine, backend } = call.api
  const path = `/volumes/${encodeURIComponent(name)}?${query}`
  const remove = async (): Promise<EngineAnswer> => {
    const answer = await engine.json(call, { method: 'DELETE', path, timeoutMs: volumeTimeoutMs })
    if (answer.status === 204) await releaseVolumes(call, [name])
    return answer
  }
  return await (backend.localVolumes()?.data.whileRemoving(name, remove) ?? remove())
}

/** Ends the reservation and the identity of a pinned directory. No files are deleted. */
export async function releaseLocalDirectory(
  { api }: Pick<ClusterRequestContext, 'api'>,
  name: string,
): Promise<void> {
  await api.backend.localVolumes()?.unreserve(name)
  await api.backend.localVolumes()?.forget([name])
}

/** Throws `conflict` if a reservation covers one of the volume names or host paths. */
export function refuseReserved(
  call: Pick<ClusterRequestContext, 'api'>,
  sources: readonly string[],
  action: 'removed' | 'mounted',
): void {
  const found = findReservation(call.api.backend.localVolumes()?.reservations() ?? [], sources)
  if (found === undefined) return
  const message = `${describeVolume(found.name)} cannot be ${action} on this node: ${found.reason}; run "agent volume ls" on a manager to see where it is used`
  throw new CodedError('conflict', message)
}

export function isReserved({ api }: Pick<ClusterRequestContext, 'api'>, name: string): boolean {
  return findReservation(api.backend.localVolumes()?.reservations() ?? [], [name]) !== undefined
}

export function isPrunable(volume: Omit<Extract<Destruction, { type: 'prune' }>, 'type'>): boolean {
  return decideDestruction({ type: 'prune', ...volume }).type === 'destroy'
}

/** Without an answer from the managers, any volume that a task has used may belong to a service. */
async function ownedNames({
  api: { backend },
}: ClusterRequestContext): Promise<ReadonlySet<string>> {
  const owned = (await backend.holdings())?.owned.map(({ name }) => name)
  return new Set(owned ?? backend.localVolumes()?.usedNames())
}

/** POST /volumes/prune. Unlike an engine, the agent keeps the volumes that `isPrunable` rejects. */
export async function pruneVolumes(call: ClusterRequestContext): Promise<void> {
  const { engine } = call.api
  const facts = await engine.facts()
  // The engine is unreachable. Forward the request anyway, so that `passThrough` reports the usual
  // error for an unreachable engine.
  if (facts === undefined) return passThrough(engine, call.request, call.response)
  const ask: Ask = (request) => engine.json(call, { timeoutMs: volumeTimeoutMs, ...request })
  const given = call.query.get('filters') ?? ''
  const records = call.api.backend.localVolumes()?.data.records
  const owned = await ownedNames(call)
  const isKept = (name: string): boolean =>
    isReserved(call, name) ||
    !isPrunable({
      name,
      hasCopies: records?.get(name)?.protection === 'copies',
      hasService: owned.has(name),
    })
  const { json } = await ask({ method: 'GET', path: '/volumes' })
  const names = list(record(json)['Volumes']).map((volume) => text(record(volume)['Name']))
  if (names.some((name) => isKept(name) || records?.has(name))) {
    const { isAll, isMeant } = readVolumePrune(parseFilters(given), call.version)
    const pruned = await pruneEach(
      ask,
      (volume) =>
        (isAll || isAnonymousVolume(volume)) && isMeant(volume.labels) && !isKept(volume.name),
      (name) => deleteOwnVolume(call, name),
    )
    return sendJson(call, 200, pruned)
  }
  if (!isOlder(facts.apiVersion, sparingVersion) || isOlder(call.version, sparingVersion)) {
    // The request always carries an API version. Without a version, different engines would remove
    // different sets of volumes.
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
    isAnonymousVolume({ name, labels }) && prune.isMeant(labels)
  sendJson(call, 200, await pruneEach(ask, isGoing))
}

async function relayPruned(call: ClusterRequestContext, answer: EngineAnswer): Promise<void> {
  const deleted = list(record(answer.json)['VolumesDeleted']).map(text)
  await releaseVolumes(call, deleted)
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

/**
 * Matches the names of the built-in runtime's anonymous volumes. `unnamedPattern` matches Docker's.
 */
const ownUnnamedPattern = /^[0-9a-f]{32}-(image-)?\d+$/

/**
 * Records that the user has removed these local volumes on purpose. Tasks that used them are then
 * allowed to create new, empty volumes.
 */
async function releaseVolumes(
  { api }: Pick<ClusterRequestContext, 'api'>,
  names: readonly string[],
): Promise<void> {
  const named = names.filter((name) => !unnamedPattern.test(name) && !ownUnnamedPattern.test(name))
  if (named.length > 0) await api.backend.giveUpVolumes(named)
}

/** Reports whether the volume is anonymous. */
export function isAnonymousVolume({ name, labels }: PrunedVolume): boolean {
  return unnamedPattern.test(name) || unnamedLabel in labels
}

/**
 * Removes the unused volumes that satisfy `isGoing`, one by one. A volume that has come into use or
 * disappeared in the meantime is skipped.
 */
export async function pruneEach(
  ask: Ask,
  isGoing: (volume: PrunedVolume) => boolean,
  remove = (name: string): Promise<EngineAnswer> =>
    ask({ method: 'DELETE', path: `/volumes/${name}` }),
): Promise<{ readonly VolumesDeleted: readonly string[]; readonly SpaceReclaimed: number }> {
  const going = (await unusedVolumes(ask)).filter(isGoing)
  const sizes = going.length === 0 ? new Map<string, number>() : await sizesOf(ask)
  const deleted: string[] = []
  for (const volume of going) {
    // The volume may have been reserved while the sizes were measured.
    if (!isGoing(volume)) continue
    const { name } = volume
    const { status } = await remove(name)
    if (status === 204) deleted.push(name)
  }
  const SpaceReclaimed = deleted.reduce((sum, name) => sum + (sizes.get(name) ?? 0), 0)
  return { VolumesDeleted: deleted, SpaceReclaimed }
}

/** Returns the volumes that the engine's own prune would consider. */
export async function unusedVolumes(ask: Ask): Promise<readonly PrunedVolume[]> {
  const filters = JSON.stringify({ dangling: ['true'], driver: ['local'] })
  const timeoutMs = engineTimeoutMs
  const listed = await ask({ method: 'GET', path: '/volumes', filters, timeoutMs })
  const answer = listed.json
  if (listed.status !== 200 || !isObject(answer)) {
    throw new CodedError(
      'engine',
      `the container engine failed to list its volumes: ${listed.body.trim()}`,
    )
  }
  return (
    list(answer['Volumes'])
      .map(record)
      // Like Docker, skip volumes with driver options, because their data is mounted from elsewhere.
      .filter((volume) => Object.keys(record(volume['Options'])).length === 0)
      .map((volume) => ({ name: text(volume['Name']), labels: texts(volume['Labels']) }))
  )
}

/** Returns the size of each volume. This is slow because the engine visits every file. */
export async function sizesOf(ask: Ask): Promise<ReadonlyMap<string, number>> {
  const { json } = await ask({ method: 'GET', path: '/system/df?type=volume' })
  return new Map(
    list(record(json)['Volumes'])
      .map(record)
      .map((volume) => [text(volume['Name']), number(record(volume['UsageData'])['Size'])]),
  )
}
