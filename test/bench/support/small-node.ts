// Makes a lab host resemble a machine with little memory, and measures the work in its cgroup.

import { writeFileSync } from 'node:fs'
import { daemonEnvironment } from '../../../agent/daemon/service-unit.ts'
import { type Agent, type AgentOptions, startAgent } from '../../support/agent.ts'
import type { Host } from '../../support/lab.ts'
import { builtAgent } from './contenders.ts'
import type { MemoryCap } from './memory-cap.ts'

export interface Usage {
  /** The peak of anonymous memory and files in memory. */
  readonly peakMb: number
  readonly cpuSeconds: number
}

const sampleMs = 20

/** Starts an agent in the cgroup. Until `signal` aborts, the host's /proc/meminfo describes that cgroup. */
export async function startSmallNode(
  host: Host,
  { cap, limitBytes, signal }: { cap: MemoryCap; limitBytes: number; signal: AbortSignal },
  { flags = [], env }: Pick<AgentOptions, 'flags' | 'env'> = {},
): Promise<Agent> {
  const path = `${host.directory}/meminfo`
  const update = (flag: string): void => {
    const freeBytes = limitBytes - heldBytes(cap)
    const fields = { MemTotal: limitBytes, MemFree: freeBytes, MemAvailable: freeBytes }
    const lines = Object.entries(fields).map(
      ([name, bytes]) => `${name}: ${String(Math.floor(bytes / 1024)).padStart(12)} kB\n`,
    )
    writeFileSync(path, lines.join(''), { flag })
  }
  update('w')
  const timer = setInterval(update, 500, 'r+')
  signal.addEventListener('abort', () => clearInterval(timer))
  const { code, stderr } = await host.run(['mount', '--bind', path, '/proc/meminfo'])
  if (code !== 0) throw new Error(stderr)
  const command = cap.wrap([builtAgent()])
  return await startAgent(host, { command, flags, env: { ...daemonEnvironment, ...env } })
}

/** Returns the usage of each cgroup during `work`. */
export async function usageDuring(
  caps: readonly MemoryCap[],
  work: () => Promise<unknown>,
): Promise<Usage[]> {
  const meters = caps.map((cap) => ({ cap, startMs: cap.cpuMs(), peakBytes: heldBytes(cap) }))
  const timer = setInterval(() => {
    for (const meter of meters) meter.peakBytes = Math.max(meter.peakBytes, heldBytes(meter.cap))
  }, sampleMs)
  await work().finally(() => clearInterval(timer))
  return meters.map(({ cap, startMs, peakBytes }) => ({
    peakMb: peakBytes / 1e6,
    cpuSeconds: (cap.cpuMs() - startMs) / 1e3,
  }))
}

function heldBytes(cap: MemoryCap): number {
  return cap.anonymousBytes() + cap.sharedBytes()
}
