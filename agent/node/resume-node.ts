// Restarts the node that is stored in the state directory, using the machine's current addresses.

import { defined } from '../../core/base/defined.ts'
import { equal } from '../../core/base/equal.ts'
import { CodedError } from '../../core/base/error.ts'
import { formatHostPort, parseHostPort } from '../base/addresses.ts'
import { type Addresses, loadIdentity, type NodeIdentity, saveIdentity } from '../keys/identity.ts'
import { NodeKeys } from '../keys/node-keys.ts'
import { findManagerKeys } from '../manager/manager-lifecycle.ts'
import { realDisk } from '../storage/disk.ts'
import { loadMembers } from '../storage/members.ts'
import { ClusterNode } from './node.ts'
import type { NodeOptions } from './node-options.ts'

/** Starts the stored node. Returns undefined if the state directory contains no node. */
export async function resumeNode(options: NodeOptions): Promise<ClusterNode | undefined> {
  const { stateDirectory: directory } = options
  const stored = await loadIdentity(directory)
  if (stored === undefined) return undefined
  const identity = followConfiguration(stored, options)
  if (identity !== stored) await saveIdentity(directory, identity)
  const place = { disk: realDisk, directory }
  const nodeKeys = await NodeKeys.load(place)
  const managerKeys =
    identity.manager === undefined ? undefined : await findManagerKeys(place, options)
  const node = new ClusterNode(options, {
    identity,
    nodeKeys,
    ...defined({ managerKeys }),
  })
  const members = await loadMembers(directory, options.damages)
  if (members !== undefined) {
    try {
      node.trust.take(members, { isOwn: true })
    } catch (error) {
      // An invalid member table is not fatal. A manager rebuilds the table from its Raft log, and a
      // worker receives it again from a manager.
      if (!(error instanceof CodedError)) throw error
      options.log('warn', 'members.unreadable', { reason: error.message })
    }
  }
  await node.open()
  return node
}

/** Returns the daemon's addresses in the form stored in the identity. */
export function addressesOf({ configured }: Pick<NodeOptions, 'configured'>): Addresses {
  return { listen: configured.listen, advertise: configured.advertise }
}

/**
 * Returns the node's identity, updated with the daemon's current addresses. If the value of an
 * address flag has changed, the new value always takes effect. Without a flag, the node's address
 * changes when the machine's address changes. The exception is a node whose address was explicitly
 * set, at init or join, to a value other than the machine's address.
 */
export function followConfiguration(
  identity: NodeIdentity,
  options: Pick<NodeOptions, 'configured' | 'log'>,
): NodeIdentity {
  const now = options.configured
  const before = identity.configured ?? addressesOf(options)
  const follow = (name: keyof Addresses, inUse: string): string => {
    if (now[name] === before[name]) return inUse
    return now.given.includes(name) ? now[name] : followMachine(inUse, before[name], now[name])
  }
  const { address, listenAddress } = identity
  const managerAddress = follow('advertise', identity.managerAddress)
  const isAdvertised = managerAddress !== identity.managerAddress
  const { host } = parseHostPort(managerAddress)
  const isAddressFollowed = isAdvertised && address === parseHostPort(identity.managerAddress).host
  const next = {
    ...identity,
    configured: addressesOf(options),
    listenAddress: follow('listen', listenAddress),
    managerAddress,
    address: isAddressFollowed ? host : address,
    ...(isAddressFollowed && identity.dataPathAddress === address ? { dataPathAddress: host } : {}),
  }
  if (equal(next, identity)) return identity
  if (isAdvertised) {
    options.log('info', 'node.address', { before: identity.managerAddress, now: managerAddress })
  }
  return next
}

/**
 * Returns the address to use after the machine's own address has changed from `before` to `now`.
 * The address `inUse` is changed only if it has the same host as `before`. A custom port is
 * preserved.
 */
function followMachine(inUse: string, before: string, now: string): string {
  const [own, old, fresh] = [parseHostPort(inUse), parseHostPort(before), parseHostPort(now)]
  if (own.host !== old.host || isLoopback(fresh.host)) return inUse
  return formatHostPort({ host: fresh.host, port: own.port === old.port ? fresh.port : own.port })
}

function isLoopback(host: string): boolean {
  return host.startsWith('127.') || host === '::1'
}
