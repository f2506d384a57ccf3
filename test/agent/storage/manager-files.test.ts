// Tests that the files of a former manager are released even if the agent stops halfway.

import { mkdirSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import t from 'tap'
import { eraseState } from '../../../agent/keys/identity.ts'
import { type Disk, realDisk } from '../../../agent/storage/disk.ts'
import {
  beginSettingAside,
  hasManagerFiles,
  releaseManagerFiles,
} from '../../../agent/storage/manager-files.ts'

const root = mkdtempSync(`${tmpdir()}/skep-manager-files-`)
t.teardown(() => rmSync(root, { recursive: true, force: true }))

function fill(directory: string, files: readonly string[]): void {
  for (const name of ['raft', 'worker']) mkdirSync(`${directory}/${name}`, { recursive: true })
  for (const name of files) writeFileSync(`${directory}/${name}`, '')
}

/** Returns a disk on which the given operation fails, counted from 0. */
function failingAt(count: number): Disk {
  let left = count
  const entries = Object.entries(realDisk).map(([name, call]) => [
    name,
    (...args: unknown[]) => {
      if (left-- === 0) throw new Error('the power failed')
      return call(...args)
    },
  ])
  return Object.fromEntries(entries)
}

t.test('an interrupted demotion is completed at the next start', async (t) => {
  for (const isKept of [false, true]) {
    for (let count = 0, isDone = false; !isDone; count++) {
      const directory = `${root}/${isKept}-${count}`
      fill(directory, ['raft/log', 'manager.key', 'starts'])
      if (isKept) await beginSettingAside(realDisk, directory)
      isDone = await releaseManagerFiles(failingAt(count), directory).then(
        () => true,
        () => false,
      )
      if (hasManagerFiles(directory)) await releaseManagerFiles(realDisk, directory)
      const kept = ['', '/manager.key', '/raft', '/raft/log'].map((it) => `former-manager-1${it}`)
      const names = readdirSync(directory, { recursive: true }).sort()
      t.same(names, [...(isKept ? kept : []), 'version', 'worker'], directory)
    }
  }
})

t.test("leaving erases all of the worker's files and the files of a former manager", async (t) => {
  const directory = `${root}/leaving`
  mkdirSync(`${directory}/former-manager-1/raft`, { recursive: true })
  fill(directory, ['worker/sites', 'worker/a-future-file', 'tenure.state', 'agent.log'])
  await eraseState(directory)
  t.same(readdirSync(directory, { recursive: true }).sort(), ['agent.log', 'version', 'worker'])
})
