// Tests with a manual clock that a slow or stalled node does not blame its manager.

import { setImmediate } from 'node:timers/promises'
import t from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { SessionClient } from '../../../agent/worker/session-client.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'
import { manualClock } from '../../support/memory-net.ts'

const epoch = { counter: 1, id: 'e', parent: undefined }

/** Opens a session, and sends a heartbeat that the manager never answers. */
async function startClient(startCpuMs: number) {
  const clock = manualClock()
  const state = { heard: 0, stalledMs: 0, openTimeoutMs: 0 }
  const ignore = () => undefined
  const client = new SessionClient({
    ownId: nodeIdOf(9),
    peers: {
      peer: ignore,
      send: ignore,
      heard: () => state.heard,
      deliveredBytes: () => 0,
      isReceiving: () => false,
      revive: async () => false,
      request: async (_manager, kind, _body, { timeoutMs }) => {
        if (kind !== 'session.open' || state.openTimeoutMs > 0) return new Promise(ignore)
        state.openTimeoutMs = timeoutMs
        return { heartbeatMs: 1_000, isQuorate: true, table: new Uint8Array(1), epoch }
      },
    },
    managers: () => [nodeIdOf(1)],
    router: ignore,
    openRequest: () => ({ startCpuMs }) as never,
    onWelcome: ignore,
    onAssign: ignore,
    onTable: ignore,
    onReached: ignore,
    onLease: ignore,
    onRefused: ignore,
    clock: { ...systemClock, ...clock, steadyMs: () => clock.steadyMs() + state.stalledMs },
    log: ignore,
  })
  const pass = async (ms: number): Promise<boolean> => {
    clock.advance(ms)
    await setImmediate()
    return client.isOpen
  }
  client.start()
  await pass(0)
  await pass(1_000)
  return { state, pass }
}

t.test('a slow machine waits longer for its manager', async (t) => {
  const [usual, slow] = [await startClient(300), await startClient(4_000)]
  t.same([usual.state.openTimeoutMs, slow.state.openTimeoutMs], [4_000, 7_000])
  t.same([await usual.pass(1_500), await slow.pass(1_500)], [false, true])
  t.notOk(await slow.pass(1_500))
})

t.test('after a stall, the node reads its socket before it gives up the session', async (t) => {
  for (const hasResponded of [true, false]) {
    const { state, pass } = await startClient(300)
    state.stalledMs = 2_000
    t.ok(await pass(1_500))
    if (hasResponded) state.heard++
    t.equal(await pass(100), hasResponded)
  }
})
