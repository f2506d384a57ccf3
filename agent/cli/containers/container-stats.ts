// Implements `container stats`, which shows the resource usage of the connected node's containers,
// once or continuously.

import type { ApiClient } from '../api.ts'
import { type CommandContext, exitError, messageOf } from '../command.ts'
import { interruptible } from '../interruptible.ts'
import { formatList, type ListForm, type ListRow, listFormat } from '../output/list.ts'
import { truncateId } from '../output/table.ts'
import { formatBytes, formatDecimalBytes } from '../output/units.ts'

interface CpuJson {
  readonly cpu_usage?: { readonly total_usage?: number }
  readonly system_cpu_usage?: number
  readonly online_cpus?: number
}

interface StatsJson {
  readonly id?: string
  readonly name?: string
  readonly cpu_stats?: CpuJson
  readonly precpu_stats?: CpuJson
  readonly memory_stats?: {
    readonly usage?: number
    readonly limit?: number
    readonly stats?: Readonly<Record<string, number>>
  }
  readonly networks?: Readonly<
    Record<string, { readonly rx_bytes?: number; readonly tx_bytes?: number }>
  > | null
  readonly blkio_stats?: {
    readonly io_service_bytes_recursive?:
      | readonly { readonly op: string; readonly value: number }[]
      | null
  }
  readonly pids_stats?: { readonly current?: number }
}

const statsForm: ListForm = {
  typeName: '*container.statsContext',
  headings: {
    Container: 'CONTAINER ID',
    ID: 'CONTAINER ID',
    Name: 'NAME',
    CPUPerc: 'CPU %',
    MemUsage: 'MEM USAGE / LIMIT',
    MemPerc: 'MEM %',
    NetIO: 'NET I/O',
    BlockIO: 'BLOCK I/O',
    PIDs: 'PIDS',
  },
  table:
    'table {{.ID}}\t{{.Name}}\t{{.CPUPerc}}\t{{.MemUsage}}\t{{.MemPerc}}\t{{.NetIO}}\t{{.BlockIO}}\t{{.PIDs}}',
}

/**
 * Escape sequences that move the cursor to the top left, erase the rest of a line, and erase the
 * rest of the screen.
 */
const [home, eraseLine, eraseBelow] = ['\x1b[H', '\x1b[K', '\x1b[J']

const roundMsMin = 1_000

/** Runs `container stats`. */
export async function showContainerStats(context: CommandContext): Promise<undefined> {
  const { args, flags, io } = context
  const format = listFormat(statsForm, { format: flags.text('format'), isQuiet: false })
  const isOnce = flags.isOn('no-stream')
  await interruptible(io, async (signal) => {
    for (let round = 0; !signal.aborted; round++) {
      const nextMs = io.now() + roundMsMin
      const { rows, errors } = await readRows(context, signal)
      if (signal.aborted) return
      // A missing container is an error only in the first round of sampling. In later rounds, it
      // just means that the container was removed while this command was running.
      if (round === 0 && errors.length > 0) throw exitError(errors.join('\n'), 1)
      if (args.length > 0 && rows.length === 0) return
      const text = formatList(
        { form: statsForm, format, rows, isWhole: flags.isOn('no-trunc') },
        io.stdout.columns,
      )
      const isScreen = !isOnce && io.stdout.isTty
      const shown = `${home}${text.replaceAll('\n', `${eraseLine}\n`)}${eraseBelow}`
      io.stdout.writeVerbatim(isScreen ? shown : text)
      await io.stdout.drained()
      if (isOnce) return
      // The daemon responds immediately when no container is running, so sleep to avoid a busy
      // loop.
      await io.sleep(Math.min(roundMsMin, Math.max(0, nextMs - io.now())), signal)
    }
  })
  return undefined
}

/** Fetches the current usage of each container. The daemon takes two samples, one second apart. */
async function readRows(
  { api, args, flags }: CommandContext,
  signal: AbortSignal,
): Promise<{ readonly rows: readonly ListRow[]; readonly errors: readonly string[] }> {
  const errors: string[] = []
  const names = args.length > 0 ? args : await listIds(api, flags.isOn('all'))
  const found = await Promise.all(
    names.map(async (name) => {
      try {
        const path = `/containers/${encodeURIComponent(name)}/stats`
        const stats = await api.get<StatsJson>(path, { query: { stream: '0' }, signal })
        return [rowOf(stats, { name, isWhole: flags.isOn('no-trunc') })]
      } catch (error) {
        // Only containers that the user named cause errors. Other containers come from the daemon's
        // list, and may have been removed since the list was fetched.
        if (!signal.aborted && args.length > 0) errors.push(messageOf(error))
        return []
      }
    }),
  )
  return { rows: found.flat(), errors }
}

async function listIds(api: ApiClient, isAll: boolean): Promise<readonly string[]> {
  const query = { all: isAll ? '1' : undefined }
  const list = await api.get<readonly { readonly Id: string }[]>('/containers/json', { query })
  return list.map(({ Id }) => Id)
}

function rowOf(
  stats: StatsJson,
  { name, isWhole }: { readonly name: string; readonly isWhole: boolean },
): ListRow {
  const { id = name, memory_stats: memory = {}, networks } = stats
  const used = usedMemory(memory)
  const limit = memory.limit ?? 0
  const percent = (part: number): string => `${part.toFixed(2)}%`
  const sizes = (one: number, other: number): string =>
    `${formatDecimalBytes(one, 3)} / ${formatDecimalBytes(other, 3)}`
  const interfaces = Object.values(networks ?? {})
  const net = (key: 'rx_bytes' | 'tx_bytes'): number =>
    interfaces.reduce((sum, each) => sum + (each[key] ?? 0), 0)
  const disk = (kind: string): number =>
    (stats.blkio_stats?.io_service_bytes_recursive ?? [])
      .filter(({ op }) => op.toLowerCase() === kind)
      .reduce((sum, { value }) => sum + value, 0)
  return {
    fields: {
      Container: name,
      ID: isWhole ? id : truncateId(id),
      Name: (stats.name ?? '').replace(/^\//, ''),
      CPUPerc: percent(cpuPercent(stats)),
      MemUsage: `${formatBytes(used)} / ${formatBytes(limit)}`,
      MemPerc: percent(limit === 0 ? 0 : (used / limit) * 100),
      NetIO: sizes(net('rx_bytes'), net('tx_bytes')),
      BlockIO: sizes(disk('read'), disk('write')),
      PIDs: String(stats.pids_stats?.current ?? 0),
    },
  }
}

/** Returns the CPU usage in percent, where 100 means one fully used processor. */
function cpuPercent({ cpu_stats: now = {}, precpu_stats: before = {} }: StatsJson): number {
  const used = (now.cpu_usage?.total_usage ?? 0) - (before.cpu_usage?.total_usage ?? 0)
  const passed = (now.system_cpu_usage ?? 0) - (before.system_cpu_usage ?? 0)
  return used > 0 && passed > 0 ? (used / passed) * (now.online_cpus ?? 1) * 100 : 0
}

/**
 * Returns the memory usage without the page cache that the kernel can reclaim. The size of that
 * cache is `total_inactive_file` in cgroup v1, and `inactive_file` in cgroup v2.
 */
function usedMemory({ usage = 0, stats = {} }: NonNullable<StatsJson['memory_stats']>): number {
  const idle = stats['total_inactive_file'] ?? stats['inactive_file'] ?? 0
  return idle < usage ? usage - idle : usage
}
