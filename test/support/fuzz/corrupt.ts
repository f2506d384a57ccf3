// Generates corrupted values and bytes from a seed, for tests of code that handles external input.

import { below, type Random } from '../../../core/base/random.ts'

/** Unusual values that are substituted for valid ones. */
export const odd: readonly unknown[] = [
  ...[null, true, false, 0, -1, 1, 1.5, 65_536, 2 ** 31, 2 ** 53, 1e21, 1e300],
  ...[
    '',
    ' ',
    '0',
    '-1',
    '1e999',
    'NaN',
    'null',
    'web',
    '*',
    '.',
    '..',
    '../../x',
    '/',
    '//[',
    '%00',
  ],
  ...[
    '\u0000',
    'a\nb',
    'a\r\nb: c',
    'ü中💥',
    '\ud800',
    '\u202e\u0007\u001b[2J',
    "'; #",
    '{{.Node.X',
    '{{',
  ],
  ...[
    '__proto__',
    'constructor',
    'toString',
    '(a+)+$',
    '[',
    '\\',
    '99999999999999999999',
    '1h',
    '-5s',
  ],
  ...[
    '2026-13-45T99:00:00Z',
    'sha256:x',
    `sha256:${'0'.repeat(64)}`,
    '::',
    '10.0.0.0/33',
    '127.0.0.1:0',
  ],
  ...[
    'x'.repeat(300),
    'x'.repeat(70_000),
    'a,b=c,=,,',
    'unix:///x',
    'container:web',
    'host',
    'none',
  ],
  ...[[], {}, [null], [[]], [{}], { '': '' }, { constructor: 1 }, Array(2_000).fill('a')],
]

export function pick<T>(random: Random, from: readonly T[]): T {
  return from[below(random, from.length)] as T
}

/** Returns true with a probability of 1 in `oneIn`. */
export function chance(random: Random, oneIn: number): boolean {
  return below(random, oneIn) === 0
}

/** Returns the value with some of its nested parts changed, removed or added. */
export function corrupt(random: Random, value: unknown, oneIn: number): unknown {
  if (chance(random, oneIn)) return pick(random, odd)
  if (Array.isArray(value)) {
    const items = value.map((each) => corrupt(random, each, oneIn))
    return chance(random, oneIn) ? [...items, ...items, pick(random, odd)] : items
  }
  if (value instanceof Uint8Array) {
    return chance(random, oneIn) ? new Uint8Array(corruptBytes(random, Buffer.from(value))) : value
  }
  if (typeof value !== 'object' || value === null) return value
  const entries = Object.entries(value)
    .filter(() => !chance(random, oneIn * 2))
    .map(([key, each]) => [key, corrupt(random, each, oneIn)] as const)
  if (chance(random, oneIn))
    entries.push([String(pick(random, odd)).slice(0, 80), pick(random, odd)])
  return Object.fromEntries(entries)
}

/**
 * Returns the value with one leaf changed. The rest stays valid, so the value passes more
 * validation steps.
 */
export function corruptLeaf(random: Random, value: unknown): unknown {
  if (typeof value !== 'object' || value === null || value instanceof Uint8Array) {
    return pick(random, odd)
  }
  const keys = Object.keys(value)
  if (keys.length === 0) return pick(random, odd)
  const chosen = pick(random, keys)
  // Keys are corrupted too, because users choose the names of labels and options.
  const key = chance(random, 10) ? String(pick(random, odd)).slice(0, 80) : chosen
  const entries = Object.entries(value).map(([name, each]) =>
    name === chosen ? [key, corruptLeaf(random, each)] : [name, each],
  )
  return Array.isArray(value) ? entries.map(([, each]) => each) : Object.fromEntries(entries)
}

/** Returns the bytes with some of them changed, removed, duplicated or inserted. */
export function corruptBytes(random: Random, bytes: Buffer): Buffer {
  const at = below(random, bytes.length + 1)
  const end = Math.min(bytes.length, at + below(random, 30))
  const middle = pick(random, [
    () => Buffer.alloc(0),
    () => Buffer.from(bytes.subarray(at, end).map((byte) => byte ^ (1 << below(random, 8)))),
    () => Buffer.concat([bytes.subarray(at, end), bytes.subarray(at, end)]),
    () => Buffer.from(Array.from({ length: 1 + below(random, 40) }, () => below(random, 256))),
  ])()
  return Buffer.concat([bytes.subarray(0, at), middle, bytes.subarray(end)])
}
