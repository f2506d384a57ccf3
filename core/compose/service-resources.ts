// Converts a service's resource limits and reservations. They come from `deploy.resources` or from
// the equivalent older service-level keys.
//
//   deploy.resources.limits.cpus       cpus, or cpu_quota / cpu_period
//   deploy.resources.limits.memory     mem_limit, and with swap memswap_limit
//   deploy.resources.limits.pids       pids_limit
//   deploy.resources.reservations      mem_reservation

import { defined } from '../base/defined.ts'
import { parseMemoryBytes, parseNanoCpus } from '../base/quantity.ts'
import type { ComposeService } from './compose-file.ts'
import { type DocumentPath, errorAt } from './place.ts'
import { type Json, prune } from './stack-json.ts'

/** The kernel's default for cpu_period, in microseconds. */
const cpuPeriodUsual = 100_000

/**
 * Returns TaskTemplate.Resources. Throws `invalid-argument` if two keys give different values for the
 * same setting.
 */
export function resources(service: ComposeService, place: DocumentPath): Json {
  const { limits, reservations } = service.deploy?.resources ?? {}
  const { cpu_quota: quota = 0, cpu_period: period = cpuPeriodUsual } = service
  const same = (key: string, values: readonly (number | undefined)[]): number => {
    const [first = 0, second = first] = values.filter((value) => value !== undefined && value > 0)
    if (first === second) return first
    throw errorAt(
      [...place, key],
      'conflicts with the value in deploy.resources; remove one of them',
    )
  }
  const bytes = (text: string | undefined): number => parseMemoryBytes(text ?? '0')
  const quotaCpus = quota > 0 ? Math.round((quota / period) * 1e9) : 0
  const cpus = [parseNanoCpus(service.cpus ?? '0'), parseNanoCpus(limits?.cpus ?? '0'), quotaCpus]
  const memory = same('mem_limit', [bytes(service.mem_limit), bytes(limits?.memory)])
  const upper = prune({
    NanoCPUs: same(service.cpus === undefined ? 'cpu_quota' : 'cpus', cpus),
    MemoryBytes: memory,
    Pids: same('pids_limit', [service.pids_limit, limits?.pids]),
  })
  const reserved = [bytes(service.mem_reservation), bytes(reservations?.memory)]
  const lower = prune({
    NanoCPUs: parseNanoCpus(reservations?.cpus ?? '0'),
    MemoryBytes: same('mem_reservation', reserved),
    GenericResources: reservations?.generic_resources?.map(
      ({ discrete_resource_spec: counted }) => ({
        DiscreteResourceSpec: prune({ Kind: counted?.kind, Value: counted?.value }),
      }),
    ),
  })
  return defined({
    Limits: limits === undefined && Object.keys(upper).length === 0 ? undefined : upper,
    Reservations: reservations === undefined && Object.keys(lower).length === 0 ? undefined : lower,
    SwapBytes: swapBytes(service, memory, place),
    MemorySwappiness: service.mem_swappiness,
  })
}

/**
 * Returns the swap limit. `memswap_limit` is the sum of memory and swap, and -1 means unlimited
 * swap.
 */
function swapBytes(
  { memswap_limit: written = '0' }: ComposeService,
  memory: number,
  place: DocumentPath,
): number | undefined {
  if (memory === 0 || written === '0') return undefined
  if (written === '-1') return -1
  const both = parseMemoryBytes(written)
  if (both >= memory) return both - memory
  throw errorAt(
    [...place, 'memswap_limit'],
    `${written} is less than the memory limit; the value is the sum of memory and swap`,
  )
}
