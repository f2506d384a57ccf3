// Tests repositories with full disks, wrong clocks and damage, and checks the results with restic.
// RESTIC names another executable. Some checks need restic 0.18 or later.

import { execFileSync, spawn } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import * as fs from 'node:fs'
import { hostname, tmpdir } from 'node:os'
import t, { type Test } from 'tap'
import { restore } from '../../../agent/volume/restic/restore.ts'
import { CodedError } from '../../../core/base/error.ts'
import { hourMs } from '../../../core/base/time.ts'
import { describeTree, openSite, writeAt } from '../../agent/volume/restic/support.ts'
import { waitFor } from '../../support/wait.ts'

const program = process.env['RESTIC'] ?? 'restic'
const isRecent = !/ 0\.1[0-7]\./.test(String(execFileSync(program, ['version'])))

function openResticSite(t: Test) {
  const site = openSite(t)
  const env = {
    PATH: process.env['PATH'],
    RESTIC_REPOSITORY: site.repository,
    RESTIC_PASSWORD: site.access.password,
  }
  const restic = (...words: string[]) =>
    String(execFileSync(program, ['--no-cache', ...words], { env, cwd: site.root, stdio: 'pipe' }))
  const change = (name = 'file', sizeBytes = 100_000) =>
    fs.writeFileSync(`${site.directory}/${name}`, randomBytes(sizeBytes))
  return { ...site, env, restic, change }
}

function mountDisk(t: Test): string {
  const root = fs.mkdtempSync(`${tmpdir()}/skep-test-`)
  execFileSync('mount', ['-t', 'tmpfs', '-o', 'size=10m', 'tmpfs', root])
  t.teardown(() => {
    execFileSync('umount', ['--lazy', root])
    fs.rmdirSync(root)
  })
  return root
}

function freeBytesOf(path: string): number {
  const { bavail, bsize } = fs.statfsSync(path)
  return bavail * bsize
}

t.test('pruning frees space on a disk that has no room for a lock or an index', async (t) => {
  const [site, disk] = [openResticSite(t), mountDisk(t)]
  fs.symlinkSync(disk, site.repository)
  site.change('file', 4_000_000)
  const first = await site.backUp()
  site.change()
  await site.backUp()
  // One index now lists all packs, so pruning must write a new index.
  site.restic('rebuild-index', '--read-all-packs')
  fs.rmSync(`${disk}/snapshots/${first.id}`)
  fs.writeFileSync(`${disk}/filler`, Buffer.alloc(freeBytesOf(disk)))
  await t.rejects(site.backUp(), { code: 'disk-full' })
  await site.prune()
  t.ok(freeBytesOf(disk) > 4_000_000)
  t.match(site.restic('check', '--read-data'), /no errors/)
})

t.test("a restore counts no holes, and never uses the disk's reserve", async (t) => {
  const [site, disk] = [openResticSite(t), mountDisk(t)]
  site.change('file', 6 << 20)
  fs.truncateSync(`${site.directory}/file`, 30 << 20)
  const { id: snapshotId } = await site.backUp()
  const into = (name: string, onProgress = () => {}) => {
    fs.mkdirSync(`${disk}/${name}`)
    return restore({ access: site.access, snapshotId, directory: `${disk}/${name}`, onProgress })
  }
  await into('a')
  await t.rejects(into('b'), { code: 'disk-full', message: /needs another 6.*must keep/ })
  t.same(fs.readdirSync(`${disk}/b`), [])
  fs.rmSync(`${disk}/a`, { recursive: true })
  const fill = () => {
    if (!fs.existsSync(`${disk}/other`)) fs.writeFileSync(`${disk}/other`, Buffer.alloc(5 << 20))
  }
  await t.rejects(into('c', fill), { code: 'disk-full' })
  t.ok(freeBytesOf(disk) >= 512 * 1024)

  const zeros = '07854d2fef297a06ba81685e660c332de36d5d18d546927d30daad6d7fda1541'
  t.match(site.restic('list', 'blobs'), zeros, 'restic finds its own blob for holes')
  if (!isRecent) return
  site.restic('restore', '--sparse', snapshotId, '--target', 'out')
  t.ok(fs.statSync(`${site.root}/out/data/file`).blocks * 512 < 7 << 20)
  t.same(describeTree(`${site.root}/out/data`), describeTree(site.directory))
})

t.test('a wrong clock does not break the lock of a running restic', async (t) => {
  const site = openResticSite(t)
  await site.backUp()
  const child = spawn(program, ['--no-cache', 'backup', '--stdin'], { env: site.env })
  t.teardown(() => child.kill())
  const exited = once(child, 'exit')
  const lock = await waitFor({ what: 'the lock of restic', timeoutMs: 60_000 }, async () =>
    (await site.access.store.list('locks')).find(({ name }) => /\/[\da-f]{64}$/.test(name)),
  )
  site.time.aheadMs = hourMs
  await site.backUp()
  await t.rejects(site.prune(), { code: 'conflict' })
  // A step of the clock of a machine that has the directory and runs restic makes the file look old.
  fs.utimesSync(`${site.repository}/${lock.name}`, 1, 1)
  Object.assign(site.access, { hostname: hostname() })
  await t.rejects(site.prune(), { code: 'conflict' })
  child.stdin.end('rows')
  t.same(await exited, [0, null])
  t.match(site.restic('check', '--read-data'), /no errors/)
})

t.test('a key that cannot delete leaves no lock that blocks restic', async (t) => {
  const site = openResticSite(t)
  const remove = () => Promise.reject(new CodedError('permission-denied', 'access denied'))
  await site.backUp({ sources: [{ ...site.source, access: site.through({ remove }) }] })
  t.match(site.restic('check'), /no errors/)
})

t.test('restic accepts a repository that was repaired as the manual describes', async (t) => {
  const site = openResticSite(t)
  const { store } = site.access
  const damage = async (): Promise<string> => {
    const pack = (await store.list('data')).find(({ sizeBytes }) => sizeBytes > 100_000)?.name
    writeAt(`${site.repository}/${pack}`, 50, randomBytes(4))
    fs.truncateSync(`${site.repository}/${(await store.list('index'))[0]?.name}`, 50)
    return pack?.slice(-64) ?? ''
  }
  site.change()
  await site.backUp()
  await damage()
  await site.backUp()
  await site.prune()
  t.match(site.restic('check', '--read-data'), /no errors/)
  if (!isRecent) return

  const packId = await damage()
  site.change()
  const [broken, latest] = [await site.backUp(), await site.backUp()]
  fs.truncateSync(`${site.repository}/snapshots/${broken.id}`, 50)
  site.restic('repair', 'index')
  t.throws(() => site.restic('check', '--read-data'), new RegExp(`repair packs ${packId}`))
  site.restic('repair', 'packs', packId)
  fs.rmSync(`${site.repository}/snapshots/${broken.id}`)
  for (;;) {
    const reports = site.restic('repair', 'snapshots', '--dry-run').split(/^snapshot /m)
    const affected = reports.filter((text) => text.includes('"/data/file"'))
    if (affected.length === 0) break
    site.restic('forget', ...affected.map((text) => text.slice(0, 8)))
  }
  site.restic('prune')
  t.match(site.restic('check', '--read-data'), /no errors/)
  site.warnings.length = 0
  await site.backUp()
  t.same(describeTree(await site.restore(latest.id)), describeTree(site.directory))
  t.same(site.warnings, [])
})
