// Measures the throughput of reading a remote task's logs through a manager, and the memory and CPU
// that both agents use for it. The baseline reads the same logs directly from the remote node's
// engine.

import { request } from 'node:http'
import { startAgent } from '../support/agent.ts'
import { mustDocker } from '../support/docker-cli.ts'
import { startEngine } from '../support/engine.ts'
import { importImage, shellImage } from '../support/images/images.ts'
import { openLab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'
import { type Measurement, printMeasurements } from './support/measurements.ts'
import { cpuMsDuring, memoryOf } from './support/process-usage.ts'

const lineBytes = 100
const lines = Number(process.env['LOG_LINES'] ?? 1_000_000)
const megabytes = (lines * lineBytes) / 1e6
const sampleMs = 200

/** Reads a whole response, and resolves with the elapsed seconds. */
function drain(socketPath: string, path: string): Promise<number> {
  const beganAt = performance.now()
  return new Promise((resolve, reject) => {
    const call = request({ socketPath, path }, (answer) => {
      answer.on('data', () => {})
      answer.on('end', () => resolve((performance.now() - beganAt) / 1_000))
      answer.on('error', reject)
    })
    call.on('error', reject).end()
  })
}

const lab = await openLab({ hosts: 2 })
try {
  const engines = await Promise.all(lab.hosts.map((host) => startEngine(host)))
  const agents = await Promise.all(
    lab.hosts.map((host, at) => {
      const engine = engines[at]
      return startAgent(host, engine === undefined ? {} : { engine })
    }),
  )
  const [manager, worker] = agents
  const [, far] = engines
  if (manager === undefined || worker === undefined || far === undefined) throw new Error('no lab')
  await importImage(far, shellImage())
  await manager.mustCli('swarm', 'init')
  await worker.mustCli('join', await manager.mustCli('token', 'worker', '-q'))
  const write = `yes ${'x'.repeat(lineBytes - 1)} | head -n ${lines}`
  const create = ['service', 'create', '--detach', '--name', 'big', '--restart-condition', 'none']
  const place = ['--constraint', 'node.role==worker']
  await manager.mustCli(...create, ...place, 'skep/shell:1', 'sh', '-c', write)
  await waitFor({ what: 'end of the task', timeoutMs: 300_000, everyMs: 500 }, async () => {
    return (await manager.mustCli('service', 'ps', 'big')).includes('Complete')
  })
  const id = await mustDocker({ host: far.url }, 'ps', '--all', '--quiet', '--no-trunc')
  const pids = [manager.pid ?? 0, worker.pid ?? 0]
  const before = pids.map((pid) => memoryOf(pid).anonymousBytes)
  const peak = [...before]
  const timer = setInterval(() => {
    for (const [at, pid] of pids.entries()) {
      peak[at] = Math.max(peak[at] ?? 0, memoryOf(pid).anonymousBytes)
    }
  }, sampleMs)
  const query = 'stdout=1&stderr=1&timestamps=1&details=1'
  const own = await drain(far.socket, `/containers/${id}/logs?${query}`)
  let ours = 0
  const cpuMs = await cpuMsDuring(pids, async () => {
    ours = await drain(manager.socket, `/services/big/logs?${query}`)
  })
  clearInterval(timer)
  const grown = (at: number): number => ((peak[at] ?? 0) - (before[at] ?? 0)) / 1e6
  const measurements: Measurement[] = [
    {
      what: `${megabytes} MB of lines, from another node`,
      value: megabytes / ours,
      unit: 'MB/s',
      beside: { name: 'directly from the engine', value: megabytes / own },
    },
    { what: 'CPU usage of both agents', value: (cpuMs / 1_000 / ours) * 100, unit: '%' },
    { what: 'peak memory growth of the manager', value: grown(0), unit: 'MB' },
    { what: 'peak memory growth of the worker', value: grown(1), unit: 'MB' },
  ]
  printMeasurements('Logs', measurements)
} finally {
  lab.close()
}
