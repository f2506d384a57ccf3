// Tests how often the leader dials the nodes that are down.

import t from 'tap'
import { createLostNodeCaller } from '../../../agent/node/lost-nodes.ts'
import { manualClock } from '../../support/memory-net.ts'

t.test('the absent nodes of a large fleet are dialed in turns', async (t) => {
  const nodes = Array.from({ length: 300 }, (_, at) => ({
    id: `n${at}`,
    status: { state: 'down', address: '10.0.0.2' },
    description: { listenPort: 2377 },
  }))
  const [clock, called] = [manualClock(), new Set<string>()]
  const caller = createLostNodeCaller({
    ownId: 'leader',
    machine: () => ({ isReady: true, view: { all: () => nodes } }),
    streams: { call: (id) => called.add(id) },
    clock,
  })
  t.teardown(caller.close)
  caller.start()
  t.equal(called.size, 50)
  for (let round = 1; round < 6; round++) clock.advance(10_000)
  t.equal(called.size, 300)
})
