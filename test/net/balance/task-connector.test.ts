// Tests which connections to the tasks of a silent node are given up.

import { setImmediate } from 'node:timers/promises'
import t from 'tap'
import { asId, type NodeId, type TaskId } from '../../../core/base/id.ts'
import { defaultLimits } from '../../../net/balance/published-port.ts'
import { type ConnectorOptions, TaskConnector } from '../../../net/balance/task-connector.ts'

t.test('a connection to a silent node is reset once its task has been replaced', async (t) => {
  const mesh = { responds: async (nodeId: string) => nodeId !== 'silent' }
  const connector = new TaskConnector({
    limits: defaultLimits,
    mesh,
  } as unknown as ConnectorOptions)
  const reset = new Set<string>()
  const resetAfter = async (...names: string[]): Promise<readonly string[]> => {
    connector.pool.set(
      names.map((name) => ({ taskId: asId<TaskId>(name), nodeId: asId<NodeId>(name), port: 80 })),
    )
    connector.expire(0)
    await setImmediate()
    return [...reset]
  }
  await resetAfter('silent', 'draining', 'other')
  for (const { flows, place } of connector.pool.all()) {
    const destroy = (): void => void reset.add(place.taskId)
    flows.add({ activeAtMs: () => 0, isAwaited: () => false, end: destroy, destroy })
  }
  t.same(await resetAfter('other'), [], 'the task may still return')
  t.same(await resetAfter('other', 'replacement'), ['silent'])
})
