// Serves the cluster-wide volume routes for `agent volume`. Each node's agent is queried through
// Docker's API. The results are combined with the volume locations that the managers have recorded.
// The response lists the nodes that did not respond. `?node=ID` selects a single node.
//
//   GET /skep/volumes            --> GET /volumes on each node   + the tasks that use them, and missing volumes
//   DELETE /skep/volumes/{name}  --> DELETE on its nodes         + the managers delete its recorded locations
//
// Outside a cluster, these routes cover only the local machine.

import { hostname } from 'node:os'
import { defined } from '../../../core/base/defined.ts'
import { CodedError, hasCode, reasonOf } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import { type JsonRecord, list, record, text, texts } from '../../../core/base/loose-json.ts'
import { checkRemoval } from '../../../core/command/volume/move.ts'
import { mayTrackVolumes } from '../../../core/control/volume/volumes.ts'
import { supports } from '../../../core/object/agent-capability.ts'
import { nodeName } from '../../../core/object/node.ts'
import type { ClusterObject } from '../../../core/object/object.ts'
import { isEnded, slotName, type Task } from '../../../core/object/task.ts'
import { copiesLabel } from '../../../core/object/volume/storage-labels.ts'
import { cleanPath } from '../../../core/object/volume/task-storage.ts'
import {
  claimsOf,
  isDirectoryName,
  isRemoteVolume,
  serviceOfSlot,
  type VolumePlace,
} from '../../../core/object/volume/volume.ts'
import { copiedNames } from '../../../core/object/volume/volume-copy.ts'
import { labelWarnings } from '../../../core/spec/ignored-labels.ts'
import { protectionOf, storageJson } from '../../../core/status/volume/volume-json.ts'
import { formatNames } from '../../../core/status/wording.ts'
import { isInUse } from '../../../core/store/level.ts'
import { checkFilters, parseFilters } from '../../../core/store/query.ts'
import type { View } from '../../../core/store/view.ts'
import { dataOn, setAsideOn } from '../../../core/store/volume-data.ts'
import { holdsCopy } from '../../../core/store/volume-groups.ts'
import { createSemaphore } from '../../../net/base/semaphore.ts'
import { maySeeStorage } from '../access/stack-view.ts'
import { type ClusterRequestContext, isRestricted, stackOf, unscoped } from '../cluster-context.ts'
import { isOn, param, readJson, sendJson, sendNothing } from '../http/request-context.ts'
import {
  type EngineAnswer,
  type EngineJsonRequest,
  type EngineProxy,
  engineErrorOf,
  engineTimeoutMs,
} from '../proxy/engine.ts'
import {
  isAnonymousVolume,
  refuseClusterVolume,
  refuseReserved,
  releaseLocalDirectory,
  removeOwnVolume,
  sizesOf,
  volumeTimeoutMs,
} from '../proxy/volumes.ts'
import { readView } from '../read-view.ts'

/** The maximum number of nodes that are queried concurrently. */
const asksMax = 32

export interface Member {
  readonly id: NodeId | undefined
  readonly name: string
  readonly isOwn: boolean
  /** Returns the node's container engine. Throws `unavailable` if the node is known to be down. */
  readonly engine: () => EngineProxy
}

interface Members {
  readonly all: readonly Member[]
  /**
   * Nodes that have been removed from the cluster, but for which the managers still record volumes.
   * These nodes cannot be queried.
   */
  readonly removed: readonly Member[]
  /** The cluster state, or undefined outside a cluster. */
  readonly view: View | undefined
}

interface Missed {
  readonly NodeID: string
  readonly Hostname: string
  readonly Reason: string
}

/**
 * Returns the nodes that the request covers. Throws `not-found` for an unknown node, and
 * `not-a-manager` on a worker.
 */
export async function membersOf(call: ClusterRequestContext): Promise<Members> {
  const { backend, engine, remote } = call.api
  const { state, nodeId: ownId } = backend.state()
  const asked = call.query.get('node') ?? ''
  if (state === 'inactive') {
    if (asked !== '') throw new CodedError('not-found', `node ${asked} not found`)
    const own = { id: undefined, name: hostname(), isOwn: true, engine: () => engine }
    return { all: [own], removed: [], view: undefined }
  }
  const view = await readView(call)
  const isAsked = (id: NodeId): boolean => asked === '' || id === asked
  const nodes = view.all('node').filter(({ id }) => isAsked(id))
  const all = nodes.map((node): Member => {
    const isOwn = node.id === ownId
    const find = (): EngineProxy => (isOwn ? engine : remote.agentOf(node.id))
    return { id: node.id, name: nodeName(node), isOwn, engine: find }
  })
  const placed = new Set(
    view.all('volume').flatMap(({ places }) => places.map((each) => each.nodeId)),
  )
  const gone = [...placed].filter((id) => isAsked(id) && view.get('node', id) === undefined)
  if (nodes.length + gone.length === 0) {
    throw new CodedError('not-found', `node ${asked} not found`)
  }
  const removed = gone.map(
    (id): Member => ({ id, name: id, isOwn: false, engine: () => throwNodeRemoved(id) }),
  )
  return { all, removed, view }
}

function throwNodeRemoved(id: NodeId): never {
  throw new CodedError('unavailable', `node ${id} was removed from the cluster`)
}

/** Sends a request to a node's engine, and throws if the response has an error status. */
async function ask(
  call: ClusterRequestContext,
  member: Member,
  question: EngineJsonRequest,
): Promise<JsonRecord> {
  return resultOf(await askAny(call, member, question))
}

export async function askAny(
  call: ClusterRequestContext,
  member: Member,
  question: EngineJsonRequest,
): Promise<EngineAnswer> {
  const engine = member.engine()
  await engine.requireFacts()
  return await engine.json(call, { timeoutMs: volumeTimeoutMs, ...question })
}

function resultOf(answer: EngineAnswer): JsonRecord {
  if (answer.status < 400) return record(answer.json)
  const refusal = engineErrorOf(answer, `status ${answer.status}`)
  // A 403 response from a node is reported as a failure of that node's engine.
  throw refusal.code === 'forbidden' ? new CodedError('engine', refusal.message) : refusal
}

/**
 * Runs `work` for all nodes, and lists the unreachable nodes in `missed`. Throws only if the
 * request itself is invalid.
 */
export async function askAll<T>(
  { call, members }: { readonly call: ClusterRequestContext; readonly members: readonly Member[] },
  work: (member: Member) => Promise<T>,
): Promise<{ readonly answers: ReadonlyMap<Member, T>; readonly missed: readonly Missed[] }> {
  const turns = createSemaphore(asksMax)
  const answers = new Map<Member, T>()
  const missed: Missed[] = []
  await Promise.all(
    members.map(async (member) => {
      try {
        answers.set(member, await turns.run(() => work(member), call.signal))
      } catch (error) {
        if (!(error instanceof CodedError) || error.code === 'bad-request') throw error
        const { id = '', name } = member
        missed.push({ NodeID: id, Hostname: name, Reason: withNodeNames(reasonOf(error), members) })
      }
    }),
  )
  return { answers, missed }
}

/**
 * Replaces the node IDs in an error message with node names. Connection errors contain only IDs,
 * because the networking code does not know the names.
 */
function withNodeNames(reason: string, members: readonly Member[]): string {
  return members.reduce(
    (named, { id, name }) => (id === undefined ? named : named.replaceAll(id, () => name)),
    reason,
  )
}

// List

/**
 * Handles GET /skep/volumes. It accepts Docker's `filters`, and `size=1` adds the size of each
 * volume.
 */
export async function listClusterVolumes(call: ClusterRequestContext): Promise<void> {
  const { all, removed, view } = await membersOf(call)
  const filters = call.query.get('filters') ?? ''
  checkFilters(parseFilters(filters), ['dangling', 'driver', 'label', 'name'])
  const { answers, missed } = await askAll({ call, members: all }, (member) =>
    volumesOf(call, member, filters),
  )
  const rows = [...all, ...removed].flatMap((member) => {
    const found = answers.get(member) ?? []
    const used = found.map((volume) => ({ ...volume, ...factsOf(view, member, volume) }))
    const lost = lostVolumes(view, member, { found: answers.get(member), filters })
    return [...used, ...lost].map((volume) => withStorage(call, { view, member }, volume))
  })
  const stack = stackOf(call)
  const Volumes = rows
    .filter(({ Name }) => stack === undefined || (view && maySeeStorage(view, stack, text(Name))))
    // The options of a volume may contain the password of a file server.
    .map((volume) => (isRestricted(call) ? { ...volume, Options: null } : volume))
  sendJson(call, 200, { Volumes, Missed: missed, UnavailableNodes: missed })
}

/** Handles GET /skep/volumes/{name}, with one entry for each node that has the volume. */
export async function inspectClusterVolume(call: ClusterRequestContext): Promise<void> {
  const name = param(call)
  const { all, view } = await membersOf(call)
  const filters = JSON.stringify({ name: [name] })
  const { answers, missed } = await askAll({ call, members: all }, (member) =>
    volumesOf(call, member, filters),
  )
  const found = all.flatMap((member) => {
    const listed = answers.get(member)
    const volumes = isDirectoryName(name)
      ? lostVolumes(view, member, { found: listed, filters })
      : (listed ?? [])
    return volumes
      .filter(({ Name }) => Name === name)
      .map((volume) => ({ ...volume, ...factsOf(view, member, volume) }))
      .map((volume) => withStorage(call, { view, member }, volume))
  })
  if (found.length === 0) throw notFound(name, missed)
  sendJson(call, 200, found)
}

async function volumesOf(
  call: ClusterRequestContext,
  member: Member,
  filters: string,
): Promise<readonly JsonRecord[]> {
  const timeoutMs = engineTimeoutMs
  const read = async (given: string): Promise<readonly JsonRecord[]> => {
    const question = { method: 'GET', path: '/volumes', filters: given, timeoutMs } as const
    return list((await ask(call, member, question))['Volumes']).map(record)
  }
  const found = await read(filters)
  const free = new Set((await read('{"dangling":["true"]}')).map(({ Name }) => Name))
  const hasSizes = isOn(call, 'size') && found.length > 0
  const sizes = hasSizes ? await sizesOf((each) => askAny(call, member, each)) : undefined
  return found.map((volume) => {
    const Size = sizes?.get(text(volume['Name']))
    const usage = Size === undefined ? {} : { UsageData: { Size } }
    return { ...volume, ...usage, State: free.has(volume['Name']) ? 'unused' : 'used' }
  })
}

function factsOf(view: View | undefined, member: Member, volume: JsonRecord): JsonRecord {
  const Node = { ID: member.id ?? '', Hostname: member.name }
  return { Node, Tasks: tasksWith(view, member, text(volume['Name'])).map(slotName) }
}

/** Adds the volume's role on its node, and the state of its copies and backups. */
function withStorage(
  call: ClusterRequestContext,
  { view, member }: { readonly view: View | undefined; readonly member: Member },
  volume: JsonRecord,
): JsonRecord {
  if (view === undefined) return volume
  const { api } = call
  const { nowMs } = api.backend.leaderTime()
  const name = text(volume['Name'])
  // The view of a deploy key lacks the secret of a target outside its stack.
  const whole = stackOf(call) === undefined ? view : unscoped(api).backend.stale().view
  const place = { name, nodeId: member.id, nowMs }
  const visible = storageJson(view, place)
  const storage = whole !== view && visible.Group ? storageJson(whole, place) : visible
  const isLost =
    volume['State'] !== 'unreachable' && dataOn(view, member.id, name)?.loss !== undefined
  const isRunning = tasksWith(view, member, name).some(({ status }) => status.state === 'running')
  const Notes = [{ Text: 'missing or replaced', IsProblem: true }, ...(storage.Notes ?? [])]
  const isPrimary = (storage.Role ?? 'primary') === 'primary'
  return {
    ...volume,
    ...storage,
    ...(isLost && (isRunning ? { Notes } : { State: 'missing' })),
    ...(isPrimary && { Protection: protectionOf(whole, { name, nodeId: member.id }) }),
  }
}

/** Returns the tasks on a node that use the volume or are waiting for it. */
function tasksWith(view: View | undefined, { id }: Member, name: string): readonly Task[] {
  if (view === undefined || id === undefined) return []
  return view
    .tasksOfNode(id)
    .filter((task) => !isEnded(task.status.state) && volumeNames(task).includes(name))
}

/**
 * Returns the names of the volumes that a task uses. Tasks have a `volumes` field only after all
 * managers support volume tracking. Without that field, the names are taken from the task's mounts.
 */
function volumeNames(task: Task): readonly string[] {
  const claimed = claimsOf(task).map(({ name }) => name)
  if (task.volumes !== undefined) return claimed
  const mounts = task.spec.container.mounts ?? []
  const named = mounts.flatMap(({ type, source }) => (type === 'volume' && source ? source : []))
  return [...claimed, ...named]
}

/**
 * Returns the volumes that the managers have recorded for a node but that the node did not list. A
 * volume is not listed if the node is unreachable, or if the volume's disk is missing. A pinned
 * directory is never listed by its node.
 */
function lostVolumes(
  view: View | undefined,
  member: Member,
  {
    found,
    filters,
  }: { readonly found: readonly JsonRecord[] | undefined; readonly filters: string },
): readonly JsonRecord[] {
  const { name: names, ...others } = Object.fromEntries(parseFilters(filters))
  if (view === undefined || Object.keys(others).length > 0) return []
  const known = new Set(found?.map(({ Name }) => Name))
  const isHere = ({ nodeId }: { readonly nodeId: NodeId }): boolean => nodeId === member.id
  const placed = view
    .all('volume')
    .filter(({ places }) => places.some((each) => isHere(each) && each.isMade))
    .map(({ name }) => name)
  const grouped = view
    .spreadGroups()
    .flatMap((group) =>
      group.copies.filter(isHere).flatMap((copy) => copiedNames(copy, group.names)),
    )
  const aside = setAsideOn(view, member.id).map(({ name }) => name)
  return [...new Set([...placed, ...grouped, ...aside])]
    .filter((name) => !known.has(name))
    .filter((name) => names === undefined || [...names].some((part) => name.includes(part)))
    .map((name) => recordedVolume(view, member, { name, isReached: found !== undefined }))
}

function recordedVolume(
  view: View,
  member: Member,
  { name, isReached }: { readonly name: string; readonly isReached: boolean },
): JsonRecord {
  const isDirectory = isDirectoryName(name)
  const use = tasksWith(view, member, name).length > 0 ? 'used' : 'unused'
  return {
    Name: name,
    Driver: isDirectory ? 'bind' : 'local',
    Scope: 'local',
    Mountpoint: isDirectory ? name : '',
    Labels: null,
    Options: null,
    State: !isReached ? 'unreachable' : isDirectory ? use : 'missing',
    ...factsOf(view, member, { Name: name }),
  }
}

// Create and remove

/**
 * Handles POST /skep/volumes/create. The volume is created on the node that `?node=` selects. If no
 * node is selected, the volume is created on this node, unless it already exists somewhere in the
 * cluster.
 */
export async function createClusterVolume(call: ClusterRequestContext): Promise<void> {
  const { all, view } = await membersOf(call)
  const body = record(await readJson(call))
  refuseClusterVolume(body)
  const isChosen = (call.query.get('node') ?? '') !== ''
  const places = view?.get('volume', text(body['Name']))?.places ?? []
  const labels = texts(body['Labels'])
  const warnings = labelWarnings({
    place: 'standalone-volume',
    owner: 'a volume that is created by hand',
    labels,
  })
  const notes = warnings.length === 0 ? {} : { Warnings: warnings }
  if (!isChosen && places.length > 0) return sendJson(call, 201, { Name: body['Name'], ...notes })
  const member = all.find(({ isOwn }) => isChosen || isOwn)
  if (member === undefined) throw new CodedError('unavailable', 'this node is not in the cluster')
  const question = { method: 'POST', path: '/volumes/create', body } as const
  // This request uses the default timeout instead of a shorter one, because the engine may need
  // time to find a volume driver.
  const made = await ask(call, member, question)
  if (member.id !== undefined) await awaitPlace(call, member.id, made)
  sendJson(call, 201, { ...made, ...factsOf(view, member, made), ...notes })
}

/**
 * How long to wait for the managers to record a new volume. A node normally reports a new volume
 * after about a second, but a slow node takes longer.
 */
const placeTimeoutMs = 5_000

/**
 * Waits until the managers have recorded which node has the volume. A service that is created
 * immediately afterwards can then find the volume.
 */
async function awaitPlace(
  { api: { backend }, signal }: ClusterRequestContext,
  nodeId: NodeId,
  volume: JsonRecord,
): Promise<void> {
  const [name, labels] = [text(volume['Name']), texts(volume['Labels'])]
  const kind = { driver: text(volume['Driver']), options: texts(volume['Options']) }
  if (isAnonymousVolume({ name, labels }) || isRemoteVolume(kind)) return
  const { view } = backend.stale()
  const isPlaced = (object: ClusterObject | undefined): boolean =>
    object?.kind === 'volume' &&
    object.name === name &&
    (object.isRemote === true || object.places.some((each) => each.nodeId === nodeId))
  // An older agent does not report its volumes.
  if (!mayTrackVolumes(view) || !supports(view.get('node', nodeId), 'volume-tracking')) return
  try {
    if (!isInUse(view, 'volume-tracking')) await backend.submit({ type: 'volumes.track' })
  } catch (error) {
    // Ignore the error, because the volume has been created anyway. The managers will learn about
    // this volume later, as soon as any service in the cluster uses volumes.
    if (error instanceof CodedError) return
    throw error
  }
  if (isPlaced(backend.stale().view.get('volume', name))) return
  const { promise, resolve } = Promise.withResolvers<void>()
  const unwatch = backend.watch((applied) => {
    if (applied.some(({ after }) => isPlaced(after))) resolve()
  })
  const ended = AbortSignal.any([signal, AbortSignal.timeout(placeTimeoutMs)])
  ended.addEventListener('abort', () => resolve(), { once: true })
  if (!ended.aborted) await promise
  unwatch()
}

/**
 * Handles DELETE /skep/volumes/{name} on all nodes. With `force`, the managers also forget copies
 * of the volume that are on unreachable nodes or missing disks. Tasks that used those copies then
 * start with an empty volume. If such copies exist and `force` is not set, the function throws
 * before removing anything.
 */
export async function removeClusterVolume(call: ClusterRequestContext): Promise<void> {
  const name = param(call)
  if (isDirectoryName(name)) return await releaseDirectory(call, cleanPath(name))
  const isForced = isOn(call, 'force')
  const { all, removed, view } = withoutCopies(await membersOf(call), name)
  const path = `/volumes/${encodeURIComponent(name)}`
  const places = recordedPlaces(view, name)
  const isKnownOn = ({ id }: Member): boolean => places.some(({ nodeId }) => nodeId === id)
  const { answers, missed } = await askAll({ call, members: all }, async (member) => {
    const { status } = await askAny(call, member, {
      method: 'GET',
      path,
      timeoutMs: engineTimeoutMs,
    })
    return status === 200
  })
  const here = all.filter((member) => answers.get(member) === true)
  // The scheduler records a volume's location before the first task creates the volume. If the node
  // responds and has never reported the volume, the volume was never created there, so no data has
  // been lost.
  const isOnlyPlanned = (member: Member): boolean =>
    answers.has(member) && !places.some(({ nodeId, isMade }) => nodeId === member.id && isMade)
  const lost = [...all, ...removed]
    .filter((member) => answers.get(member) !== true && isKnownOn(member))
    .filter((member) => isForced || !isOnlyPlanned(member))
  if (!isForced) rejectIfUnavailable(name, { here, lost, removed, missed })
  for (const member of [...here, ...lost.filter((each) => answers.has(each))]) {
    const query = isForced ? abandoning : 'force=0'
    try {
      if (member.isOwn && !isForced) refuseReserved(call, [name], 'removed')
      if (member.isOwn) resultOf(await removeOwnVolume(call, name, query))
      else await ask(call, member, { method: 'DELETE', path: `${path}?${query}` })
      if (member.isOwn && isForced) await call.api.backend.localVolumes()?.unreserve(name)
    } catch (error) {
      if (!(error instanceof CodedError) || all.length === 1) throw error
      throw new CodedError(error.code, `${error.message} (node ${member.name})`, { cause: error })
    }
  }
  for (const member of [...here, ...lost]) {
    if (member.id === undefined || !isKnownOn(member)) continue
    try {
      await call.api.backend.submit({ type: 'volume.remove', name, nodeId: member.id })
    } catch (error) {
      // `not-found` means that the node has already reported the removal to the managers.
      // `conflict` has the same meaning, but only if the node responded to this request. For an
      // unreachable node, `conflict` is a real failure.
      const isTold =
        hasCode(error, 'not-found') || (answers.has(member) && hasCode(error, 'conflict'))
      if (!isTold) throw error
    }
  }
  sendNothing(call, 204)
}

/** Returns the locations of a volume, including those where it holds data that was set aside. */
function recordedPlaces(view: View | undefined, name: string): readonly VolumePlace[] {
  if (view === undefined) return []
  const aside = view
    .all('node')
    .flatMap(({ id }) => setAsideOn(view, id).filter((each) => each.name === name))
    .map(({ nodeId }) => ({ nodeId, slots: [], isMade: true }))
  return [...(view.get('volume', name)?.places ?? []), ...aside]
}

/** A forced removal also ends the reservation of a copy that belongs to no group. */
const abandoning = 'force=1&abandon=1'

/**
 * Leaves out the nodes with a copy, which delete it when the volume is removed from its primary.
 * Throws `conflict` if only copies are selected, or if the volume's group forbids the removal.
 */
function withoutCopies({ all, removed, view }: Members, name: string): Members {
  if (view === undefined) return { all, removed, view }
  const others = all.filter(({ id }) => id === undefined || !holdsCopy(view, id, name))
  const ids = [...others, ...removed].flatMap(({ id }) => id ?? [])
  if (ids.length === 0) {
    const text = `remove ${name}: node ${all[0]?.name} has only a copy, which Skep manages; to delete the copy, give the service the label ${copiesLabel} with a lower number, such as 1`
    throw new CodedError('conflict', text)
  }
  checkRemoval(view, name, ids)
  return { all: others, removed, view }
}

/**
 * Makes the managers forget which nodes have a pinned directory. Only its copies are deleted. Without
 * `force`, throws `conflict` if a service would then start without the directory's data.
 */
async function releaseDirectory(call: ClusterRequestContext, name: string): Promise<void> {
  const { all, removed, view } = withoutCopies(await membersOf(call), name)
  const [only] = all
  const isAbandoned = only !== undefined && Boolean(call.query.get('node')) && isOn(call, 'force')
  const path = `/volumes/${encodeURIComponent(name)}?${abandoning}`
  // An unreachable node must not prevent the release of the directory.
  const release = (members: readonly Member[]): Promise<unknown> =>
    askAll({ call, members }, async (member) => {
      if (member.isOwn) await releaseLocalDirectory(call, name)
      else await ask(call, member, { method: 'DELETE', path })
    })
  const ids = new Set([...all, ...removed].map(({ id }) => id))
  const places = recordedPlaces(view, name).filter(({ nodeId }) => ids.has(nodeId))
  if (isAbandoned && places.length === 0) {
    await release(all)
    return sendNothing(call, 204)
  }
  if (view === undefined || places.length === 0) throw notFound(name, [])
  const user = places
    .flatMap(({ slots }) => slots)
    .find((slot) => view.named('service', serviceOfSlot(slot)) !== undefined)
  if (user !== undefined && !isOn(call, 'force')) {
    const text = `remove ${name}: ${user} is pinned to this directory; run "agent volume rm -f" to let it start on any node WITHOUT THE EXISTING DATA (the directory stays, but its copies on other nodes are DELETED)`
    throw new CodedError('conflict', text)
  }
  const nodeId = (call.query.get('node') ?? '') === '' ? undefined : places[0]?.nodeId
  await call.api.backend
    .submit({ type: 'volume.remove', name, ...defined({ nodeId }) })
    .catch((error: unknown) => {
      // Only its node has a record of some data that was set aside.
      if (!hasCode(error, 'not-found')) throw error
    })
  const isRecorded = ({ id }: Member): boolean =>
    places.some((each) => each.nodeId === id) || dataOn(view, id, name)?.loss === 'moved'
  await release(all.filter(isRecorded))
  sendNothing(call, 204)
}

function rejectIfUnavailable(
  name: string,
  found: {
    readonly here: readonly Member[]
    readonly lost: readonly Member[]
    readonly removed: readonly Member[]
    readonly missed: readonly Missed[]
  },
): void {
  const { here, lost, removed, missed } = found
  const [first] = lost
  if (first !== undefined) {
    const reason = removed.includes(first)
      ? 'it was removed from the cluster'
      : missed.find(({ NodeID }) => NodeID === first.id)?.Reason
    const why =
      reason === undefined
        ? 'previously had this volume, but it is missing there now (check that the disk is mounted)'
        : `has this volume but is unreachable (${reason})`
    // If other nodes have a copy of the volume, the suggested command includes --node. Without that
    // flag, a forced removal would delete those copies too.
    const help =
      here.length === 0
        ? 'if the data is permanently lost, run "agent volume rm -f" to start its tasks WITHOUT THE EXISTING DATA'
        : `if that copy is permanently lost, run "agent volume rm -f --node ${first.id} ${name}" to ABANDON ITS DATA and keep the copy on ${here.map((each) => each.name).join(', ')}`
    throw new CodedError('conflict', `remove ${name}: node ${first.name} ${why}; ${help}`)
  }
  if (here.length === 0) throw notFound(name, missed)
}

function notFound(name: string, missed: readonly Missed[]): CodedError {
  const names = formatNames(missed.map(({ Hostname }) => Hostname))
  const but = names === '' ? '' : ` on the reachable nodes (unreachable: ${names})`
  return new CodedError('not-found', `get ${name}: no such volume${but}`)
}
