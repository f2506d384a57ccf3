// Tests the errors of requests to the API of another node.

import type { Duplex } from 'node:stream'
import { setTimeout as sleep } from 'node:timers/promises'
import t from 'tap'
import { EngineProxy } from '../../../../agent/api/proxy/engine.ts'

t.test('a connection that times out is reported with the node and the limit', async (t) => {
  const connect = async (signal: AbortSignal): Promise<Duplex> => {
    await sleep(60_000, undefined, { signal })
    throw new Error('the attempt was never cancelled')
  }
  await t.rejects(new EngineProxy({ name: 'node n2', connect }).json({}, { path: '/info' }), {
    code: 'unavailable',
    message: /^Cannot reach the agent of node n2: it did not accept a connection within 5 s/,
  })
})
