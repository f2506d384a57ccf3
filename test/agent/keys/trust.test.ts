// Tests whom a node trusts after a restore and after many rotations of the cluster key, with real
// handshakes and the real commands.

import t from 'tap'
import { createTrust, type Trust } from '../../../agent/keys/trust.ts'
import type { ClusterId, NodeId } from '../../../core/base/id.ts'
import { numberedRandom } from '../../../core/base/random.ts'
import type { Command } from '../../../core/command/command.ts'
import { readmitCommand } from '../../../core/command/readmit.ts'
import { runCommand } from '../../../core/command/run.ts'
import { tableOf } from '../../../core/dispatch/table.ts'
import type { Cluster } from '../../../core/object/cluster.ts'
import { defaultClusterSpec } from '../../../core/object/defaults.ts'
import type { NodeRole } from '../../../core/object/node.ts'
import type { Draft } from '../../../core/store/draft.ts'
import { originOf } from '../../../core/store/key-order.ts'
import { Store } from '../../../core/store/store.ts'
import type { View } from '../../../core/store/view.ts'
import {
  type Certificate,
  encodeCertificate,
  readUnverified,
  signSuccession,
} from '../../../net/secure/certificate.ts'
import { makeExchangeKeys, makeSigningKeys } from '../../../net/secure/crypto.ts'
import { createInitiator, createResponder, type Identity } from '../../../net/secure/handshake.ts'
import { encodeTable, successionsOf } from '../../../net/secure/signed-table.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'

const clusterId = 'c'.padStart(25, '0') as ClusterId
const [managerId, workerId, lateId] = [nodeIdOf(1), nodeIdOf(2), nodeIdOf(3)]
const restoredEpoch = 1_000

interface Side {
  readonly identity: Identity
  readonly trust: Trust
}

/** A cluster with one manager and one worker, in which each command is committed immediately. */
class World {
  readonly store = new Store()
  readonly managerKeys = makeExchangeKeys()
  readonly workerKeys = makeExchangeKeys()
  /** What the listeners of both sides were told. */
  readonly reports: string[] = []
  index = 0

  constructor() {
    this.run({
      type: 'cluster.init',
      clusterId,
      spec: defaultClusterSpec,
      key: makeSigningKeys(),
      joinSecrets: { worker: 'w', manager: 'm' },
      node: {
        id: managerId,
        keys: { worker: makeExchangeKeys().publicKey, manager: this.managerKeys.publicKey },
        address: '10.0.0.1',
        managerAddress: '10.0.0.1:2377',
        availability: 'active',
      },
      defaultAddressPool: ['10.0.0.0/8'],
      subnetSize: 24,
      dataPathPort: 2377,
    })
    const keys = { worker: this.workerKeys.publicKey }
    const place = { address: '10.0.0.2', availability: 'active' } as const
    this.run({ type: 'node.join', id: workerId, role: 'worker', keys, ...place })
  }

  get cluster(): Cluster {
    const cluster = this.store.committed.cluster()
    if (cluster === undefined) throw new Error('there is no cluster')
    return cluster
  }

  run(command: Command): void {
    const context = { random: numberedRandom(3), hasQuorumWithout: () => true }
    this.write((draft) => runCommand(draft, command, context))
  }

  write(act: (draft: Draft) => unknown): void {
    const draft = this.store.draft({ index: this.index + 1, nowMs: 1_000 })
    act(draft)
    this.index++
    this.store.propose(this.index, draft.changes())
    this.store.apply(this.index, draft.changes())
  }

  /** Continues as if the current state had been restored from a backup. */
  restore(): void {
    const nodeIds = this.store.committed.all('node').map(({ id }) => id)
    const restored = { epoch: restoredEpoch, backup: { epoch: 1, index: this.index }, nodeIds }
    const epoch = { counter: restoredEpoch, isForced: false }
    this.write((draft) => draft.put<Cluster>({ ...this.cluster, restored, epoch }))
  }

  rotate({ isCompromised = false } = {}): void {
    const { version, specVersion = version, spec, key: old } = this.cluster
    const key = makeSigningKeys()
    const { signature } = signSuccession(old.privateKey, key.publicKey)
    this.run({
      type: 'cluster.update',
      version: specVersion,
      spec,
      rotate: {},
      freshUnlockKey: new Uint8Array(32),
      isUnlockKeyRotated: false,
      nextKey: isCompromised ? { key } : { key, signature },
    })
  }

  viewOfManager = (): View | undefined => this.store.committed

  signedTable(): Uint8Array {
    const table = tableOf(this.store.committed, this.index)
    if (table === undefined) throw new Error('there is no table')
    return encodeTable(table, this.cluster.key.privateKey, successionsOf(this.cluster))
  }

  /** Returns a node with the current table, and a certificate from the current cluster key. */
  side(nodeId: NodeId, claims: Partial<Certificate> = {}, keys = makeExchangeKeys()): Side {
    const { key, epoch } = this.cluster
    const role = claims.role ?? 'worker'
    const body = { clusterId, nodeId, role, key: keys.publicKey, generation: 1, issuedAtMs: 0 }
    const position = { epoch: epoch?.counter ?? 1, tableIndex: this.index, rotation: 0 }
    const certificate = encodeCertificate({ ...body, ...position, ...claims }, key.privateKey)
    const successions = successionsOf(this.cluster)
    const trust = createTrust([key.publicKey], successions, {
      view: () => (role === 'manager' ? this.viewOfManager() : undefined),
      listener: {
        rotatedKey: (node, claim) => {
          const change = { from: node.keys, keys: { worker: claim.key } }
          this.run({ type: 'node.rekey', id: node.id, ...change, origin: originOf(claim, node) })
        },
        untrustedNode: (id) => this.reports.push(id),
        untrustedManager: () => this.reports.push('manager'),
      },
    })
    trust.adopt(this.cluster)
    trust.take(this.signedTable())
    const clusterKey = key.publicKey
    const identity = { clusterId, nodeId, keys, certificate, clusterKey, successions }
    return { identity: { ...identity, incarnation: '1' }, trust }
  }

  manager(): Side {
    return this.side(managerId, { role: 'manager' }, this.managerKeys)
  }

  /** Returns a worker whose key was certified after the current state. */
  later(nodeId: NodeId, rotation: number): Side {
    return this.side(nodeId, { rotation, tableIndex: this.index + 50 })
  }

  readmit({ identity }: Side, tokenRole: NodeRole, id = identity.nodeId): void {
    const claim = readUnverified(identity.certificate)
    const place = { address: '10.0.0.9', availability: 'active', index: this.index } as const
    const request = { id, key: identity.keys.publicKey, tokenRole, claim, ...place }
    this.run(readmitCommand(this.store.committed, request))
  }
}

/** Returns the role that the responder gives the initiator, or the code of the error. */
async function meet(from: Side, to: Side): Promise<string> {
  const initiator = createInitiator({
    ...from,
    type: 'member',
    lane: 'control',
    nodeId: to.identity.nodeId,
  })
  const responder = createResponder({ ...to, admitGuest: () => 'worker' })
  const third = initiator.third(responder.second(initiator.first()))
  const outcome = await responder.finish(third.message)
  if ('refusal' in third) return third.refusal.code
  if ('refusal' in outcome) return outcome.refusal.code
  return outcome.peer.type === 'member' ? outcome.peer.role : 'guest'
}

t.test('a restored manager records the newest key of a worker, in any order', async (t) => {
  for (const isNewestFirst of [true, false]) {
    const world = new World()
    const [stolen, newest] = [world.later(workerId, 1), world.later(workerId, 2)]
    world.restore()
    for (const side of isNewestFirst ? [newest, stolen] : [stolen, newest])
      await meet(side, world.manager())
    t.equal(await meet(newest, world.manager()), 'worker')
    t.equal(await meet(stolen, world.manager()), 'permission-denied')
  }
})

t.test('a rotation after the restore revokes all keys of the lost history', async (t) => {
  const world = new World()
  const stolen = world.later(workerId, 9)
  world.restore()
  const [from, keys] = [world.workerKeys, makeExchangeKeys()].map(({ publicKey }) => ({
    worker: publicKey,
  }))
  if (from && keys) world.run({ type: 'node.rekey', id: workerId, from, keys })
  t.equal(await meet(stolen, world.manager()), 'not-a-member')
  t.throws(() => world.readmit(stolen, 'worker'), { code: 'permission-denied' })
})

t.test('a retired cluster key cannot certify a new key for a member', async (t) => {
  const world = new World()
  const forged = world.later(workerId, 1)
  world.restore()
  world.rotate()
  t.equal(await meet(forged, world.manager()), 'permission-denied')
  t.same(world.store.committed.get('node', workerId)?.keys.worker, world.workerKeys.publicKey)
})

t.test('a node that joined after the backup needs a token, and is reported', async (t) => {
  const world = new World()
  const late = world.later(lateId, 0)
  world.restore()
  t.equal(await meet(late, world.manager()), 'permission-denied')
  t.same(world.reports, [lateId])
  world.readmit(late, 'worker')
  t.equal(await meet(late, world.manager()), 'worker')
})

t.test(
  'a manager that has not read its restored state makes no worker stop its tasks',
  async (t) => {
    for (const view of [undefined, new Store().committed]) {
      const world = new World()
      const sides = [world.later(lateId, 0), world.later(workerId, 1)]
      world.restore()
      world.viewOfManager = () => view
      for (const side of sides) t.equal(await meet(side, world.manager()), 'permission-denied')
    }
  },
)

t.test('a former manager is reported only if it has a later cluster key', async (t) => {
  for (const isRotated of [false, true]) {
    const world = new World()
    world.restore()
    const restored = world.manager()
    if (isRotated) world.rotate()
    const former = world.side(workerId, { role: 'manager', epoch: 1 })
    t.equal(await meet(former, restored), 'not-a-member')
    t.same(world.reports, isRotated ? [workerId] : [])
  }
})

t.test('a removed node stays out and is not offered for re-admission', async (t) => {
  for (const isRemovedFirst of [true, false]) {
    const world = new World()
    const removed = isRemovedFirst
      ? world.side(workerId, { rotation: 1 })
      : world.later(workerId, 1)
    if (!isRemovedFirst) world.restore()
    world.run({ type: 'node.remove', id: workerId, force: true })
    if (isRemovedFirst) world.restore()
    t.equal(await meet(removed, world.manager()), 'not-a-member')
    t.same(world.reports, [])
  }
})

t.test('a worker rejects a backup from before a rotation of the cluster key', async (t) => {
  const world = new World()
  const restored = world.side(
    managerId,
    { role: 'manager', epoch: restoredEpoch },
    world.managerKeys,
  )
  world.rotate()
  const worker = world.side(workerId, {}, world.workerKeys)
  t.equal(await meet(worker, restored), 'permission-denied')
  t.same(world.reports, ['manager', workerId], 'both sides know it')
})

t.test('a worker token does not take over the ID of another node', async (t) => {
  const world = new World()
  const thief = world.later(lateId, 5)
  t.throws(() => world.readmit(thief, 'worker', workerId), { code: 'permission-denied' })
  for (const role of ['worker', 'manager'] as const)
    t.throws(() => world.readmit(thief, role, managerId), { code: 'failed-precondition' })
  world.readmit(thief, 'manager', workerId)
  t.match(world.store.committed.get('node', workerId), {
    spec: { role: 'worker' },
    keys: { worker: thief.identity.keys.publicKey },
  })
})

t.test('a stolen key does not displace a node that was removed and re-admitted', async (t) => {
  const world = new World()
  const [genuine, thief] = [world.side(workerId, {}, world.workerKeys), world.later(workerId, 1)]
  world.run({ type: 'node.remove', id: workerId, force: true })
  world.readmit(genuine, 'worker')
  t.throws(() => world.readmit(thief, 'worker'), { code: 'permission-denied' })
})

for (const count of [1, 16, 17, 100, 1_000]) {
  t.test(`a worker accepts the member table after missing ${count} key rotations`, async (t) => {
    const world = new World()
    const dialing = world.side(workerId, {}, world.workerKeys)
    const dialed = world.side(workerId, {}, world.workerKeys)
    for (let done = 0; done < count; done++) world.rotate()
    t.equal(await meet(dialing, world.manager()), 'worker')
    t.equal(await meet(world.manager(), dialed), 'manager')
    for (const { trust } of [dialing, dialed]) t.ok(trust.take(world.signedTable()))
  })
}

t.test('no shortcut leads from a compromised cluster key to its replacement', async (t) => {
  const world = new World()
  const worker = world.side(workerId, {}, world.workerKeys)
  world.rotate()
  world.rotate({ isCompromised: true })
  t.equal(await meet(worker, world.manager()), 'permission-denied')
  t.same(world.reports.splice(0), ['manager', workerId])
  t.equal(await meet(world.manager(), worker), 'permission-denied')
  t.same(world.reports, [workerId, 'manager'])
})
