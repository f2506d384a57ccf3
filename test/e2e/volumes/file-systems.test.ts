// Checks on each file system that the kernel has that data keeps its identity when its disk is mounted
// again, and loses it when the disk is missing or new.

import { execFileSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import {
  checkData,
  type DataRecord,
  type Observation,
} from '../../../core/object/volume/data-record.ts'
import { scratchDirectory } from '../../support/scratch.ts'

const source = join(import.meta.dirname, '../../../agent/base/observe-directory.ts')
const program = `const { observeDirectory } = await import(${JSON.stringify(source)})
console.log(JSON.stringify(await Promise.all(process.argv.slice(1).map(observeDirectory))))`
const known = readFileSync('/proc/filesystems', 'utf8').split(/\s+/)

for (const type of ['ext4', 'xfs', 'btrfs', 'vfat', 'tmpfs'].filter((each) =>
  known.includes(each),
)) {
  t.test(`a reboot keeps the identity of data on ${type}`, async (t) => {
    const cwd = scratchDirectory(t)
    const isVolatile = type === 'tmpfs'
    const mount = isVolatile ? 'mount -t tmpfs tmpfs disk' : 'mount -o loop image disk'
    const format = isVolatile
      ? ':'
      : `for disk in image spare; do truncate -s 320M $disk; E2FSPROGS_FAKE_TIME=1700000000 mkfs.${type} $disk; done`
    let records: DataRecord[] = [0, 1].map(() => ({ hadFiles: false, protection: 'copies' }))
    /** Runs a script with mounts of its own, and returns the losses of the disk's root and a subdirectory. */
    const boot = (script: string): readonly (string | undefined)[] => {
      const observe = [process.execPath, '-e', program, `${cwd}/disk`, `${cwd}/disk/data`]
      const shell = [
        'sh',
        '-ec',
        `{ ${script}; } >/dev/null; "$@"; umount -q disk || :`,
        'sh',
        ...observe,
      ]
      const observed: Observation[] = JSON.parse(
        execFileSync('unshare', ['-m', ...shell], { cwd, encoding: 'utf8' }),
      )
      records = records.map((record, at) => checkData(record, observed[at], false))
      return records.map(({ loss }) => loss)
    }
    const intact = [undefined, undefined]
    t.strictSame(
      boot(`mkdir disk; ${format}; ${mount}; mkdir disk/data; touch disk/data/rows`),
      intact,
    )
    t.strictSame(boot(mount), intact)
    if (isVolatile) return
    t.strictSame(boot(':'), ['unmounted', 'unmounted'])
    t.strictSame(
      boot(
        `cp --sparse=always image clone; mount --mkdir -o loop spare other; mount -o loop clone disk`,
      ),
      intact,
      'on another device',
    )
    t.strictSame(
      boot('mount -o loop spare disk'),
      ['missing', 'missing'],
      'on a disk that was formatted at the same time',
    )
  })
}
