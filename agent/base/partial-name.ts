// Names the file that receives a copy until the copy is complete and replaces its destination.

import { systemClock } from './clock.ts'

/** The name omits that of the destination, which may already have the maximum length. */
export function partialName(): string {
  return `.skep-partial-${Buffer.from(systemClock.randomBytes(8)).toString('hex')}`
}
