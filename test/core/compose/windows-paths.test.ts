// Checks the conversion of Windows paths, and compares their resolution with that of node:path.

import { posix, win32 } from 'node:path'
import t from 'tap'
import { readComposeFile } from '../../../core/compose/read.ts'
import { absolutePath, resolveFile } from '../../../core/compose/resolve.ts'
import { fromWindows, toWindows } from '../../../core/compose/windows-paths.ts'
import { fc } from '../../support/fast-check.ts'

t.test('drives and shares get a form that no path of a node has', async (t) => {
  for (const [given, converted, back] of [
    ['c:\\shop\\a b', '/C:/shop/a b', 'C:\\shop\\a b'],
    ['D:/', '/D:/', 'D:\\'],
    ['\\\\nas\\share\\x', '/UNC:/nas/share/x', '\\\\nas\\share\\x'],
    ['\\\\?\\C:\\long', '/C:/long', 'C:\\long'],
    ['\\\\?\\UNC\\nas\\share', '/UNC:/nas/share', '\\\\nas\\share\\'],
    ['..\\x', '../x', '../x'],
    ['/srv/data', '/srv/data', '/srv/data'],
  ]) {
    t.equal(fromWindows(given), converted)
    t.equal(toWindows(converted), back)
  }
})

const steps = fc
  .array(fc.tuple(fc.constantFrom('a', 'b c', '.', '..', 'ü'), fc.constantFrom('/', '\\')))
  .map((parts) => parts.flat().join(''))

t.test('a path resolves as it does on the system of its directory', async () => {
  const directories = fc.constantFrom('C:\\', 'C:\\a\\b', '\\\\nas\\share\\a')
  const starts = fc.constantFrom('', '\\', '/', 'D:\\', 'D:/', '\\\\box\\files\\')
  fc.assert(
    fc.property(directories, starts, steps, (directory, start, rest) => {
      const whole = absolutePath(fromWindows(directory), `${start}${rest}`)
      const isStable = absolutePath('/E:/other', whole) === whole
      return isStable && toWindows(whole) === win32.resolve(directory, `${start}${rest}`)
    }),
  )
  fc.assert(
    fc.property(fc.constantFrom('/', '/a/b'), starts, steps, (directory, start, rest) => {
      return absolutePath(directory, start + rest) === posix.resolve(directory, start + rest)
    }),
  )
})

t.test('a relative bind source is converted, and an absolute one must be on a node', async (t) => {
  const sourceOf = (volume: unknown, directory = '/C:/shop'): string | undefined => {
    const document = { services: { web: { image: 'web', volumes: [volume] } } }
    const { file, problems } = readComposeFile(document, undefined)
    if (problems.length > 0) return undefined
    const env = { HOME: 'C:\\Users\\anna' }
    return resolveFile(file, { directory, env }).services['web']?.volumes?.[0]?.source
  }
  for (const [source, want] of [
    ['.\\data', '/C:/shop/data'],
    ['./a\\b', '/C:/shop/a/b'],
    ['..\\..\\up', '/C:/up'],
    ['~\\music', '/C:/Users/anna/music'],
    ['/srv/data', '/srv/data'],
    ['//var/run/docker.sock', '/var/run/docker.sock'],
    ['C:\\data', undefined],
    ['c:/data', undefined],
    ['\\data', undefined],
    ['\\\\nas\\share', undefined],
  ]) {
    t.equal(sourceOf(`${source}:/x:ro`), want, `short ${source}`)
    t.equal(sourceOf({ type: 'bind', source, target: '/x' }), want, `long ${source}`)
  }
  t.equal(sourceOf('.\\a\\b:/x', '/shop'), '/shop/a/b', 'the same file deploys from Linux')
})
