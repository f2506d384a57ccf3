// Checks on this machine's link whether an address is free to become a floating address.

import { firstIp, formatCidr, formatIp, lastIp, subnetOf } from '../../core/base/address.ts'
import { NeighborProbe } from '../../net/linux/neighbors/neighbor-probe.ts'
import { withNetlink } from '../../net/linux/netlink/netlink.ts'
import type { Clock } from '../base/clock.ts'
import { isOwnMac, placeOf, takeSurvey } from './floating-links.ts'

/**
 * The result of a check. `detail` is the interface for `container` and `unplugged`, the subnet for
 * `network` and `broadcast`, and the other machine's MAC address for `used`.
 */
export interface AddressCheck {
  readonly result:
    | 'free'
    | 'used'
    | 'own'
    | 'outside'
    | 'container'
    | 'unplugged'
    | 'network'
    | 'broadcast'
  readonly detail?: string
}

/** The probes last long enough for a wireless device that wakes for every few beacons. */
const probeCount = 5
const probeMs = 150

/** `address` must be in canonical form. Throws an error that contains the errno. */
export async function checkAddress(
  address: string,
  { clock, signal }: { readonly clock: Pick<Clock, 'sleep'>; readonly signal: AbortSignal },
): Promise<AddressCheck> {
  const survey = withNetlink(takeSurvey)
  const place = placeOf(address, survey)
  if (place.type === 'outside' || place.type === 'own') return { result: place.type }
  if (place.type !== 'link') return { result: place.type, detail: place.name }
  const { subnet, target } = place
  const detail = formatCidr(subnetOf(subnet))
  // Both addresses of a /31 (RFC 3021) or /127 (RFC 6164) are for hosts.
  const hasSpecial = subnet.prefix < (subnet.ip.version === 4 ? 31 : 127)
  if (hasSpecial && formatIp(firstIp(subnet)) === address) return { result: 'network', detail }
  if (hasSpecial && subnet.ip.version === 4 && formatIp(lastIp(subnet)) === address) {
    return { result: 'broadcast', detail }
  }
  const socket = new NeighborProbe(target)
  try {
    for (let count = 0; count < probeCount; count++) {
      socket.probe()
      await clock.sleep(probeMs, signal)
      const answer = socket
        .receive()
        .find(({ type, mac }) => type === 'answer' && !isOwnMac(mac, survey))
      if (answer !== undefined) return { result: 'used', detail: answer.mac }
    }
    return { result: 'free' }
  } finally {
    socket.close()
  }
}
