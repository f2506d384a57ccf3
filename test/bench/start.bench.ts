// Measures the size of the executable and the start-up time of its commands. The baselines are a
// hello-world executable with the same Node, and the docker CLI.
//
//   start.bench.ts [ROUNDS]    with a number: starts each command that many times, and skips the sizes

import { copyFileSync, mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { constants, zstdCompressSync } from 'node:zlib'
import { numberedRandom } from '../../core/base/random.ts'
import { must, strippedNode } from '../../scripts/build/node-binary.ts'
import { run } from '../../scripts/process.ts'
import { builtAgent, withContenders } from './support/contenders.ts'
import { median, printMeasurements } from './support/measurements.ts'

/** A command and the durations of its runs. */
interface Runner {
  readonly name: string
  readonly command: readonly string[]
  readonly wallMs: number[]
  readonly cpuMs: number[]
}

const roundsAsked = process.argv[2]
const rounds = Number(roundsAsked ?? 200)

/** Builds an executable that prints one line, with the same Node and no flags. */
async function buildHello(directory: string): Promise<string> {
  const path = (name: string): string => join(directory, name)
  if (process.arch !== 'x64' && process.arch !== 'arm64') throw new Error(process.arch)
  writeFileSync(path('hello.cjs'), "process.stdout.write('hello\\n')\n")
  const settings = {
    main: path('hello.cjs'),
    output: path('hello-built'),
    executable: await strippedNode(process.arch),
    disableExperimentalSEAWarning: true,
    useCodeCache: true,
    execArgvExtension: 'none',
  }
  writeFileSync(path('sea.json'), JSON.stringify(settings))
  await must(process.execPath, ['--build-sea', path('sea.json')])
  // The file is copied, as in the agent's build, because a newly written file is cached in large
  // pages.
  await must('cp', [path('hello-built'), path('hello')])
  return path('hello')
}

/**
 * Runs the command once and times it in the shell, which measures wall time in microseconds and CPU
 * time in milliseconds.
 */
async function time(runner: Runner): Promise<void> {
  const script =
    'LC_ALL=C; TIMEFORMAT="%3U %3S"; from=$EPOCHREALTIME; time "$@" >/dev/null || exit; echo $from $EPOCHREALTIME >&2'
  const ended = await run('bash', ['-c', script, 'bash', ...runner.command], { timeoutMs: 30_000 })
  const match = /(\S+) (\S+)\n(\S+) (\S+)\s*$/.exec(ended.stderr)
  if (ended.code !== 0 || match === null) throw new Error(`${runner.name}: ${ended.stderr}`)
  const [user = 0, system = 0, from = 0, to = 0] = match.slice(1).map((text) => Number(text) * 1000)
  runner.wallMs.push(to - from)
  runner.cpuMs.push(user + system)
}

function runnerOf(name: string, ...command: readonly string[]): Runner {
  return { name, command, wallMs: [], cpuMs: [] }
}

function printSizes(agent: string): void {
  const params = { [constants.ZSTD_c_compressionLevel]: 19 }
  const packed = zstdCompressSync(readFileSync(agent), { params }).length
  printMeasurements('size of the executable', [
    {
      what: 'stripped',
      value: statSync(agent).size / 1e6,
      unit: 'MB',
      budget: { of: 'value', max: 95 },
    },
    { what: 'zstd -19', value: packed / 1e6, unit: 'MB', budget: { of: 'value', max: 32 } },
  ])
}

function printStarts(rows: readonly { ours: Runner; beside: Runner; max: number }[]): void {
  const measurements = rows.flatMap(({ ours, beside, max }) =>
    (['wallMs', 'cpuMs'] as const).map((kind) => ({
      what: `${ours.name}, ${kind === 'wallMs' ? 'wall' : 'CPU'}`,
      value: median(ours[kind]),
      unit: 'ms' as const,
      beside: { name: beside.name, value: median(beside[kind]) },
      // The budget applies to wall time, because that is what a user waits for.
      ...(kind === 'wallMs' ? { budget: { of: 'ratio' as const, max } } : {}),
    })),
  )
  printMeasurements(`start of a command, median of ${rounds}`, measurements)
}

const directory = mkdtempSync(join(tmpdir(), 'skep-bench-'))
try {
  const agent = join(directory, 'agent')
  copyFileSync(builtAgent(), agent)
  const hello = runnerOf('hello', await buildHello(directory))
  const version = runnerOf('agent --version', agent, '--version')
  await withContenders(async ({ ours, swarm }) => {
    const ourNodes = runnerOf('agent node ls', agent, '-H', `unix://${ours.socket}`, 'node', 'ls')
    const docker = ['docker', '-H', `unix://${swarm.socket}`, 'node', 'ls']
    const swarmNodes = runnerOf('docker node ls', ...docker)
    const ourVersion = runnerOf('agent version', agent, '-H', `unix://${ours.socket}`, 'version')
    const all = [hello, version, ourVersion, ourNodes, swarmNodes]
    // The order is shuffled in each round, because each command affects the caches for the next
    // command.
    const random = numberedRandom(1)
    for (let round = 0; round < rounds; round++) {
      const order = all.map((runner) => ({ runner, lot: random.uint32() }))
      for (const { runner } of order.sort((a, b) => a.lot - b.lot)) await time(runner)
    }
    printStarts([
      { ours: version, beside: hello, max: 1.3 },
      { ours: ourVersion, beside: hello, max: 1.5 },
      { ours: ourNodes, beside: hello, max: 1.3 },
      { ours: ourNodes, beside: swarmNodes, max: 1 },
    ])
  })
  if (roundsAsked === undefined) printSizes(agent)
} finally {
  rmSync(directory, { recursive: true, force: true })
}
