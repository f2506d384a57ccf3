// Tests which manager a node chooses for its session when managers have lost power.

import t from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { GatewayChoice } from '../../../agent/worker/gateway-choice.ts'
import { SessionClient, type SessionClientOptions } from '../../../agent/worker/session-client.ts'
import { CodedError } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'
import { waitFor } from '../../support/wait.ts'
import { description } from './description.ts'

const [own, alive, dead, other] = [9, 1, 2, 3].map(nodeIdOf) as [NodeId, NodeId, NodeId, NodeId]
const epoch = { counter: 1, id: 'e', parent: undefined }
const welcome = { heartbeatMs: 60_000, isQuorate: true, table: new Uint8Array(1), epoch }

t.test('every manager is tried in each round, even if only some are connected', async (t) => {
  for (let random = 0; random < 12; random++) {
    const choice = new GatewayChoice()
    const candidates = {
      own,
      others: [alive, dead, other],
      isConnected: (id: NodeId) => id === dead,
      random,
    }
    const tried = Array.from({ length: 12 }, () => {
      const id = choice.choose(candidates) as NodeId
      choice.noteFailure(id)
      return id
    })
    t.same(tried.slice(0, 2), [own, dead])
    t.equal(new Set(tried.slice(0, 4)).size, 4)
    t.equal(new Set(tried.slice(4)).size, 4)
  }
})

t.test('the manager that responded last is preferred to other connected managers', async (t) => {
  for (let random = 0; random < 3; random++) {
    const choice = new GatewayChoice()
    choice.noteAlive(alive)
    const others = [dead, alive, other]
    t.equal(choice.choose({ own: undefined, others, isConnected: () => true, random }), alive)
  }
})

/**
 * Starts a client whose requests to `dead` never end. The other manager has no leader until `elect`
 * is called. Only short timers fire, so the client cannot be rescued by a timeout.
 */
function startClient(isManager: boolean, overrides: Partial<SessionClientOptions> = {}) {
  const asked: NodeId[] = []
  let hasLeader = false
  const refusals: CodedError[] = []
  const open = async () => {
    if (refusals.length > 0) throw refusals.shift()
    if (hasLeader) return welcome
    throw new CodedError('no-leader', 'the cluster currently has no leader')
  }
  const ignore = () => undefined
  const pulse = { seq: 0, isQuorate: true }
  const router = { open, heartbeat: () => pulse, report: ignore, leave: ignore } as never
  const client = new SessionClient({
    ownId: own,
    peers: {
      peer: () => ({}) as never,
      send: ignore,
      heard: () => 0,
      deliveredBytes: () => 0,
      isReceiving: () => false,
      revive: async () => false,
      request: (manager, kind) => {
        if (kind === 'session.beat') return Promise.resolve(pulse)
        asked.push(manager)
        return manager === dead ? new Promise(ignore) : open()
      },
    },
    managers: () => [isManager ? own : alive, dead],
    router: () => (isManager ? router : undefined),
    openRequest: () => ({ incarnation: 'i', description, address: '', reports: [], tableIndex: 0 }),
    onWelcome: ignore,
    onAssign: ignore,
    onTable: ignore,
    onReached: ignore,
    onLease: ignore,
    onRefused: ignore,
    clock: {
      ...systemClock,
      randomBytes: (count) => new Uint8Array(count),
      after: (ms, run) => (ms < 1_000 ? systemClock.after(ms, run) : ignore),
    },
    log: ignore,
    ...overrides,
  })
  client.start()
  const elect = () => {
    hasLeader = true
  }
  return { client, asked, elect, refusals }
}

t.test('a manager stops waiting for the dead leader when it learns of a new one', async (t) => {
  const { client, asked, elect } = startClient(true)
  t.teardown(() => client.close())
  await waitFor({ what: 'a request to the dead leader', timeoutMs: 10_000 }, () => asked.length > 0)
  elect()
  client.moved()
  await waitFor({ what: 'a session', timeoutMs: 10_000 }, () => client.isOpen)
  t.equal(client.gateway, own)
})

t.test('a worker returns to the manager that announces a new leader', async (t) => {
  const { client, asked, elect } = startClient(false)
  t.teardown(() => client.close())
  await waitFor({ what: 'a request to the dead leader', timeoutMs: 10_000 }, () =>
    asked.includes(dead),
  )
  elect()
  const { handle } = client.handlers.messages['session.moved'] as never as {
    handle: (peer: { nodeId: NodeId }, body: unknown) => void
  }
  handle({ nodeId: other }, { session: 'earlier' })
  t.same(asked, [alive, dead], 'a node that is not a manager is ignored')
  handle({ nodeId: alive }, { session: 'earlier' })
  await waitFor({ what: 'a session', timeoutMs: 10_000 }, () => client.isOpen)
  t.equal(client.gateway, alive)
})

t.test('a promoted node uses its own manager only when that manager votes', async (t) => {
  let isLearner = true
  const { client, elect } = startClient(true, {
    managers: () => [own, alive],
    isLearner: () => isLearner,
    clock: { ...systemClock, after: (_ms, run) => systemClock.after(10, run) },
  })
  t.teardown(() => client.close())
  elect()
  client.moved()
  await waitFor({ what: 'a session', timeoutMs: 10_000 }, () => client.isOpen)
  t.equal(client.gateway, alive)
  isLearner = false
  await waitFor({ what: 'a local session', timeoutMs: 10_000 }, () => client.gateway === own)
})

t.test('a demoted node returns to the manager that has revoked its key', async (t) => {
  const { client, asked, elect, refusals } = startClient(false, { onRefused: () => client.moved() })
  t.teardown(() => client.close())
  elect()
  client.moved()
  await waitFor({ what: 'a session', timeoutMs: 10_000 }, () => client.isOpen)
  const revoked = new CodedError('not-a-member', 'the key is revoked')
  refusals.push(revoked)
  client.peerDown(alive, revoked)
  await waitFor({ what: 'a new session', timeoutMs: 10_000 }, () => client.isOpen)
  t.notOk(asked.includes(dead))
})
