// Tests that a backup file returns the values that were saved, and that any modification is
// detected.

import { mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import t from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import type { NodeIdentity } from '../../../agent/keys/identity.ts'
import { makeBackup, restoreBackup } from '../../../agent/node/backup.ts'
import { decodeBackup, encodeBackup } from '../../../agent/storage/backup-file.ts'
import { realDisk } from '../../../agent/storage/disk.ts'
import {
  loadManagerKeys,
  makeManagerKeys,
  makeNodeKeys,
  makeUnlockKey,
} from '../../../agent/storage/keystore.ts'
import { asId, type ClusterId, type NodeId } from '../../../core/base/id.ts'
import type { ClusterObject } from '../../../core/object/object.ts'
import { makeClusterKeys } from '../../support/cluster-keys.ts'
import { scratchDirectory } from '../../support/scratch.ts'
import { snapshotAt } from './wal-model.ts'

const key = new Uint8Array(32).fill(7)
const large = { id: 'large', data: new Uint8Array(1_500_000).fill(9) }
const values = [{ format: 1 }, large, 'last']

t.test('values of all sizes survive a round trip', async (t) => {
  t.same(decodeBackup(key, encodeBackup(key, values)), values)
  t.same(decodeBackup(key, encodeBackup(key, [])), [])
})

t.test('a wrong key is distinguished from an invalid or damaged file', async (t) => {
  const bytes = encodeBackup(key, values)
  t.throws(() => decodeBackup(new Uint8Array(32), bytes), { code: 'bad-request' })
  t.throws(() => decodeBackup(key, Buffer.from('something else')), { code: 'damaged-data' })
  for (const end of [10, 1_000, bytes.length - 1]) {
    t.throws(() => decodeBackup(key, bytes.subarray(0, end)), { code: 'damaged-data' }, `${end}`)
  }
  const changed = Buffer.from(bytes)
  changed.writeUInt8(changed.readUInt8(bytes.length - 5) ^ 1, bytes.length - 5)
  t.throws(() => decodeBackup(key, changed), { code: 'damaged-data' })
})

t.test('with autolock, a restored manager never stores its keys unencrypted', async (t) => {
  const directory = mkdtempSync(`${tmpdir()}/skep-restore-`)
  t.teardown(() => rmSync(directory, { recursive: true, force: true }))
  const place = { disk: realDisk, directory }
  const unlockKey = makeUnlockKey()
  const { id: _, sizeBytes: __, ...snapshot } = snapshotAt(7)
  const nodeId = asId<NodeId>('n'.repeat(25))
  const address = '10.0.0.1:2377'
  const keys = makeClusterKeys()
  const { certificate } = keys.identity(1)
  const identity: NodeIdentity = {
    nodeId,
    clusterId: asId<ClusterId>('c'.repeat(25)),
    address: '10.0.0.1',
    listenAddress: address,
    managerAddress: address,
    formerKeys: [],
    successions: [],
    clusterKey: new Uint8Array(32),
    certificate,
    manager: { certificate, memberId: nodeId },
  }
  for (const lock of [undefined, unlockKey]) {
    rmSync(directory, { recursive: true, force: true })
    const cluster = { kind: 'cluster', key: keys.key, unlockKey: lock } as unknown as ClusterObject
    const managerKeys = makeManagerKeys()
    const parts = { madeAtMs: 1, identity, nodeKeys: makeNodeKeys(1), managerKeys, snapshot }
    const bytes = makeBackup({ ...parts, objects: [cluster] }, unlockKey)
    const configured = { listen: address, advertise: address }
    const addresses = { listenOn: address, managerAddress: address, address, configured }
    await realDisk.makeDirectory(directory)
    const restored = await restoreBackup(
      directory,
      { bytes, key: unlockKey, addresses, isForced: true },
      systemClock,
    )
    t.same(restored.unlockKey, lock)
    t.equal((await loadManagerKeys(place)).type, lock === undefined ? 'open' : 'locked')
    const found = await loadManagerKeys(place, unlockKey)
    t.same(found.type === 'open' && found.keys.managerKey, managerKeys.managerKey)
  }
})

t.test('a restore is refused while a pinned directory of the manager is empty', async (t) => {
  const root = scratchDirectory(t)
  const pin = (name: string, nodeId: string) => {
    mkdirSync(`${root}/${name}`, { recursive: true })
    return { kind: 'volume', name: `${root}/${name.split('/')[0]}`, places: [{ nodeId }] }
  }
  const objects = [
    pin('empty', 'own'),
    pin('disk/lost+found', 'own'),
    pin('filled/data', 'own'),
    pin('foreign', 'other'),
  ]
  const bytes = encodeBackup(key, [{ format: 1, identity: { nodeId: 'own' } }, ...objects])
  await t.rejects(restoreBackup(`${root}/state`, { bytes, key }, systemClock), {
    code: 'failed-precondition',
    message: /on this machine: [^,]*\/empty, [^,]*\/disk; remove/,
  })
})
