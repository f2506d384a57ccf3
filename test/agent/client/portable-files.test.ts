// Checks that the client packs and extracts local files, and that an archive stays in its destination.

import {
  mkdirSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { join } from 'node:path'
import { Readable } from 'node:stream'
import t from 'tap'
import { portableFiles } from '../../../agent/client/portable-files.ts'
import { localFiles } from '../../../agent/local/local-files.ts'
import { type TarMember, tarOf } from '../../support/images/tar.ts'
import { scratchDirectory } from '../../support/scratch.ts'

const how = { name: 'copy', isFollowed: false, isOwned: false, isRoot: false }

t.test('a tree keeps its names, contents, links and modes', async (t) => {
  const directory = scratchDirectory(t)
  const name = `${'ü'.repeat(80)}.sh`
  const content = 'x'.repeat(200_001)
  mkdirSync(join(directory, 'tree/empty'), { recursive: true })
  writeFileSync(join(directory, 'tree', name), content, { mode: 0o700 })
  writeFileSync(join(directory, 'tree/nothing'), '')
  symlinkSync(name, join(directory, 'tree/link'))
  const { pack, unpack } = portableFiles(false)
  for (const round of ['a new copy', 'an existing copy']) {
    await unpack(pack(join(directory, 'tree'), how), { ...how, directory })
    const copy = join(directory, 'copy')
    t.strictSame(readdirSync(copy).sort(), ['empty', 'link', 'nothing', name], round)
    t.equal(readlinkSync(join(copy, 'link')), name)
    t.ok(readFileSync(join(copy, name), 'utf8') === content)
    t.equal(statSync(join(copy, name)).mode & 0o777, 0o700)
  }
})

t.test('no member of an archive reaches a file outside the destination', async (t) => {
  const outside = scratchDirectory(t)
  const kept = join(outside, 'kept')
  writeFileSync(kept, 'kept')
  const extract = (members: readonly TarMember[], isWindows = false): Promise<void> => {
    const archive = Readable.from([tarOf([{ path: 'top', isDirectory: true }, ...members])])
    return portableFiles(isWindows).unpack(archive, { ...how, directory: scratchDirectory(t) })
  }
  const [toDirectory, toFile] = [outside, kept].map((link) => ({ path: 'top/link', link }))
  const refused: readonly (readonly [readonly TarMember[], RegExp, boolean?])[] = [
    [[{ path: 'top/../x' }], /does not allow the file name "\.\."/],
    [[toDirectory, { path: 'top/link/kept' }], /link is not a directory/],
    [[toDirectory, { path: 'top/link', isDirectory: true }], /cannot copy over/],
    [[toDirectory, { path: 'top/x', type: '1', link: 'top/link/kept' }], /not a directory/],
    [[toFile, { path: 'top/x', type: '1', link: 'top/link' }], /special file/],
    [[{ path: 'top/x', type: '1', link: 'top/absent' }], /no such file/],
    [[{ path: 'top/fifo', type: '6' }], /special file; use - as the destination/],
    [[{ path: 'top/..\\x' }], /does not allow/, true],
    [[{ path: 'top/x:stream' }], /does not allow/, true],
    [[{ path: 'top/.. /x' }], /does not allow/, true],
    [[{ path: 'top/x', link: '//server/share' }], /network path/, true],
  ]
  for (const [members, message, isWindows] of refused) {
    await t.rejects(extract(members, isWindows), { code: 'invalid-argument', message })
  }
  await extract([toFile, { path: 'top/link', content: 'replaces the link' }])
  t.strictSame(readdirSync(outside), ['kept'])
  t.equal(readFileSync(kept, 'utf8'), 'kept')
})

t.test('an archive that ends within a file leaves the old file and nothing else', async (t) => {
  const archive = tarOf([{ path: 'file', content: 'x'.repeat(2_000) }])
  for (const { unpack } of [portableFiles(false), localFiles]) {
    for (const length of [512, 513, 2_511]) {
      const directory = scratchDirectory(t)
      writeFileSync(join(directory, 'copy'), 'old')
      await t.rejects(unpack(Readable.from([archive.subarray(0, length)]), { ...how, directory }))
      t.strictSame(readdirSync(directory), ['copy'])
      t.equal(readFileSync(join(directory, 'copy'), 'utf8'), 'old')
    }
  }
})
