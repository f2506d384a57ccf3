// Lets a UDP socket that is bound to all addresses respond from the address that a client has
// contacted. By default, the kernel takes the source address from the route to the client, and a
// client with a connected socket drops a response from any other address.
//
//   struct cmsghdr      0 u64 length   8 level   12 type   16 data
//   struct in_pktinfo   0 interface    4 local address     8 destination in the IP header
//   struct in6_pktinfo  0 destination  16 interface
//
// Source: cmsg(3), ip(7), RFC 3542 section 6.

const IPPROTO_IP = 0
const IPPROTO_IPV6 = 41
const IP_PKTINFO = 8
const IPV6_PKTINFO = 50
const dataAt = 16

/** The space for the control messages of one datagram. A dual-stack socket gets both for IPv4. */
export const packetInfoBytes = 72

/**
 * Returns the control message that describes a datagram's destination, or undefined if there is
 * none. The IPv4 message is preferred, because it names a local address even for a broadcast.
 */
function findInfo(control: DataView): { readonly at: number; readonly isIp4: boolean } | undefined {
  let found: ReturnType<typeof findInfo>
  for (let at = 0; at + dataAt <= control.byteLength; ) {
    const level = control.getInt32(at + 8, true)
    const type = control.getInt32(at + 12, true)
    if (level === IPPROTO_IP && type === IP_PKTINFO) return { at, isIp4: true }
    if (level === IPPROTO_IPV6 && type === IPV6_PKTINFO) found = { at, isIp4: false }
    at += Math.max(dataAt, (control.getUint32(at, true) + 7) & ~7)
  }
  return found
}

/** Converts the local address in a datagram's control messages to a Map key. */
export function localAddressKey(control: DataView): number | string {
  const info = findInfo(control)
  if (info === undefined) return 0
  const word = (index: number): number => control.getUint32(info.at + dataAt + 4 * index)
  return info.isIp4 ? word(1) : `${word(0)} ${word(1)} ${word(2)} ${word(3)}`
}

/**
 * Returns the control message with which responses to a datagram must be sent. The result is empty
 * if the kernel has to choose the source address.
 */
export function responseControl(control: DataView): Uint8Array {
  const info = findInfo(control)
  if (info === undefined) return new Uint8Array(0)
  const start = control.byteOffset + info.at
  const message = new Uint8Array(control.buffer, start, control.getUint32(info.at, true)).slice()
  // The interface is cleared, because the route back to the client may use another interface.
  if (info.isIp4) return message.fill(0, dataAt, dataAt + 4)
  const prefix = control.getUint16(info.at + dataAt)
  const isMulticast = prefix >= 0xff00
  if (isMulticast) return new Uint8Array(0)
  const isLinkLocal = (prefix & 0xffc0) === 0xfe80
  return isLinkLocal ? message : message.fill(0, dataAt + 16)
}
