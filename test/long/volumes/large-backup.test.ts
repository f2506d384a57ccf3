// Exchanges a directory of a million entries with restic, in a small heap. ENTRIES sets another number.

import { execFileSync } from 'node:child_process'
import * as fs from 'node:fs'
import t from 'tap'
import {
  describeTree,
  listSnapshots,
  openSite,
  runInSmallHeap,
} from '../../agent/volume/restic/support.ts'

const count = Number(process.env['ENTRIES'] ?? 1_000_000)

t.test('Skep and restic restore the huge directory that the other has stored', async (t) => {
  const site = openSite(t)
  for (let at = 0; at < count; at++) {
    const path = `${site.directory}/${at}`
    if (at % 10 === 9) fs.mkdirSync(path)
    else if (at % 10 === 8) fs.linkSync(`${site.directory}/${at - 1}`, path)
    else fs.writeFileSync(path, `${at}`)
  }
  const expected = describeTree(site.directory).join()
  const check = (directory: string, name: string): void => {
    t.ok(describeTree(directory).join() === expected, name)
    fs.rmSync(directory, { recursive: true })
  }
  const env = { PATH: process.env['PATH'], RESTIC_PASSWORD: site.access.password }
  const restic = (...words: string[]) =>
    execFileSync('restic', ['--no-cache', '-r', site.repository, ...words], { env }).toString()

  const result = runInSmallHeap(site)
  t.has(result, { readBytes: 0, sentBytes: 0, listedCount: count })
  check(result.directory, 'Skep restores its own backup')
  t.match(restic('check', '--read-data'), /no errors/)
  restic('restore', result.snapshotId, '--target', `${site.root}/out`)
  check(`${site.root}/out/data`, 'restic restores the backup of Skep')

  restic('backup', site.directory)
  const theirs = (await listSnapshots(site.access)).find(({ id }) => id !== result.snapshotId)
  check(runInSmallHeap(site, theirs.id).directory, 'Skep restores the backup of restic')
})
