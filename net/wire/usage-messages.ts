// Defines a manager's requests for a node's metrics, and the node's responses. Each response is one
// frame of a stream. Every field is validated and bounded, so that one faulty node cannot corrupt
// the metrics of all the others.
//
// Consecutive usage reports are sent as differences, to save traffic on metered links:
//
//   { capacity?, ids?, rows }   `capacity` and `ids` are sent when they change; new ids reset all codes to absent
//   rows                        one for the node and one for each id: mask of changed measures u8 | codes, u16 BE each

import { equal } from '../../core/base/equal.ts'
import type { TaskId } from '../../core/base/id.ts'
import { limits } from '../../core/base/limits.ts'
import type { SlotTotals, TotalsReport } from '../../core/usage/ledger.ts'
import {
  type Amounts,
  absentCode,
  amountsBy,
  decodeAmount,
  encodeAmount,
  measures,
} from '../../core/usage/measure.ts'
import type { Capacity, UsageReport } from '../../core/usage/reading.ts'
import { dayPoints, type Excerpt, hourPoints, minutesPerDayPoint } from '../../core/usage/ring.ts'
import { type Trend, trendPoints } from '../../core/usage/series.ts'
import {
  bytes,
  count,
  field,
  flag,
  id,
  invalid,
  list,
  optional,
  readFields,
  refine,
  type Schema,
  struct,
  text,
  union,
} from './check.ts'

export type UsageRequest =
  | { readonly type: 'usage'; readonly isMetered: boolean }
  | { readonly type: 'totals' }
  /** If `service` is absent, this requests the history of the node itself. */
  | { readonly type: 'history'; readonly service?: string }
  | { readonly type: 'trends' }

/**
 * The size limit of a frame. The limit is twice the size of a `TotalsReport` with the maximum
 * number of task slots.
 */
export const usageFrameBytesMax = 2 * 1024 * 1024
const nameMax = 256
/**
 * The upper limit for a reported amount. It ensures that the sum over all nodes cannot overflow to
 * Infinity.
 */
const amountMax = 1e24

const capacitySchema = struct<Capacity>('capacity', {
  cpus: count(1),
  memoryBytes: amount,
  diskBytes: optional(amount),
})
const taskIds = list(id<TaskId>, limits.measuredTasksMax, 'id')
const readUsage = struct('report', {
  capacity: optional(capacitySchema),
  ids: optional(taskIds),
  rows: bytes({ max: usageFrameBytesMax }),
})
const optionalAmount = optional(amount)
const amounts = (value: unknown, name: string): Amounts => {
  const fields = readFields(value, name)
  return amountsBy((measure) => optionalAmount(fields[measure], measure))
}

/** Reads the header of a stream. Throws `bad-request`. */
export const readUsageRequest = union<UsageRequest>('header', {
  usage: { isMetered: flag },
  totals: {},
  history: { service: optional(text(nameMax)) },
  trends: {},
})

/** Returns an encoder for the consecutive reports of one stream. */
export function createUsageWriter(): (report: UsageReport) => unknown {
  let last: { readonly capacity: Capacity; readonly ids: readonly TaskId[] } | undefined
  let codes = new Uint16Array(0)
  return ({ capacity, node, tasks }) => {
    const ids = tasks.map(({ id }) => id)
    const news = {
      ...(equal(capacity, last?.capacity) ? {} : { capacity }),
      ...(equal(ids, last?.ids) ? {} : { ids }),
    }
    last = { capacity, ids }
    if (news.ids !== undefined) codes = new Uint16Array((1 + ids.length) * measures.length)
    const bytes: number[] = []
    for (const [row, usage] of [node, ...tasks.map((task) => task.usage)].entries()) {
      const maskAt = bytes.push(0) - 1
      let mask = 0
      for (const [bit, measure] of measures.entries()) {
        const [at, code] = [row * measures.length + bit, encodeAmount(measure, usage[measure])]
        if (code === codes[at]) continue
        codes[at] = code
        mask |= 1 << bit
        bytes.push(code >> 8, code & 0xff)
      }
      bytes[maskAt] = mask
    }
    return { ...news, rows: Uint8Array.from(bytes) }
  }
}

/**
 * Returns a decoder for the output of `createUsageWriter`. The decoder throws `bad-request` for an
 * invalid message, and must not be used after an error.
 */
export function createUsageReader(): (message: unknown) => UsageReport {
  let capacity: Capacity | undefined
  let ids: readonly TaskId[] | undefined
  let codes = new Uint16Array(0)
  return (message) => {
    const sent = readUsage(message)
    // The first report must contain `capacity` and `ids`. If one of them is missing, its schema is
    // called with undefined in order to throw the error.
    capacity = sent.capacity ?? capacity ?? capacitySchema(undefined)
    if (ids === undefined || sent.ids !== undefined) {
      ids = sent.ids ?? taskIds(undefined, 'ids')
      codes = new Uint16Array((1 + ids.length) * measures.length)
    }
    applyRows(sent.rows, codes)
    const usageOf = (row: number): Amounts =>
      amountsBy((measure) => {
        const code = codes[row * measures.length + measures.indexOf(measure)]
        return decodeAmount(measure, code ?? absentCode)
      })
    const tasks = ids.map((id, at) => ({ id, usage: usageOf(1 + at) }))
    return { capacity, node: usageOf(0), tasks }
  }
}

function applyRows(bytes: Uint8Array, codes: Uint16Array): void {
  let at = 0
  const next = (): number => bytes[at++] ?? 0
  for (let first = 0; first < codes.length; first += measures.length) {
    const mask = next()
    for (let bit = 0; bit < measures.length; bit++) {
      if ((mask & (1 << bit)) !== 0) codes[first + bit] = (next() << 8) | next()
    }
  }
  if (at === bytes.length) return
  throw invalid('rows', `has ${bytes.length} bytes, must have ${at}`)
}

const slotTotals = struct<SlotTotals>('slot', {
  service: text(nameMax),
  slot: count(),
  totals: amounts,
})

/** Reads a `TotalsReport`, which is sent as a plain object. Throws `bad-request`. */
export const readTotals = struct<TotalsReport>('totals', {
  capacity: capacitySchema,
  node: amounts,
  slots: list(slotTotals, limits.measuredTasksMax),
})

export function writeExcerpt(excerpt: Excerpt | undefined): unknown {
  if (excerpt === undefined) return {}
  const codes = Object.entries(excerpt.codes).map(([measure, one]) => [measure, writeCodes(one)])
  return { ...excerpt, codes: Object.fromEntries(codes) }
}

const historyCodes = packedCodes(hourPoints + dayPoints)

const excerptSchema = struct<Excerpt>('history', {
  ageMs: count(),
  newestMinutes: count(1, minutesPerDayPoint),
  codes: refine(readFields, (sent) => {
    const present = measures.filter((measure) => sent[measure] !== undefined)
    return Object.fromEntries(
      present.map((measure) => [measure, historyCodes(sent[measure], measure)]),
    )
  }),
})

/** Returns undefined if the node has no history. Throws `bad-request`. */
export function readExcerpt(message: unknown): Excerpt | undefined {
  return readFields(message, 'history')['codes'] === undefined ? undefined : excerptSchema(message)
}

export function writeTrends(trends: readonly Trend[]): unknown {
  return { trends: trends.map(({ service, codes }) => ({ service, codes: writeCodes(codes) })) }
}

const trend = struct<Trend>('trend', { service: text(nameMax), codes: packedCodes(trendPoints) })

/** Parses the output of `writeTrends`. Throws `bad-request`. */
export const readTrends = field('trends', 'trends', list(trend, limits.historyServicesMax))

function writeCodes(codes: Uint16Array): Uint8Array {
  const view = new DataView(new ArrayBuffer(codes.byteLength))
  for (const [at, code] of codes.entries()) view.setUint16(at * 2, code)
  return new Uint8Array(view.buffer)
}

/**
 * Returns a schema for exactly `length` 16-bit metric samples, in the format that `writeCodes`
 * produces.
 */
function packedCodes(length: number): Schema<Uint16Array> {
  return refine(bytes(length * 2), (packed) => {
    const view = new DataView(packed.buffer, packed.byteOffset, packed.length)
    return Uint16Array.from({ length }, (_, at) => view.getUint16(at * 2))
  })
}

function amount(value: unknown, name: string): number {
  if (typeof value === 'number' && value >= 0 && value <= amountMax) return value
  throw invalid(name, `must be a number from 0 to ${amountMax}`)
}
