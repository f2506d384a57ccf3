// Stops a node's containers for a shutdown in the order that core/machine/task-order.ts has planned.

import type { ShutdownTurn } from '../../core/object/dependency.ts'
import type { Clock } from '../base/clock.ts'

export interface StoppableContainer {
  /** Undefined for a standalone container. */
  readonly taskId: string | undefined
  readonly stop: () => Promise<unknown>
}

/** Stops all containers, and resolves when each `stop` has settled. Never rejects. */
export type StopOrder = (containers: readonly StoppableContainer[]) => Promise<unknown>

export const stopTogether: StopOrder = (containers) =>
  Promise.allSettled(containers.map(({ stop }) => stop()))

/** Returns an order in which a container waits for its turn. A container without a turn does not wait. */
export function stopInTurns(
  turns: ReadonlyMap<string, ShutdownTurn>,
  clock: Pick<Clock, 'after'>,
): StopOrder {
  return (containers) => {
    const ends = containers.map((each) => ({ ...each, end: Promise.withResolvers<void>() }))
    const endOfTask = new Map(ends.map(({ taskId, end }) => [taskId, end.promise]))
    const awaitTurn = ({ after, waitMsMax }: ShutdownTurn): Promise<void> =>
      new Promise((resolve) => {
        const cancel = clock.after(waitMsMax, resolve)
        void Promise.all(after.map((id) => endOfTask.get(id))).then(() => {
          cancel()
          resolve()
        })
      })
    return Promise.allSettled(
      ends.map(async ({ taskId = '', stop, end }) => {
        const turn = turns.get(taskId)
        if (turn !== undefined) await awaitTurn(turn)
        await stop().finally(end.resolve)
      }),
    )
  }
}
