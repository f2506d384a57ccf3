// Tests that containers wait for their turn during a shutdown, and never for longer than planned.

import { setImmediate as settle } from 'node:timers/promises'
import t from 'tap'
import { stopInTurns } from '../../../agent/containers/shutdown-order.ts'
import { asId, type TaskId } from '../../../core/base/id.ts'

t.test('a container stops after its dependents, or when its wait is over', async (t) => {
  const timers = new Set<() => void>()
  const after = (_ms: number, run: () => void): (() => void) => {
    timers.add(run)
    return () => void timers.delete(run)
  }
  const turn = (...ids: readonly string[]) => ({ after: ids.map(asId<TaskId>), waitMsMax: 1_000 })
  const turns = new Map([
    ['db', turn('failing', 'gone')],
    ['cache', turn('hung')],
  ])
  const [failing, hung] = [Promise.withResolvers(), Promise.withResolvers()]
  const ends: Record<string, Promise<unknown>> = { failing: failing.promise, hung: hung.promise }
  const stopped: (string | undefined)[] = []
  const done = stopInTurns(turns, { after })(
    ['db', 'cache', 'failing', 'hung', undefined].map((taskId) => ({
      taskId,
      stop: async () => {
        stopped.push(taskId)
        await ends[taskId ?? '']
      },
    })),
  )
  await settle()
  t.same(stopped.splice(0), ['failing', 'hung', undefined])
  failing.reject(new Error('the engine failed'))
  await settle()
  t.same(stopped.splice(0), ['db'])
  for (const run of timers) run()
  await settle()
  t.same(stopped, ['cache'])
  hung.resolve(undefined)
  await done
})
