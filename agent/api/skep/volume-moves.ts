// Serves the routes of `agent volume mv`.
//
//   POST   /skep/volumes/{name}/move            starts a move, or finds the one that is in progress
//   GET    /skep/volumes/{name}/move?to=NODE    describes the move
//   DELETE /skep/volumes/{name}/move            cancels the move
//   GET    /skep/volume-rounds/{group}?to=ID    on the primary: the progress of the current round

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import { asId, type NodeId, type VolumeGroupId } from '../../../core/base/id.ts'
import { number, record, text } from '../../../core/base/loose-json.ts'
import { cleanPath } from '../../../core/object/volume/task-storage.ts'
import { isDirectoryName } from '../../../core/object/volume/volume.ts'
import type { VolumeGroup } from '../../../core/object/volume/volume-group.ts'
import { type MoveJson, moveJson, movingGroup } from '../../../core/status/volume/volume-json.ts'
import { findNode } from '../../../core/store/query.ts'
import type { View } from '../../../core/store/view.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { param, readSettings, sendJson, sendWarnings } from '../http/request-context.ts'
import { readView } from '../read-view.ts'

const progressMsMax = 2_000

export async function startMove(call: ClusterRequestContext): Promise<void> {
  const { backend } = call.api
  const name = volumeName(call)
  const { Node, From = '', Force = false } = record(await readSettings(call))
  if (text(Node) === '' || typeof From !== 'string' || typeof Force !== 'boolean') {
    const message = 'Node must name the destination, From must be a string, and Force a boolean'
    throw new CodedError('bad-request', message)
  }
  const view = await backend.read()
  const toNodeId = findNode(view, text(Node)).id
  const fromNodeId = From === '' ? undefined : sourceId(view, name, From)
  const { warnings: Warnings } = await backend.submit({
    type: 'volume.move',
    name,
    toNodeId,
    ...defined({ fromNodeId }),
    isForced: Force,
  })
  sendJson(call, 200, { ...moveJson(await backend.read(), name, toNodeId), Warnings })
}

/** The source may have been removed from the cluster, and then only its ID identifies it. */
function sourceId(view: View, name: string, reference: string): NodeId {
  const place = view.get('volume', name)?.places.find(({ nodeId }) => nodeId === reference)
  return place?.nodeId ?? findNode(view, reference).id
}

export async function showMove(call: ClusterRequestContext): Promise<void> {
  const name = volumeName(call)
  const to = call.query.get('to') ?? ''
  if (to === '') throw new CodedError('bad-request', 'the parameter "to" must be the ID of a node')
  const view = await readView(call)
  const toNodeId = asId<NodeId>(to)
  const group = movingGroup(view, name, toNodeId)
  const Progress = group && (await askProgress(call, group, toNodeId))
  sendJson(call, 200, moveJson(view, name, toNodeId, Progress))
}

export async function cancelMove(call: ClusterRequestContext): Promise<void> {
  const command = { type: 'volume.move-cancel', name: volumeName(call) } as const
  sendWarnings(call, (await call.api.backend.submit(command)).warnings, 204)
}

export async function showRound(call: ClusterRequestContext): Promise<void> {
  const toNodeId = asId<NodeId>(call.query.get('to') ?? '')
  sendJson(call, 200, ownProgress(call, asId<VolumeGroupId>(param(call)), toNodeId) ?? {})
}

function ownProgress(
  { api }: ClusterRequestContext,
  id: VolumeGroupId,
  toNodeId: NodeId,
): MoveJson['Progress'] {
  const now = api.backend.volumeProgress(id, toNodeId)
  return now && { ReadBytes: now.readBytes, TotalBytes: now.totalBytes, SentBytes: now.sentBytes }
}

/** Returns undefined between rounds, and if the primary does not respond. */
export async function askProgress(
  call: ClusterRequestContext,
  { id, primaryId }: VolumeGroup,
  toNodeId: NodeId,
): Promise<MoveJson['Progress']> {
  const { backend, remote } = call.api
  if (primaryId === backend.state().nodeId) return ownProgress(call, id, toNodeId)
  try {
    const path = `/skep/volume-rounds/${encodeURIComponent(id)}?to=${toNodeId}`
    const request = { method: 'GET', path, timeoutMs: progressMsMax } as const
    const { json } = await remote.agentOf(primaryId).json(call, request)
    const { ReadBytes, TotalBytes, SentBytes } = record(json)
    if (TotalBytes === undefined) return undefined
    return {
      ReadBytes: number(ReadBytes),
      TotalBytes: number(TotalBytes),
      SentBytes: number(SentBytes),
    }
  } catch (error) {
    if (error instanceof CodedError) return undefined
    throw error
  }
}

export function volumeName(call: ClusterRequestContext): string {
  const name = param(call)
  return isDirectoryName(name) ? cleanPath(name) : name
}
