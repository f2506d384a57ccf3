// Opens TAP devices. A TAP is a virtual network device that is backed by a descriptor. Reading
// returns the frames that the kernel transmits on the device, and writing injects frames as if they
// had been received.
//
//   read/write:  | virtio_net_hdr, 10 bytes | Ethernet frame, up to 64 kB with segmentation |
//
// With IFF_VNET_HDR and offloads, the kernel passes large frames without segmenting them or
// computing checksums, and the header describes the remaining work. This gives 4 to 14 times the
// throughput. A persistent TAP survives the closing of its descriptor, and can be reopened by name.
//
// Source: linux/if_tun.h (TUNSETIFF, TUNSETOFFLOAD, IFF_*, TUN_F_*), linux/if.h (ifreq).

import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import { checked, closeFd, cString, hasErrno, libc } from '../native/ffi.ts'
import { O_CLOEXEC, O_NONBLOCK, O_RDWR } from './constants.ts'
import { checkedLinkName } from './netlink/link.ts'
import { withNetlink } from './netlink/netlink.ts'
import { isInContainer } from './user-namespace.ts'

/** An open TAP. */
export interface Tap {
  readonly fd: number
  readonly name: string
  readonly index: number
}

/** The size of struct ifreq. The name is at byte offset 0, and the flags (i16) are at offset 16. */
const ifreqBytes = 40
const ifreqFlagsAt = 16
const IFF_TAP = 0x2
const IFF_NO_PI = 0x1000
const IFF_VNET_HDR = 0x4000

const TUNSETIFF = 0x400454can
const TUNSETPERSIST = 0x400454cbn
const TUNSETOFFLOAD = 0x400454d0n
/**
 * The flags that enable checksum offload and TCP segmentation offload (for IPv4, IPv6 and ECN). UDP
 * segmentation offload needs Linux 6.2.
 */
const offloads = 0x01 | 0x02 | 0x04 | 0x08
const offloadsWithUdp = offloads | 0x20 | 0x40

/**
 * Creates a non-blocking TAP device in the thread's current network namespace, or attaches to the
 * persistent TAP device with that name. Sets the MTU and MAC address, but does not bring the
 * interface up. Throws `unavailable` if /dev/net/tun is missing or not accessible, and throws with
 * EBUSY if another process has the device open.
 */
export function openTap(options: {
  readonly name: string
  readonly mtu: number
  readonly mac?: string
  /** The device outlives its descriptor, so that a restarted agent can attach to it again. */
  readonly isPersistent?: boolean
}): Tap {
  const name = checkedLinkName(options.name)
  const fd = openTun()
  try {
    const request = Buffer.alloc(ifreqBytes)
    request.write(name, 0)
    request.writeUInt16LE(IFF_TAP | IFF_NO_PI | IFF_VNET_HDR, ifreqFlagsAt)
    checked(`open of TAP ${name}`, libc().ioctl(fd, TUNSETIFF, request))
    if (options.isPersistent === true) {
      checked(`make TAP ${name} persistent`, libc().ioctl(fd, TUNSETPERSIST, 1n))
    }
    setOffloads(fd, name)
    return { fd, name, index: setUp(name, options) }
  } catch (error) {
    closeFd(fd)
    throw error
  }
}

/** Reports whether /dev/net/tun can be opened. Throws after a passing failure, such as EMFILE. */
export function canOpenTap(): boolean {
  try {
    closeFd(openTun())
    return true
  } catch (error) {
    if (hasErrno(error, ...absenceErrors)) return false
    throw error
  }
}

const absenceErrors = ['ENOENT', 'ENODEV', 'ENXIO', 'EACCES', 'EPERM']

function openTun(): number {
  const path = '/dev/net/tun'
  try {
    return checked(
      `open of ${path}`,
      libc().open(cString(path), O_RDWR | O_NONBLOCK | O_CLOEXEC, 0),
    )
  } catch (error) {
    if (!hasErrno(error, ...absenceErrors)) throw error
    const remedy = isInContainer()
      ? `configure the host to pass ${path} into this container`
      : 'load the kernel module tun'
    throw new CodedError('unavailable', `${error.message}: ${remedy}`, {
      detail: error.detail,
      cause: error,
    })
  }
}

function setOffloads(fd: number, name: string): void {
  const set = (flags: number): number => libc().ioctl(fd, TUNSETOFFLOAD, BigInt(flags))
  if (set(offloadsWithUdp) === 0) return
  checked(`offloads of TAP ${name}`, set(offloads))
}

function setUp(name: string, options: { readonly mtu: number; readonly mac?: string }): number {
  return withNetlink((netlink) => {
    const link = netlink.link(name)
    if (link === undefined)
      throw new CodedError('internal', `TAP ${name} disappeared immediately after it was created`)
    const { mtu, mac } = options
    netlink.setLink({ index: link.index, mtu, ...defined({ mac }) })
    return link.index
  })
}

/** Closes the descriptor, which also removes the device unless it is persistent. */
export function closeTap(tap: Tap): void {
  closeFd(tap.fd)
}
