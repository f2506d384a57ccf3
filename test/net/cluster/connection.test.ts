// Tests which roles may call a handler, and how errors in handlers are reported.

import { Socket } from 'node:net'
import t, { type Test } from 'tap'
import { CodedError } from '../../../core/base/error.ts'
import {
  type Connection,
  createConnection,
  type PeerHandlers,
} from '../../../net/cluster/connection.ts'
import { makeExchangeKeys } from '../../../net/secure/crypto.ts'
import type { InitiatorOptions } from '../../../net/secure/handshake.ts'
import { clusterDigest } from '../../../net/secure/join-token.ts'
import { acceptSecure, dialSecure, type SecureStream } from '../../../net/secure/secure-stream.ts'
import { muxLimits } from '../../../net/wire/mux.ts'
import { makeClusterKeys, nodeIdOf } from '../../support/cluster-keys.ts'
import { manualClock, memoryPipe } from '../../support/memory-net.ts'

const cluster = makeClusterKeys()
const noHandlers: PeerHandlers = { messages: {}, requests: {}, streams: {}, guests: {} }
const timeoutMs = 1_000

/** Connects to a manager that has these handlers, and returns both ends of the connection. */
async function connect(t: Test, as: InitiatorOptions, handlers: Partial<PeerHandlers>) {
  const clock = manualClock()
  const logged: string[] = []
  const faults: unknown[] = []
  const [near, far] = memoryPipe()
  const responder = {
    identity: cluster.identity(1),
    trust: cluster.trust,
    admitGuest: () => 'worker' as const,
  }
  const streams = await Promise.all([
    dialSecure(near, as, { timers: clock }),
    acceptSecure(far, responder, { timers: clock }),
  ])
  const open = (stream: SecureStream, own: Partial<PeerHandlers>): Connection =>
    createConnection({
      stream,
      host: '192.0.2.2',
      socket: new Socket(),
      isDialer: own !== handlers,
      clock,
      hello: { versionMin: 1, versionMax: 1, agentVersion: 'test', features: [], ...muxLimits },
      handlers: { ...noHandlers, ...own },
      log: (_level, event, fields) => logged.push(`${event} ${fields?.['kind']}`),
      onFault: (error) => faults.push(error),
      onOpen: () => {},
      onLargeMessage: () => {},
      onLeave: () => {},
      onClose: () => {},
    })
  const { mux } = open(streams[0], {})
  const there = open(streams[1], handlers)
  for (const each of [mux, there.mux]) each.start()
  await Promise.all([mux.opened(), there.mux.opened()])
  t.teardown(() => mux.destroy())
  return { mux, there, logged, faults }
}

const worker: InitiatorOptions = {
  type: 'member',
  identity: cluster.identity(2, { role: 'worker' }),
  trust: cluster.trust,
  lane: 'control',
  nodeId: nodeIdOf(1),
}

t.test('a handler accepts only the roles that it lists', async (t) => {
  const { mux, there } = await connect(t, worker, {
    requests: {
      whoami: { from: ['worker'], handle: async ({ nodeId, host }) => `${nodeId} ${host}` },
      command: { from: ['manager'], handle: async () => 'done' },
    },
  })
  t.equal(await mux.request('whoami', 0, { timeoutMs }), `${nodeIdOf(2)} 192.0.2.2`)
  await t.rejects(mux.request('command', 0, { timeoutMs }), {
    code: 'permission-denied',
    message: `command is for manager; node ${nodeIdOf(2)} is a worker`,
  })
  there.setRole('manager')
  t.equal(await mux.request('command', 0, { timeoutMs }), 'done', 'a role change takes effect')
  for (const unknown of ['other', 'toString', '__proto__']) {
    await t.rejects(mux.request(unknown, 0, { timeoutMs }), { code: 'unimplemented' }, unknown)
  }
})

t.test('a newcomer can call only the handlers for newcomers', async (t) => {
  const digest = clusterDigest(cluster.key.publicKey)
  const token = { digest, secret: 's'.repeat(25), addresses: [] }
  const keys = makeExchangeKeys()
  const { mux } = await connect(
    t,
    { type: 'guest', keys, token },
    {
      guests: { join: async ({ key, role }) => [key, role] },
      requests: { whoami: { from: ['worker', 'manager', 'newcomer'], handle: async () => 'x' } },
    },
  )
  t.same(await mux.request('join', 0, { timeoutMs }), [keys.publicKey, 'worker'])
  await t.rejects(mux.request('whoami', 0, { timeoutMs }), { code: 'unimplemented' })
})

t.test('a rejected message is logged once per kind, and a bug is reported', async (t) => {
  const { mux, logged, faults } = await connect(t, worker, {
    messages: {
      refused: {
        from: ['worker'],
        handle: () => {
          throw new CodedError('bad-request', 'malformed')
        },
      },
      faulty: {
        from: ['worker'],
        handle: () => {
          throw new TypeError('a bug')
        },
      },
    },
  })
  for (const kind of ['refused', 'refused', 'unknown', 'faulty']) mux.send(kind, 0)
  await mux.flushed()
  t.same(logged, ['peer.message-refused refused', 'peer.message-refused unknown'])
  t.match(faults, [{ message: 'a bug' }])
})

t.test('a stream whose handler fails is reset with the reason', async (t) => {
  const { mux } = await connect(t, worker, {
    streams: {
      logs: {
        from: ['worker'],
        handle: async () => {
          throw new CodedError('not-found', 'no such task')
        },
      },
    },
  })
  await t.rejects(mux.openStream('logs', 0).read(), { code: 'not-found', message: 'no such task' })
  await t.rejects(mux.openStream('other', 0).read(), { code: 'unimplemented' })
})
