// Decides which nodes this node reports as unreachable on its overlay networks. The silence of a node
// counts only while the managers consider that node up and this node has a session. Otherwise every
// outage of either node would be reported a second time.

import { equal } from '../../core/base/equal.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { OverlayNode } from '../../core/dispatch/overlay.ts'
import { unreachableNodesMax } from '../../core/object/node.ts'
import type { Clock } from '../base/clock.ts'

/** This is longer than the managers need to mark a node as down, even on metered links. */
const silenceMsMin = 30_000

export class UnreachableNodes {
  readonly #clock: Pick<Clock, 'after'>
  readonly #onChange: () => void
  readonly #silent = new Set<NodeId>()
  /** Cancels the timer of each node whose silence counts. */
  readonly #timers = new Map<NodeId, () => void>()
  readonly #overdue = new Set<NodeId>()
  #nodes: ReadonlyMap<NodeId, Pick<OverlayNode, 'isDown'>> = new Map()
  #hasSession = false
  #ids: readonly NodeId[] = []

  constructor(clock: Pick<Clock, 'after'>, onChange: () => void) {
    this.#clock = clock
    this.#onChange = onChange
  }

  get ids(): readonly NodeId[] {
    return this.#ids
  }

  setNodes(nodes: ReadonlyMap<NodeId, Pick<OverlayNode, 'isDown'>>): void {
    this.#nodes = nodes
    this.#follow()
  }

  setSilent(id: NodeId, isSilent: boolean): void {
    if (isSilent) this.#silent.add(id)
    else this.#silent.delete(id)
    this.#follow()
  }

  setSession(hasSession: boolean): void {
    this.#hasSession = hasSession
    this.#follow()
  }

  close(): void {
    this.#hasSession = false
    for (const cancel of this.#timers.values()) cancel()
  }

  #follow(): void {
    const counts = (id: NodeId): boolean =>
      this.#hasSession && this.#silent.has(id) && this.#nodes.get(id)?.isDown === false
    for (const [id, cancel] of this.#timers) {
      if (counts(id)) continue
      cancel()
      this.#timers.delete(id)
      this.#overdue.delete(id)
    }
    for (const id of this.#silent) {
      if (!counts(id) || this.#timers.has(id)) continue
      const report = (): void => {
        this.#overdue.add(id)
        this.#follow()
      }
      this.#timers.set(id, this.#clock.after(silenceMsMin, report))
    }
    const ids = [...this.#overdue].sort().slice(0, unreachableNodesMax)
    if (equal(ids, this.#ids)) return
    this.#ids = ids
    this.#onChange()
  }
}
