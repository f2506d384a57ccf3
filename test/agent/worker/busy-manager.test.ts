// Tests with a manual clock that a node does not add to the load of a struggling manager.

import { setImmediate } from 'node:timers/promises'
import t from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { SessionClient } from '../../../agent/worker/session-client.ts'
import { CodedError } from '../../../core/base/error.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'
import { manualClock } from '../../support/memory-net.ts'

const epoch = { counter: 1, id: 'e', parent: undefined }

/** The kernel of a `busy` manager acknowledges heartbeats, whereas a `dead` manager's does not. */
type Health = 'well' | 'busy' | 'dead'

async function startClient(managerCount = 1) {
  const clock = manualClock()
  const manager = { health: 'well' as Health, sessions: [] as string[], deliveredBytes: 0 }
  const ignore = () => undefined
  const client = new SessionClient({
    ownId: nodeIdOf(9),
    peers: {
      peer: ignore,
      send: ignore,
      heard: () => 0,
      deliveredBytes: () => manager.deliveredBytes,
      isReceiving: () => false,
      revive: async () => false,
      request: async (_manager, _kind, body, { timeoutMs }) => {
        if (typeof body === 'function') {
          manager.sessions.push(body().session)
          return { heartbeatMs: 1_000, isQuorate: true, table: new Uint8Array(1), epoch }
        }
        if (manager.health === 'well') return { seq: 0, isQuorate: true }
        if (manager.health === 'busy') clock.after(10, () => manager.deliveredBytes++)
        await new Promise<void>((done) => clock.after(timeoutMs, done))
        throw new CodedError('timeout', 'no response')
      },
    },
    managers: () => [1, 2, 3].slice(0, managerCount).map(nodeIdOf),
    router: ignore,
    openRequest: () => ({}) as never,
    onWelcome: ignore,
    onAssign: ignore,
    onTable: ignore,
    onReached: ignore,
    onLease: ignore,
    onRefused: ignore,
    clock: { ...systemClock, ...clock },
    log: ignore,
  })
  const pass = async (ms: number): Promise<void> => {
    for (let passed = 0; passed < ms; passed += 25) {
      clock.advance(25)
      await setImmediate()
    }
  }
  /** Returns the time until the node opens its next session. */
  const awaitSession = async (): Promise<number> => {
    const [count, startMs] = [manager.sessions.length, clock.steadyMs()]
    await setImmediate()
    while (manager.sessions.length === count) await pass(25)
    return clock.steadyMs() - startMs
  }
  client.start()
  await setImmediate()
  return { client, manager, pass, awaitSession }
}

t.test('only a session that has lasted resets the pause before the next one', async (t) => {
  const { manager, pass, awaitSession } = await startClient()
  manager.health = 'dead'
  t.same([await awaitSession(), await awaitSession(), await awaitSession()], [2_525, 2_550, 2_600])
  manager.health = 'well'
  await pass(6_000)
  manager.health = 'dead'
  t.equal(await awaitSession(), 2_525)
})

t.test('a node that keeps missing assignments opens its sessions ever later', async (t) => {
  const { client, manager, awaitSession } = await startClient()
  for (const pauseMs of [25, 50, 100]) {
    client.assign({ session: manager.sessions.at(-1) ?? '', seq: 2, assignments: {} as never })
    t.equal(await awaitSession(), pauseMs)
  }
})

t.test('a node waits for a busy manager only if there is no other manager', async (t) => {
  for (const [managerCount, waitMs] of [
    [1, 11_025],
    [3, 2_525],
  ] as const) {
    const { manager, awaitSession } = await startClient(managerCount)
    manager.health = 'busy'
    t.equal(await awaitSession(), waitMs)
  }
})
