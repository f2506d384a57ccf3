// Tests the directories of volumes that have one of restic's own names, on each kind of target.

import t from 'tap'
import { locateRepository } from '../../../../agent/volume/backups/locate-repository.ts'
import { openStore } from '../../../../agent/volume/stores/open-store.ts'
import { s3Credentials, startS3Server } from '../../../support/backups/s3-server.ts'
import { targetAt } from '../../../support/backups/store-contract.ts'
import { scratchDirectory } from '../../../support/scratch.ts'
import { prepareSsh } from '../../../support/ssh.ts'

prepareSsh(t)
const server = await startS3Server()
t.teardown(server.close)
const key = `keys/${'0'.repeat(64)}`
const parents = {
  directory: scratchDirectory(t),
  SFTP: `sftp:far:${scratchDirectory(t)}`,
  S3: `s3:${server.origin}/bucket`,
}

for (const [kind, parent] of Object.entries(parents)) {
  t.test(`${kind}: only a new repository inside a repository is renamed`, async (t) => {
    const store = openStore(targetAt(parent, s3Credentials), 'site')
    t.teardown(() => store.close())
    const locate = (name: string) =>
      locateRepository(targetAt(`${parent}/site`, s3Credentials), name)
    await store.write(`index/${key}`, Buffer.from('x'))
    t.equal(await locate('data'), 'data')
    for (const name of ['config', key]) await store.write(name, Buffer.from('x'))
    t.same([await locate('config'), await locate('index')], ['_volume_config', 'index'])
  })
}

t.test(
  'a new repository directly in a bucket is renamed only if the bucket is a repository',
  async (t) => {
    const target = targetAt(parents.S3, s3Credentials)
    const store = openStore(target, '')
    t.teardown(() => store.close())
    t.equal(await locateRepository(target, 'data'), 'data')
    await store.write(key, Buffer.from('x'))
    t.equal(await locateRepository(target, 'data'), '_volume_data')
  },
)
