// What DNS says of a host name. It is looked at only to explain why an authority has not found us, and to notice when
// that may have changed: behind NAT or a split horizon we see something else than the authority does.
//
// The name servers are asked, not the system's resolver: /etc/hosts and search domains mean nothing to an authority.

import { Resolver } from 'node:dns/promises'
import { formatIp, parseIp } from '../../core/base/address.ts'
import { codeOf } from '../../core/base/system-faults.ts'

/** Enough for any sentence; the same ones each time, for they are sorted first. */
const addressesMax = 32
const noRecords = ['ENOTFOUND', 'ENODATA']

/** A and AAAA, sorted; of an address, that. Undefined if DNS does not answer. Throws the signal's reason. */
export async function lookUpName(
  name: string,
  signal: AbortSignal,
): Promise<readonly string[] | undefined> {
  if (parseIp(name) !== undefined) return [name]
  signal.throwIfAborted()
  // A new one reads resolv.conf anew, and has no cache.
  const resolver = new Resolver({ timeout: 2_000, tries: 2 })
  const cancel = (): void => resolver.cancel()
  signal.addEventListener('abort', cancel)
  try {
    const found = await Promise.all([resolver.resolve4(name), resolver.resolve6(name)].map(orNone))
    const addresses = found.flat().flatMap((text) => parseIp(text) ?? [])
    return [...new Set(addresses.map(formatIp))].sort().slice(0, addressesMax)
  } catch {
    signal.throwIfAborted()
    return undefined
  } finally {
    signal.removeEventListener('abort', cancel)
    cancel()
  }
}

function orNone(asked: Promise<readonly string[]>): Promise<readonly string[]> {
  return asked.catch((error: unknown) => {
    if (noRecords.includes(codeOf(error))) return []
    throw error
  })
}
