// Reads a container's cgroup files into the sections of Docker's statistics. As in Docker, the fields
// depend on the cgroup version, and clients choose their formulas by the fields that are present.

import { defined } from '../../../core/base/defined.ts'
import { readTextIfAny } from '../../../net/linux/kernel-files.ts'
import { ticksPerSecond } from '../../../net/linux/processor-times.ts'
import { readBlockUse, readCpuNs, readNumber } from '../../containers/cgroup-usage.ts'
import type { Cgroups } from '../../containers/runtime/cgroup.ts'

type Source = Pick<Cgroups, 'version' | 'directoryOf'>

export const noCpuStats = {
  cpu_usage: { total_usage: 0, usage_in_kernelmode: 0, usage_in_usermode: 0 },
  throttling_data: { periods: 0, throttled_periods: 0, throttled_time: 0 },
}

export function readCpuStats({ version, directoryOf }: Source, id: string): object {
  const path = directoryOf('cpuacct', id)
  const stat = readFields(`${directoryOf('cpu', id)}/cpu.stat`)
  const ticks = version === 1 ? readFields(`${path}/cpuacct.stat`) : {}
  const modeNs = (mode: 'user' | 'system'): number =>
    version === 1
      ? (ticks[mode] ?? 0) * (1e9 / ticksPerSecond)
      : (stat[`${mode}_usec`] ?? 0) * 1_000
  const perCpu = readTextIfAny(`${path}/cpuacct.usage_percpu`).match(/\d+/g)?.map(Number)
  return {
    cpu_usage: {
      total_usage: readCpuNs({ version, path }) ?? 0,
      ...defined({ percpu_usage: perCpu }),
      usage_in_kernelmode: modeNs('system'),
      usage_in_usermode: modeNs('user'),
    },
    throttling_data: {
      periods: stat['nr_periods'] ?? 0,
      throttled_periods: stat['nr_throttled'] ?? 0,
      throttled_time: stat['throttled_time'] ?? (stat['throttled_usec'] ?? 0) * 1_000,
    },
  }
}

export function readMemoryStats({ version, directoryOf }: Source, id: string): object {
  const path = directoryOf('memory', id)
  const failures =
    version === 1
      ? readNumber(`${path}/memory.failcnt`)
      : readFields(`${path}/memory.events`)['oom']
  return defined({
    max_usage: readNumber(`${path}/memory.max_usage_in_bytes`),
    stats: readFields(`${path}/memory.stat`),
    failcnt: failures || undefined,
  })
}

const blockLists = 'service_bytes serviced queue service_time wait_time merged time'.split(' ')

function emptyBlockStats(none: readonly never[] | null): object {
  const names = [...blockLists.map((name) => `io_${name}`), 'sectors']
  return Object.fromEntries(names.map((name) => [`${name}_recursive`, none]))
}

export const noBlockStats = emptyBlockStats(null)

export function readBlockStats({ version, directoryOf }: Source, id: string): object {
  const path = directoryOf('blkio', id)
  if (version === 2) {
    const rows = readBlockUse({ version, path }).flatMap(({ device, readBytes, writtenBytes }) => [
      blockRow(device, 'read', readBytes),
      blockRow(device, 'write', writtenBytes),
    ])
    return { ...noBlockStats, io_service_bytes_recursive: rows }
  }
  const lists = ['io_service_bytes_recursive', 'io_serviced_recursive'].map((name) => {
    const lines = readTextIfAny(`${path}/blkio.throttle.${name}`).matchAll(
      /^(\d+:\d+) (\w+) (\d+)$/gm,
    )
    return [
      name,
      [...lines].map(([, device = '', op = '', value]) => blockRow(device, op, Number(value))),
    ]
  })
  return { ...emptyBlockStats([]), ...Object.fromEntries(lists) }
}

function blockRow(device: string, op: string, value: number): object {
  const [major, minor] = device.split(':').map(Number)
  return { major, minor, op, value }
}

/** Reads a file whose lines have the form "name number". */
function readFields(path: string): Readonly<Record<string, number>> {
  const lines = readTextIfAny(path).matchAll(/^(\S+) (\d+)$/gm)
  return Object.fromEntries([...lines].map(([, name, value]) => [name, Number(value)]))
}
