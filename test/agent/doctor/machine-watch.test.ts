// Tests when a full disk is reported, and that the numbers match df.

import { spawnSync } from 'node:child_process'
import { rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { createMachineWatch, nextFullDisk } from '../../../agent/doctor/machine-watch.ts'
import { scratchDirectory } from '../../support/scratch.ts'
import { waitFor } from '../../support/wait.ts'

t.test(
  'a disk counts as full from 90% until it is below 85%, and small changes are not reported',
  async (t) => {
    const table = [
      [undefined, 89, 0, undefined],
      [undefined, 90, 0, 90],
      [90, 91, 60, 90],
      [90, 95, 4, 90],
      [90, 92, 5, 92],
      [99, 100, 5, 100],
      [90, 85, 0, 90],
      [90, 84, 0, undefined],
    ] as const
    for (const [told, now, minutes, want] of table) {
      const disk = (percent: number) => ({ percent, freeBytes: 0 })
      const next = nextFullDisk(told && disk(told), disk(now), minutes * 60_000)
      t.equal(next?.percent, want, `${told} -> ${now} after ${minutes} min`)
    }
  },
)

t.test(
  'a real disk is reported when it fills up, and no longer after it is emptied',
  { skip: process.getuid?.() !== 0 && 'needs root' },
  async (t) => {
    const directory = scratchDirectory(t)
    t.equal(spawnSync('mount', ['-t', 'tmpfs', '-o', 'size=10m', 'tmpfs', directory]).status, 0)
    try {
      let steadyMs = 0
      const clock = { steadyMs: () => steadyMs }
      const watch = await createMachineWatch({
        stateDirectory: directory,
        otherDirectories: ['/no/such'],
        init: 'systemd',
        errors: () => [],
        longestPauseMs: () => 0,
        clock,
      })
      const texts = () => (watch.look().findings ?? []).map(({ text }) => text).join('\n')
      t.match(texts(), '10 MB are free')
      t.match(texts(), 'is stored in memory')
      const before = watch.look()
      writeFileSync(join(directory, 'a'), Buffer.alloc(2 ** 21))
      steadyMs += 3_600_000
      await watch.examine([])
      t.equal(watch.look(), before, 'a change in the numbers alone does not change the state')
      writeFileSync(join(directory, 'b'), Buffer.alloc(7.25 * 2 ** 20))
      const df = spawnSync('df', ['--output=pcent,avail', '-B1', directory], {
        encoding: 'utf8',
      }).stdout
      const [percent, freeBytes] = (df.match(/\d+/g) ?? []).map(Number)
      await waitFor(
        { what: 'the full disk', timeoutMs: 10_000 },
        () => watch.look().fullDisk !== undefined,
      )
      t.same(watch.look().fullDisk, { percent, freeBytes, mountPoint: directory })
      t.notMatch(texts(), 'MB are free', 'the full disk is reported only once')
      rmSync(join(directory, 'b'))
      await watch.examine([])
      t.equal(watch.look().fullDisk, undefined)
    } finally {
      spawnSync('umount', [directory])
    }
  },
)
