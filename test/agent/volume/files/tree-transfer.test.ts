// Copies and moves single paths between real directories.

import { randomBytes } from 'node:crypto'
import * as fs from 'node:fs'
import t from 'tap'
import {
  checkExchange,
  copyPaths,
  movePaths,
} from '../../../../agent/volume/files/tree-transfer.ts'
import { scratchDirectory } from '../../../support/scratch.ts'
import { describeTree, fillTree } from '../restic/support.ts'

t.test('a copy keeps names, modes, times, links and holes', async (t) => {
  const [from, to] = [scratchDirectory(t), scratchDirectory(t)]
  fillTree(from, randomBytes)
  copyPaths({ from, to })
  t.same(describeTree(to), describeTree(from))
  t.ok(fs.statSync(`${to}/sparse`).blocks < 1_000)
})

t.test('a move can be repeated and reversed, also between file systems', async (t) => {
  const memory = fs.mkdtempSync('/dev/shm/skep-')
  t.teardown(() => fs.rmSync(memory, { recursive: true }))
  for (const to of [scratchDirectory(t), memory]) {
    const from = scratchDirectory(t)
    fillTree(from, randomBytes)
    const before = describeTree(from, { hasTimes: false })
    const paths = ['sub/deep/pages', 'sub/deep/empty', 'link', 'absent/file']
    for (const _ of [1, 2]) movePaths({ from, to, paths })
    t.same([fs.readdirSync(to), fs.readdirSync(`${from}/sub/deep`)], [['link', 'sub'], []])
    fs.rmdirSync(`${from}/sub/deep`)
    movePaths({ from: to, to: from, paths })
    t.same(describeTree(from, { hasTimes: false }), before)
  }
})

t.test('nothing is read or written through a symbolic link', async (t) => {
  const [volume, staged, outside] = [scratchDirectory(t), scratchDirectory(t), scratchDirectory(t)]
  fs.symlinkSync(outside, `${volume}/sub`)
  fs.writeFileSync(`${outside}/file`, 'outside')
  fs.mkdirSync(`${staged}/sub`)
  fs.writeFileSync(`${staged}/sub/file`, 'restored')
  const paths = ['sub/file']
  t.throws(() => checkExchange(volume, paths), { code: 'conflict' })
  t.doesNotThrow(() => checkExchange(volume, ['sub', 'absent/file']))
  movePaths({ from: volume, to: staged, paths })
  t.throws(() => movePaths({ from: staged, to: volume, paths }), /its parent is not a directory/)
  t.equal(fs.readFileSync(`${outside}/file`, 'utf8'), 'outside')
})
