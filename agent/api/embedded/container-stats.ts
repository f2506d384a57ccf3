// Implements `docker top` and `docker stats`, which show a container's processes and resource
// usage.

import { cpus, totalmem } from 'node:os'
import { CodedError } from '../../../core/base/error.ts'
import { formatTime } from '../../../core/base/time.ts'
import { drained } from '../../base/drained.ts'
import type { InterfaceUse } from '../../containers/runtime/processes.ts'
import { isOn, param, sendJson } from '../http/request-context.ts'
import { requireContainer } from './container-find.ts'
import type { EngineRequestContext } from './request-context.ts'

/** GET /containers/{id}/top */
export async function topContainer(call: EngineRequestContext): Promise<void> {
  const { config } = requireContainer(call, param(call))
  const asked = call.query.get('ps_args') ?? '-ef'
  if (!['', '-ef', 'ef', 'aux'].includes(asked)) {
    throw new CodedError('not-supported', `top ${asked}: the built-in runtime supports only -ef`)
  }
  const processes = call.parts.runtime.containers.processes(config.id)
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
  const { config } = requireContainer(call, param(call))
  const isStream = !call.query.has('stream') || isOn(call, 'stream')
  const { clock } = call.parts
  let before = readStats(call, config.id)
  if (!isStream && isOn(call, 'one-shot')) return sendJson(call, 200, before)
  call.response.writeHead(200, { 'Content-Type': 'application/json' })
  do {
    // The client needs two samples to compute a CPU percentage.
    await clock.sleep(statsMs, call.signal).catch(() => undefined)
    if (call.signal.aborted || call.parts.runtime.containers.find(config.id) === undefined) break
    const now = readStats(call, config.id)
    const line = `${JSON.stringify({ ...now, precpu_stats: before.cpu_stats })}\n`
    // Wait for a slow client instead of buffering samples.
    if (!call.response.write(line)) await drained(call.response)
    before = now
  } while (isStream)
  call.response.end()
}

function readStats({ parts }: EngineRequestContext, id: string) {
  const { containers } = parts.runtime
  const container = containers.find(id)
  const isRunning = container?.state.status === 'running'
  const usage = isRunning ? containers.usage(id) : undefined
  const { system, cpus, totalBytes } = machineUsage()
  return {
    id,
    name: `/${container?.config.name ?? ''}`,
    read: formatTime(parts.clock.nowMs()),
    preread: '0001-01-01T00:00:00Z',
    pids_stats: usage === undefined ? {} : { current: usage.processes },
    blkio_stats: {},
    num_procs: 0,
    storage_stats: {},
    networks: Object.fromEntries((usage?.traffic ?? []).map(trafficRow)),
    cpu_stats: {
      cpu_usage: { total_usage: usage?.cpuNs ?? 0, usage_in_kernelmode: 0, usage_in_usermode: 0 },
      system_cpu_usage: system,
      online_cpus: cpus,
      throttling_data: {},
    },
    memory_stats:
      usage === undefined
        ? {}
        : {
            usage: usage.memoryBytes,
            max_usage: usage.memoryBytesMax,
            stats: { inactive_file: usage.cacheBytes, total_inactive_file: usage.cacheBytes },
            limit: container?.config.limits.memoryBytes ?? totalBytes,
          },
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
