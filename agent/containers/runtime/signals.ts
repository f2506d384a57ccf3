// Parses signal names such as "SIGTERM", "term", "15" and "SIGRTMIN+3".

import { constants } from 'node:os'
import { CodedError } from '../../../core/base/error.ts'

/** The range of real-time signals, as the C library numbers them. */
const realTimeMin = 34
const realTimeMax = 64

/**
 * Returns the signal's number, or undefined for an empty string. Throws `invalid-argument` with
 * Docker's message for an unknown signal.
 */
export function parseSignal(text: string): number | undefined {
  if (text === '') return undefined
  const name = text.toUpperCase().replace(/^SIG/, '')
  const number = /^\d+$/.test(name) ? Number(name) : numberOf(name)
  if (number !== undefined && number >= 1 && number <= realTimeMax) return number
  throw new CodedError('invalid-argument', `Invalid signal: ${text}`)
}

function numberOf(name: string): number | undefined {
  const realTime = /^RT(MIN|MAX)([+-]\d+)?$/.exec(name)
  if (realTime !== null) {
    return (realTime[1] === 'MIN' ? realTimeMin : realTimeMax) + Number(realTime[2] ?? 0)
  }
  return Object.entries(constants.signals).find(([each]) => each === `SIG${name}`)?.[1]
}
