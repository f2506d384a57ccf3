// Curves as figures: the cost at ten times the usual size, and beside it that at the usual size.

import { printFigures, type Unit } from './figures.ts'

export interface Curve {
  readonly what: string
  readonly unit: Unit
  /** One for each size. */
  readonly values: readonly number[]
  /** Work for all may grow with them; work for one should not. */
  readonly concerns: 'all' | 'one'
}

/** Two runs of the same differ by a fifth; small figures by more. */
const budgets = { all: 12, one: 1.5 }

export function printCurves(
  title: string,
  sizes: readonly number[],
  curves: readonly Curve[],
): void {
  printFigures(
    `${title}: ${sizes.join(', ')}`,
    curves.map(({ what, unit, values, concerns }) => ({
      what: `${what}: ${values.map((value) => Number(value.toPrecision(3))).join(', ')}`,
      ...{ unit, value: values.at(-1) ?? Number.NaN },
      beside: { name: `at ${sizes[0]}`, value: values[0] ?? Number.NaN },
      budget: { of: 'ratio', max: budgets[concerns] },
    })),
  )
}
