// Checks that Debian's restic and Skep share repositories on every kind of target, and that a store
// reports a full disk.

import { execFileSync } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { mkdtempSync, readdirSync, rmdirSync } from 'node:fs'
import { tmpdir } from 'node:os'
import t from 'tap'
import { openStore } from '../../../agent/volume/stores/open-store.ts'
import { s3Credentials, startS3Server } from '../../support/backups/s3-server.ts'
import { checkWithRestic, targetAt } from '../../support/backups/store-contract.ts'
import { scratchDirectory } from '../../support/scratch.ts'
import { prepareSsh } from '../../support/ssh.ts'

prepareSsh(t)

t.test('restic shares a repository in a directory', (t) => checkWithRestic(t, scratchDirectory(t)))

t.test('restic shares a repository on an SFTP server', (t) =>
  checkWithRestic(t, `sftp:far:${scratchDirectory(t)}/new`),
)

t.test('restic shares a repository in an S3 bucket', async (t) => {
  const server = await startS3Server({ region: 'eu-west-3' })
  t.teardown(server.close)
  await checkWithRestic(t, `s3:${server.origin}/bucket/site`, s3Credentials)
})

t.test('a write to a full disk fails with disk-full and leaves no file', async (t) => {
  const root = mkdtempSync(`${tmpdir()}/skep-test-`)
  execFileSync('mount', ['-t', 'tmpfs', '-o', 'size=1m', 'tmpfs', root])
  t.teardown(() => {
    execFileSync('umount', ['--lazy', root])
    rmdirSync(root)
  })
  for (const repository of [root, `sftp:far:${root}`]) {
    const store = openStore(targetAt(repository), 'db')
    await t.rejects(store.write('data/00/a', randomBytes(3_000_000)), { code: 'disk-full' })
    t.same(readdirSync(`${root}/db/data/00`), [])
    await store.close()
  }
})
