// Tests that backups stay consistent and locked while their passes run.

import { deepStrictEqual } from 'node:assert'
import * as fs from 'node:fs'
import t from 'tap'
import { systemClock } from '../../../../agent/base/clock.ts'
import { comparePaths } from '../../../../agent/base/tree-entry.ts'
import { backUpStream } from '../../../../agent/volume/restic/backup.ts'
import { listEntries } from '../../../../agent/volume/restic/restore.ts'
import { CodedError } from '../../../../core/base/error.ts'
import { minuteMs } from '../../../../core/base/time.ts'
import { fc } from '../../../support/fast-check.ts'
import { waitFor } from '../../../support/wait.ts'
import { backUpWhileEditing, editRounds } from './edits.ts'
import { describeTree, openQuickSite, origin } from './support.ts'

t.test('a snapshot holds the state of its last pause, whatever changed before', async (t) => {
  const site = openQuickSite(t)
  const property = fc.asyncProperty(editRounds, editRounds, async (...backups) => {
    const directory = fs.mkdtempSync(`${site.root}/volume-`)
    for (const rounds of backups) {
      const { id, expected } = await backUpWhileEditing(site, directory, rounds)
      const restored = await site.restore(id)
      deepStrictEqual(describeTree(restored), expected)
      const listed: string[] = []
      const write = async (entries) => void listed.push(...entries.map(({ path }) => path))
      await listEntries({ access: site.access, snapshotId: id, write })
      deepStrictEqual(listed, fs.readdirSync(restored, { recursive: true }).sort(comparePaths))
    }
  })
  await t.resolves(fc.assert(property, { numRuns: 8, endOnFailure: true }))
})

t.test('the locks of all volumes are renewed during a scan of unchanged files', async (t) => {
  const [site, other] = [openQuickSite(t), openQuickSite(t)]
  for (let at = 0; at < 1001; at++) fs.writeFileSync(`${site.directory}/${at}`, '')
  site.time.aheadMs = minuteMs
  await site.backUp()
  // The first progress follows the scan of the other volume, and the second follows this scan.
  let [reports, renewals] = [0, 0]
  const steadyMs = () => (other.time.aheadMs += reports === 1 ? 6 * minuteMs : 0)
  const write = (name, bytes) => {
    if (reports === 1 && name.startsWith('locks/')) renewals++
    return other.access.store.write(name, bytes)
  }
  const access = { ...other.through({ write }), clock: { ...other.access.clock, steadyMs } }
  await site.backUp({
    sources: [{ ...other.source, access }, site.source],
    onProgress: () => reports++,
  })
  t.equal(renewals, 2, 'once for the directory, and once among its files')
})

t.test('the lock is renewed while a command prints nothing', async (t) => {
  const site = openQuickSite(t)
  const { clock, store } = site.access
  const access = { ...site.access, clock: { ...clock, after: (_, act) => clock.after(1, act) } }
  async function* stream() {
    const [first] = await store.list('locks')
    site.time.aheadMs += 6 * minuteMs
    await waitFor({ what: 'a new lock', timeoutMs: 60_000 }, async () =>
      (await store.list('locks')).some(({ name }) => name !== first.name),
    )
    yield Buffer.from('rows')
  }
  await t.resolves(backUpStream({ origin, access, fileName: 'dump', stream: stream() }))
  t.same(await store.list('locks'), [])
})

t.test('without a pause, a file that disappears after the scan is left out', async (t) => {
  const site = openQuickSite(t)
  fs.mkdirSync(`${site.directory}/b`)
  for (const path of ['a', 'b/c', 'd']) fs.writeFileSync(`${site.directory}/${path}`, path)
  await site.backUp({ onProgress: () => fs.rmSync(`${site.directory}/a`, { force: true }) })
  t.same(describeTree(await site.restore()).slice(1), describeTree(site.directory).slice(1))
})

const changes = {
  nothing: () => undefined,
  'a write': (root) => fs.appendFileSync(`${root}/1`, 'more'),
  'a removal': (root, count) => fs.rmSync(`${root}/${count}`),
  'a new directory': (root, count) => fs.mkdirSync(`${root}/new${count}`),
}
for (const [name, change] of Object.entries(changes)) {
  const isQuiet = name === 'nothing'
  t.test(
    `a backup whose pauses are too short ${isQuiet ? 'succeeds' : 'fails'} if ${name} follows each`,
    async (t) => {
      t.capture(systemClock, 'nowMs', () => Date.now() + minuteMs)
      const site = openQuickSite(t)
      for (const file of ['1', '2', '3']) fs.writeFileSync(`${site.directory}/${file}`, file)
      fs.symlinkSync('1', `${site.directory}/link`)
      let [count, hasScanned] = [0, false]
      const onProgress = () => {
        hasScanned = true
      }
      const paused = async (work) => {
        hasScanned = false
        await work()
        change(site.directory, ++count)
        if (hasScanned) throw new CodedError('timeout', 'the pause ended')
      }
      if (!isQuiet) return await t.rejects(site.backUp({ paused, onProgress }), { code: 'timeout' })
      await site.backUp({ paused, onProgress })
      t.equal(count, 2, 'the caller checks the identity of the data in an empty pause')
      t.same(describeTree(await site.restore()), describeTree(site.directory))
    },
  )
}
