// Asks a node where host paths and volumes lead, and which containers are writing there.

import { CodedError } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import { list, record, text } from '../../../core/base/loose-json.ts'
import { parseAs, strings } from '../../../core/base/schema.ts'
import type { LocatedData } from '../../containers/data-writers.ts'
import { type ClusterRequestContext, unscoped } from '../cluster-context.ts'
import { readJson, sendJson } from '../http/request-context.ts'

/** The node may have to start a process. If it takes longer, its own check before a start remains. */
const locateMsMax = 5_000

/** POST /skep/paths/locate takes `Locations`, which are host paths or names of volumes. */
export async function locatePaths(call: ClusterRequestContext): Promise<void> {
  const given = list(record(await readJson(call))['Locations'])
  const found = await locateHere(call, parseAs(strings, given, { name: 'Locations' }))
  const Locations = found.map(({ place, writers }) => ({
    Place: place ?? '',
    Writers: writers.map(({ containerId, serviceName, source, isMoved }) => ({
      ID: containerId,
      Service: serviceName,
      Source: source,
      Moved: isMoved,
    })),
  }))
  sendJson(call, 200, { Locations })
}

/** Returns a node's answers by location. An older node and a silent node give none. */
export async function locateOn(
  call: ClusterRequestContext,
  id: NodeId,
  locations: readonly string[],
): Promise<ReadonlyMap<string, LocatedData | undefined>> {
  const asked = [...new Set(locations)]
  const isOwn = id === call.api.backend.state().nodeId
  try {
    const found = await (isOwn ? locateHere(call, asked) : locateThere(call, id, asked))
    return new Map(asked.map((location, at) => [location, found[at]]))
  } catch (error) {
    call.signal.throwIfAborted()
    if (error instanceof CodedError) return new Map()
    throw error
  }
}

async function locateHere(
  call: ClusterRequestContext,
  locations: readonly string[],
): Promise<readonly LocatedData[]> {
  const late = AbortSignal.timeout(locateMsMax)
  const tasks = unscoped(call.api).backend.localTasks()
  try {
    return (await tasks?.locate(locations, AbortSignal.any([call.signal, late]))) ?? []
  } catch (error) {
    if (late.aborted) return []
    throw error
  }
}

async function locateThere(
  { api, signal }: ClusterRequestContext,
  id: NodeId,
  Locations: readonly string[],
): Promise<readonly LocatedData[]> {
  const { json } = await api.remote
    .agentOf(id)
    .json(
      { signal },
      { method: 'POST', path: '/skep/paths/locate', body: { Locations }, timeoutMs: locateMsMax },
    )
  return list(record(json)['Locations'])
    .map(record)
    .map(({ Place, Writers }) => ({
      place: text(Place) || undefined,
      writers: list(Writers)
        .map(record)
        .map(({ ID, Service, Source, Moved }) => ({
          containerId: text(ID),
          serviceName: text(Service),
          source: text(Source),
          isMoved: Moved === true,
        })),
    }))
}
