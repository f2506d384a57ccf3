// Notes the macvlan networks whose tasks have addresses outside the subnets of their nodes. This is not
// a problem, because a second subnet may share the wire. A missing parent keeps tasks pending instead.

import { findLanMisfit, formatLanMisfit } from '../object/lan.ts'
import { isWanted } from '../object/task.ts'
import type { View } from '../store/view.ts'

export function lanNotes(view: View): readonly string[] {
  return view.all('network').flatMap(({ id, spec }) => {
    const misfit = findLanMisfit(view.all('node'), spec)
    if (misfit?.isCertain !== false || !view.tasksOfNetwork(id).some(isWanted)) return []
    return formatLanMisfit(spec, misfit)
  })
}
