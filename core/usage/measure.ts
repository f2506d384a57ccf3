// Measures: the eight things that are measured, and how one figure fits into 16 bits. It is kept as its logarithm, so
// that a byte and a terabyte are both off by 0.025 % at most.
//
//   code   0        1    2 ... 65535
//          absent   0    unit / 16 * e^((code - 2) / 2000): up to 10^13 units

/** The kernel counts them up: of each a rate is shown. CPU is in seconds, so its rate is in processors. */
export const flows = ['Cpu', 'Received', 'Sent', 'Read', 'Written', 'Connections'] as const
/** Bytes that are in use at one moment. */
export const levels = ['Memory', 'Disk'] as const
/** Nodes of all versions send them in this order. */
export const measures = [...flows, ...levels] as const

export type Measure = (typeof measures)[number]

/** A figure of each measure that is known. */
export type Amounts = Readonly<Partial<Record<Measure, number>>>

export const absentCode = 0
const zeroCode = 1
const codeMax = 0xffff
const codesPerE = 2_000

/** The least that is told from nothing. */
const least: Readonly<Record<Measure, number>> = {
  Cpu: 1e-6 / 16,
  Connections: 1 / 16,
  Memory: 1_024 / 16,
  Disk: 1_024 / 16,
  Received: 1 / 16,
  Sent: 1 / 16,
  Read: 1 / 16,
  Written: 1 / 16,
}

export function isLevel(measure: Measure): boolean {
  return measure === 'Memory' || measure === 'Disk'
}

/** The code of a figure; of one that is too large, the largest. */
export function encodeAmount(measure: Measure, amount: number | undefined): number {
  if (amount === undefined) return absentCode
  if (!(amount >= least[measure])) return zeroCode
  return Math.min(codeMax, 2 + Math.round(Math.log(amount / least[measure]) * codesPerE))
}

/** The figure of a code. Each of the 65,536 has one. */
export function decodeAmount(measure: Measure, code: number): number | undefined {
  if (code === absentCode) return undefined
  return code === zeroCode ? 0 : least[measure] * Math.exp((code - 2) / codesPerE)
}

/** What a function says of each measure. */
export function amountsBy(amountOf: (measure: Measure) => number | undefined): Amounts {
  const amounts: Partial<Record<Measure, number>> = {}
  for (const measure of measures) {
    const amount = amountOf(measure)
    if (amount !== undefined) amounts[measure] = amount
  }
  return amounts
}

/** Absent only where both are. */
export function plus(one: number | undefined, other: number | undefined): number | undefined {
  return one === undefined ? other : one + (other ?? 0)
}

export function addAmounts(one: Amounts | undefined, other: Amounts): Amounts {
  return amountsBy((measure) => plus(one?.[measure], other[measure]))
}

/** For JSON: more digits than a code has would only be bytes to send. */
export function rounded(amount: number): number {
  return Number(amount.toPrecision(4))
}
