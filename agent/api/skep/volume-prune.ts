// Prunes the volumes of all nodes. This works like Docker's prune, but keeps copied volumes, data that
// was set aside, and the volumes of existing services even if no task uses them now.

import { ownedVolumes } from '../../../core/status/volume/node-holdings.ts'
import { describeSoleData, soleDataOn } from '../../../core/status/volume/sole-data.ts'
import { parseFilters } from '../../../core/store/query.ts'
import type { View } from '../../../core/store/view.ts'
import { groupOn, holdsCopy } from '../../../core/store/volume-groups.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { sendJson } from '../http/request-context.ts'
import {
  deleteOwnVolume,
  isAnonymousVolume,
  isPrunable,
  isReserved,
  type PrunedVolume,
  pruneEach,
  readVolumePrune,
  unusedVolumes,
} from '../proxy/volumes.ts'
import { askAll, askAny, type Member, membersOf } from './cluster-volumes.ts'

/** POST /skep/volumes/prune */
export async function pruneClusterVolumes(call: ClusterRequestContext): Promise<void> {
  const { all, view } = await membersOf(call)
  const { answers, missed } = await askAll({ call, members: all }, async (member) => {
    const remove = member.isOwn ? (name: string) => deleteOwnVolume(call, name) : undefined
    return await pruneEach(
      (each) => askAny(call, member, each),
      selectionOf(call, view, member),
      remove,
    )
  })
  const reports = [...answers.values()]
  sendJson(call, 200, {
    VolumesDeleted: reports.flatMap(({ VolumesDeleted }) => VolumesDeleted),
    SpaceReclaimed: reports.reduce((sum, { SpaceReclaimed }) => sum + SpaceReclaimed, 0),
    Missed: missed,
    UnavailableNodes: missed,
  })
}

/**
 * GET /skep/volume-prune names the data that the same prune would delete and that exists nowhere else.
 * It is a separate route, because a released agent would ignore a parameter and delete the volumes.
 */
export async function previewPrune(call: ClusterRequestContext): Promise<void> {
  const { all, view } = await membersOf(call)
  const { answers } = await askAll({ call, members: all }, async (member) => {
    const node = view?.get('node', member.id ?? '')
    if (view === undefined || node === undefined) return []
    const unused = await unusedVolumes((each) => askAny(call, member, each))
    const going = new Set(unused.filter(selectionOf(call, view, member)).map(({ name }) => name))
    if (going.size === 0) return []
    return describeSoleData(
      node,
      soleDataOn(view, node).filter(({ name }) => going.has(name)),
    )
  })
  sendJson(call, 200, { Warnings: [...answers.values()].flat().sort() })
}

/** Returns the test for the unused volumes that the request deletes on a node. */
function selectionOf(
  call: ClusterRequestContext,
  view: View | undefined,
  { id, isOwn }: Member,
): (volume: PrunedVolume) => boolean {
  const { isAll, isMeant } = readVolumePrune(
    parseFilters(call.query.get('filters') ?? ''),
    call.version,
  )
  const owned = new Set(view && ownedVolumes(view, id).map(({ name }) => name))
  const hasCopies = (name: string): boolean =>
    view !== undefined &&
    id !== undefined &&
    (holdsCopy(view, id, name) || (groupOn(view, id, [name])?.copies.length ?? 0) > 0)
  return ({ name, labels }) =>
    (isAll || isAnonymousVolume({ name, labels })) &&
    isMeant(labels) &&
    !(isOwn && isReserved(call, name)) &&
    isPrunable({ name, hasCopies: hasCopies(name), hasService: owned.has(name) })
}
