// Tests which of two agents with the keys of one node is admitted, over loopback TCP.

import t, { type Test } from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { CodedError } from '../../../core/base/error.ts'
import { createPeers } from '../../../net/cluster/peers.ts'
import { type Claimant, chooseOriginal, type Tenure } from '../../../net/secure/tenure.ts'
import { makeClusterKeys } from '../../support/cluster-keys.ts'
import { waitFor } from '../../support/wait.ts'

const timeoutMs = 20_000
const cluster = makeClusterKeys()
const fresh = { heldMs: 0, isCopy: false }
const senior = { heldMs: 60_000, isCopy: false }
let starts = 0

/** Starts an agent. Without a tenure, it behaves like an older agent. */
async function start(t: Test, number: number, role: 'manager' | 'worker', tenure?: Tenure) {
  const identity = cluster.identity(number, { role, start: ++starts })
  const events: string[] = []
  const echo = { from: ['manager', 'worker'], handle: () => identity.incarnation } as const
  const handlers = { messages: {}, requests: { echo }, streams: {}, guests: {} }
  const peers = createPeers({
    identity: () => (tenure === undefined ? identity : { ...identity, tenure }),
    trust: cluster.trust,
    admitGuest: () => Promise.reject(new CodedError('unavailable', 'nobody joins here')),
    handlers,
    agentVersion: 'test',
    clock: systemClock,
    log: () => undefined,
    clones: {
      key: () => role,
      onCopy: () => events.push('copy'),
      onOriginal: () => events.push('original'),
      onRumor: () => events.push('rumor'),
    },
    onPeerDown: () => events.push('down'),
    onFault: (error) => t.fail('a bug in a handler', { error }),
  })
  if (tenure !== undefined) {
    Object.assign(handlers.messages, peers.handlers.messages)
    Object.assign(handlers.requests, peers.handlers.requests)
  }
  t.teardown(() => peers.close())
  const address = await peers.listen({ host: '127.0.0.1', port: 0 })
  const self = { id: identity.nodeId, address }
  return {
    ...self,
    peers,
    events,
    call: (other: typeof self): Promise<unknown> => {
      peers.setAddresses(other.id, [other.address])
      return peers.request(other.id, 'echo', {}, { timeoutMs })
    },
    awaitEvent: (event: string) =>
      waitFor({ what: event, timeoutMs }, () => events.includes(event)),
  }
}

async function startManagers(t: Test) {
  const [one, two] = [await start(t, 1, 'manager', senior), await start(t, 2, 'manager', senior)]
  await one.call(two)
  return [one, two] as const
}

t.test('the original does not depend on which of two agents is connected first', async (t) => {
  const all = (['manager', 'worker'] as const).flatMap((key) =>
    [0, 1, 500].map((heldMs): Claimant => ({ key, heldMs, isCopy: false })),
  )
  const copy: Claimant = { key: 'manager', heldMs: 900, isCopy: true }
  for (const one of all) {
    t.same([chooseOriginal(one, copy), chooseOriginal(copy, one)], ['incumbent', 'challenger'])
    t.equal(chooseOriginal(one, one), one.heldMs === 0 ? undefined : 'incumbent')
    for (const other of all.filter((each) => each !== one)) {
      const isOne = one.key === other.key ? one.heldMs > other.heldMs : one.key === 'manager'
      t.equal(chooseOriginal(one, other), isOne ? 'incumbent' : 'challenger')
    }
  }
})

t.test('a copy is refused by a manager to which the original is not connected', async (t) => {
  const [one, two] = await startManagers(t)
  const [original, copy] = [await start(t, 7, 'worker', senior), await start(t, 7, 'worker', fresh)]
  await original.call(one)
  await t.rejects(copy.call(two), /runs twice: it is already running at 127.0.0.1/)
  await original.awaitEvent('copy')
  t.same([original.events, copy.events], [['copy'], ['original']])
  t.equal(two.peers.peer(copy.id), undefined)
})

t.test('an original that was cut off takes its place back from a copy', async (t) => {
  const [one, two] = await startManagers(t)
  const [original, copy] = [await start(t, 7, 'worker', senior), await start(t, 7, 'worker', fresh)]
  await copy.call(one)
  await original.call(two)
  await copy.awaitEvent('original')
  t.same(original.events, [])
})

t.test('a machine of a later epoch outranks one that has run for longer', async (t) => {
  const [one, two] = await startManagers(t)
  const outdated = await start(t, 7, 'worker', senior)
  const restored = await start(t, 7, 'worker', { ...fresh, epoch: 2 })
  await outdated.call(one)
  await restored.call(two)
  await outdated.awaitEvent('original')
  t.same(restored.events, [])
})

t.test('a known copy is refused even while the original is away', async (t) => {
  const [one] = await startManagers(t)
  const copy = await start(t, 7, 'worker', { heldMs: 0, isCopy: true })
  await t.rejects(copy.call(one), /two agents are running/)
  t.equal(one.peers.peer(copy.id), undefined)
})

t.test('of two older agents, the one that is connected keeps its place', async (t) => {
  const [one, two] = await startManagers(t)
  const [original, copy] = [await start(t, 7, 'worker'), await start(t, 7, 'worker')]
  await original.call(one)
  await copy.call(two).catch(() => undefined)
  await copy.awaitEvent('original')
  t.same(original.events, [])
})

t.test('a worker cannot tell a manager that it is a copy, but the original can', async (t) => {
  const worker = await start(t, 7, 'worker', senior)
  const original = await start(t, 1, 'manager', senior)
  const copy = await start(t, 1, 'manager', fresh)
  await worker.call(original)
  await t.rejects(copy.call(worker), /runs twice/)
  t.same(copy.events, ['rumor'])
  await copy.peers.knock(copy.id, original.address)
  await original.awaitEvent('copy')
  t.same([original.events, copy.events], [['copy'], ['rumor', 'original']])
})

t.test('an agent that finds itself at its last address is not a copy', async (t) => {
  const manager = await start(t, 1, 'manager', fresh)
  await manager.peers.knock(manager.id, manager.address)
  t.same(manager.events, [])
})

t.test('a search learns which node is at an address even if its key is not accepted', async (t) => {
  const [one, former] = [await start(t, 1, 'manager', senior), await start(t, 8, 'manager', senior)]
  cluster.removed.add(former.id)
  t.teardown(() => void cluster.removed.delete(former.id))
  await t.rejects(one.peers.identify(former.address), { detail: { refusedBy: former.id } })
})
