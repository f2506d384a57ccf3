// Prints the results of a benchmark, each with its baseline and its budget.
//
//   ratio   what                     ours   baseline         budget
//   1.07x   agent version, wall   28.1 ms   hello: 26.3 ms   <= 1.5x
//           idle, anonymous       41.2 MB                    <= 36 MB   OVER BUDGET
//
// Other load on the machine slows everything down, so times are judged by their ratio to a baseline
// from the same run. A missed budget is printed but does not fail the benchmark.
// scripts/test/bench.ts collects these lines.

export interface Measurement {
  readonly what: string
  readonly value: number
  readonly unit: Unit
  /** The baseline: the same measurement for another program in the same run. */
  readonly beside?: { readonly name: string; readonly value: number }
  readonly budget?: Budget
}

/** A limit on either the value in its unit, or its ratio to the baseline. */
export interface Budget {
  readonly of: 'value' | 'ratio'
  readonly max?: number
  readonly min?: number
}

/** The number of decimal places that are printed for each unit. */
const units = {
  ms: 1,
  s: 2,
  MB: 1,
  kB: 2,
  '%': 2,
  '/s': 0,
  us: 0,
  'kB/s': 2,
  'MB/s': 1,
  'Gbit/s': 2,
  'Mbit/s': 0,
  kpps: 1,
  '': 0,
} as const satisfies Readonly<Record<string, number>>
export type Unit = keyof typeof units

/** The marker by which scripts/test/bench.ts finds results that exceed their budget. */
export const overBudget = 'OVER BUDGET'

/** Prints a table of results under a title. */
export function printMeasurements(title: string, measurements: readonly Measurement[]): void {
  const rows = measurements.map(cellsOf)
  const widths = columns.map((name, column) =>
    Math.max(name.length, ...rows.map((cells) => cells[column]?.length ?? 0)),
  )
  console.log(`\n${title}`)
  for (const cells of [columns, ...rows]) {
    const padded = cells.map((cell, column) =>
      rightAligned.has(column)
        ? cell.padStart(widths[column] ?? 0)
        : cell.padEnd(widths[column] ?? 0),
    )
    console.log(`  ${padded.join('   ').trimEnd()}`)
  }
}

const columns: readonly string[] = ['ratio', 'what', 'ours', 'baseline', 'budget', '']
const rightAligned: ReadonlySet<number> = new Set([0, 2])

function cellsOf(measurement: Measurement): string[] {
  const { what, value, unit, beside, budget } = measurement
  return [
    beside === undefined ? '' : `${ratioOf(measurement).toFixed(2)}x`,
    what,
    formatValue(value, unit),
    beside === undefined ? '' : `${beside.name}: ${formatValue(beside.value, unit)}`,
    budget === undefined ? '' : formatBudget(budget, unit),
    budget === undefined || isMet(measurement, budget) ? '' : overBudget,
  ]
}

function ratioOf(measurement: Measurement): number {
  return measurement.beside === undefined
    ? Number.NaN
    : measurement.value / measurement.beside.value
}

function isMet(measurement: Measurement, budget: Budget): boolean {
  const judged = budget.of === 'value' ? measurement.value : ratioOf(measurement)
  return judged <= (budget.max ?? Infinity) && judged >= (budget.min ?? -Infinity)
}

function formatBudget(budget: Budget, unit: Unit): string {
  const bounds = [
    ...(budget.max === undefined ? [] : [{ sign: '<=', bound: budget.max }]),
    ...(budget.min === undefined ? [] : [{ sign: '>=', bound: budget.min }]),
  ]
  const suffix = budget.of === 'ratio' ? 'x' : unit === '' ? '' : ` ${unit}`
  return bounds.map(({ sign, bound }) => `${sign} ${bound}${suffix}`).join(', ')
}

function formatValue(value: number, unit: Unit): string {
  return `${value.toFixed(units[unit])} ${unit}`.trimEnd()
}

/** Returns the median. For an even number of values, this is the mean of the middle two. */
export function median(values: readonly number[]): number {
  const sorted = values.toSorted((a, b) => a - b)
  const upper = sorted[Math.floor(sorted.length / 2)]
  const lower = sorted[Math.floor((sorted.length - 1) / 2)]
  if (upper === undefined || lower === undefined) throw new Error('median of no values')
  return (upper + lower) / 2
}
