// Figure messages: what a manager asks a node of its figures, and the answers, each one frame of a stream. They are
// checked field by field and bounded: a faulty node must not spoil the figures of all others.
//
// Reports that follow each other go as changes, for links where each byte is paid for:
//
//   { capacity?, ids?, rows }      the first two when they are new; after new ids all codes are absent
//   rows, the node's and one for each id:   which measures have changed u8 | their codes, u16 BE each

import { defined } from '../../core/base/defined.ts'
import { equal } from '../../core/base/equal.ts'
import { CodedError } from '../../core/base/error.ts'
import type { TaskId } from '../../core/base/id.ts'
import { limits } from '../../core/base/limits.ts'
import { type Trend, trendPoints } from '../../core/figures/curves.ts'
import type { TotalsReport } from '../../core/figures/ledger.ts'
import {
  type Amounts,
  absentCode,
  amountsBy,
  decodeAmount,
  encodeAmount,
  type Measure,
  measures,
} from '../../core/figures/measure.ts'
import type { Capacity, UsageReport } from '../../core/figures/reading.ts'
import { dayPoints, type Excerpt, hourPoints, minutesPerDayPoint } from '../../core/figures/ring.ts'
import {
  type Fields,
  readBytes,
  readCount,
  readFields,
  readFlag,
  readId,
  readList,
  readOptional,
  readText,
  readWord,
} from './check.ts'

export type FiguresQuestion =
  | { readonly type: 'usage'; readonly isMetered: boolean }
  | { readonly type: 'totals' }
  /** Without a service: of the node. */
  | { readonly type: 'history'; readonly service?: string }
  | { readonly type: 'trends' }

/** The totals of as many slots as a node may tell of fit twice. */
export const figuresFrameBytesMax = 2 * 1024 * 1024
const nameMax = 256
/** Sums over all nodes stay finite. */
const amountMax = 1e24

/** The header of a stream. Throws bad-request. */
export function readFiguresQuestion(header: unknown): FiguresQuestion {
  const fields = readFields(header, 'header')
  const type = readWord(fields, 'type', ['usage', 'totals', 'history', 'trends'])
  if (type === 'usage') return { type, isMetered: readFlag(fields, 'isMetered') }
  if (type !== 'history') return { type }
  const service = readOptional(fields, 'service', () => readText(fields, 'service', nameMax))
  return { type, ...defined({ service }) }
}

/** For the reports of one stream, in their order. */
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

/** The other end of it. Throws bad-request, and is of no use after that. */
export function createUsageReader(): (message: unknown) => UsageReport {
  let capacity: Capacity | undefined
  let ids: readonly TaskId[] | undefined
  let codes = new Uint16Array(0)
  return (message) => {
    const fields = readFields(message, 'report')
    if (capacity === undefined || fields['capacity'] !== undefined) capacity = readCapacity(fields)
    if (ids === undefined || fields['ids'] !== undefined) {
      const item = (id: unknown): TaskId => readId<TaskId>({ id }, 'id')
      ids = readList(fields, 'ids', { max: limits.measuredTasksMax, item })
      codes = new Uint16Array((1 + ids.length) * measures.length)
    }
    applyRows(readBytes(fields, 'rows', { max: figuresFrameBytesMax }), codes)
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
  throw new CodedError('bad-request', `field rows has ${bytes.length} bytes, must have ${at}`)
}

/** They are sent as they are. Throws bad-request. */
export function readTotals(message: unknown): TotalsReport {
  const fields = readFields(message, 'totals')
  return {
    capacity: readCapacity(fields),
    node: readAmounts(fields, 'node'),
    slots: readList(fields, 'slots', {
      max: limits.measuredTasksMax,
      item: (value) => {
        const slot = readFields(value, 'slot')
        const service = readText(slot, 'service', nameMax)
        return { service, slot: readCount(slot, 'slot'), totals: readAmounts(slot, 'totals') }
      },
    }),
  }
}

export function writeExcerpt(excerpt: Excerpt | undefined): unknown {
  if (excerpt === undefined) return {}
  const codes = Object.entries(excerpt.codes).map(([measure, one]) => [measure, writeCodes(one)])
  return { ...excerpt, codes: Object.fromEntries(codes) }
}

/** Undefined: the node has no history. Throws bad-request. */
export function readExcerpt(message: unknown): Excerpt | undefined {
  const fields = readFields(message, 'history')
  if (fields['codes'] === undefined) return undefined
  const sent = readFields(fields['codes'], 'codes')
  const codes: Partial<Record<Measure, Uint16Array>> = {}
  for (const measure of measures) {
    if (sent[measure] !== undefined)
      codes[measure] = readCodes(sent, measure, hourPoints + dayPoints)
  }
  return {
    ageMs: readCount(fields, 'ageMs'),
    newestMinutes: readCount(fields, 'newestMinutes', { min: 1, max: minutesPerDayPoint }),
    codes,
  }
}

export function writeTrends(trends: readonly Trend[]): unknown {
  return { trends: trends.map(({ service, codes }) => ({ service, codes: writeCodes(codes) })) }
}

/** Throws bad-request. */
export function readTrends(message: unknown): readonly Trend[] {
  return readList(readFields(message, 'trends'), 'trends', {
    max: limits.historyServicesMax,
    item: (value) => {
      const fields = readFields(value, 'trend')
      const service = readText(fields, 'service', nameMax)
      return { service, codes: readCodes(fields, 'codes', trendPoints) }
    },
  })
}

function writeCodes(codes: Uint16Array): Uint8Array {
  const view = new DataView(new ArrayBuffer(codes.byteLength))
  for (const [at, code] of codes.entries()) view.setUint16(at * 2, code)
  return new Uint8Array(view.buffer)
}

function readCodes(fields: Fields, name: string, count: number): Uint16Array {
  const bytes = readBytes(fields, name, count * 2)
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length)
  return Uint16Array.from({ length: count }, (_, at) => view.getUint16(at * 2))
}

function readCapacity(message: Fields): Capacity {
  const fields = readFields(message['capacity'], 'capacity')
  return {
    cpus: readCount(fields, 'cpus', { min: 1, max: Number.MAX_SAFE_INTEGER }),
    memoryBytes: readAmount(fields, 'memoryBytes'),
    ...defined({
      diskBytes: readOptional(fields, 'diskBytes', () => readAmount(fields, 'diskBytes')),
    }),
  }
}

function readAmounts(message: Fields, name: string): Amounts {
  const fields = readFields(message[name], name)
  return amountsBy((measure) => readOptional(fields, measure, () => readAmount(fields, measure)))
}

function readAmount(fields: Fields, name: string): number {
  const value = fields[name]
  if (typeof value === 'number' && value >= 0 && value <= amountMax) return value
  throw new CodedError('bad-request', `field ${name} must be a number from 0 to ${amountMax}`)
}
