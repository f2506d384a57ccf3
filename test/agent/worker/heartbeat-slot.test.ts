// Tests when a cluster's heartbeats arrive at the leader. Session routers and clients call each
// other directly and use a manual clock.

import t, { type Test } from 'tap'
import type { Clock } from '../../../agent/base/clock.ts'
import { SessionRouter } from '../../../agent/manager/session-router.ts'
import { SessionClient } from '../../../agent/worker/session-client.ts'
import type { NodeId } from '../../../core/base/id.ts'
import { slotSessionsMax } from '../../../core/dispatch/heartbeat-slot.ts'
import type { MemberPeer } from '../../../net/cluster/connection.ts'
import { decode, encode } from '../../../net/wire/codec.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'
import { manualClock } from '../../support/memory-net.ts'
import { description } from './description.ts'

const slotAtMs = 120

interface Seen {
  /** The times within the last second at which the leader received a request. */
  readonly askedAtMs: readonly number[]
  /** The longest time for which the leader did not hear from a node. */
  readonly silentMsMax: number
}

/**
 * Runs a cluster for 15 s in which node 1 is the leader and nodes 2 and 3 are followers. `gateways`
 * lists each worker's manager. The nodes start 137 ms apart.
 */
async function play(t: Test, gateways: readonly number[]): Promise<Seen> {
  const manual = manualClock()
  const clock: Clock = {
    ...manual,
    nowMs: manual.steadyMs,
    bootMs: manual.steadyMs,
    soon: queueMicrotask,
    nextTurn: queueMicrotask,
    sleep: (ms) => new Promise((resolve) => manual.after(ms, resolve)),
  }
  const leaderId = nodeIdOf(1)
  const routers = new Map<NodeId, SessionRouter>()
  const askedAtMs: number[] = []
  const heardAtMs = new Map<NodeId, number>()
  let silentMsMax = 0
  const peersOf = (nodeId: NodeId) => ({
    send: () => {},
    sendToAll: () => {},
    peer: () => undefined,
    heard: () => 0,
    deliveredBytes: () => 0,
    isReceiving: () => false,
    revive: async () => false,
    request: async (to: NodeId, kind: string, body: unknown) => {
      if (to === leaderId) askedAtMs.push(clock.steadyMs())
      const peer = { nodeId, certificate: { role: 'worker' } } as MemberPeer
      const sent = decode(encode(typeof body === 'function' ? body() : body))
      const handler = routers.get(to)?.handlers.requests[kind]
      return decode(encode(await handler?.handle(peer, sent, new AbortController())))
    },
  })
  for (const ownId of [1, 2, 3].map(nodeIdOf)) {
    const router = new SessionRouter({
      ownId,
      clock,
      peers: peersOf(ownId),
      log: () => {},
      leader: () => (ownId === leaderId ? { type: 'self' } : { type: 'other', nodeId: leaderId }),
      isKnown: () => true,
      isManager: () => false,
      isQuorate: () => true,
      heartbeatMs: () => 1_000,
      slotAtMs: () => slotAtMs,
      dispatch: (event) => {
        if (event.type !== 'heard') return
        const { nodeId, nowMs } = event
        silentMsMax = Math.max(silentMsMax, nowMs - (heardAtMs.get(nodeId) ?? nowMs))
        heardAtMs.set(nodeId, nowMs)
      },
      welcome: () => ({
        table: new Uint8Array(1),
        epoch: { counter: 1, id: 'e', parent: undefined },
      }),
      awaitMember: async () => {},
      checkEpoch: () => {},
      local: { assign: () => {}, moved: () => {} },
    })
    routers.set(ownId, router)
  }
  for (const [index, gateway] of [1, 2, 3, ...gateways].entries()) {
    const ownId = nodeIdOf(index + 1)
    const client = new SessionClient({
      ownId,
      clock,
      peers: peersOf(ownId),
      log: () => {},
      managers: () => [nodeIdOf(gateway)],
      router: () => routers.get(ownId),
      openRequest: () => ({
        incarnation: 'i',
        description,
        address: '127.0.0.1',
        reports: [],
        tableIndex: 0,
      }),
      onWelcome: () => {},
      onAssign: () => {},
      onTable: () => {},
      onReached: () => {},
      onLease: () => {},
      onRefused: () => {},
    })
    t.teardown(() => client.close())
    manual.after((index * 137) % 1_000, () => client.start())
  }
  while (clock.steadyMs() < 15_000) {
    manual.advance(1)
    await new Promise((resolve) => setImmediate(resolve))
  }
  const last = askedAtMs.filter((atMs) => atMs > 14_000).map((atMs) => atMs % 1_000)
  return { askedAtMs: last, silentMsMax }
}

t.test('the leader of six nodes receives one request from each gateway, in its slot', async (t) => {
  const { askedAtMs, silentMsMax } = await play(t, [1, 2, 2])
  t.same(askedAtMs, [slotAtMs, slotAtMs, slotAtMs])
  t.ok(
    silentMsMax <= 1_060,
    `the longest gap between heartbeats while converging is ${silentMsMax} ms`,
  )
})

t.test('the heartbeats of many nodes stay spread over the second', async (t) => {
  const { askedAtMs } = await play(t, Array(slotSessionsMax).fill(1))
  t.equal(new Set(askedAtMs).size, slotSessionsMax + 2)
})
