// Serves the routes of `agent volume accept` and `agent volume discard`. `?node=ID` selects the node.
//
//   POST /skep/volumes/{name}/accept           on a manager
//   POST /skep/volumes/{name}/discard          on a manager
//   POST /skep/volume-data/{name}/{action}     on the node that has the volume

import { CodedError, hasCode } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import { shellWord } from '../../../core/base/shell-word.ts'
import { supports } from '../../../core/object/agent-capability.ts'
import type { DataAction } from '../../../core/object/volume/data-report.ts'
import { isSetAsideName } from '../../../core/object/volume/destruction.ts'
import { describeVolume } from '../../../core/object/volume/volume.ts'
import type { View } from '../../../core/store/view.ts'
import { dataOn, isVolumeLost, setAsideOn } from '../../../core/store/volume-data.ts'
import { groupOn, holdsCopy, nameOfNode } from '../../../core/store/volume-groups.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { param, sendJson, sendNothing, sendWarnings } from '../http/request-context.ts'
import { engineErrorOf } from '../proxy/engine.ts'
import { volumeTimeoutMs } from '../proxy/volumes.ts'
import { untilReported } from './node-report.ts'
import { volumeName } from './volume-moves.ts'

export async function acceptData(call: ClusterRequestContext): Promise<void> {
  const [view, name] = [await call.api.backend.read(), volumeName(call)]
  const places = (view.get('volume', name)?.places ?? []).map(({ nodeId }) => nodeId)
  const holders = view
    .all('node')
    .flatMap(({ id }) => (places.includes(id) || holdsCopy(view, id, name) ? id : []))
  const lost = holders.filter(
    (id) => view.get('node', id)?.status.state === 'ready' && isVolumeLost(view, id, name),
  )
  const nodeId = chooseNode(call, view, {
    preferred: lost.length > 0 ? lost : places,
    all: holders,
  })
  const unguarded = groupOn(view, nodeId, [name])?.copies.find(
    (copy) =>
      copy.cutAtMs !== undefined && !supports(view.get('node', copy.nodeId), 'data-identity'),
  )
  if (unguarded !== undefined) {
    const text = `the agent of ${nameOfNode(view, unguarded.nodeId)} is too old to keep its copy of ${describeVolume(name)}, which the new files would overwrite; run "agent upgrade" first`
    throw new CodedError('failed-precondition', text)
  }
  await askNode(call, view, { nodeId, action: 'accept' })
  await untilReported(call, (latest) => dataOn(latest, nodeId, name)?.loss === undefined)
  const text = `${nameOfNode(view, nodeId)} had reported no problem with ${describeVolume(name)}. Its files stay in use.`
  sendWarnings(call, lost.includes(nodeId) ? [] : [text], 204)
}

export async function discardData(call: ClusterRequestContext): Promise<void> {
  const [view, name] = [await call.api.backend.read(), setAsideName(call)]
  const places = (view.get('volume', name)?.places ?? []).map(({ nodeId }) => nodeId)
  const all = view
    .all('node')
    .flatMap(({ id }) =>
      places.includes(id) || setAsideOn(view, id).some((each) => each.name === name) ? id : [],
    )
  const nodeId = chooseNode(call, view, { preferred: all, all })
  await askNode(call, view, { nodeId, action: 'discard' })
  await call.api.backend.submit({ type: 'volume.remove', name, nodeId }).catch((error: unknown) => {
    // The node's own report may have arrived first.
    if (!hasCode(error, 'not-found')) throw error
  })
  await untilReported(call, (latest) => dataOn(latest, nodeId, name)?.setAside === undefined)
  sendNothing(call, 204)
}

export async function settleOwnData(call: ClusterRequestContext): Promise<void> {
  const action = param(call, 1)
  if (action !== 'accept' && action !== 'discard')
    throw new CodedError('not-found', 'page not found')
  const name = action === 'discard' ? setAsideName(call) : volumeName(call)
  await call.api.backend.settleData(action, name, call.signal)
  sendJson(call, 200, {})
}

function setAsideName(call: ClusterRequestContext): string {
  const name = volumeName(call)
  if (isSetAsideName(name)) return name
  const text = `${describeVolume(name)} does not hold data that was set aside; "agent volume ls" lists such data, with names such as ${shellWord(`${name}_before-DATE`)}`
  throw new CodedError('invalid-argument', text)
}

function chooseNode(
  call: ClusterRequestContext,
  view: View,
  { preferred, all }: { readonly preferred: readonly NodeId[]; readonly all: readonly NodeId[] },
): NodeId {
  const asked = call.query.get('node')
  const ids = asked === null ? preferred : all.filter((id) => id === asked)
  const volume = describeVolume(volumeName(call))
  if (ids[0] === undefined) {
    throw new CodedError(
      'not-found',
      `${volume} not found${asked === null ? '' : ' on that node'}; see "agent volume ls"`,
    )
  }
  if (ids.length === 1) return ids[0]
  const names = ids.map((id) => nameOfNode(view, id)).sort()
  throw new CodedError(
    'invalid-argument',
    `${volume} exists on several nodes (${names.join(', ')}); select one with --node`,
  )
}

async function askNode(
  call: ClusterRequestContext,
  view: View,
  { nodeId, action }: { readonly nodeId: NodeId; readonly action: DataAction },
): Promise<void> {
  const { backend, remote } = call.api
  const name = volumeName(call)
  if (nodeId === backend.state().nodeId) return await backend.settleData(action, name, call.signal)
  const agent = remote.agentOf(nodeId)
  if (!supports(view.get('node', nodeId), 'data-identity')) {
    const text = `the agent of ${nameOfNode(view, nodeId)} is too old for this command; run "agent upgrade", or use "agent volume rm"`
    throw new CodedError('failed-precondition', text)
  }
  const path = `/skep/volume-data/${encodeURIComponent(name)}/${action}`
  const answer = await agent.json(call, { method: 'POST', path, timeoutMs: volumeTimeoutMs })
  if (answer.status >= 400) throw engineErrorOf(answer, `status ${answer.status}`)
}
