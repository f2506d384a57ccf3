// Tests the agent's reserve on directories that have the files of a cgroup.

import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import t from 'tap'
import {
  reserveCpu,
  reserveMemory,
  reserveProcesses,
} from '../../../../agent/containers/runtime/reserve.ts'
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

for (const [version, limit, usage, anon, cache, dirty] of [
  [
    1,
    'memory.limit_in_bytes',
    'memory.usage_in_bytes',
    'total_rss',
    'total_inactive_file',
    'total_dirty',
  ],
  [2, 'memory.max', 'memory.current', 'anon', 'inactive_file', 'file_dirty'],
] as const) {
  /** Returns a function that adjusts the limit on a machine with 1000 MiB. All sizes are in MiB. */
  const openMachine = (t) => {
    const root = createTree(t, { [limit]: String(1_000 * mib), [`skep/${limit}`]: 'max' })
    return ({ used = 0, others = 0, cached = 0, unwritten = 0 }): number => {
      const stat = `${anon} ${used * mib}\n${cache} ${cached * mib}\n${dirty} ${unwritten * mib}\n`
      writeFileSync(`${root}/memory.stat`, `${anon} ${(used + others) * mib}\n`)
      writeFileSync(`${root}/skep/memory.stat`, stat)
      writeFileSync(`${root}/skep/${usage}`, String((used + cached) * mib))
      const share = reserveMemory({ version, path: `${root}/skep` })
      t.same(share, { limit: numberIn(`${root}/skep/${limit}`), used: used * mib })
      return Math.round(share.limit / mib)
    }
  }

  t.test(`cgroup v${version}: the memory limit follows the use of other programs`, async (t) => {
    const limitFor = openMachine(t)
    t.equal(limitFor({ used: 10, others: 56 }), 800)
    t.equal(limitFor({ used: 10, others: 356, cached: 600 }), 500)
    t.equal(limitFor({ used: 10, others: 900 }), 250)
    t.equal(limitFor({ used: 10, others: 56 }), 800)
  })

  t.test(
    `cgroup v${version}: the limit is never below the use, and a leak cannot raise it`,
    async (t) => {
      const limitFor = openMachine(t)
      t.equal(limitFor({ used: 800, others: 156 }), 880)
      t.equal(limitFor({ used: 875, others: 156 }), 880)
      t.equal(limitFor({ used: 600, others: 156, cached: 200, unwritten: 100 }), 770)
      t.equal(limitFor({ used: 100, others: 156 }), 700)
    },
  )
}

t.test('containers leave processes, in addition to those of other programs', async (t) => {
  const files = { 'pids.max': '2656', 'pids.current': '105', 'skep/pids.current': '5' }
  const root = createTree(t, { ...files, 'skep/pids.max': 'max' })
  t.same(reserveProcesses(`${root}/skep`), { limit: 2_000, used: 5 })
  writeFileSync(`${root}/pids.current`, '2500')
  writeFileSync(`${root}/skep/pids.current`, '1500')
  reserveProcesses(`${root}/skep`)
  t.equal(numberIn(`${root}/skep/pids.max`), 1_650)
})

t.test('containers get a lower CPU weight only on machines with few CPUs', async (t) => {
  const root = createTree(t, { 'skep/cpu.weight': '' })
  const weightFor = (cpuCount: number): number => {
    reserveCpu(`${root}/skep`, cpuCount)
    return numberIn(`${root}/skep/cpu.weight`)
  }
  t.same([1, 2, 4, 16].map(weightFor), [25, 50, 100, 100])
})
