// Shows when an access key or a join token expires.

import { formatUtc, nsPerMs } from '../../../core/base/time.ts'
import type { CliIo } from '../cli-io.ts'
import { writeLine } from '../messages.ts'
import { formatHumanDuration } from './units.ts'

/** Returns the fields of a list's row. `ExpiresAt` is empty if the object never expires. */
export function expiryFields(time: string | null): Readonly<Record<string, string>> {
  return { Expires: time ? formatUtc(time, 'minute') : 'never', ExpiresAt: time ?? '' }
}

/** Says how --expires was understood. This goes to standard error, because scripts capture the key. */
export function writeExpiry(io: CliIo, subject: string, lifetimeNs: number | undefined): void {
  if (lifetimeNs === undefined) return
  const ms = lifetimeNs / nsPerMs
  const date = formatUtc(io.now() + ms, 'minute')
  writeLine(
    io.stderr,
    `${subject} expires in ${formatHumanDuration(ms).toLowerCase()}, at ${date}.`,
  )
}
