// Some tests repeat one scenario on several engines, runtimes or releases. CI has time for only one
// of these variants, and `make soak` sets VARIANTS=all to run the others too. A file that uses this
// module must be listed in `variantTests` or `soakTests` of scripts/test/suites.ts. Do not skip the
// other variants, because CI counts a skipped test as a failure. Leave them out instead.

/** Returns the variants to run: all of them in `make soak`, and otherwise those in `usual`. */
export function selectVariants<T>(all: readonly T[], usual: readonly NoInfer<T>[]): readonly T[] {
  if (usual.length === 0 || !usual.every((variant) => all.includes(variant))) {
    throw new Error(`${JSON.stringify(usual)} is not a selection from ${JSON.stringify(all)}`)
  }
  return hasAllVariants() ? all : usual
}

export function hasAllVariants(): boolean {
  return process.env['VARIANTS'] === 'all'
}
