// Measures how the built-in runtime scales with the number of log lines: storing them, reading all
// of them, and reading the last few. Times are CPU time, of the container's launcher for storing
// and of the agent otherwise.

import { request } from 'node:http'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { median } from '../support/measurements.ts'
import { cpuMs, cpuMsDuring, memoryOf } from '../support/process-usage.ts'
import { printCurves } from '../support/scale-curves.ts'
import { type ScaleNode, startScaleNode } from '../support/scale-node.ts'

const sizes = [100_000, 300_000, 1_000_000]
const lastLines = 10
const rounds = 5
/** These limits are large enough to keep all lines. */
const logOptions = { 'max-size': '50m', 'max-file': '4' }

type Point = Record<'kept' | 'all' | 'tail' | 'since' | 'memory' | 'restart', number>

/**
 * Returns a command that writes 100-byte lines one at a time, and the last few lines two seconds
 * later.
 */
function writerOf(lines: number): readonly string[] {
  const write = (count: number): string =>
    `awk 'BEGIN { for (i = 0; i < ${count}; i++) { printf "%099d\\n", i; fflush() } }'`
  const script = `${write(lines - lastLines)}; sleep 2; ${write(lastLines)}; touch /tmp/done; exec sleep 1000`
  return ['sh', '-c', script]
}

/** Reads a whole log, and throws unless it has this many lines. */
function readLines({ agent }: ScaleNode, path: string, lines: number): Promise<void> {
  return new Promise((resolve, reject) => {
    const call = request({ socketPath: agent.socket, path }, (answer) => {
      let bytes = 0
      answer.on('data', (chunk: Buffer) => {
        bytes += chunk.length
      })
      answer.on('error', reject)
      answer.on('end', () => {
        // Each line has an 8-byte header.
        if (bytes === lines * 108) resolve()
        else reject(new Error(`${path}: ${bytes} bytes for ${lines} lines`))
      })
    })
    call.on('error', reject).end()
  })
}

async function measure(node: ScaleNode, lines: number): Promise<Point> {
  const name = `lines-${lines}`
  await node.create({ name, command: writerOf(lines), logOptions })
  await node.settle([name])
  const pid = (await node.tasks(name))[0]?.Status.ContainerStatus?.PID
  const doneS = await waitFor({ what: 'last line', timeoutMs: 120_000, everyMs: 500 }, () =>
    node.run(['stat', '--format=%.3Y', `/proc/${pid}/root/tmp/done`]),
  )
  const launcher = /^PPid:\s+(\d+)/m.exec(await node.run(['cat', `/proc/${pid}/status`]))?.[1]
  const kept = Number.parseInt(await node.run(['cat', `/proc/${launcher}/schedstat`]), 10) / 1e6
  const cpuMsOf = (query: string, count: number): Promise<number> =>
    cpuMsDuring([node.pid], () =>
      readLines(node, `/services/${name}/logs?stdout=1&${query}`, count),
    )
  const last = async (query: string): Promise<number> => {
    const spent: number[] = []
    for (let round = 0; round < rounds; round++) spent.push(await cpuMsOf(query, lastLines))
    return median(spent)
  }
  const tail = await last(`tail=${lastLines}`)
  const since = await last(`since=${(Number(doneS) - 1).toFixed(3)}`)
  const all = await cpuMsOf('', lines)
  const memory = memoryOf(node.pid).anonymousBytes / 1e6
  await node.agent.restart()
  await node.settle([name])
  const restart = cpuMs(node.pid)
  await node.remove(name)
  return { kept, all, tail, since, memory, restart }
}

const lab = await openLab({ hosts: 1 })
try {
  const node = await startScaleNode(lab.host(0))
  const points: Point[] = []
  for (const lines of sizes) points.push(await measure(node, lines))
  const of = (key: keyof Point): number[] => points.map((point) => point[key])
  printCurves('log lines of 100 bytes', sizes, [
    { what: 'all kept', unit: 'ms', values: of('kept'), concerns: 'all' },
    { what: `--tail ${lastLines}`, unit: 'ms', values: of('tail'), concerns: 'one' },
    { what: `--since, ${lastLines} lines`, unit: 'ms', values: of('since'), concerns: 'one' },
    { what: 'all read', unit: 'ms', values: of('all'), concerns: 'all' },
    { what: 'anonymous memory after that', unit: 'MB', values: of('memory'), concerns: 'one' },
    { what: 'the agent restarted', unit: 'ms', values: of('restart'), concerns: 'one' },
  ])
  node.client.close()
} finally {
  lab.close()
}
