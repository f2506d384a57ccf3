// Tests starting a container when its desired state cannot be saved.

import t from 'tap'
import { startContainer } from '../../../../agent/api/embedded/containers.ts'
import type { EngineRequestContext } from '../../../../agent/api/embedded/request-context.ts'
import { containerOf } from '../../containers/runtime/stored.ts'

t.test('stdin stays open until the start has finished', async (t) => {
  const order: string[] = []
  const container = { config: containerOf(1), state: { status: 'created' } }
  const start = async (): Promise<void> => {
    await new Promise((resolve) => setImmediate(resolve))
    order.push('started')
  }
  const call = {
    params: [container.config.id],
    parts: {
      runtime: { containers: { mustFind: () => container, start } },
      attachments: { take: () => 1_000, close: () => order.push('closed') },
      restarts: { want: () => Promise.reject(new Error('the disk is full')) },
    },
  } as unknown as EngineRequestContext
  await t.rejects(startContainer(call), { message: 'the disk is full' })
  t.same(order, ['started', 'closed'])
})
