// Checks the repository format against restic in both directions. RESTIC names another executable.

import { execFileSync, spawn } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import * as fs from 'node:fs'
import t, { type Test } from 'tap'
import { backUpStream } from '../../../agent/volume/restic/backup.ts'
import { withLock } from '../../../agent/volume/restic/lock.ts'
import { openRepository } from '../../../agent/volume/restic/repository.ts'
import { cheapenKeys } from '../../agent/volume/restic/cheap-key.ts'
import { backUpWhileEditing, editRounds } from '../../agent/volume/restic/edits.ts'
import {
  describeTree,
  expire,
  fillLargeDirectory,
  fillTree,
  keepNothing,
  listSnapshots,
  openSite,
  origin,
  writeAt,
} from '../../agent/volume/restic/support.ts'
import { fc } from '../../support/fast-check.ts'
import { waitFor } from '../../support/wait.ts'

const program = process.env['RESTIC'] ?? 'restic'
const keep = { ...keepNothing, last: 1 }

function openResticSite(t: Test) {
  const site = openSite(t)
  const env = {
    PATH: process.env['PATH'],
    RESTIC_REPOSITORY: site.repository,
    RESTIC_PASSWORD: site.access.password,
    RESTIC_CACHE_DIR: `${site.root}/cache`,
  }
  const resticIn = (cwd: string, ...words: string[]) =>
    execFileSync(program, words, { env, cwd, encoding: 'utf8', stdio: 'pipe' })
  const restic = (...words: string[]) => resticIn(site.root, ...words)
  fillTree(site.directory, randomBytes)
  const script = `mkfifo fifo; mknod null c 1 3; mknod loop b 7 300; chown -h 70:71 . link empty
    setfattr -n user.größe -v 0x00ff sub/video; setfattr -n user.empty sub`
  execFileSync('sh', ['-ec', script], { cwd: site.directory })
  return { ...site, env, restic, resticIn }
}

function describe(directory: string): string[] {
  const words = ['-hd', '-e', 'hex', 'sub', 'sub/video']
  const attributes = execFileSync('getfattr', words, { cwd: directory, encoding: 'utf8' })
  return [...describeTree(directory), attributes]
}

t.test('restic checks, restores, continues and prunes a repository of Skep', async (t) => {
  const site = openResticSite(t)
  const { restic, access, directory } = site
  await site.backUp()
  writeAt(`${directory}/sub/video`, 0, randomBytes(4_000_000))
  const { id } = await site.backUp({
    paused: async (work) => {
      writeAt(`${directory}/sub/deep/pages`, 70_000, randomBytes(10))
      return work()
    },
  })
  const stream = await backUpStream({
    origin,
    access,
    fileName: 'dump.sql',
    stream: [Buffer.from('rows')],
  })
  t.same(await expire({ access, keep }), { removedCount: 1, isDeletionForbidden: false })
  t.notMatch(restic('check', '--read-data'), /several indexes|not referenced|additional files/)
  restic('restore', id, '--target', 'out')
  t.same(describe(`${site.root}/out/data`), describe(directory))
  t.equal(restic('dump', stream.id, '/dump.sql'), 'rows')

  const before = describe(directory)
  writeAt(`${directory}/sub/video`, 100, randomBytes(100))
  restic('backup', directory)
  restic('forget', stream.id, '--prune', '--max-unused', '0')
  t.same(describe(await site.restore()), describe(directory))
  t.same(describe(await site.restore(id)), before)
})

t.test('restic restores the state of the pause, whatever changed during the passes', async (t) => {
  const site = openResticSite(t)
  await site.backUp()
  cheapenKeys(site.repository, site.access.password)
  for (const rounds of fc.sample(editRounds, 3)) {
    const { id, expected } = await backUpWhileEditing(site, `${site.root}/edited`, rounds)
    site.restic('restore', id, '--target', id)
    t.same(describeTree(`${site.root}/${id}/data`), expected)
  }
  t.match(site.restic('check', '--read-data'), /no errors/)
})

for (const version of ['1', '2']) {
  t.test(
    `Skep restores, continues and prunes restic's repository version ${version}`,
    async (t) => {
      const site = openResticSite(t)
      const { restic, access, directory } = site
      fillLargeDirectory(`${directory}/large`)
      restic('init', '--repository-version', version)
      restic('backup', version === '1' ? directory : 'volume')
      t.same(describe(await site.restore()), describe(directory))
      await site.backUp()
      writeAt(`${directory}/sub/video`, 0, randomBytes(4_000_000))
      await site.backUp()
      t.match(await expire({ access, keep }), { removedCount: 1 })
      t.equal((await listSnapshots(access)).length, 2)
      t.match(restic('check', '--read-data'), /no errors/)
    },
  )
}

t.test('Skep restores a snapshot of "." or of a file, but not of two paths', async (t) => {
  const site = openResticSite(t)
  await site.backUp()
  site.resticIn(site.directory, 'backup', '.')
  t.same(describe(await site.restore()).slice(1), describe(site.directory).slice(1))
  site.restic('backup', 'volume/sub.x')
  t.equal(fs.readFileSync(`${await site.restore()}/sub.x`, 'utf8'), 'sub.x')
  site.restic('backup', 'volume/sub.x', 'volume/empty')
  await t.rejects(site.restore(), { code: 'not-supported' })
})

t.test("restic and Skep respect each other's locks", async (t) => {
  const site = openResticSite(t)
  const { access } = site
  await site.backUp()
  await withLock(await openRepository(access), 'append', async () => {
    t.throws(() => site.restic('prune'), /already locked/)
  })
  const child = spawn(program, ['backup', '--stdin'], {
    env: site.env,
    stdio: ['pipe', 'ignore', 'ignore'],
  })
  t.teardown(() => child.kill())
  const exited = once(child, 'exit')
  await waitFor({ what: 'the lock of restic', timeoutMs: 60_000 }, async () =>
    (await access.store.list('locks')).some(({ name }) => /\/[\da-f]{64}$/.test(name)),
  )
  await t.rejects(expire({ access, keep }), { code: 'conflict' })
  child.stdin.end('rows')
  t.same(await exited, [0, null])
  await t.resolves(expire({ access, keep }))
})
