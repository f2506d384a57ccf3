// Tests path lookups in a two-layer image whose links point outside it.

import {
  closeSync,
  mkdirSync,
  mkdtempSync,
  openSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { entriesIn, ImageFiles } from '../../../../agent/containers/images/image-files.ts'
import { setAttribute } from '../../../../net/linux/file.ts'
import { overlayAttribute } from '../../../../net/linux/user-namespace.ts'

const directory = mkdtempSync(join(tmpdir(), 'skep-layers-'))
t.teardown(() => rmSync(directory, { recursive: true }))
const [top, base] = [join(directory, 'top'), join(directory, 'base')]
for (const path of ['top/etc', 'base/etc', 'base/var/lib', 'base/run']) {
  mkdirSync(join(directory, path), { recursive: true })
}
writeFileSync(join(directory, 'outside'), 'of the host')
writeFileSync(join(base, 'etc/passwd'), 'old')
writeFileSync(join(top, 'etc/passwd'), 'new')
writeFileSync(join(base, 'etc/group'), 'base')
symlinkSync('../../../../../../outside', join(top, 'etc/up'))
symlinkSync(join(directory, 'outside'), join(top, 'etc/absolute'))
symlinkSync('../run/systemd/resolv.conf', join(top, 'etc/resolv.conf'))
symlinkSync('/var/lib', join(top, 'data'))
symlinkSync('ring', join(top, 'ring'))
const image = new ImageFiles([top, base])
const read = async (path: string, from = image) => new TextDecoder().decode(await from.read(path))

t.test('the topmost layer wins, and links stay inside the image', async (t) => {
  t.equal(await read('/etc/passwd'), 'new')
  t.equal(await read('etc/../etc/group'), 'base')
  const entries = await Array.fromAsync(entriesIn((await image.find('etc'))?.places ?? []))
  t.same(entries.map(([name]) => name).sort(), [
    ...['absolute', 'group', 'passwd', 'resolv.conf', 'up'],
  ])
  for (const path of ['etc/up', 'etc/absolute', 'etc/passwd/x', 'ring', 'nothing']) {
    t.equal(await read(path), '', path)
  }
})

t.test('a missing path resolves to the location where it can be created', async (t) => {
  for (const [path, want] of [
    ['/etc/resolv.conf', '/run/systemd/resolv.conf'],
    ['/data/new/deep', '/var/lib/new/deep'],
    ['/data/../x', '/var/x'],
    ['/../../y', '/y'],
    ['/etc/up/z', '/outside/z'],
  ] as const) {
    t.equal(await image.resolve(path), want, path)
  }
  await t.rejects(image.resolve('/ring/x'), {
    message: /too many levels of symbolic links/,
  })
})

t.test(
  'an opaque directory hides the lower layers',
  { skip: process.getuid?.() !== 0 && 'needs root' },
  async (t) => {
    const middle = join(directory, 'middle')
    mkdirSync(join(middle, 'etc'), { recursive: true })
    writeFileSync(join(middle, 'etc/hosts'), 'middle')
    const fd = openSync(join(middle, 'etc'), 'r')
    setAttribute(fd, overlayAttribute('opaque'), Buffer.from('y'))
    closeSync(fd)
    const layered = new ImageFiles([top, middle, base])
    const texts = ['passwd', 'hosts', 'group'].map((name) => read(`etc/${name}`, layered))
    t.strictSame(await Promise.all(texts), ['new', 'middle', ''])
  },
)
