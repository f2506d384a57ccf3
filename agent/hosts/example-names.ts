// Names and addresses that are kept for examples (RFC 2606, RFC 5737, RFC 3849, RFC 9637). Let's Encrypt refuses them
// all, so it is not asked: who tries a line of the manual, or runs a test, makes no account there and agrees to no terms.

import { containsIp, parseCidr, parseIp } from '../../core/base/address.ts'
import { defaultAcme } from '../../core/object/cluster.ts'

const domains = ['example', 'example.com', 'example.net', 'example.org']
const networks = [
  ...['192.0.2.0/24', '198.51.100.0/24', '203.0.113.0/24', '2001:db8::/32', '3fff::/20'],
].flatMap((text) => parseCidr(text) ?? [])

/** True if that authority is the one that nobody has chosen, and the name is nobody's. */
export function isExampleForDefault(job: {
  readonly name: string
  readonly directoryUrl: string
}): boolean {
  if (job.directoryUrl !== defaultAcme.directoryUrl) return false
  const ip = parseIp(job.name)
  if (ip !== undefined) return networks.some((network) => containsIp(network, ip))
  return domains.some((domain) => `.${job.name}`.endsWith(`.${domain}`))
}
