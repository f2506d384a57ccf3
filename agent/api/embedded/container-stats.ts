// Implements `docker top` and `docker stats`, which show a container's processes and resource
// usage.

import { cpus, totalmem } from 'node:os'
import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import type { JsonRecord } from '../../../core/base/loose-json.ts'
import { formatTime } from '../../../core/base/time.ts'
import { isOlder } from '../../base/api-version.ts'
import { drained } from '../../base/drained.ts'
import type { Container } from '../../containers/runtime/containers.ts'
import type { InterfaceUse } from '../../containers/runtime/processes.ts'
import { isOn, param, sendJson } from '../http/request-context.ts'
import {
  noBlockStats,
  noCpuStats,
  readBlockStats,
  readCpuStats,
  readMemoryStats,
} from './cgroup-stats.ts'
import { requireContainer } from './container-find.ts'
import type { EngineParts, EngineRequestContext } from './request-context.ts'

/** GET /containers/{id}/top */
export async function topContainer(call: EngineRequestContext): Promise<void> {
  const { config } = requireContainer(call, param(call))
  const asked = call.query.get('ps_args') ?? '-ef'
  if (!['-ef', 'ef', 'aux'].includes(asked)) {
    throw new CodedError('not-supported', `top ${asked}: the built-in runtime supports only -ef`)
  }
  const processes = call.parts.runtime.containers.processes(config.id)
  call.parts.events.addContainer('top', config)
  const clock = (seconds: number): string => new Date(seconds * 1000).toISOString().slice(11, 19)
  sendJson(call, 200, {
    Titles: ['UID', 'PID', 'PPID', 'C', 'STIME', 'TTY', 'TIME', 'CMD'],
    Processes: processes.map((each) => [
      ...[each.user, String(each.pid), String(each.parent), '0'],
      formatTime(each.startedAtMs).slice(11, 16),
      ...[each.terminal, clock(each.cpuSeconds), each.command],
    ]),
  })
}

/** The interval between two samples in a stream of statistics. */
const statsMs = 1_000

/** GET /containers/{id}/stats */
export async function containerStats(call: EngineRequestContext): Promise<void> {
  const { config, state } = requireContainer(call, param(call))
  const isStream = !call.query.has('stream') || isOn(call, 'stream')
  const { clock } = call.parts
  const isSingle = !isStream && (isOn(call, 'one-shot') || state.status !== 'running')
  call.response.writeHead(200, { 'Content-Type': 'application/json' })
  let before = stoppedSample
  for (let count = 1; ; count++) {
    const container = call.parts.runtime.containers.find(config.id)
    if (call.signal.aborted || container === undefined) break
    const now = readSample(call.parts, container)
    // A client needs two samples to compute a CPU percentage.
    const isLast = !isStream && (isSingle || count === 2)
    if (isStream || isLast) {
      const names = { id: config.id, name: `/${container.config.name}` }
      const system = isOlder(call.version, '1.52') ? {} : { os_type: 'linux' }
      const earlier = { preread: before.read, precpu_stats: before.cpu_stats }
      const json = { ...now, ...names, ...system, ...earlier }
      // Wait for a slow client instead of buffering samples.
      if (!call.response.write(`${JSON.stringify(json)}\n`)) await drained(call.response)
    }
    if (isLast) break
    before = now
    await clock.sleep(statsMs, call.signal).catch(() => undefined)
  }
  call.response.end()
}

type Sample = JsonRecord & { readonly read: string; readonly cpu_stats: object }

const stoppedSample: Sample = {
  read: '0001-01-01T00:00:00Z',
  pids_stats: {},
  blkio_stats: noBlockStats,
  num_procs: 0,
  storage_stats: {},
  cpu_stats: noCpuStats,
  memory_stats: {},
}

function readSample({ runtime, clock }: EngineParts, { config, state }: Container): Sample {
  if (state.status !== 'running') return stoppedSample
  const { id, limits } = config
  const usage = runtime.containers.usage(id)
  const { system, cpus, totalBytes } = machineUsage()
  return {
    ...stoppedSample,
    read: formatTime(clock.nowMs()),
    pids_stats: { current: usage.processes, ...defined({ limit: limits.pids }) },
    blkio_stats: readBlockStats(runtime.cgroups, id),
    cpu_stats: {
      ...readCpuStats(runtime.cgroups, id),
      system_cpu_usage: system,
      online_cpus: cpus,
    },
    memory_stats: {
      usage: usage.memoryBytes,
      ...readMemoryStats(runtime.cgroups, id),
      limit: Math.min(limits.memoryBytes ?? totalBytes, totalBytes),
    },
    networks: Object.fromEntries(usage.traffic.map(trafficRow)),
  }
}

function trafficRow({ name, received, sent }: InterfaceUse): readonly [string, object] {
  const counts = {
    rx_bytes: received.bytes,
    rx_packets: received.packets,
    rx_errors: received.errors,
    rx_dropped: received.dropped,
    tx_bytes: sent.bytes,
    tx_packets: sent.packets,
    tx_errors: sent.errors,
    tx_dropped: sent.dropped,
  }
  return [name, counts]
}

/**
 * Returns the host's total CPU time since boot in nanoseconds, its CPU count and its memory size.
 */
function machineUsage(): {
  readonly system: number
  readonly cpus: number
  readonly totalBytes: number
} {
  const all = cpus()
  const ms = all.reduce((sum, { times }) => {
    return sum + times.user + times.nice + times.sys + times.idle + times.irq
  }, 0)
  return { system: ms * 1_000_000, cpus: all.length, totalBytes: totalmem() }
}
