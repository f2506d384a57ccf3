// Tests path lookups in a two-layer image whose links point outside it.

import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import {
  findInImage,
  namesIn,
  readTextInImage,
  resolveInImage,
} from '../../../../agent/containers/images/image-files.ts'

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
const layers = [top, base]

t.test('the topmost layer wins, and links stay inside the image', async (t) => {
  t.equal(readTextInImage(layers, '/etc/passwd'), 'new')
  t.equal(readTextInImage(layers, 'etc/../etc/group'), 'base')
  t.same([...namesIn(findInImage(layers, 'etc')?.places ?? [])].sort(), [
    ...['absolute', 'group', 'passwd', 'resolv.conf', 'up'],
  ])
  for (const path of ['etc/up', 'etc/absolute', 'etc/passwd/x', 'ring', 'nothing']) {
    t.equal(readTextInImage(layers, path), '', path)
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
    t.equal(resolveInImage(layers, path), want, path)
  }
  t.throws(() => resolveInImage(layers, '/ring/x'), {
    message: /too many levels of symbolic links/,
  })
})
