// Measures an idle agent: its memory with few and with many services, its CPU usage and fsyncs, and
// the fsyncs for creating one more service.
//
// The executable is copied first, because a newly written file is cached in large chunks and would
// inflate the resident memory. Anonymous memory is the part that no other process can share, and
// PSS and RSS are shown next to it. About ten seconds after starting, an idle daemon releases the
// pages of its executable. The results before and after that are both shown.

import { copyFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { installMissing } from '../../scripts/lab/packages.ts'
import { openLab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'
import { builtAgent, type Contenders, pageImage, startOurs } from './support/contenders.ts'
import { type Measurement, printMeasurements } from './support/measurements.ts'
import { cpuMsDuring, fsyncsDuring, type Memory, memoryOf } from './support/process-usage.ts'

const megabyte = 1e6
const idleMs = 30_000

/** Returns the rows for anonymous memory (with its budget), PSS and RSS. */
function memoryMeasurements(what: string, memory: Memory, maxMB: number): Measurement[] {
  const measurement = (kind: string, bytes: number): Measurement => ({
    what: `${what}: ${kind}`,
    value: bytes / megabyte,
    unit: 'MB',
  })
  return [
    { ...measurement('anonymous', memory.anonymousBytes), budget: { of: 'value', max: maxMB } },
    measurement('PSS', memory.pssBytes),
    measurement('RSS', memory.rssBytes),
  ]
}

/** Waits until the daemon has released its pages, which halves its resident memory. */
async function untilTrimmed(pid: number): Promise<void> {
  const before = memoryOf(pid).rssBytes
  await waitFor({ what: 'release of memory', timeoutMs: 60_000, everyMs: 250 }, () => {
    return memoryOf(pid).rssBytes < before * 0.8
  })
}

async function createServices(ours: Contenders['ours'], names: readonly string[]): Promise<void> {
  for (const name of names) {
    await ours.client.createService({ name, image: pageImage, replicas: 1 })
  }
  for (const name of names) {
    await ours.client.untilRunning({ name, image: pageImage, replicas: 1 })
  }
}

async function measure(ours: Contenders['ours']): Promise<Measurement[]> {
  const pid = ours.agent.pid
  if (pid === undefined) throw new Error('the agent has exited')
  const measurements: Measurement[] = []
  await sleep(2_000)
  measurements.push(...memoryMeasurements('no service, before releasing memory', memoryOf(pid), 24))
  await untilTrimmed(pid)
  measurements.push(...memoryMeasurements('no service, idle', memoryOf(pid), 24))
  const published = { name: 'page', image: pageImage, replicas: 1, publishedPort: 8080 }
  await ours.client.createService(published)
  await ours.client.untilRunning(published)
  await sleep(10_000)
  measurements.push(...memoryMeasurements('1 service, one published port', memoryOf(pid), 36))

  const idleCpuMs = await cpuMsDuring([pid], () => sleep(idleMs))
  measurements.push({
    what: 'idle CPU of a core',
    value: (100 * idleCpuMs) / idleMs,
    unit: '%',
    budget: { of: 'value', max: 0.5 },
  })
  const idleFsyncs = await fsyncsDuring(pid, () => sleep(10_000))
  measurements.push({
    what: 'fsyncs in 10 s idle',
    value: idleFsyncs,
    unit: '',
    budget: { of: 'value', max: 0 },
  })
  const fsyncs = await fsyncsDuring(pid, async () => {
    await createServices(ours, ['one'])
    await sleep(1_000)
  })
  measurements.push({
    what: 'fsyncs of a service of one replica',
    value: fsyncs,
    unit: '',
    budget: { of: 'value', max: 12 },
  })

  const names = Array.from({ length: 48 }, (_, index) => `many-${index}`)
  await createServices(ours, names)
  await sleep(2_000)
  measurements.push(...memoryMeasurements('50 services, just created', memoryOf(pid), 55))
  await sleep(25_000)
  measurements.push(...memoryMeasurements('50 services, idle', memoryOf(pid), 55))
  const manyCpuMs = await cpuMsDuring([pid], () => sleep(idleMs))
  measurements.push({
    what: '50 services, idle CPU of a core',
    value: (100 * manyCpuMs) / idleMs,
    unit: '%',
    budget: { of: 'value', max: 0.5 },
  })
  return measurements
}

await installMissing(console.log, [{ program: 'strace', debianPackage: 'strace' }])
const lab = await openLab({ hosts: 1 })
try {
  const copy = join(lab.directory, 'agent')
  copyFileSync(builtAgent(), copy)
  process.env['AGENT_BIN'] = copy
  const ours = await startOurs(lab.host(0))
  printMeasurements('one manager with an engine', await measure(ours))
  ours.client.close()
} finally {
  lab.close()
}
