// Tests when a directory counts as the recorded data, and which identity a node writes with.

import t from 'tap'
import {
  checkData,
  type DataRecord,
  followOrder,
  identityToWrite,
  type Observation,
} from '../../../../core/object/volume/data-record.ts'

const disk = { directoryId: '2-1000', fileSystem: 'ext4', mountPoint: '/srv/db' }
const root = { directoryId: '77-500', fileSystem: 'ext4', mountPoint: '/' }
const fat = { directoryId: '1-0', fileSystem: 'vfat', mountPoint: '/srv/db' }
const memory = { directoryId: '1-9', fileSystem: 'tmpfs', mountPoint: '/srv' }
const identity = { id: 'data', epoch: 3, nodeId: 'n1' }
const seen = (mark: typeof disk, hasFiles: boolean): Observation => ({
  type: 'seen',
  path: '/srv/db',
  mark,
  hasFiles,
})
const other = (mark: typeof disk): typeof disk => ({ ...mark, directoryId: '9-2000' })
const plain = (mark: DataRecord['mark']): DataRecord => ({ mark, hadFiles: true, identity })
const copied = (mark: DataRecord['mark']): DataRecord => ({ ...plain(mark), protection: 'copies' })

t.test('a directory is the same data, new data or a loss', async (t) => {
  const cases: readonly (readonly [string, DataRecord, Observation, string])[] = [
    ['emptied by its program', copied(disk), seen(disk, false), 'same'],
    ['an initialized mount point', copied(disk), seen(root, true), 'unmounted'],
    ['a mount point in memory', copied(disk), seen(memory, false), 'unmounted'],
    ['other files', copied(root), seen(other(root), true), 'replaced'],
    ['a manual backup', { ...plain(root), hasBackups: true }, seen(other(root), false), 'missing'],
    ['a new checkout', plain(root), seen(other(root), true), 'new'],
    ['an unprotected mount point', plain(disk), seen(root, false), 'unmounted'],
    ['mkdir -p without the disk', plain({ ...disk, mountPoint: '/srv' }), seen(root, false), 'new'],
    ['FAT with new inodes', copied(fat), seen(other(fat), true), 'same'],
    ['a new FAT disk', copied(fat), seen(fat, false), 'missing'],
    ['tmpfs after a reboot', copied(memory), seen(other(memory), false), 'same'],
    [
      'a kernel that now reports birth times',
      copied({ ...disk, directoryId: '2-0' }),
      seen(disk, true),
      'same',
    ],
    ['an upgrade', copied({ directoryId: '5-5' }), seen(fat, true), 'same'],
    [
      'an upgrade without the disk',
      copied({ directoryId: '2-1000' }),
      seen(root, false),
      'missing',
    ],
    ['the disk is back', { ...copied(disk), loss: 'unmounted' }, seen(disk, true), 'same'],
    ['left behind by a move', { ...plain(disk), loss: 'moved' }, seen(disk, true), 'moved'],
    ['a hung mount', plain(disk), { type: 'unreadable' }, 'unreadable'],
  ]
  for (const [name, record, observed, expected] of cases) {
    const after = checkData(record, observed, false)
    t.equal(after.loss ?? (after.identity === undefined ? 'new' : 'same'), expected, name)
  }
})

const order = {
  type: 'primary',
  id: 'group',
  epoch: 1,
  copyIds: ['n3'],
  identities: [{ name: 'db', identity }],
}

t.test('a new machine with the ID of the primary does not inherit the identity', async (t) => {
  const volume = { name: 'db', order, ownId: 'n1' }
  const record = followOrder(undefined, volume)
  t.equal(checkData(record, seen(root, false), false).loss, 'missing')
  t.equal(
    identityToWrite(checkData(record, seen(root, true), false), volume, 'random').id,
    'random',
  )
})

t.test('data that a released agent has moved keeps its identity', async (t) => {
  const volume = { name: 'db', order, ownId: 'n2' }
  const record = checkData(followOrder(undefined, volume), seen(root, true), false)
  t.same(identityToWrite(record, volume, 'random'), { id: 'data', epoch: 4, nodeId: 'n2' })
})
