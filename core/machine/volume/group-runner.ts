// Decides when the controller of volume groups runs. In a cluster without groups and without
// services that ask for copies or backups, it does nothing and needs no timer.

import { type Bugs, bugRetryMs } from '../../base/bugs.ts'
import type { NodeId } from '../../base/id.ts'
import type { ControlPass } from '../../control/controller.ts'
import { reconcileGroups } from '../../control/volume/groups.ts'
import { wantsGroup } from '../../object/volume/storage-labels.ts'
import type { Change } from '../../store/change.ts'
import { tryWrite } from '../../store/draft.ts'
import type { View } from '../../store/view.ts'
import { storageScopeOf } from './storage-scope.ts'

export class GroupRunner {
  #isUsed = false
  #fullAtMs = Infinity
  #changedAtMs = Infinity
  readonly #changedIds = new Set<NodeId>()

  /** The time of the next pass, or Infinity if no pass is needed. A pass that is set here examines all groups. */
  get wakeAtMs(): number {
    return Math.min(this.#fullAtMs, this.#changedAtMs)
  }

  set wakeAtMs(atMs: number) {
    this.#fullAtMs = atMs
    this.#changedAtMs = Infinity
    this.#changedIds.clear()
  }

  /** Call this method before the changes are applied to `view`. */
  follow(view: View, changes: readonly Change[], nowMs: number): void {
    for (const change of changes) {
      if (change.type === 'put') {
        const { object } = change
        this.#isUsed ||=
          object.kind === 'volume-group' ||
          (object.kind === 'service' && wantsGroup(object.spec.labels))
      }
      if (!this.#isUsed) continue
      const { kind, id } = change.type === 'put' ? change.object : change
      const scope = storageScopeOf(
        view.get(kind, id),
        change.type === 'put' ? change.object : undefined,
      )
      if (scope === 'all') this.wakeAtMs = nowMs
      else for (const nodeId of scope) this.#changedIds.add(nodeId)
    }
    if (this.#changedIds.size > 0) this.#changedAtMs = nowMs
  }

  run(pass: Omit<ControlPass, 'wake'>, bugs: Bugs): void {
    const { draft } = pass
    const wake = (atMs: number): void => {
      this.#fullAtMs = Math.min(this.#fullAtMs, atMs)
    }
    const isDone = tryWrite({ draft, bugs }, 'the copies and backups of volumes', () => {
      const changedIds = this.#fullAtMs <= draft.nowMs ? undefined : [...this.#changedIds]
      this.wakeAtMs = changedIds === undefined ? Infinity : this.#fullAtMs
      this.#isUsed =
        draft.count('volume-group') > 0 ||
        draft.all('service').some(({ spec }) => wantsGroup(spec.labels))
      if (this.#isUsed) reconcileGroups({ ...pass, wake }, bugs, changedIds)
    })
    if (!isDone) this.wakeAtMs = draft.nowMs + bugRetryMs
  }
}
