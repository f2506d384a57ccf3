// Measures backups to a local directory beside restic, with all files in the page cache.
//
//   node test/bench/volumes/backup.bench.ts      SCALE=0.1 uses a tenth of the data

import { execFile, execFileSync } from 'node:child_process'
import { randomBytes, randomInt } from 'node:crypto'
import * as fs from 'node:fs'
import { tmpdir } from 'node:os'
import { promisify } from 'node:util'
import { systemClock } from '../../../agent/base/clock.ts'
import { backUp } from '../../../agent/volume/restic/backup.ts'
import { restore } from '../../../agent/volume/restic/restore.ts'
import { openDirectoryStore } from '../../../agent/volume/stores/directory-store.ts'
import { addSnapshots, serveHistory } from '../../agent/volume/restic/long-history.ts'
import { listSnapshots, origin } from '../../agent/volume/restic/support.ts'
import { type Measurement, printMeasurements } from '../support/measurements.ts'

const scale = Number(process.env['SCALE'] ?? 1)
const pageBytes = 8192
const pageCount = Math.round(65_536 * scale)
const fileCount = Math.round(100_000 * scale)
/** Both programs trust the times of a file only if they are older than this. */
const settleMs = 2_500
const password = 'benchmark'
const root = fs.mkdtempSync(`${tmpdir()}/skep-bench-`)
const measurements: Measurement[] = []

/** Returns a page that compresses to about half of its size. */
function makePage(): Buffer {
  return Buffer.from(randomBytes(pageBytes / 2).toString('hex'))
}

/** Returns the CPU seconds that this process and its children spend on `work`. */
async function cpuOf(work: () => unknown): Promise<number> {
  const total = (): number =>
    (fs.readFileSync('/proc/self/stat', 'utf8').split(') ')[1] ?? '')
      .split(' ')
      .slice(11, 15)
      .reduce((sum, ticks) => sum + Number(ticks) / 100, 0)
  const before = total()
  await work()
  return total() - before
}

function openSubject(name: string) {
  const directory = `${root}/${name}`
  fs.mkdirSync(directory)
  const ours = openDirectoryStore(root, `${name}-skep`)
  const theirs = openDirectoryStore(root, `${name}-restic`)
  const access = { store: ours, password, nodeId: 'bench', hostname: 'bench', clock: systemClock }
  const env = { ...process.env, RESTIC_PASSWORD: password, RESTIC_CACHE_DIR: `${root}/cache` }
  const restic = (...words: string[]) =>
    execFileSync('restic', ['--repo', `${root}/${name}-restic`, ...words], { env })
  restic('init')
  const compareCpu = async (what: string, skep: () => unknown, words: string[]): Promise<void> => {
    const value = await cpuOf(skep)
    const beside = { name: 'restic', value: await cpuOf(() => restic(...words)) }
    const budget = words[0] === 'backup' ? ({ budget: { of: 'ratio', max: 1 } } as const) : {}
    measurements.push({ what: `${name}: ${what}, CPU`, value, unit: 's', beside, ...budget })
  }
  const sources = [{ access, directory, name, origin }]
  return {
    directory,
    sources,
    backUp: async (what: string) => {
      await systemClock.sleep(settleMs)
      await compareCpu(what, () => backUp({ sources, spoolDirectory: root }), ['backup', directory])
    },
    restore: async () => {
      const snapshotId = (await listSnapshots(access)).at(-1)?.id ?? ''
      const options = { access, snapshotId, directory: fs.mkdtempSync(`${root}/out-`) }
      const words = ['restore', 'latest', '--target', `${options.directory}-restic`]
      return compareCpu('restore', () => restore(options), words)
    },
    storedMb: () =>
      Promise.all(
        [ours, theirs].map(async (store) =>
          (await store.list('data')).reduce((sum, file) => sum + file.sizeBytes / 1e6, 0),
        ),
      ),
  }
}

async function measureDatabase(): Promise<void> {
  const subject = openSubject('database')
  const fd = fs.openSync(`${subject.directory}/table`, 'w')
  const change = (count: number): void => {
    for (let left = count; left > 0; left--) {
      fs.writeSync(fd, makePage(), 0, pageBytes, randomInt(pageCount) * pageBytes)
    }
  }
  for (let page = 0; page < pageCount; page++) fs.writeSync(fd, makePage())
  await subject.backUp('first backup')
  const [oursBefore = 0, theirsBefore = 0] = await subject.storedMb()
  change(pageCount / 100)
  await subject.backUp('1% of the pages changed')
  const [ours = 0, theirs = 0] = await subject.storedMb()
  measurements.push({
    what: 'database: 1% of the pages changed, sent',
    value: ours - oursBefore,
    unit: 'MB',
    beside: { name: 'restic', value: theirs - theirsBefore },
    budget: { of: 'value', max: Math.round((8 * pageCount * pageBytes) / 100 / 1e6) },
  })
  await subject.restore()
  change(1)
  await backUp({
    sources: subject.sources,
    spoolDirectory: root,
    paused: async (work) => {
      change(pageCount / 1000)
      const startMs = performance.now()
      const result = await work()
      const value = (performance.now() - startMs) / ((pageCount * pageBytes) / 1e9)
      const budget = { of: 'value', max: 300 } as const
      measurements.push({ what: 'database: pause for each GB', value, unit: 'ms', budget })
      return result
    },
  })
  fs.closeSync(fd)
}

async function measureFiles(): Promise<void> {
  const subject = openSubject('files')
  for (let file = 0; file < fileCount; file++) {
    const parent = `${subject.directory}/${Math.floor(file / 100)}`
    if (file % 100 === 0) fs.mkdirSync(parent)
    fs.writeFileSync(`${parent}/${file}`, makePage().subarray(randomInt(pageBytes)))
  }
  await subject.backUp('first backup')
  await subject.backUp('nothing changed')
  await subject.restore()
}

/** Measures one cycle of pruning over S3, with warm caches. Each backup replaces the oldest snapshot. */
async function measureHistory(last: number): Promise<void> {
  const base = fs.mkdtempSync(`${root}/history-`)
  const store = openDirectoryStore(base, 'repository')
  const access = { store, password, nodeId: 'bench', hostname: 'bench', clock: systemClock }
  const site = { root: base, directory: fs.mkdtempSync(`${base}/volume-`), access }
  const change = (): void => fs.writeFileSync(`${site.directory}/file`, makePage())
  await addSnapshots(site, last)
  change()
  const target = await serveHistory(site)
  await target.backUp(last)
  const counts: number[] = []
  const cpu = await cpuOf(async () => {
    while (counts.length < 16) {
      change()
      counts.push(await target.countReads(() => target.backUp(last)))
    }
  })
  const env = [
    ...target.secret.split('\n'),
    `RESTIC_REPOSITORY=${target.location}/repository`,
    `RESTIC_CACHE_DIR=${root}/cache`,
  ]
  const runRestic = (): Promise<unknown> => {
    change()
    const script = `restic backup ${site.directory} && restic forget --group-by '' --keep-last ${last} --prune`
    return promisify(execFile)('env', [...env, 'sh', '-c', script])
  }
  await runRestic()
  measurements.push(
    {
      what: `${last} snapshots: backup and retention, most reads`,
      value: Math.max(...counts),
      unit: 'reads',
      beside: { name: 'restic', value: await target.countReads(runRestic) },
      budget: { of: 'value', max: 100 },
    },
    {
      what: `${last} snapshots: backup and retention, mean CPU`,
      value: cpu / counts.length,
      unit: 's',
      beside: { name: 'restic', value: await cpuOf(runRestic) },
    },
  )
  target.close()
}

try {
  await measureDatabase()
  await measureFiles()
  measurements.push({
    what: 'peak memory',
    value: process.resourceUsage().maxRSS / 1e3,
    unit: 'MB',
  })
  for (const count of [10, 1000]) await measureHistory(count)
  const sizeMb = Math.round((pageCount * pageBytes) / 1e6)
  printMeasurements(`Backups of a database of ${sizeMb} MB and of ${fileCount} files`, measurements)
} finally {
  fs.rmSync(root, { recursive: true, force: true })
}
