// Tests that a directory named by a flag is either created or rejected with the flag's name.

import { spawnSync } from 'node:child_process'
import { existsSync, mkdirSync, mkdtempSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { makeDirectory } from '../../../agent/base/directories.ts'

const root = join(import.meta.dirname, '../../..')
const place = mkdtempSync(join(tmpdir(), 'skep-folders-'))
t.teardown(() => rmSync(place, { recursive: true }))

const directory = (path: string) => ({ path, flag: 'state-dir', mode: 0o700 })

t.test('missing directories are created, and existing contents are kept', async (t) => {
  const path = join(place, 'a/b/c')
  makeDirectory(directory(path))
  t.equal(statSync(path).mode & 0o777, 0o700)
  mkdirSync(join(path, 'kept'))
  makeDirectory(directory(path))
  t.ok(existsSync(join(path, 'kept')))
})

t.test('a path that cannot be a directory is rejected with the path and the flag', async (t) => {
  const file = join(place, 'file')
  writeFileSync(file, '')
  for (const path of [file, join(file, 'below'), '/proc/x', '/proc/x/y', '/proc/self/fd/x/y']) {
    const refusal = { code: 'invalid-argument', message: `--state-dir ${path}` }
    t.throws(() => makeDirectory(directory(path)), refusal, path)
  }
})

t.test('the daemon refuses to start with its state or socket in /proc', async (t) => {
  const wheres = [
    ['--state-dir', '/proc/x', '--socket', join(place, 'agent.sock')],
    ['--state-dir', join(place, 'state'), '--socket', '/proc/x/agent.sock'],
  ]
  for (const [flag = '', path = '', ...rest] of wheres) {
    const words = [join(root, 'agent/main.ts'), 'daemon', flag, path, ...rest]
    const ended = spawnSync(process.execPath, words, { encoding: 'utf8', timeout: 20_000 })
    t.equal(ended.status, 1, `${flag} ${path}`)
    t.match(ended.stderr, '/proc/x')
  }
})
