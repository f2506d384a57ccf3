// Measures the cost of resource usage statistics: reading container usage from the kernel compared
// with Docker's `stats`, the memory of one day's history, and a node's traffic on a metered link
// while a client watches.

import { readFileSync } from 'node:fs'
import { request } from 'node:http'
import { setTimeout as sleep } from 'node:timers/promises'
import { systemClock } from '../../agent/base/clock.ts'
import { ownCpuMs } from '../../agent/base/memory.ts'
import { Kernel } from '../../agent/usage/kernel.ts'
import { Recorder } from '../../agent/usage/recorder.ts'
import { limits } from '../../core/base/limits.ts'
import type { RunningTask } from '../../core/machine/worker.ts'
import { Ring } from '../../core/usage/ring.ts'
import type { UsageSnapshot } from '../../core/usage/usage.ts'
import { collectGarbage } from '../../net/native/garbage.ts'
import { run } from '../../scripts/process.ts'
import { makeTask } from '../agent/containers/task.ts'
import { startAgent } from '../support/agent.ts'
import { startEngine } from '../support/engine.ts'
import { importImage, shellImage } from '../support/images/images.ts'
import { type Lab, openLab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'
import { type Measurement, median, printMeasurements } from './support/measurements.ts'
import { cpuMsDuring } from './support/process-usage.ts'

const image = 'skep/shell:1'
const timeoutMs = 300_000

function historyMemory(): readonly Measurement[] {
  const used = (): number => {
    collectGarbage()
    collectGarbage()
    const { heapUsed, arrayBuffers } = process.memoryUsage()
    return heapUsed + arrayBuffers
  }
  const amounts = { Cpu: 1, Memory: 1e8, Received: 1, Sent: 1, Read: 1, Written: 1 }
  const full = (): Ring => {
    const ring = new Ring()
    const names = Array.from({ length: limits.historyServicesMax }, (_, at) => `service-${at}`)
    const services = new Map(names.map((name) => [name, amounts]))
    ring.record({ atMs: 0, minutes: 1, node: { ...amounts, Disk: 1e9 }, services })
    return ring
  }
  const rings = [full()]
  const before = used()
  while (rings.length <= 20) rings.push(full())
  const value = (used() - before) / (rings.length - 1) / 1e3
  return [
    {
      what: 'history of 64 services, memory',
      value,
      unit: 'kB',
      budget: { of: 'value', max: 300 },
    },
  ]
}

/**
 * Returns the CPU time of the first reading and the median of later readings. The pause between
 * readings lets the CPU caches go cold.
 */
async function readingMs(running: readonly RunningTask[]): Promise<readonly [number, number]> {
  const recorder = new Recorder(new Kernel(), {
    running: () => running,
    ports: () => [],
    diskDirectories: ['/'],
    clock: systemClock,
    bugs: { report: console.error },
  })
  const times: number[] = []
  for (let round = 0; round < 6; round++) {
    const beganMs = ownCpuMs()
    const { slots } = await recorder.totals()
    times.push(ownCpuMs() - beganMs)
    if (slots.some(({ totals }) => totals.Memory === undefined)) throw new Error('nothing was read')
    await sleep(500)
  }
  return [times[0] ?? 0, median(times.slice(1))]
}

async function readings(lab: Lab): Promise<readonly Measurement[]> {
  const engine = await startEngine(lab.host(0))
  await importImage(engine, shellImage())
  const running: RunningTask[] = []
  const start = async (count: number): Promise<void> => {
    while (running.length < count) {
      const created = await engine.json({
        method: 'POST',
        path: '/containers/create',
        body: { Image: image },
      })
      const { Id: id } = created as { Id: string }
      await engine.json({ method: 'POST', path: `/containers/${id}/start` })
      const { State } = (await engine.json({ path: `/containers/${id}/json` })) as {
        State: { Pid: number }
      }
      const task = makeTask({ image }, { slot: running.length + 1 })
      running.push({ task, container: { id, pid: State.Pid, exitCode: 0 } })
    }
  }
  await start(25)
  const [firstMs, fewMs] = await readingMs(running)
  // The engine, its containerd and their shims all have the lab's directory in their command line.
  const { stdout } = await run('pgrep', ['-f', lab.directory], { timeoutMs })
  const theirsMs = await cpuMsDuring(stdout.trim().split('\n').map(Number), () =>
    Promise.all(
      running.map(({ container }) =>
        engine.json({ path: `/containers/${container.id}/stats?stream=0&one-shot=1` }),
      ),
    ),
  )
  await start(50)
  const [, manyMs] = await readingMs(running)
  return [
    { what: '25 containers, CPU, the first time', value: firstMs, unit: 'ms' },
    {
      what: '25 containers, CPU',
      value: fewMs,
      unit: 'ms',
      beside: { name: "Docker's stats", value: theirsMs },
      budget: { of: 'ratio', max: 0.1 },
    },
    { what: '50 containers, CPU', value: manyMs, unit: 'ms' },
    {
      what: '50 containers each minute, of a core',
      value: manyMs / 600,
      unit: '%',
      budget: { of: 'value', max: 0.05 },
    },
  ]
}

async function meteredLink(lab: Lab): Promise<readonly Measurement[]> {
  const flags = ['--runtime', 'embedded']
  const [manager, worker] = await Promise.all([
    startAgent(lab.host(0), { flags }),
    startAgent(lab.host(1), { flags }),
  ])
  await manager.mustCli('swarm', 'init', '--link', 'metered')
  await worker.mustCli('join', await manager.mustCli('token', 'worker', '-q'))
  await importImage(worker, shellImage())
  // The usage of these tasks changes constantly, but their traffic never leaves the node.
  const chatter = 'exec ping -q -i 0.7 $(ip route | awk "/default/ {print \\$3}")'
  await manager.mustCli(
    ...[
      'service',
      'create',
      '--detach',
      '--no-resolve-image',
      '--name',
      'chatter',
      '--replicas',
      '20',
    ],
    ...['--constraint', 'node.role==worker', image, 'sh', '-c', chatter],
  )
  await waitFor({ what: '20 tasks', timeoutMs, everyMs: 1_000 }, async () => {
    const { Services } = (await worker.json({ path: '/skep/figures' })) as UsageSnapshot
    return Services[0]?.Tasks === 20 && (Services[0].Sent ?? 0) > 0
  })
  const bytes = (): number => {
    const counts =
      /eth0: *(.*)/.exec(readFileSync(`/proc/${worker.pid}/net/dev`, 'utf8'))?.[1]?.split(/ +/) ??
      []
    return Number(counts[0]) + Number(counts[8])
  }
  /**
   * Returns the median of three rounds, which excludes the one-time cost of opening connections and
   * sessions.
   */
  const rate = async (): Promise<number> => {
    const rates: number[] = []
    while (rates.length < 3) {
      const before = bytes()
      await sleep(10_000)
      rates.push((bytes() - before) / 10)
    }
    return median(rates)
  }
  const alone = await rate()
  const path = '/skep/figures?follow=true'
  const look = request({ socketPath: manager.socket, path }, (answer) =>
    answer.on('error', () => undefined).resume(),
  )
  look.end()
  const watched = await rate()
  look.destroy()
  return [
    { what: 'metered node of 20 tasks, bytes with headers', value: alone, unit: '/s' },
    {
      what: 'additional bytes while a client watches',
      value: watched - alone,
      unit: '/s',
      budget: { of: 'value', max: 100 },
    },
  ]
}

const memory = historyMemory()
const labs = [
  await openLab({ hosts: 1, isolation: 'network' }),
  await openLab({ hosts: 2 }),
] as const
try {
  const read = await readings(labs[0])
  labs[0].close()
  printMeasurements('Resource usage', [...read, ...memory, ...(await meteredLink(labs[1]))])
} finally {
  for (const lab of labs) lab.close()
}
