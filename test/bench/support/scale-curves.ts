// Prints scaling results, which compare the cost at ten times the typical size with the cost at the
// typical size.

import { type Measurement, printMeasurements, type Unit } from './measurements.ts'

export interface Curve {
  readonly what: string
  readonly unit: Unit
  /** One value for each size. */
  readonly values: readonly number[]
  /**
   * An operation on all objects may grow with their number, but an operation on one object should
   * not.
   */
  readonly concerns: 'all' | 'one'
  /**
   * The cost of a bare loop at each size. Its growth is unavoidable, so it is added to the budget.
   */
  readonly floors?: readonly number[]
}

/**
 * The budgets include a margin, because identical runs differ by 20%, and by more for small values.
 */
const budgets = { all: 12, one: 1.5 }

export function printCurves(
  title: string,
  sizes: readonly number[],
  curves: readonly Curve[],
): void {
  const measurementOf = (what: string, unit: Unit, values: readonly number[]): Measurement => ({
    what: `${what}: ${values.map((value) => Number(value.toPrecision(3))).join(', ')}`,
    unit,
    value: values.at(-1) ?? Number.NaN,
    beside: { name: `at ${sizes[0]}`, value: values[0] ?? Number.NaN },
  })
  printMeasurements(
    `${title}: ${sizes.join(', ')}`,
    curves.flatMap(({ what, unit, values, concerns, floors = [] }): readonly Measurement[] => {
      const more = ((floors.at(-1) ?? 0) - (floors[0] ?? 0)) / (values[0] ?? 1)
      const max = Number((budgets[concerns] + (floors.length === 0 ? 0 : more)).toFixed(2))
      return [
        { ...measurementOf(what, unit, values), budget: { of: 'ratio', max } },
        ...(floors.length === 0
          ? []
          : [measurementOf("  the kernel's part, in a bare loop", unit, floors)]),
      ]
    }),
  )
}
