// Tests where a scratch keeps its rows, and the scan of directories that do not fit into memory.

import fs from 'node:fs'
import t from 'tap'
import { comparePaths, sortKeyOf } from '../../../../agent/base/tree-entry.ts'
import { NameSorter } from '../../../../agent/volume/files/name-sorter.ts'
import { scanTree } from '../../../../agent/volume/files/tree-reader.ts'
import { run } from '../../../../scripts/process.ts'
import { scratchDirectory } from '../../../support/scratch.ts'

t.test(
  'a scratch overflows into an unnamed file, and leaves the reserve of the disk',
  async (t) => {
    const directory = `${fs.realpathSync(scratchDirectory(t))}/it's`
    fs.mkdirSync(directory)
    const agent = `${import.meta.dirname}/../../../../agent`
    // The directory is a setting of the whole process.
    const program = `
    import fs from 'node:fs'
    import { syncBuiltinESMExports } from 'node:module'
    import { keepTemporaryFilesIn } from '${agent}/storage/temporary-files.ts'
    import { Scratch } from '${agent}/volume/files/scratch.ts'
    import { failureOf } from '${agent}/volume/job-messages.ts'
    const files = () => fs.readdirSync('/proc/self/fd').map((fd) => '/proc/self/fd/' + fd)
      .filter((path) => fs.existsSync(path) && fs.readlinkSync(path).startsWith(process.argv[1])).length
    fs.statfsSync = () => ({ bsize: 1e6, blocks: 200, bavail: 20 })
    syncBuiltinESMExports()
    keepTemporaryFilesIn(process.argv[1])
    const scratch = new Scratch('CREATE TABLE t (a)')
    for (const size of [1e6, 8e6, 2e6]) {
      try {
        scratch.prepare('INSERT INTO t VALUES (zeroblob(?))').run(size)
        console.log(files(), fs.readdirSync(process.argv[1]).length)
      } catch (error) {
        console.log(failureOf(error).code)
      }
    }
    scratch.close()
    console.log(files())`
    const { stdout, stderr } = await run(process.execPath, ['-e', program, directory], {
      timeoutMs: 100_000,
    })
    t.equal(stdout, '0 0\n1 0\ndisk-full\n0\n', stderr)
  },
)

t.test(
  'nested directories of any size are sorted by their bytes, without duplicates',
  async (t) => {
    const sorter = new NameSorter()
    t.teardown(() => sorter.close())
    const visit = ([count, ...below]: readonly number[]): void => {
      const names = Array.from(
        { length: count },
        (_, at) => `${'\x01"\\\x7f\x80\xff1'[at % 7]}${at * count}`,
      )
      const sorted = sorter.sort([names.slice(0, 150), names.slice(100)])
      const found = [sorted.next().value]
      if (below.length > 0) visit(below)
      t.ok([...found, ...sorted].join() === names.sort().join(), `${count} names`)
    }
    for (const counts of [[10_001, 9_900, 401, 120, 600], [12_000]]) visit(counts)
  },
)

t.test('a scan, comparePaths and sortKeyOf agree on the order', async (t) => {
  const root = scratchDirectory(t)
  const paths = ['', 'a', 'a/\x01', 'a/z', 'a\x01', 'a-', 'a-/b', 'a0', '\xff']
  for (const path of paths.slice(1)) fs.mkdirSync(Buffer.from(`${root}/${path}`, 'latin1'))
  t.same(
    Array.from(scanTree(root), ({ path }) => path),
    paths,
  )
  t.same(paths.toReversed().sort(comparePaths), paths)
  t.same(
    paths.toReversed().sort((a, b) => sortKeyOf(a).compare(sortKeyOf(b))),
    paths,
  )
})
