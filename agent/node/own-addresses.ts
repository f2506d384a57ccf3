// Decides which addresses a node uses, given the daemon's flags and the machine's current addresses.
//
//   no flag           follows the machine's default address
//   an interface      follows the address of that interface
//   an IP address     is kept, and is reported if the machine had it and has lost it
//
// A listen address or data path address that equals the advertised address moves with it. A listener
// on all addresses includes IPv6 once the node advertises an IPv6 address.

import { parseIp, sameIp } from '../../core/base/address.ts'
import { defined } from '../../core/base/defined.ts'
import { equal } from '../../core/base/equal.ts'
import type { Finding } from '../../core/object/node.ts'
import {
  formatHostPort,
  interfaceIn,
  parseAdvertised,
  parseHostPort,
  splitHostPort,
} from '../base/addresses.ts'
import {
  addressOn,
  coveringAddress,
  findAddress,
  hasAddress,
  isLoopbackHost,
  isWildcard,
  type MachineAddresses,
  nextDefaultAddress,
} from '../base/machine-addresses.ts'
import type { AddressNotes } from '../keys/address-notes.ts'
import type { Addresses, NodeIdentity } from '../keys/identity.ts'
import type { NodeOptions } from './node-options.ts'

type Configured = NodeOptions['configured']

/**
 * Returns the identity with the addresses that the node should use now, or the same object if nothing
 * has changed. `configured.given` lists the flags that may have changed since the identity was saved.
 */
export function followAddresses(
  identity: NodeIdentity,
  { configured, machine }: { readonly configured: Configured; readonly machine: MachineAddresses },
): NodeIdentity {
  const before = identity.configured ?? addressesOf({ configured })
  const notes = identity.addressNotes ?? {}
  const resolve = (name: keyof Addresses): string => {
    const { host, port } = splitHostPort(configured[name])
    const current = splitHostPort(before[name]).host
    const isPresent = machine.all.some(({ interfaceName }) => interfaceName === host)
    const named = isPresent ? host : interfaceIn(configured[name])
    const found =
      named !== undefined
        ? (addressOn(machine, named, current) ?? current)
        : host === '' && name === 'advertise'
          ? nextDefaultAddress(machine, { current, home: notes.homeInterface })
          : host
    return formatHostPort({ host: found, port })
  }
  const now = { ...configured, listen: resolve('listen'), advertise: resolve('advertise') }
  const isReplaced = (name: keyof Addresses): boolean =>
    configured.given.includes(name) && now[name] !== before[name]
  // A new value of a flag replaces the interface that was named at init or join.
  const { advertiseInterface, listenInterface, ...rest } = notes
  const kept = {
    ...rest,
    ...(isReplaced('advertise') ? {} : defined({ advertiseInterface })),
    ...(isReplaced('listen') ? {} : defined({ listenInterface })),
  }
  const flagged = followConfiguration({ ...identity, configured: before }, { configured: now })
  const moved = followInterfaces({ ...flagged, addressNotes: kept }, { old: identity, machine })
  const addressNotes = takeNotes(moved, { old: identity, machine })
  // The result is stored, so that a released agent also listens on IPv6 after a rollback.
  const next = { ...moved, listenAddress: listenAddressOf(moved), addressNotes }
  return equal(next, identity) ? identity : next
}

/** Returns the daemon's addresses as IP addresses, which is the form stored in the identity. */
export function addressesOf({ configured }: Pick<NodeOptions, 'configured'>): Addresses {
  return {
    listen: formatHostPort(parseHostPort(configured.listen)),
    advertise: formatHostPort(parseAdvertised(configured.advertise)),
  }
}

/**
 * Returns the node's identity, updated with the daemon's current IP addresses. If the value of an
 * address flag has changed, the new value always takes effect. Without a flag, the node's address
 * changes when the machine's address changes. The exception is a node whose address was explicitly
 * set, at init or join, to a value other than the machine's address.
 */
export function followConfiguration(
  identity: NodeIdentity,
  { configured: now }: Pick<NodeOptions, 'configured'>,
): NodeIdentity {
  const before = identity.configured ?? now
  const follow = (name: keyof Addresses, inUse: string): string => {
    if (now[name] === before[name]) return inUse
    return now.given.includes(name) ? now[name] : followMachine(inUse, before[name], now[name])
  }
  return {
    ...withManagerAddress(identity, follow('advertise', identity.managerAddress)),
    configured: { listen: now.listen, advertise: now.advertise },
    listenAddress: follow('listen', identity.listenAddress),
  }
}

/** Returns the host:port to which the node binds its listener. */
export function listenAddressOf({ listenAddress, managerAddress }: NodeIdentity): string {
  return coveringAddress(listenAddress, hostOf(managerAddress))
}

/**
 * Reports a node that advertises one of its machine's addresses and listens only on another. An
 * address that the machine has never had is not reported, because a router may forward it.
 */
export function findUncovered(identity: NodeIdentity): Finding[] {
  const { listenAddress, managerAddress, addressNotes, manager } = identity
  const [listening, advertised] = [hostOf(listenAddress), hostOf(managerAddress)]
  const [one, other] = [parseIp(listening), parseIp(advertised)]
  if (one === undefined || other === undefined || isWildcard(listening) || sameIp(one, other))
    return []
  if (addressNotes?.ownHosts?.includes(advertised) !== true) return []
  return [
    {
      // A worker is still reached through its managers, and a loopback address is chosen on purpose.
      level: manager === undefined || isLoopbackHost(listening) ? 'limit' : 'fault',
      text: `This node advertises ${managerAddress} but listens only on ${listenAddress}, so other nodes cannot connect to it.`,
      remedy: `Restart the agent with --listen-addr ${withHost(listenAddress, '0.0.0.0')}, or with the same address in --listen-addr and --advertise-addr.`,
    },
  ]
}

/** Reports the node's addresses that the machine once had and has lost. */
export function findVanished(identity: NodeIdentity, machine: MachineAddresses): Finding[] {
  const isGone = (host: string): boolean =>
    identity.addressNotes?.ownHosts?.includes(host) === true && !hasAddress(machine, host)
  const uses = Map.groupBy(
    hostsInUse(identity).filter(({ host }) => isGone(host)),
    ({ host }) => host,
  )
  return [...uses].map(([host, all]) => {
    const flags = all.map(({ flag }) => flag).join(' and ')
    const isDataPathOnly = all.every(({ flag }) => flag === '--data-path-addr')
    const change = isDataPathOnly
      ? `make this node leave and join again with another ${flags}`
      : `restart the agent with the new address in ${flags}`
    return {
      level: 'fault',
      text: `This machine no longer has the address ${host}, so other nodes cannot connect to it there.`,
      remedy: `Give the machine that address again, or ${change}. If you specify the name of an interface, the agent follows its address.`,
    }
  })
}

/** Moves the addresses that depend on an interface or on the advertised address. */
function followInterfaces(
  identity: NodeIdentity,
  { old, machine }: { readonly old: NodeIdentity; readonly machine: MachineAddresses },
): NodeIdentity {
  const { advertiseInterface, listenInterface, dataPathInterface } = identity.addressNotes ?? {}
  const on = (name: string | undefined, host: string): string =>
    addressOn(machine, name, host) ?? host
  const advertised = hostOf(old.managerAddress)
  const next =
    advertiseInterface === undefined
      ? identity
      : withManagerAddress(
          identity,
          withHost(identity.managerAddress, on(advertiseInterface, advertised)),
        )
  const listening = hostOf(next.listenAddress)
  const successor = hostOf(next.managerAddress)
  const isLeftBehind =
    listening === advertised && !hasAddress(machine, listening) && hasAddress(machine, successor)
  const listenHost =
    listenInterface === undefined && isLeftBehind ? successor : on(listenInterface, listening)
  const { dataPathAddress } = old
  return {
    ...next,
    listenAddress: withHost(next.listenAddress, listenHost),
    ...(dataPathInterface === undefined || dataPathAddress === undefined
      ? {}
      : { dataPathAddress: on(dataPathInterface, dataPathAddress) }),
  }
}

function takeNotes(
  identity: NodeIdentity,
  { old, machine }: { readonly old: NodeIdentity; readonly machine: MachineAddresses },
): AddressNotes {
  const notes = identity.addressNotes ?? {}
  const formerAddress =
    identity.managerAddress === old.managerAddress ? notes.formerAddress : old.managerAddress
  const host = hostOf(identity.configured?.advertise ?? '')
  const found = isLoopbackHost(host) ? undefined : findAddress(machine, host)?.interfaceName
  // A node that was created without a network takes the first address that appears, but does not
  // settle on that interface before the interface has the default route.
  const isProvisional =
    isLoopbackHost(hostOf(formerAddress ?? '')) && found !== machine.defaultRouteInterface
  const homeInterface = notes.homeInterface ?? (isProvisional ? undefined : found)
  const ownHosts = [...new Set(hostsInUse(identity).map((each) => each.host))].filter(
    (each) => notes.ownHosts?.includes(each) === true || findAddress(machine, each) !== undefined,
  )
  return { ...notes, ownHosts, ...defined({ formerAddress, homeInterface }) }
}

function hostsInUse({
  managerAddress,
  listenAddress,
  dataPathAddress,
}: NodeIdentity): readonly { readonly flag: string; readonly host: string }[] {
  return [
    { flag: '--advertise-addr', host: hostOf(managerAddress) },
    { flag: '--listen-addr', host: hostOf(listenAddress) },
    ...(dataPathAddress === undefined ? [] : [{ flag: '--data-path-addr', host: dataPathAddress }]),
  ]
}

/** Sets the manager address, and moves the node's other addresses that had the same host. */
function withManagerAddress(identity: NodeIdentity, managerAddress: string): NodeIdentity {
  const { address, dataPathAddress } = identity
  if (address !== hostOf(identity.managerAddress)) return { ...identity, managerAddress }
  const host = hostOf(managerAddress)
  const dataPath = dataPathAddress === address ? { dataPathAddress: host } : {}
  return { ...identity, managerAddress, address: host, ...dataPath }
}

/**
 * Returns the address to use after the machine's own address has changed from `before` to `now`.
 * The address `inUse` is changed only if it has the same host as `before`. A custom port is
 * preserved.
 */
function followMachine(inUse: string, before: string, now: string): string {
  const [own, old, fresh] = [splitHostPort(inUse), splitHostPort(before), splitHostPort(now)]
  const isSame = own.host === old.host || (isWildcard(own.host) && isWildcard(old.host))
  if (!isSame || isLoopbackHost(fresh.host)) return inUse
  return formatHostPort({ host: fresh.host, port: own.port === old.port ? fresh.port : own.port })
}

function hostOf(address: string): string {
  return splitHostPort(address).host
}

function withHost(address: string, host: string): string {
  return formatHostPort({ host, port: splitHostPort(address).port })
}
