// A function whose test deliberately misses a condition, for the test of `make mutants`.

export function signOf(x: number): number {
  if (x === 0) return 0
  return x < -10 ? -2 : Math.sign(x)
}
