// Tests node key rotation in virtual time, with the real commands and a disk that simulates power
// failures. The node must be accepted again no matter when it crashes.

import t from 'tap'
import type { KeyCertificates, KeyChange } from '../../../agent/keys/key-rotation.ts'
import { KeyRotation } from '../../../agent/keys/key-rotation.ts'
import { ManagerKeys } from '../../../agent/keys/manager-keys.ts'
import { NodeKeys } from '../../../agent/keys/node-keys.ts'
import { loadState, saveState } from '../../../agent/storage/files.ts'
import {
  loadManagerKeys,
  loadNodeKeys,
  makeUnlockKey,
  saveManagerKeys,
} from '../../../agent/storage/keystore.ts'
import { CodedError } from '../../../core/base/error.ts'
import { type ClusterId, makeId, type NodeId } from '../../../core/base/id.ts'
import { numberedRandom } from '../../../core/base/random.ts'
import {
  type MemberRow,
  type MemberTable,
  roleInTable,
  tableOf,
} from '../../../core/dispatch/table.ts'
import type { NodePublicKeys } from '../../../core/object/node.ts'
import { decodeCertificate, encodeCertificate } from '../../../net/secure/certificate.ts'
import { isEqual, makeSigningKeys } from '../../../net/secure/crypto.ts'
import { SmallCluster } from '../../core/machine/support/small-cluster.ts'
import { manualClock } from '../../support/memory-net.ts'
import { createPowerDisk, type PowerDisk } from '../storage/power-disk.ts'

const directory = '/state'
const hourMs = 3_600_000
const dayMs = 24 * hourMs
const clusterKey = makeSigningKeys()
const random = numberedRandom(11)
const clusterId = makeId<ClusterId>(random)

type Clock = ReturnType<typeof openClock>

function openClock(startMs = 1_700_000_000_000, luck = 128) {
  const manual = manualClock()
  let shiftMs = startMs
  return {
    ...manual,
    randomBytes: (count: number) => new Uint8Array(count).fill(luck),
    nowMs: () => shiftMs + manual.steadyMs(),
    /** Sets the machine's wall clock. */
    set: (nowMs: number) => {
      shiftMs = nowMs - manual.steadyMs()
    },
  }
}

/** Simulates the cluster's record of one node. */
class Registry {
  readonly #cluster = new SmallCluster()
  readonly id = makeId<NodeId>(random)
  readonly #role: 'worker' | 'manager'
  /** The log index, which increases with each relevant entry. */
  index = 10
  records = 0

  constructor(role: 'worker' | 'manager', keys: NodePublicKeys) {
    this.#role = role
    this.#cluster.submit({
      type: 'node.join',
      id: this.id,
      role: 'worker',
      keys,
      address: '10.0.0.9',
      availability: 'active',
    })
  }

  table(): MemberTable {
    const table = tableOf(this.#cluster.view, this.index)
    if (table === undefined) throw new Error('no table')
    const rows = table.rows.map((row) => (row.id === this.id ? { ...row, role: this.#role } : row))
    return { ...table, clusterId, rows }
  }

  row(): MemberRow | undefined {
    return this.table().rows.find(({ id }) => id === this.id)
  }

  certify(keys: NodePublicKeys): KeyCertificates {
    const sign = (role: 'worker' | 'manager', key: Uint8Array): Uint8Array =>
      certificateOf({ id: this.id, role, key, tableIndex: this.index })
    const worker = sign('worker', keys.worker)
    return keys.manager === undefined
      ? { worker }
      : { worker, manager: sign('manager', keys.manager) }
  }

  record({ from, keys }: KeyChange): void {
    this.#cluster.submit({ type: 'node.rekey', id: this.id, from, keys })
    this.index++
    this.records++
  }

  isLetIn(certificate: Uint8Array): boolean {
    const decoded = decodeCertificate(certificate, [clusterKey.publicKey])
    return roleInTable(this.table(), decoded) !== undefined
  }
}

function certificateOf(of: {
  readonly id: NodeId
  readonly role: 'worker' | 'manager'
  readonly key: Uint8Array
  readonly tableIndex: number
}): Uint8Array {
  const { id: nodeId, ...rest } = of
  const body = { clusterId, nodeId, ...rest, generation: 1, issuedAtMs: 0 }
  return encodeCertificate(body, clusterKey.privateKey)
}

/** Simulates a power failure at crash point number `dieAt`. */
interface PowerCut {
  moments: number
  readonly dieAt: number
  isDead: boolean
}

interface Place {
  readonly disk: PowerDisk
  readonly registry: Registry
}

interface Started {
  readonly rotation: KeyRotation
  readonly nodeKeys: NodeKeys
  readonly managerKeys: ManagerKeys | undefined
  readonly events: string[]
  readonly redials: () => number
  /**
   * Connects and applies the newest member table. Returns the number of rejections, or throws if
   * the node is never accepted.
   */
  readonly connect: () => Promise<number>
  readonly held: () => { readonly worker: Uint8Array; readonly manager?: Uint8Array }
  /** Applies the newest member table without connecting. */
  readonly followTable: () => Promise<void>
  readonly refuse: { with: CodedError | undefined }
}

async function createNode(role: 'worker' | 'manager', clock: Clock): Promise<Place> {
  const disk = createPowerDisk()
  const place = { disk, directory }
  const nodeKeys = await NodeKeys.make(place, { nowMs: clock.nowMs() })
  const managerKeys = role === 'manager' ? await ManagerKeys.make(place) : undefined
  const keys = {
    worker: nodeKeys.inUse.publicKey,
    ...(managerKeys === undefined ? {} : { manager: managerKeys.managerKey.publicKey }),
  }
  const registry = new Registry(role, keys)
  // Store the certificates that the node received when it joined.
  const value = registry.certify(keys)
  await saveState(disk, `${directory}/node.state`, { value })
  registry.index++
  return { disk, registry }
}

async function start(place: Place, clock: Clock, powerCut?: PowerCut): Promise<Started> {
  const { disk, registry } = place
  const moment = async (): Promise<void> => {
    if (powerCut === undefined) return
    if (powerCut.isDead) return new Promise(() => undefined)
    if (powerCut.moments++ < powerCut.dieAt) return
    powerCut.isDead = true
    return new Promise(() => undefined)
  }
  const isManager = (await loadState(disk, `${directory}/manager.key`)).type !== 'absent'
  const nodeKeys = await NodeKeys.load({ disk, directory })
  const managerKeys = isManager ? await ManagerKeys.load({ disk, directory }) : undefined
  const file = await loadState(disk, `${directory}/node.state`)
  let held = (file.type === 'value' ? file.value : {}) as KeyCertificates
  let row: MemberRow | undefined
  let redials = 0
  const events: string[] = []
  const refuse: Started['refuse'] = { with: undefined }
  disk.onSync = moment
  const rotation = new KeyRotation({
    nodeKeys,
    clock,
    managerKeys: () => managerKeys,
    certificates: () => held,
    member: () => row,
    saveCertificates: async (certificates) => {
      const value = { ...held, ...certificates }
      await saveState(disk, `${directory}/node.state`, { value })
      held = value
    },
    service: {
      certify: async (keys) => {
        await moment()
        if (refuse.with !== undefined) throw refuse.with
        const certificates = registry.certify(keys)
        await moment()
        return certificates
      },
      record: async (change) => {
        await moment()
        registry.record(change)
        await moment()
        row = registry.row()
        void rotation.followTable()
      },
    },
    redial: () => redials++,
    log: (_level, event) => events.push(event),
    onFatal: (error) => {
      throw error
    },
  })
  const followTable = (): Promise<void> => {
    row = registry.row()
    return rotation.followTable()
  }
  return {
    rotation,
    nodeKeys,
    managerKeys,
    events,
    followTable,
    refuse,
    redials: () => redials,
    held: () => held,
    connect: async () => {
      const role = (): 'worker' | 'manager' =>
        managerKeys?.isLocked === false ? 'manager' : 'worker'
      for (let refusals = 0; refusals < 3; refusals++) {
        const { keys, certificate } = rotation.inUse(role())
        const decoded = decodeCertificate(certificate, [clusterKey.publicKey])
        if (!isEqual(decoded.key, keys.publicKey))
          throw new Error('the certificate is for another key')
        if (registry.isLetIn(certificate)) {
          await followTable()
          return refusals
        }
        rotation.refused()
      }
      throw new Error('nobody lets it in')
    },
  }
}

/** Lets all pending promise callbacks run. */
async function drain(): Promise<void> {
  for (let turn = 0; turn < 200; turn++) await new Promise(setImmediate)
}

t.test('keys are rotated between 50% and 80% of their maximum age', async (t) => {
  for (const [luck, earliestMs, latestMs] of [
    [0, 5 * hourMs, 5.1 * hourMs],
    [128, 6.4 * hourMs, 6.6 * hourMs],
    [255, 7.9 * hourMs, 8 * hourMs],
  ] as const) {
    const clock = openClock(1_700_000_000_000, luck)
    const place = await createNode('worker', clock)
    const { rotation, connect, nodeKeys, redials } = await start(place, clock)
    const before = nodeKeys.inUse
    await connect()
    rotation.setMaxAge(10 * hourMs)
    const times: number[] = []
    for (let tenths = 1; tenths <= 120; tenths++) {
      clock.advance(hourMs / 10)
      await drain()
      if (place.registry.records > times.length) times.push(clock.steadyMs())
    }
    t.ok(times[0] !== undefined && times[0] >= earliestMs && times[0] <= latestMs + hourMs / 10)
    t.equal(place.registry.records, luck === 255 ? 1 : times.length)
    t.notSame(nodeKeys.inUse, before)
    t.ok(isEqual(place.registry.row()?.keys.worker ?? before.publicKey, nodeKeys.inUse.publicKey))
    clock.advance(2_000)
    t.equal(redials(), times.length, 'connections are reopened')
    rotation.close()
  }
})

t.test('a maximum age of 90 days works although it exceeds the timer limit', async (t) => {
  const clock = openClock()
  const place = await createNode('manager', clock)
  const { rotation, connect, managerKeys } = await start(place, clock)
  const before = managerKeys?.managerKey
  await connect()
  rotation.setMaxAge(90 * dayMs)
  clock.advance(58 * dayMs)
  await drain()
  t.equal(place.registry.records, 0)
  clock.advance(dayMs)
  await drain()
  t.equal(place.registry.records, 1)
  t.notSame(managerKeys?.managerKey, before, 'the manager key is rotated too')
  t.match(place.registry.row(), {
    keys: { manager: managerKeys?.managerKey.publicKey },
    rotation: 1,
  })
})

t.test(
  'a manager key that was stored unencrypted is rotated when autolock is enabled',
  async (t) => {
    const clock = openClock()
    const place = await createNode('manager', clock)
    const [at, unlockKey] = [{ disk: place.disk, directory }, makeUnlockKey()]
    const open = await loadManagerKeys(at)
    if (open.type !== 'open') throw new Error('no keys')
    const old = open.keys.managerKey
    await saveManagerKeys(at, { keys: open.keys, unlockKey })
    for (const changes of [1, 0]) {
      const { rotation, connect, managerKeys } = await start(place, clock)
      await managerKeys?.unlock(unlockKey)
      await connect()
      const before = place.registry.records
      rotation.setMaxAge(90 * dayMs)
      await drain()
      t.equal(
        place.registry.records - before,
        changes,
        'the key is rotated immediately, and only once',
      )
      t.notOk(managerKeys?.isExposed)
      t.notSame(place.registry.row()?.keys.manager, old.publicKey)
      rotation.close()
    }
    // After the unlock key is rotated, keys encrypted with the old unlock key count as exposed.
    const { managerKeys } = await start(place, clock)
    await managerKeys?.unlock(unlockKey)
    t.ok(await managerKeys?.followLock(makeUnlockKey))
    t.ok(managerKeys?.isExposed)
    t.equal(managerKeys?.dataKeys.length, 2)
    await managerKeys?.sealData({ changeKey: async () => undefined, stats: () => ({ keyIds: [] }) })
    t.equal(managerKeys?.dataKeys.length, 1)
    await managerKeys?.followLock(() => undefined)
    t.notOk(managerKeys?.isExposed, 'without autolock, the key does not count as exposed')
  },
)

t.test('an exposed next key is kept if the cluster may already have recorded it', async (t) => {
  const clock = openClock()
  const place = await createNode('manager', clock)
  const first = await start(place, clock)
  await first.connect()
  // Autolock is enabled after the response was lost and before a new member table has arrived.
  const { registry } = place
  const before = registry.row()?.keys
  const record = registry.record.bind(registry)
  registry.record = (change) => {
    record(change)
    throw new CodedError('timeout', 'no answer')
  }
  first.rotation.setMaxAge(90 * dayMs)
  clock.advance(60 * dayMs)
  await drain()
  const known = registry.row()?.keys.manager
  t.notSame(known, before?.manager)
  await first.managerKeys?.followLock(makeUnlockKey)
  registry.record = record
  clock.advance(10_000)
  await drain()
  t.same(
    registry.row()?.keys.manager,
    first.managerKeys?.managerKey.publicKey,
    'the node is still accepted',
  )
  clock.advance(3_600_000)
  await drain()
  t.notOk(first.managerKeys?.isExposed, 'the exposed key is eventually replaced')
  t.notSame(registry.row()?.keys.manager, known)
  t.same(registry.row()?.keys.manager, first.managerKeys?.managerKey.publicKey)
  first.rotation.close()
})

t.test("a key's age survives a restart, and setting the clock is harmless", async (t) => {
  const clock = openClock()
  const place = await createNode('worker', clock)
  clock.advance(10 * hourMs)
  const first = await start(place, clock)
  await first.connect()
  first.rotation.setMaxAge(10 * hourMs)
  await drain()
  t.equal(place.registry.records, 1, 'made 10 h ago')
  first.rotation.close()
  // After the clock is set back by a year, the key counts as created now.
  clock.set(clock.nowMs() - 365 * dayMs)
  const second = await start(place, clock)
  await second.connect()
  second.rotation.setMaxAge(10 * hourMs)
  clock.advance(4 * hourMs)
  await drain()
  t.equal(place.registry.records, 1)
  clock.advance(3 * hourMs)
  await drain()
  t.equal(place.registry.records, 2)
  // Setting the clock years ahead causes exactly one rotation.
  clock.set(clock.nowMs() + 3_000 * dayMs)
  clock.advance(2 * hourMs)
  await drain()
  t.equal(place.registry.records, 3)
  second.rotation.close()
})

t.test('failed rotations back off, and nothing is rotated without a maximum age', async (t) => {
  const clock = openClock()
  const place = await createNode('worker', clock)
  const { rotation, connect, refuse, events } = await start(place, clock)
  await connect()
  rotation.setMaxAge(undefined)
  clock.advance(400 * dayMs)
  await drain()
  t.same(events, [])
  refuse.with = new CodedError('unavailable', 'no leader')
  rotation.setMaxAge(hourMs)
  for (let minute = 0; minute < 6 * 60; minute++) {
    clock.advance(60_000)
    await drain()
  }
  t.ok(events.length >= 10 && events.length <= 22, `${events.length} tries in 6 h`)
  t.same([...new Set(events)], ['key.not-rotated'])
  refuse.with = undefined
  clock.advance(hourMs)
  await drain()
  t.equal(place.registry.records, 1)
  rotation.close()
})

for (const role of ['worker', 'manager'] as const) {
  t.test(`a ${role} that crashes at any point of a rotation is accepted again`, async (t) => {
    let deaths = 0
    let changed = 0
    for (let dieAt = 0; dieAt < 100; dieAt++) {
      const clock = openClock()
      const place = await createNode(role, clock)
      const storageKey = (await loadNodeKeys({ disk: place.disk, directory }))?.storageKey
      const powerCut = { moments: 0, dieAt, isDead: false }
      const first = await start(place, clock, powerCut)
      await first.connect()
      clock.advance(dayMs)
      first.rotation.setMaxAge(hourMs)
      await drain()
      first.rotation.close()
      if (!powerCut.isDead) break
      deaths++
      if (place.registry.records > 0) changed++
      const again = { ...place, disk: place.disk.cut(numberedRandom(dieAt)) }
      const second = await start(again, clock)
      t.ok((await second.connect()) <= 1, `crash point ${dieAt}: rejected at most once`)
      clock.advance(120_000)
      second.rotation.setMaxAge(hourMs)
      await drain()
      await second.followTable()
      t.notOk(second.rotation.hasNext(), 'the interrupted rotation has been completed')
      t.equal(second.nodeKeys.next, undefined)
      const { keys } = again.registry.row() ?? {}
      t.same(keys?.worker, second.nodeKeys.inUse.publicKey)
      if (role === 'manager') t.same(keys?.manager, second.managerKeys?.managerKey.publicKey)
      t.same(second.nodeKeys.storageKey, storageKey, 'the storage key is unchanged')
      t.ok(await second.connect().then((refusals) => refusals === 0))
      second.rotation.close()
    }
    t.ok(deaths >= (role === 'worker' ? 9 : 13), `${deaths} crash points`)
    t.ok(changed >= 5, `${changed} crashes happened after the new keys were recorded`)
  })
}

t.test(
  'a manager that restarts locked runs as a worker, and uses its next key once unlocked',
  async (t) => {
    let late = 0
    for (let dieAt = 0; dieAt < 100; dieAt++) {
      const clock = openClock()
      const place = await createNode('manager', clock)
      const [at, unlockKey] = [{ disk: place.disk, directory }, makeUnlockKey()]
      const managerKeys = await loadManagerKeys(at)
      if (managerKeys.type === 'open')
        await saveManagerKeys(at, { keys: managerKeys.keys, unlockKey })
      const powerCut = { moments: 0, dieAt, isDead: false }
      const first = await start(place, clock, powerCut)
      await first.managerKeys?.unlock(unlockKey)
      await first.connect()
      clock.advance(dayMs)
      first.rotation.setMaxAge(hourMs)
      await drain()
      first.rotation.close()
      if (!powerCut.isDead) break
      const again = { ...place, disk: place.disk.cut(numberedRandom(dieAt)) }
      const second = await start(again, clock)
      t.ok(second.managerKeys?.isLocked)
      const recordsBefore = again.registry.records
      await second.connect()
      second.rotation.setMaxAge(hourMs)
      clock.advance(120_000)
      await drain()
      await second.followTable()
      if (again.registry.records > recordsBefore) late++
      const before = again.registry.row()?.keys.manager
      await second.managerKeys?.unlock(unlockKey)
      await second.followTable()
      t.equal(await second.connect(), 0, `crash point ${dieAt}`)
      t.same(
        before,
        again.registry.row()?.keys.manager,
        'the manager key does not change while the manager is locked',
      )
      clock.advance(120_000)
      second.rotation.setMaxAge(hourMs)
      await drain()
      await second.followTable()
      t.notOk(second.rotation.hasNext())
      t.same(again.registry.row()?.keys.manager, second.managerKeys?.managerKey.publicKey)
      second.rotation.close()
    }
    t.ok(late > 0, 'some locked managers rotated only their worker key')
  },
)
