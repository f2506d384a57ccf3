// TAP: a network device whose cable ends in a file descriptor. What the kernel sends into it is
// read, what is written comes out of it.
//
//   read/write:  | virtio_net_hdr, 10 bytes | Ethernet frame, up to 64 kB with segmentation |
//
// With IFF_VNET_HDR and the offloads the kernel hands over whole super-frames, unsegmented and
// without checksum; the header says what is still to be done. That is 4 to 14 times the throughput.
// A persistent TAP stays when its descriptor is closed, and is opened again by its name.
//
// Source: linux/if_tun.h (TUNSETIFF, TUNSETOFFLOAD, IFF_*, TUN_F_*), linux/if.h (ifreq).

import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import { checked, closeFd, cString, hasErrno, libc } from '../native/ffi.ts'
import { O_CLOEXEC, O_NONBLOCK, O_RDWR } from './constants.ts'
import { checkedLinkName } from './netlink/link.ts'
import { Netlink } from './netlink/netlink.ts'
import { isInUserNamespace } from './user-namespace.ts'

/** An open TAP. */
export interface Tap {
  readonly fd: number
  readonly name: string
  readonly index: number
}

/** struct ifreq: the name at 0, flags (i16) at 16. */
const ifreqBytes = 40
const ifreqFlagsAt = 16
const IFF_TAP = 0x2
const IFF_NO_PI = 0x1000
const IFF_VNET_HDR = 0x4000

const TUNSETIFF = 0x400454can
const TUNSETPERSIST = 0x400454cbn
const TUNSETOFFLOAD = 0x400454d0n
/** Checksums, TCP segments of both versions, with ECN; then UDP segments (Linux 6.2). */
const offloads = 0x01 | 0x02 | 0x04 | 0x08
const offloadsWithUdp = offloads | 0x20 | 0x40

/**
 * Makes a TAP in the thread's present network namespace, or attaches to the persistent one of that
 * name, and sets MTU and MAC; it is not switched on. Non-blocking. Throws unavailable where the
 * kernel has no /dev/net/tun or we have no right to it, EBUSY where somebody holds it already.
 */
export function openTap(options: {
  readonly name: string
  readonly mtu: number
  readonly mac?: string
  /** It outlives its descriptor: the frames of a dead agent wait for the next one. */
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
      checked(`keep of TAP ${name}`, libc().ioctl(fd, TUNSETPERSIST, 1n))
    }
    setOffloads(fd, name)
    return { fd, name, index: setUp(name, options) }
  } catch (error) {
    closeFd(fd)
    throw error
  }
}

function openTun(): number {
  const path = '/dev/net/tun'
  try {
    return checked(
      `open of ${path}`,
      libc().open(cString(path), O_RDWR | O_NONBLOCK | O_CLOEXEC, 0),
    )
  } catch (error) {
    if (!hasErrno(error, 'ENOENT', 'ENODEV', 'ENXIO', 'EACCES', 'EPERM')) throw error
    const remedy = isInUserNamespace()
      ? `have the host give ${path} to this container`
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
  const netlink = new Netlink()
  try {
    const link = netlink.link(name)
    if (link === undefined) throw new CodedError('internal', `TAP ${name} went away at once`)
    const { mtu, mac } = options
    netlink.setLink({ index: link.index, mtu, ...defined({ mac }) })
    return link.index
  } finally {
    netlink.close()
  }
}

/** Closes it; one that is not persistent is gone then. */
export function closeTap(tap: Tap): void {
  closeFd(tap.fd)
}
