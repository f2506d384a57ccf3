// Tests how a manager with autolock enabled stores its tasks. Non-sensitive data is stored on disk,
// and the rest is stored on a tmpfs.

import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { realDisk } from '../../../agent/storage/disk.ts'
import { createLockingStore, type LockingStore } from '../../../agent/storage/locking-store.ts'
import { createWorkerStore } from '../../../agent/storage/worker-store.ts'
import { noMeshChange } from '../../../core/dispatch/mesh.ts'
import { emptyOverlay } from '../../../core/dispatch/overlay.ts'
import { noSites, sitesOf } from '../../../core/dispatch/sites.ts'
import { makeTask } from '../../agent/containers/task.ts'

t.test('complete tasks are restored after autolock is disabled and enabled again', async (t) => {
  const root = mkdtempSync(join(tmpdir(), 'skep-lock-'))
  let isLocked = true
  const open = (): LockingStore =>
    createLockingStore({
      disk: realDisk,
      directory: root,
      memoryDirectory: join(root, 'run/memory'),
      storageKey: new Uint8Array(32).fill(7),
      clock: systemClock,
      log: () => {},
      isLocking: () => isLocked,
    })
  let store = open()
  t.teardown(() => {
    store.erase()
    rmSync(root, { recursive: true, force: true })
  })
  const task = makeTask({ image: 'web', env: ['PASSWORD=honey'] })
  const again = async (): Promise<unknown> => {
    await store.close()
    store = open()
    return (await store.load()).tasks[0]?.spec.container.env
  }
  store.store({ tasks: [task], files: [], overlay: emptyOverlay, mesh: noMeshChange })
  await store.flush()
  t.same(await again(), ['PASSWORD=honey'])
  for (const next of [false, true]) {
    isLocked = next
    await store.followLock()
  }
  t.same(await again(), ['PASSWORD=honey'])
})

t.test(
  'with autolock, the TLS keys of host names are stored neither on disk nor on the tmpfs',
  async (t) => {
    const root = mkdtempSync(join(tmpdir(), 'skep-lock-'))
    const memoryDirectory = join(root, 'run/memory')
    const common = {
      disk: realDisk,
      storageKey: new Uint8Array(32),
      clock: systemClock,
      log: () => {},
    }
    let isLocked = false
    const store = createLockingStore({
      ...common,
      directory: root,
      memoryDirectory,
      isLocking: () => isLocked,
    })
    t.teardown(() => {
      store.erase()
      rmSync(root, { recursive: true, force: true })
    })
    const sitesIn = async (directory: string) =>
      sitesOf((await createWorkerStore({ ...common, directory }).load()).sites ?? noSites)
    const certificate = {
      isStandIn: false,
      isOffline: true,
      keys: { chain: 'chain', key: 'honey' },
    }
    const site = { name: 'shop.lan', routes: [], isOrdered: false, certificate }
    const sites = { sites: new Map([[site.name, site]]) }
    store.store({ tasks: [], files: [], overlay: emptyOverlay, mesh: noMeshChange, sites })
    await store.flush()
    isLocked = true
    await store.followLock()
    t.match(await sitesIn(root), { sites: [{ name: 'shop.lan' }] })
    t.notMatch(JSON.stringify([await sitesIn(root), await sitesIn(memoryDirectory)]), 'honey')
    isLocked = false
    await store.followLock()
    t.same(await sitesIn(root), sitesOf(sites))
  },
)
