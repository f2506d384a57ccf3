// Removes workers that have been down for longer than the --remove-after of their join token. The
// leader runs no timer unless such a worker is down.

import { minuteMs } from '../base/time.ts'
import { isRestarting } from '../object/agent-restart.ts'
import { nodeName } from '../object/node.ts'
import { soleDataOn } from '../status/volume/sole-data.ts'
import type { Applied } from '../store/change.ts'
import { storesData } from '../store/volume-copies.ts'
import type { ManagerContext } from './manager-context.ts'

/**
 * A new leader gives nodes this long to connect, because they may have returned while the managers
 * were away. An overdue node that stores data is checked again at the same interval.
 */
const graceMs = minuteMs

export class NodeRemover {
  readonly #context: ManagerContext
  #leadingSinceMs = 0
  wakeAtMs = Infinity

  constructor(context: ManagerContext) {
    this.#context = context
  }

  /** Called when this manager becomes the leader. */
  begin(nowMs: number): void {
    this.#leadingSinceMs = nowMs
    this.wakeAtMs = nowMs
  }

  end(): void {
    this.wakeAtMs = Infinity
  }

  follow(applied: readonly Applied[], nowMs: number): void {
    const isAffected = applied.some(
      ({ after }) => after?.kind === 'node' && after.joinToken?.removeAfterMs !== undefined,
    )
    if (isAffected && this.#context.isReady()) this.wakeAtMs = nowMs
  }

  run(nowMs: number): void {
    if (nowMs < this.wakeAtMs) return
    const { store, runOwn, log } = this.#context
    this.wakeAtMs = Infinity
    for (const node of store.newest.all('node')) {
      const { id, joinToken, status, spec, memberId } = node
      if (joinToken?.removeAfterMs === undefined || status.downAtMs === undefined) continue
      if (spec.role === 'manager' || memberId !== undefined || isRestarting(node)) continue
      const dueMs = Math.max(
        status.downAtMs + joinToken.removeAfterMs,
        this.#leadingSinceMs + Math.min(graceMs, joinToken.removeAfterMs),
      )
      this.wakeAtMs = Math.min(this.wakeAtMs, dueMs > nowMs ? dueMs : nowMs + graceMs)
      if (dueMs > nowMs || storesData(store.newest, id)) continue
      if (soleDataOn(store.newest, node).length > 0) continue
      log('info', 'node.removed-after', { node: id, name: nodeName(node), token: joinToken.name })
      runOwn({ type: 'node.remove', id, force: false }, nowMs)
    }
  }
}
