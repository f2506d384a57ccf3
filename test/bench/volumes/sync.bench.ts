// Measures the rounds that update a copy, beside rsync on the same files. Both sides run on this
// machine with cached pages, and the CPU times cover both sides. The rounds run in real threads, but
// the time that an empty round needs to load the sources is subtracted, as the executable is bundled.
//
//   DATABASE_MB=5000 FILE_COUNT=100000 node test/bench/volumes/sync.bench.ts

import { execFileSync } from 'node:child_process'
import { randomBytes, randomInt } from 'node:crypto'
import fs from 'node:fs'
import { tmpdir } from 'node:os'
import { setTimeout as sleep } from 'node:timers/promises'
import { BlockTagger, makeTagKey } from '../../../agent/volume/files/block-tags.ts'
import type { SendOptions } from '../../../agent/volume/sync/rounds.ts'
import { installMissing } from '../../../scripts/lab/packages.ts'
import { makePair, type Pair, runThreads } from '../../agent/volume/sync/pair.ts'
import { type Measurement, median, printMeasurements } from '../support/measurements.ts'

const databaseMb = Number(process.env['DATABASE_MB'] ?? 5_000)
const fileCount = Number(process.env['FILE_COUNT'] ?? 100_000)
const pageBytes = 8192
/** PostgreSQL splits a table into files of this size. */
const segmentMb = 1_000
/** A file gets a stamp two seconds after its last change. */
const settleMs = 2_100

/** Returns the CPU time of this process and its ended children (proc_pid_stat(5), fields 14 to 17). */
function cpuSeconds(): number {
  const fields = fs.readFileSync('/proc/self/stat', 'utf8').split(') ')[1]?.split(' ') ?? []
  return fields.slice(11, 15).reduce((sum, ticks) => sum + Number(ticks), 0) / 100
}

async function measure<T>(
  work: () => Promise<T> | T,
): Promise<{ cpu: number; wall: number; result: T }> {
  const [cpuBefore, startedAtMs] = [cpuSeconds(), performance.now()]
  const result = await work()
  return { cpu: cpuSeconds() - cpuBefore, wall: (performance.now() - startedAtMs) / 1000, result }
}

/** Returns the bytes that rsync would send over a network. */
function rsync({ from, to }: Pair): number {
  const flags = [
    '-aHAX',
    '--delete',
    '--inplace',
    '--no-whole-file',
    '--fsync',
    '--stats',
    '--no-h',
  ]
  const output = execFileSync('rsync', [...flags, `${from}/`, `${to}.rsync/`], { encoding: 'utf8' })
  return [...output.matchAll(/Total bytes \w+: (\d+)/g)].reduce(
    (sum, [, size]) => sum + Number(size),
    0,
  )
}

function tagSpeed(): Measurement {
  const tagger = new BlockTagger(makeTagKey(), 16_384, 32)
  const before = cpuSeconds()
  for (let run = 0; run < 8_000; run++) tagger.tag(32)
  const value = (8_000 * tagger.data.length) / 1e6 / (cpuSeconds() - before)
  return {
    what: 'block tags, by CPU time',
    value,
    unit: 'MB/s',
    budget: { of: 'value', min: 4_000 },
  }
}

async function manyFiles(pair: Pair, idleCpu: number): Promise<Measurement[]> {
  for (let at = 0; at < fileCount; at++) {
    if (at % 100 === 0) fs.mkdirSync(`${pair.from}/${at / 100}`)
    fs.writeFileSync(`${pair.from}/${Math.floor(at / 100)}/${at}`, randomBytes(1_000))
  }
  execFileSync('sync', ['-f', pair.from])
  await sleep(settleMs)
  const first = await measure(() => runThreads(pair))
  const theirFirst = await measure(() =>
    execFileSync('rsync', ['-aHAX', `${pair.from}/`, `${pair.to}.rsync/`]),
  )
  const ours = await measure(() => runThreads(pair))
  const theirs = await measure(() => rsync(pair))
  return [
    {
      what: `${fileCount} files, first copy, CPU`,
      value: first.cpu - idleCpu,
      unit: 's',
      beside: { name: 'rsync', value: theirFirst.cpu },
    },
    {
      what: `${fileCount} unchanged files, CPU`,
      value: ours.cpu - idleCpu,
      unit: 's',
      beside: { name: 'rsync', value: theirs.cpu },
      budget: { of: 'ratio', max: 1 },
    },
  ]
}

/** Overwrites random pages of every segment, and returns their size in megabytes. */
function changePages({ from }: Pair, share: number): number {
  let pages = 0
  for (const name of fs.readdirSync(from)) {
    const fd = fs.openSync(`${from}/${name}`, 'r+')
    const count = Math.floor(fs.fstatSync(fd).size / pageBytes)
    for (let page = 0; page < count * share; page++, pages++) {
      fs.writeSync(fd, randomBytes(pageBytes), 0, pageBytes, randomInt(count) * pageBytes)
    }
    fs.fdatasyncSync(fd)
    fs.closeSync(fd)
  }
  return (pages * pageBytes) / 1e6
}

async function database(pair: Pair, idleWall: number): Promise<Measurement[]> {
  for (let mb = 0; mb < databaseMb; mb++) {
    fs.appendFileSync(`${pair.from}/${Math.floor(mb / segmentMb)}`, randomBytes(1e6))
  }
  execFileSync('sync', ['-f', pair.from])
  const theirFirst = await measure(() => rsync(pair))
  const first = await measure(() => runThreads(pair))
  const changedMb = changePages(pair, 0.01)
  const theirBytes = rsync(pair)
  const { sentBytes } = await runThreads(pair)
  let pauseSeconds = 0
  const paused: SendOptions['paused'] = async (work) => {
    changePages(pair, 0.001)
    const { wall, result } = await measure(() => work(new AbortController().signal))
    pauseSeconds = wall
    return result
  }
  changePages(pair, 0.001)
  await runThreads(pair, { paused })
  changePages(pair, 0.001)
  const last = await measure(() => runThreads(pair))
  const theirLast = await measure(() => rsync(pair))
  const gigabytes = databaseMb / 1_000
  return [
    {
      what: `${databaseMb} MB database, first copy`,
      value: first.wall - idleWall,
      unit: 's',
      beside: { name: 'rsync', value: theirFirst.wall },
    },
    {
      what: `1 % of the pages changed (${changedMb.toFixed(1)} MB), sent`,
      value: sentBytes / 1e6,
      unit: 'MB',
      beside: { name: 'rsync', value: theirBytes / 1e6 },
      budget: { of: 'value', max: Math.ceil(changedMb * 2) },
    },
    {
      what: 'pause, all files being written',
      value: pauseSeconds,
      unit: 's',
      budget: { of: 'value', max: (3 * gigabytes) / 10 },
    },
    {
      what: 'last round of a move',
      value: last.wall - idleWall,
      unit: 's',
      beside: { name: 'rsync', value: theirLast.wall },
      budget: { of: 'value', max: (4 * gigabytes) / 10 },
    },
  ]
}

await installMissing(console.log, [{ program: 'rsync', debianPackage: 'rsync' }])
const directory = fs.mkdtempSync(`${tmpdir()}/skep-bench-`)
try {
  const empty = makePair(`${directory}/empty`)
  const idle = []
  for (let run = 0; run < 3; run++) idle.push(await measure(() => runThreads(empty)))
  printMeasurements('Rounds of a volume copy', [
    tagSpeed(),
    ...(await manyFiles(makePair(`${directory}/files`), median(idle.map(({ cpu }) => cpu)))),
    ...(await database(makePair(`${directory}/database`), median(idle.map(({ wall }) => wall)))),
  ])
} finally {
  fs.rmSync(directory, { recursive: true, force: true })
}
