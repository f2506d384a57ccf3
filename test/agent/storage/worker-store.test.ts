// Tests the stored assignments that a worker uses when it starts without a manager, including after
// power failures and file damage.

import t from 'tap'
import type { Clock } from '../../../agent/base/clock.ts'
import { Damages } from '../../../agent/storage/damage.ts'
import type { Disk } from '../../../agent/storage/disk.ts'
import { createWorkerStore, type StoredWorkerMemory } from '../../../agent/storage/worker-store.ts'
import type { Log } from '../../../core/base/log-record.ts'
import { below, type Random } from '../../../core/base/random.ts'
import { noMeshChange } from '../../../core/dispatch/mesh.ts'
import { emptyOverlay } from '../../../core/dispatch/overlay.ts'
import { applySites, noSites, packSites } from '../../../core/dispatch/sites.ts'
import { makeTask } from '../containers/task.ts'
import { type Driven, drive } from './power-cuts.ts'
import { createPowerDisk } from './power-disk.ts'

const directory = '/state/worker'
const storageKey = new Uint8Array(32).fill(7)
/** A clock whose timers never fire. Closing the store writes all pending changes. */
const clock = { nowMs: () => 5, after: () => () => undefined } as unknown as Clock

function memoryOf(random: Random, number: number): StoredWorkerMemory {
  const count = below(random, 4)
  const tasks = Array.from({ length: count }, (_, at) => makeTask({ image: `web:${number}-${at}` }))
  const files = tasks.map((_, at) => ({
    id: `file-${number}-${at}` as StoredWorkerMemory['files'][number]['id'],
    isOffline: true,
    data: new Uint8Array(below(random, 2_000)).fill(at),
  }))
  return { tasks, files, overlay: emptyOverlay, mesh: noMeshChange }
}

function storeOn(disk: Disk, log: Log, damages?: Damages) {
  const reported = damages === undefined ? {} : { damages }
  return createWorkerStore({ disk, directory, storageKey, clock, log, ...reported })
}

t.test('stored assignments survive any power failure', async (t) => {
  const open = async (disk: Disk, log: Log): Promise<Driven> => {
    const store = storeOn(disk, log)
    let { tasks, files } = await store.load()
    return {
      // Compare only the tasks. They are saved separately from their files, and a task with
      // mismatched files just waits for a manager.
      state: () => JSON.stringify(tasks.map(({ spec }) => spec.container.image)),
      operate: async (random, number) => {
        const memory = memoryOf(random, number)
        store.store(memory)
        await store.close()
        ;({ tasks, files } = memory)
        const again = await storeOn(disk, log).load()
        t.same(again.files.length, files.length)
      },
    }
  }
  for (let seed = 1; seed <= 10; seed++) {
    const life = await drive({ open, seed, operations: 10 })
    t.equal(life.wrong, '', `SEED=${seed}, ${life.cuts} cuts`)
  }
})

t.test('an unreadable file is renamed, and the other files are still loaded', async (t) => {
  const damage: Readonly<Record<string, (bytes: Uint8Array) => Uint8Array>> = {
    empty: () => new Uint8Array(0),
    'cut off': (bytes) => bytes.subarray(0, bytes.length / 2),
    garbage: (bytes) => bytes.map((byte) => byte ^ 0x55),
  }
  for (const name of ['assignments', 'files', 'overlay']) {
    for (const [what, spoil] of Object.entries(damage)) {
      const disk = createPowerDisk()
      const first = storeOn(disk, () => undefined)
      const tasks = [makeTask({ image: 'web:1' })]
      const overlay = { ...emptyOverlay }
      first.store({ tasks, files: [], overlay, mesh: noMeshChange })
      await first.close()
      const path = `${directory}/${name}`
      const spoilt = spoil(disk.files().get(path) ?? new Uint8Array(1))
      const file = await disk.open(path, 'write')
      await file.resize(0)
      await file.write(0, spoilt)
      const log: Log = (level, event) => t.equal(`${level} ${event}`, 'error storage.unreadable')
      const damages = new Damages({ disk, log })
      const store = storeOn(disk, log, damages)
      const found = await store.load()
      t.equal(found.tasks.length, name === 'assignments' ? 0 : 1, `${name} ${what}`)
      store.store({ tasks, files: [], overlay: { ...emptyOverlay }, mesh: noMeshChange })
      await store.close()
      t.same(disk.files().get(`${path}.damaged`), spoilt, 'the damaged file is not overwritten')
      t.match(damages.texts(), [
        new RegExp(`^${path} could not be read .* was renamed to ${path}.damaged: `),
      ])
      t.equal((await storeOn(disk, log).load()).tasks.length, 1)
    }
  }
})

t.test('a write that fails on a full disk is retried once there is space', async (t) => {
  const disk = createPowerDisk()
  let isFull = true
  const refuse = (): never => {
    throw Object.assign(new Error('ENOSPC: no space left on device'), { code: 'ENOSPC' })
  }
  const small: Disk = {
    ...disk,
    open: async (path, mode) => (mode === 'create' && isFull ? refuse() : disk.open(path, mode)),
  }
  const timers: (() => void)[] = []
  const after = (_: number, run: () => void) => {
    timers.push(run)
    return () => undefined
  }
  const waiting = { ...clock, after }
  const log = (): void => undefined
  const store = createWorkerStore({ disk: small, directory, storageKey, clock: waiting, log })
  const tasks = [makeTask({ image: 'web:1' })]
  store.store({ tasks, files: [], overlay: emptyOverlay, mesh: noMeshChange })
  await store.flush()
  t.same((await storeOn(disk, log).load()).tasks, [])
  isFull = false
  for (const run of timers.splice(0)) run()
  await store.close()
  t.equal((await storeOn(disk, log).load()).tasks.length, 1)
})

const packed = packSites({
  sites: [
    {
      name: 'shop.lan',
      routes: [],
      isOrdered: false,
      certificate: { isStandIn: false, isOffline: true, keys: { chain: 'chain', key: 'honey' } },
    },
  ],
  removedSites: [],
  accountThumbprint: undefined,
})
const sites = applySites(noSites, packed)
const withoutSites = { tasks: [], files: [], overlay: emptyOverlay, mesh: noMeshChange }

t.test(
  'the keys of host names are stored encrypted, and their file is removed with the last name',
  async (t) => {
    const disk = createPowerDisk()
    const store = storeOn(disk, () => undefined)
    store.store({ ...withoutSites, sites })
    await store.flush()
    t.same((await storeOn(disk, () => undefined).load()).sites, sites)
    t.notMatch(Buffer.from(disk.files().get(`${directory}/sites`) ?? 'honey').toString(), 'honey')
    store.store(withoutSites)
    await store.flush()
    t.notOk(disk.files().has(`${directory}/sites`))
  },
)

t.test(
  'if there is no space for the sites, the tasks are stored first and the sites later',
  async (t) => {
    const disk = createPowerDisk()
    let isFull = true
    const open: Disk['open'] = (path, mode) =>
      isFull && path.includes('sites') ? Promise.reject(new Error('ENOSPC')) : disk.open(path, mode)
    const events: string[] = []
    const store = storeOn({ ...disk, open }, (_level, event) => events.push(event))
    store.store({ ...withoutSites, tasks: [makeTask({ image: 'web:1' })], sites })
    await store.flush()
    t.same(events, ['assignments.not-stored'])
    t.equal((await storeOn(disk, () => undefined).load()).tasks.length, 1)
    isFull = false
    await store.flush()
    t.same((await storeOn(disk, () => undefined).load()).sites, sites)
  },
)

t.test('storage orders survive a restart, and their file ends with the last order', async (t) => {
  const disk = createPowerDisk()
  const store = storeOn(disk, () => undefined)
  const storage = { groups: [], directories: [{ path: '/backups', nodeIds: [] }] }
  store.store({ ...withoutSites, storage })
  await store.flush()
  t.same((await storeOn(disk, () => undefined).load()).storage, storage)
  store.store(withoutSites)
  await store.close()
  t.notOk(disk.files().has(`${directory}/storage`))
})
