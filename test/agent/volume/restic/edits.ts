// Renames, links, deletes and writes files at random moments of a backup.

import { randomBytes } from 'node:crypto'
import * as fs from 'node:fs'
import { systemClock } from '../../../../agent/base/clock.ts'
import { CodedError } from '../../../../core/base/error.ts'
import { fc } from '../../../support/fast-check.ts'
import { describeTree, type openSite, writeAt } from './support.ts'

/** A scan and a plain comparison of paths order these names differently. */
const names = ['a', 'a.b', 'a-', 'b']
const sizes = [0, 10, 70_000, 196_608]
const conflicts = ['ENOENT', 'ENOTDIR', 'EISDIR', 'EEXIST', 'ENOTEMPTY', 'EINVAL', 'EPERM']
const actions = {
  create: (_, to, size) => fs.writeFileSync(to, randomBytes(size)),
  mkdir: (_, to) => fs.mkdirSync(to),
  change: (from, _, size) => writeAt(from, size >> 1, randomBytes(5)),
  truncate: (from, _, size) => fs.truncateSync(from, size),
  rename: (from, to) => fs.renameSync(from, to),
  link: (from, to) => fs.linkSync(from, to),
  remove: (from) => fs.rmSync(from, { recursive: true }),
}
const edit = fc.record({
  action: fc.constantFrom(...Object.keys(actions), 'rename', 'link'),
  from: fc.nat(),
  to: fc.array(fc.constantFrom(...names, 'new'), { minLength: 1, maxLength: 2 }),
  size: fc.constantFrom(...sizes),
  /** The edit happens after the backup has looked at its clock this often. */
  delay: fc.nat(8),
})

/** Each round ends with a pause. All pauses but the last are discarded. */
export const editRounds = fc.array(fc.array(edit, { minLength: 4, maxLength: 14 }), {
  minLength: 1,
  maxLength: 3,
})

/** Returns the snapshot's ID, and the description of the directory during the last pause. */
export async function backUpWhileEditing(
  site: ReturnType<typeof openSite>,
  directory: string,
  rounds,
) {
  for (const parent of ['a', 'b', '.']) {
    attempt(() => fs.mkdirSync(`${directory}/${parent}`, { recursive: true }))
    for (const [at, name] of names.entries()) {
      const path = `${directory}/${parent}/${name}`
      attempt(() => fs.writeFileSync(path, randomBytes(sizes[at]), { flag: 'wx' }))
    }
  }
  const pending = rounds.map((edits) => [...edits])
  const apply = ({ action, from, to, size }) => {
    awaitTick(`${site.root}/tick`)
    const paths = fs.readdirSync(directory, { recursive: true }).sort()
    const source = `${directory}/${paths[from % paths.length]}`
    attempt(() => actions[action](source, `${directory}/${to.join('/')}`, size))
  }
  let [looks, isPaused, expected] = [0, false, ['']]
  // The lock looks at the clock for each entry of a scan, and for each blob.
  const steadyMs = () => {
    if (!isPaused && looks++ >= pending[0]?.[0]?.delay) {
      apply(pending[0].shift())
      looks = 0
    }
    return 0
  }
  let hasScanned = false
  const onProgress = () => {
    hasScanned = true
  }
  const paused = async (work) => {
    for (const each of pending.shift()) apply(each)
    const state = describeTree(directory)
    hasScanned = false
    isPaused = true
    await work()
    isPaused = false
    // The passes around the previous pause have agreed, so the snapshot holds that state.
    if (!hasScanned) return
    expected = state
    if (pending.length > 0) throw new CodedError('timeout', 'the pause took too long')
    apply(rounds[0][0])
  }
  // No file counts as recent, so the passes trust the stamps and skip the unchanged files.
  const { nowMs } = systemClock
  Object.assign(systemClock, { nowMs: () => nowMs() + 60_000 })
  const access = { ...site.access, clock: { ...site.access.clock, steadyMs } }
  const { id } = await site
    .backUp({ sources: [{ ...site.source, access, directory }], paused, onProgress })
    .finally(() => Object.assign(systemClock, { nowMs }))
  return { id, expected }
}

/** Waits until the file system's clock has advanced, so that the next edit changes a stamp. */
function awaitTick(path: string): void {
  const touch = () => {
    fs.writeFileSync(path, '')
    return fs.statSync(path, { bigint: true }).ctimeNs
  }
  for (const first = touch(); touch() === first; );
}

function attempt(action: () => void): void {
  try {
    action()
  } catch (error) {
    if (!conflicts.includes(error.code)) throw error
  }
}
