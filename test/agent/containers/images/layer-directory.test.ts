// Tests access to an untrusted directory. Links must resolve inside it, and only regular files may
// be opened.

import { spawnSync } from 'node:child_process'
import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  rmSync,
  symlinkSync,
  truncateSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { readConfined, statConfined } from '../../../../agent/base/confined-path.ts'
import {
  LayerDirectory,
  openFile,
  removeTree,
} from '../../../../agent/containers/images/layer-directory.ts'

const directory = mkdtempSync(join(tmpdir(), 'skep-below-'))
t.teardown(() => rmSync(directory, { recursive: true }))
const root = join(directory, 'root')
mkdirSync(join(root, 'etc'), { recursive: true })
mkdirSync(join(root, 'run/deep'), { recursive: true })
writeFileSync(join(directory, 'outside'), 'of the host')
writeFileSync(join(root, 'run/deep/passwd'), 'inside')
spawnSync('mkfifo', [join(root, 'etc/pipe')])
for (const [name, target] of [
  ['near', '../run/deep/passwd'],
  ['absolute', '/run/deep/passwd'],
  ['chain', 'near'],
  ['folder', '/run/deep/..'],
  ['up', '../../../../outside'],
  ['host', join(directory, 'outside')],
  ['ring', 'ring'],
  ['magic', '/proc/self/root/etc/passwd'],
] as const) {
  symlinkSync(target, join(root, 'etc', name))
}

const readText = async (top: string, path: string) =>
  new TextDecoder().decode(await readConfined(top, path))

t.test('a path that is to be avoided is not entered, even through a link', async (t) => {
  await t.rejects(readConfined(root, 'etc/chain', { avoided: ['/etc/near'] }), {
    code: 'unavailable',
  })
})

t.test('links are resolved inside the directory', async (t) => {
  for (const name of ['near', 'absolute', 'chain', 'folder/deep/passwd', '../etc/near']) {
    t.equal(await readText(root, `etc/${name}`), 'inside', name)
  }
  for (const name of ['up', 'host', 'ring', 'magic', 'nothing', 'near/x', 'folder', 'pipe']) {
    t.equal(await readText(root, `/etc/${name}`), '', name)
  }
  t.equal((await statConfined(root, 'etc/folder'))?.isDirectory(), true)
  t.equal((await statConfined(root, 'etc/../..'))?.isDirectory(), true)
  t.equal(await statConfined(root, 'etc/up'), undefined)
})

t.test('devices are not opened, and oversized files are not read', async (t) => {
  t.equal(openFile('/dev/null'), undefined)
  t.equal(await readText('/dev', 'null'), '')
  writeFileSync(join(root, 'etc/large'), '')
  truncateSync(join(root, 'etc/large'), 2 ** 40)
  await t.rejects(readConfined(root, 'etc/large'), { code: 'too-large' })
})

t.test('step does not follow a link to a directory', async (t) => {
  const way = new LayerDirectory(root, { isChanged: false })
  t.teardown(() => way.close())
  t.equal(way.step('etc'), true)
  for (const name of ['folder', 'near', 'nothing', 'pipe']) t.equal(way.step(name), false, name)
  t.equal(way.path, 'etc')
})

t.test('removeTree does not remove the targets of links', async (t) => {
  const gone = join(directory, 'gone')
  mkdirSync(join(gone, 'a/b'), { recursive: true })
  writeFileSync(join(gone, 'a/b/file'), '')
  symlinkSync(root, join(gone, 'a/link'))
  removeTree(gone)
  removeTree(gone)
  t.notOk(existsSync(gone))
  t.ok(readdirSync(root).length > 0)
  symlinkSync(root, gone)
  removeTree(gone)
  t.ok(readdirSync(root).length > 0)
  let deep = gone
  for (let depth = 0; depth < 210; depth++) deep += '/d'
  mkdirSync(deep, { recursive: true })
  t.throws(() => removeTree(gone), { message: /directories are nested more than/ })
})
