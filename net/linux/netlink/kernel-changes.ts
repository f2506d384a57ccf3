// Changes in the kernel's network: a sign that somebody has changed links, addresses, policy rules, forwarding
// or the firewall (nftables) of this network namespace. Not what: who hears it looks for himself, and our own
// changes are heard, too.
//
// Two netlink sockets are members of the kernel's groups for such news; on a quiet host nothing wakes anybody.
//
// Source: linux/rtnetlink.h (RTNLGRP_*), linux/netfilter/nfnetlink.h (NFNLGRP_NFTABLES).

import { checked, libc, watchForGood } from '../../native/ffi.ts'
import { MSG_DONTWAIT, SOCK_CLOEXEC } from '../constants.ts'
import { NETLINK_NETFILTER, NETLINK_ROUTE } from './netlink-socket.ts'

const AF_NETLINK = 16
const SOCK_RAW = 3
/** struct sockaddr_nl: family, padding, port (the kernel chooses), groups. */
const addressBytes = 12

const routeGroups = {
  link: 1,
  address4: 5,
  rule4: 8,
  address6: 9,
  rule6: 19,
  // Whether packets are forwarded.
  settings4: 24,
  settings6: 25,
}
const nftablesGroup = 7

/**
 * Calls back, at once and maybe often, when something has changed; for good: for as long as the thread lives.
 * Throws unavailable where the kernel has no such news.
 */
export function watchKernelChanges(onChange: () => void): void {
  listen(NETLINK_ROUTE, Object.values(routeGroups), onChange)
  listen(NETLINK_NETFILTER, [nftablesGroup], onChange)
}

function listen(family: number, groups: readonly number[], onChange: () => void): void {
  const what = `news of netlink family ${family}`
  const fd = checked(what, libc().socket(AF_NETLINK, SOCK_RAW | SOCK_CLOEXEC, family))
  const address = Buffer.alloc(addressBytes)
  address.writeUInt16LE(AF_NETLINK, 0)
  address.writeUInt32LE(
    groups.reduce((mask, group) => (mask | (1 << (group - 1))) >>> 0, 0),
    8,
  )
  checked(what, libc().bind(fd, address, address.length))
  const news = Buffer.alloc(1)
  watchForGood(fd, () => {
    // The rest of each is cut off. One that says that news were lost (ENOBUFS) is news as well.
    while (libc().recv(fd, news, 1n, MSG_DONTWAIT) !== -1n);
    setImmediate(onChange)
  })
}
