// Tests the agent's reserve on directories that have the files of a cgroup.

import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import t from 'tap'
import { reserveMemory, reserveProcesses } from '../../../../agent/containers/runtime/reserve.ts'
import { scratchDirectory } from '../../../support/scratch.ts'

const mib = 2 ** 20

function createTree(t, files: Readonly<Record<string, string>>): string {
  const root = scratchDirectory(t)
  mkdirSync(`${root}/skep`)
  for (const [name, text] of Object.entries(files)) writeFileSync(`${root}/${name}`, text)
  return root
}

function numberIn(path: string): number {
  return Number(readFileSync(path, 'utf8'))
}

for (const [version, limit, usage] of [
  [1, 'memory.limit_in_bytes', 'memory.usage_in_bytes'],
  [2, 'memory.max', 'memory.current'],
] as const) {
  t.test(`cgroup v${version}: containers leave memory, unless they already use it`, async (t) => {
    const root = createTree(t, { 'skep/memory.stat': '' })
    const limitFor = (totalMib: number, usedMib: number): number => {
      writeFileSync(`${root}/${limit}`, String(totalMib * mib))
      writeFileSync(`${root}/skep/${limit}`, '')
      writeFileSync(`${root}/skep/${usage}`, String(usedMib * mib))
      reserveMemory({ version, path: `${root}/skep` })
      return Math.round(numberIn(`${root}/skep/${limit}`) / mib)
    }
    t.equal(limitFor(512, 10), 395)
    t.equal(limitFor(160, 10), 80)
    t.equal(limitFor(512, 400), 440)
  })
}

t.test('containers leave processes, and one container cannot take all of theirs', async (t) => {
  const root = createTree(t, { 'pids.max': '1256', 'skep/pids.max': '', 'skep/pids.current': '5' })
  t.equal(reserveProcesses(`${root}/skep`), 750)
  t.equal(numberIn(`${root}/skep/pids.max`), 1000)
  writeFileSync(`${root}/skep/pids.current`, '1100')
  t.equal(reserveProcesses(`${root}/skep`), 750)
  t.equal(numberIn(`${root}/skep/pids.max`), 1210)
})
