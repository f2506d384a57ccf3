// Compiles regular expressions from client filters safely. With Node's default engine, a pattern
// such as `(a+)+$` takes exponential time and would block the whole agent. This file uses V8's
// linear-time engine, which gives the same guarantee as Go's regexp package in Docker.

/** The maximum length of a pattern, which is far more than any real filter needs. */
const lengthMax = 1_024
let isPrepared = false

/**
 * Compiles a pattern. Returns undefined if the pattern is invalid or cannot be matched in linear
 * time (`\1`, `(?=a)`).
 */
export function clientPattern(source: string): RegExp | undefined {
  if (source.length > lengthMax) return undefined
  if (!isPrepared) {
    // The V8 flag must stay enabled after the pattern is compiled, because V8 checks the flag at
    // every match. The flag does not affect other regular expressions.
    const { setFlagsFromString } = process.getBuiltinModule('node:v8')
    setFlagsFromString('--enable-experimental-regexp-engine')
    isPrepared = true
  }
  try {
    return new RegExp(source, 'l')
  } catch {
    return undefined
  }
}
