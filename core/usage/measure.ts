// Defines the eight measured quantities and their 16-bit encoding. The encoding is logarithmic, so
// its error is at most 0.025%, whether the value is one byte or one terabyte.
//
//   code   0        1    2 ... 65535
//          absent   0    unit / 16 * e^((code - 2) / 2000): up to 10^13 units

/**
 * The kernel's cumulative counters, which are shown as rates. CPU time is in seconds, so its rate
 * is a number of processors.
 */
const counterMeasures = ['Cpu', 'Received', 'Sent', 'Read', 'Written', 'Connections'] as const
/** The gauges, which measure the bytes in use at one moment. */
export const levels = ['Memory', 'Disk'] as const
/**
 * All metrics, in the order in which nodes send them. This order is the same in every version of
 * Skep.
 */
export const measures = [...counterMeasures, ...levels] as const

export type Measure = (typeof measures)[number]

/** A value for each metric. Metrics whose value is unknown are absent. */
export type Amounts = Readonly<Partial<Record<Measure, number>>>

export const absentCode = 0
const zeroCode = 1
const codeMax = 0xffff
const codesPerE = 2_000

/** The smallest value that is distinguished from zero. */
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

/**
 * Encodes a metric's value as a 16-bit code. A value that is too large gets the code for the
 * largest value.
 */
export function encodeAmount(measure: Measure, amount: number | undefined): number {
  if (amount === undefined) return absentCode
  if (!(amount >= least[measure])) return zeroCode
  return Math.min(codeMax, 2 + Math.round(Math.log(amount / least[measure]) * codesPerE))
}

/** Decodes a metric's value from its 16-bit encoding. All 65,536 possible inputs are valid. */
export function decodeAmount(measure: Measure, code: number): number | undefined {
  if (code === absentCode) return undefined
  return code === zeroCode ? 0 : least[measure] * Math.exp((code - 2) / codesPerE)
}

/** Builds an `Amounts` object by calling `amountOf` for each metric. */
export function amountsBy(amountOf: (measure: Measure) => number | undefined): Amounts {
  const amounts: Partial<Record<Measure, number>> = {}
  for (const measure of measures) {
    const amount = amountOf(measure)
    if (amount !== undefined) amounts[measure] = amount
  }
  return amounts
}

/** Adds two optional numbers. The result is undefined only if both are undefined. */
export function plus(one: number | undefined, other: number | undefined): number | undefined {
  return one === undefined ? other : one + (other ?? 0)
}

export function addAmounts(one: Amounts | undefined, other: Amounts): Amounts {
  return amountsBy((measure) => plus(one?.[measure], other[measure]))
}

/**
 * Rounds a value for JSON output. Values are stored in 16 bits, so further digits would carry no
 * information.
 */
export function rounded(amount: number): number {
  return Number(amount.toPrecision(4))
}
