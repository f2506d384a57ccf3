// Tests that an empty volume receives either all of the image's files or none, even after a power
// failure.

import {
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import t from 'tap'
import { fillVolume } from '../../../../agent/containers/runtime/volume-fill.ts'
import { mountTmpfs, unmount } from '../../../../net/linux/mount.ts'

const directory = mkdtempSync(join(tmpdir(), 'skep-fill-'))
t.teardown(() => rmSync(directory, { recursive: true }))
const layer = join(directory, 'layer')
mkdirSync(join(layer, 'data/sub'), { recursive: true, mode: 0o750 })
mkdirSync(join(layer, 'empty'), { mode: 0o710 })
for (const name of ['one', 'two', 'sub/three']) writeFileSync(join(layer, 'data', name), name)
symlinkSync('/etc/passwd', join(layer, 'data/link'))
const place = { layers: [layer], path: '/data' }
const all = ['link', 'one', 'sub', 'two']

/** Creates a volume directory with these files, which may also be outside `_data`. */
function volume(...files: readonly string[]): string {
  const path = mkdtempSync(join(directory, 'volume-'))
  mkdirSync(join(path, '_data'))
  for (const name of files) {
    mkdirSync(dirname(join(path, name)), { recursive: true })
    writeFileSync(join(path, name), 'there')
  }
  return path
}

function filesOf(path: string): readonly string[] {
  return readdirSync(join(path, '_data')).sort()
}

t.test(
  "an empty volume gets the image's files and mode, and a used volume is unchanged",
  async (t) => {
    const path = volume()
    await Promise.all([fillVolume(path, place), fillVolume(path, place)])
    t.same(filesOf(path), all)
    t.equal(readFileSync(join(path, '_data/sub/three'), 'utf8'), 'sub/three')
    t.equal(statSync(join(path, '_data')).mode & 0o777, 0o750)
    t.same(readdirSync(path), ['_data'])
    const full = volume('_data/own')
    await fillVolume(full, place)
    t.same(filesOf(full), ['own'])
    const bare = volume()
    await fillVolume(bare, { ...place, path: '/empty' })
    t.equal(statSync(join(bare, '_data')).mode & 0o777, 0o710)
  },
)

t.test('a volume is filled after an interrupted copy', async (t) => {
  const path = volume('filling/half')
  await fillVolume(path, place)
  t.same(filesOf(path), all)
  t.same(readdirSync(path), ['_data'])
})

t.test('an interrupted move is completed without overwriting files', async (t) => {
  const path = volume('filled/one', 'filled/two')
  writeFileSync(join(path, '_data/one'), 'of a container')
  await fillVolume(path, { ...place, path: '/nothing' })
  t.same(filesOf(path), ['one', 'two'])
  t.equal(readFileSync(join(path, '_data/one'), 'utf8'), 'of a container')
  t.same(readdirSync(path), ['_data'])
})

t.test(
  'a volume that is a mount point is rejected and left unchanged',
  { skip: process.getuid?.() !== 0 && 'mounting a tmpfs needs root' },
  async (t) => {
    const path = volume()
    const data = join(path, '_data')
    mountTmpfs(data)
    t.teardown(() => unmount(data))
    await t.rejects(fillVolume(path, place), { code: 'failed-precondition' })
    writeFileSync(join(data, 'own'), 'of a container')
    await fillVolume(path, place)
    t.same(filesOf(path), ['own'])
  },
)
