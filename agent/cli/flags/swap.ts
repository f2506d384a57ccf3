// Parses the values of the flags that control a service's use of swap.

import { CodedError } from '../../../core/base/error.ts'
import { parseMemoryBytes } from '../../../core/base/quantity.ts'
import { readInt } from './number.ts'

/** Parses an amount of swap. -1 means unlimited. */
export function parseSwapBytes(text: string): number {
  return text === '-1' ? -1 : parseMemoryBytes(text)
}

/** Parses a swappiness. -1 means the node's default. */
export function parseSwappiness(text: string): number {
  const value = readInt(text)
  if (value >= -1 && value <= 100) return value
  throw new CodedError('invalid-argument', "must be from 0 to 100, or -1 for the node's default")
}
