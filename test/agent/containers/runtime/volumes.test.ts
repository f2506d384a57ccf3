// Tests removing volumes on a real disk, and protecting the volumes of unreadable containers.

import { mkdirSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { openVolumes } from '../../../../agent/containers/runtime/volumes.ts'
import { Damages } from '../../../../agent/storage/damage.ts'
import { realDisk as disk } from '../../../../agent/storage/disk.ts'
import { DurableFiles } from '../../../../agent/storage/durable-files.ts'
import { containerOf, openContainers } from './stored.ts'

const directory = mkdtempSync(join(tmpdir(), 'skep-volumes-'))
t.teardown(() => rmSync(directory, { recursive: true }))
const log = (): void => undefined
const files = new DurableFiles({ disk, damages: new Damages({ disk, log }), log })
const common = { createdAtMs: 5, labels: {}, options: {}, isAnonymous: false }

t.test('a volume with the longest allowed name can be removed', async (t) => {
  const place = join(directory, 'volumes')
  const volumes = openVolumes({ directory: place, files, clock: { nowMs: () => 5 } })
  const name = 'v'.repeat(255)
  await volumes.ensure({ ...common, name })
  await volumes.remove(name)
  t.same(readdirSync(place), [])
})

t.test('any named volume may belong to an unreadable container', async (t) => {
  const place = join(directory, 'containers')
  const { id } = containerOf(7)
  const open = () =>
    openContainers({ directory: place, files, memoryDirectory: join(directory, 'm'), log })
  t.notOk(open().mayBelongToDamaged({ ...common, name: 'db' }))
  mkdirSync(join(place, id))
  writeFileSync(join(place, id, 'config.json'), '')
  const containers = open()
  t.ok(containers.mayBelongToDamaged({ ...common, name: 'db' }))
  t.ok(containers.mayBelongToDamaged({ name: `${id.slice(0, 32)}-0`, isAnonymous: true }))
  t.notOk(containers.mayBelongToDamaged({ name: 'f'.repeat(64), isAnonymous: true }))
})

t.test('a volume that is requested during its removal exists afterwards', async (t) => {
  const place = join(directory, 'again')
  const volumes = openVolumes({ directory: place, files, clock: { nowMs: () => 5 } })
  const volume = { ...common, name: 'db' }
  await volumes.ensure(volume)
  await Promise.all([volumes.remove(volume.name), volumes.ensure(volume)])
  t.same(volumes.find('db'), volume)
  t.same(readdirSync(join(place, 'db')).sort(), ['_data', 'volume.json'])
})

t.test('a container that is being created already counts as a user of its volumes', async (t) => {
  const seen: string[] = []
  let isFull = true
  const hold = (): void => {
    if (isFull) throw new Error('the disk is full')
  }
  const containers = openContainers({
    hold,
    directory: join(directory, 'making'),
    files,
    memoryDirectory: join(directory, 'm'),
    log,
    volumes: { fill: async (name) => void seen.push(...containers.usersOf(name)) },
  })
  const mount = { type: 'volume', name: 'db', target: '/db', isReadOnly: false } as const
  const config = { ...containerOf(8), mounts: [mount] }
  await t.rejects(containers.create(config), { message: 'the disk is full' })
  t.same(containers.usersOf('db'), [])
  isFull = false
  await containers.create(config)
  t.same(seen, [config.id])
  t.same(containers.usersOf('db'), [config.id])
  containers.close()
})

t.test(
  'a container is removed and listeners are notified even if its volume cannot be removed',
  async (t) => {
    const { id } = containerOf(9)
    const name = `${id.slice(0, 32)}-0`
    const logged: string[] = []
    const containers = openContainers({
      directory: join(directory, 'going'),
      files,
      memoryDirectory: join(directory, 'm'),
      log: (_level, event) => void logged.push(event),
      volumes: {
        fill: async () => undefined,
        find: () => ({ ...common, name, isAnonymous: true }),
        remove: () => Promise.reject(new Error('something is mounted there')),
      },
    })
    const mount = { type: 'volume', name, target: '/db', isReadOnly: false } as const
    await containers.create({ ...containerOf(9), mounts: [mount] })
    const told: string[] = []
    containers.listen(({ type }) => void told.push(type))
    await containers.remove(id, AbortSignal.timeout(10_000), { hasVolumes: true })
    t.same([told, logged], [['removed'], ['volume.not-removed']])
    containers.close()
  },
)
