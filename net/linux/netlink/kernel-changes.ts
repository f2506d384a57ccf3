// Reports changes to the links, addresses, policy rules, forwarding settings and nftables rules of
// this network namespace. The notification does not say what has changed, so the caller must
// inspect the state. The agent's own changes are reported too.
//
// Two netlink sockets subscribe to the kernel's multicast groups, so there is no polling.
//
// Source: linux/rtnetlink.h (RTNLGRP_*), linux/netfilter/nfnetlink.h (NFNLGRP_NFTABLES).

import { checked, libc, watchPermanently } from '../../native/ffi.ts'
import { MSG_DONTWAIT, SOCK_CLOEXEC } from '../constants.ts'
import { NETLINK_NETFILTER, NETLINK_ROUTE } from './netlink-socket.ts'

const AF_NETLINK = 16
const SOCK_RAW = 3
/**
 * The size of struct sockaddr_nl. Its fields are the family, padding, the port (chosen by the
 * kernel) and the groups.
 */
const addressBytes = 12

const routeGroups = {
  link: 1,
  address4: 5,
  rule4: 8,
  address6: 9,
  rule6: 19,
  // These netlink multicast groups report changes to the IP forwarding settings.
  settings4: 24,
  settings6: 25,
}
const nftablesGroup = 7
const route4Group = 7

const addressGroups = [routeGroups.address4, routeGroups.address6, route4Group]
const linkGroups = [routeGroups.link]
/** The subscribers of each list of groups. They share one socket, which is never closed. */
const subscribers = new Map<readonly number[], Set<() => void>>()

/**
 * Calls `onChange` after each change, possibly many times, until the thread exits. Throws
 * `unavailable` if the kernel does not support these notifications.
 */
export function watchKernelChanges(onChange: () => void): void {
  listen(NETLINK_ROUTE, Object.values(routeGroups), onChange)
  listen(NETLINK_NETFILTER, [nftablesGroup], onChange)
}

/**
 * Calls `onChange` after each change of an IP address or an IPv4 route, and returns a function that
 * unsubscribes. Throws like `watchKernelChanges`.
 */
export function watchAddressChanges(onChange: () => void): () => void {
  return subscribe(addressGroups, onChange)
}

/** Works like `watchAddressChanges`, but for changes of an interface, such as a lost carrier. */
export function watchLinkChanges(onChange: () => void): () => void {
  return subscribe(linkGroups, onChange)
}

function subscribe(groups: readonly number[], onChange: () => void): () => void {
  const listeners = subscribers.get(groups) ?? new Set()
  if (!subscribers.has(groups)) {
    listen(NETLINK_ROUTE, groups, () => {
      for (const listener of listeners) listener()
    })
    subscribers.set(groups, listeners)
  }
  listeners.add(onChange)
  return () => void listeners.delete(onChange)
}

function listen(family: number, groups: readonly number[], onChange: () => void): void {
  const what = `subscribe to notifications of netlink family ${family}`
  const fd = checked(what, libc().socket(AF_NETLINK, SOCK_RAW | SOCK_CLOEXEC, family))
  const address = Buffer.alloc(addressBytes)
  address.writeUInt16LE(AF_NETLINK, 0)
  address.writeUInt32LE(
    groups.reduce((mask, group) => (mask | (1 << (group - 1))) >>> 0, 0),
    8,
  )
  checked(what, libc().bind(fd, address, address.length))
  const news = Buffer.alloc(1)
  watchPermanently(fd, () => {
    // Each message is truncated to one byte, because its content is not needed. An overflow
    // (ENOBUFS) also counts as a change.
    while (libc().recv(fd, news, 1n, MSG_DONTWAIT) !== -1n);
    setImmediate(onChange)
  })
}
