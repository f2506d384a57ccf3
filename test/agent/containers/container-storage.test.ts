// Tests which bind mounts count as local data, and how data gets into the named volume above an
// image's VOLUME path.

import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  realpathSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import t, { type Test } from 'tap'
import { describeStorage } from '../../../agent/containers/container-storage.ts'
import {
  findNestedVolumes,
  makeNestedDirectories,
  moveEarlierData,
} from '../../../agent/containers/nested-volumes.ts'
import { configOfTask } from '../../../agent/containers/task-container.ts'
import type { PlacedVolumes } from '../../../agent/containers/volume-keeper.ts'
import { asId, type NodeId } from '../../../core/base/id.ts'
import { service, task } from '../../core/status/objects.ts'

/** Creates a tree from entries of the forms "directory/", "file=content" and "link->target". */
function makeTree(t: Test, ...entries: readonly string[]): string {
  const root = realpathSync(mkdtempSync(join(tmpdir(), 'skep-storage-')))
  t.teardown(() => rmSync(root, { recursive: true }))
  for (const entry of entries) {
    const [name = '', value = ''] = entry.split(/=|->/)
    const path = join(root, name)
    mkdirSync(name.endsWith('/') ? path : dirname(path), { recursive: true })
    if (entry.includes('->')) symlinkSync(value, path)
    else if (entry.includes('=')) writeFileSync(path, value)
  }
  return root
}

t.test('only directories and files on local file systems are reported', async (t) => {
  const links = ['toNas->nas', 'toData->data', 'toDevice->/dev/null', 'loop->loop']
  const root = makeTree(t, 'data/', 'app.db=', 'nas/local/', ...links)
  const fileSystems = [
    { point: '/', type: 'ext4' },
    { point: join(root, 'nas'), type: 'nfs4' },
    { point: join(root, 'nas/local'), type: 'xfs' },
  ]
  const local = ['app.db', 'data', 'nas/local', 'toData'].map((name) => join(root, name))
  const others = ['nas', 'nas/db', 'toNas/db', 'toDevice', 'loop'].map((name) => join(root, name))
  const system = ['/', '/proc', '/sys/fs', '/dev/ttyUSB0', '/var/run/docker.sock', '/etc/localtime']
  const storage = await describeStorage(
    { containerId: 'a', binds: [...system, ...others, ...local], anonymous: [] },
    () => fileSystems,
  )
  t.same(storage?.localBinds, local)
})

const mounts = [{ type: 'volume', source: 'pg', target: '/var/lib/pg' }] as const
const target = '/var/lib/pg/17/data'

function placedAt(root: string): PlacedVolumes {
  return new Map([
    ['pg', { folder: join(root, 'named'), folderId: '1', rootId: '1', hadFiles: false, tasks: [] }],
  ])
}

function move(root: string): Promise<void> {
  const owner = task(service('db', { container: { image: 'db', mounts } }), {})
  const earlier = [{ name: 'abc', target, directory: join(root, 'anonymous') }]
  return moveEarlierData(owner, earlier, { placed: placedAt(root), log: () => undefined })
}

t.test('the data of an earlier task is moved into the named volume once', async (t) => {
  const root = makeTree(t, 'named/17/data/', 'anonymous/table=rows')
  await move(root)
  await move(root)
  t.same(readdirSync(join(root, 'named/17')), ['data'])
  t.equal(readFileSync(join(root, 'named/17/data/table'), 'utf8'), 'rows')
})

t.test('moved data never overwrites files of the named volume', async (t) => {
  const root = makeTree(t, 'named/17/data/table=own', 'anonymous/table=rows')
  await move(root)
  t.equal(readFileSync(join(root, 'named/17/data/table'), 'utf8'), 'own')
  t.equal(readFileSync(join(root, 'named/17/data.abc/table'), 'utf8'), 'rows')
})

t.test('a link in the named volume is never followed', async (t) => {
  const root = makeTree(t, 'named/17->../outside', 'outside/', 'anonymous/table=rows')
  await makeNestedDirectories(placedAt(root), findNestedVolumes(mounts, [target]))
  await t.rejects(move(root), { code: 'failed-precondition' })
  t.same(readdirSync(join(root, 'outside')), [])
  t.ok(existsSync(join(root, 'anonymous/table')))
})

t.test('a pinned directory is created only for its first task', async (t) => {
  const mount = {
    type: 'bind',
    source: '/srv/db/',
    target: '/data',
    bind: { createMountpoint: true },
  } as const
  const mayCreate = (isNew: boolean): boolean => {
    const owner = service('db', { container: { image: 'db', mounts: [mount] } })
    const pinned = task(owner, {}, { directories: [{ name: '/srv/db', isNew }] })
    const config = configOfTask(pinned, { nodeId: asId<NodeId>('n1'), files: [] })
    return config.mounts?.[0]?.bind?.createMountpoint === true
  }
  t.same([mayCreate(true), mayCreate(false)], [true, false])
})
