// Sets the V8 flags of the processes that run for months. V8's defaults suit a program that has the
// machine to itself. The flags apply to all threads. Set them after Node's own modules are loaded,
// because V8 then rejects the code caches of those modules.

import { setFlagsFromString } from 'node:v8'

/**
 * Turns off the baseline compiler. It compiles every function that has run a few times, and V8 never
 * frees the result. The optimizing compilers still compile the hot functions.
 */
export function omitBaselineCode(): void {
  setFlagsFromString('--no-sparkplug')
}

/**
 * Keeps the young generation at its initial size, and collects the old generation when it has grown by
 * 30%, as on a small machine. On a large one, V8 lets the old generation grow fourfold.
 */
export function limitHeapGrowth(): void {
  setFlagsFromString('--semi-space-growth-factor=1 --heap-growing-percent=30')
}
