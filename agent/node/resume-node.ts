// Restarts the node that is stored in the state directory, using the machine's current addresses.

import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import { type MachineAddresses, readMachineAddresses } from '../base/machine-addresses.ts'
import { loadIdentity, type NodeIdentity, saveAddresses } from '../keys/identity.ts'
import { NodeKeys } from '../keys/node-keys.ts'
import { findManagerKeys } from '../manager/manager-lifecycle.ts'
import { realDisk } from '../storage/disk.ts'
import { loadMembers } from '../storage/members.ts'
import { ClusterNode } from './node.ts'
import type { NodeOptions } from './node-options.ts'
import { followAddresses } from './own-addresses.ts'

/** Starts the stored node. Returns undefined if the state directory contains no node. */
export async function resumeNode(options: NodeOptions): Promise<ClusterNode | undefined> {
  const { stateDirectory: directory } = options
  const stored = await loadIdentity(directory)
  if (stored === undefined) return undefined
  const identity = await withCurrentAddresses(stored, options)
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
  try {
    await node.open()
  } catch (error) {
    // The node would otherwise keep following the machine's addresses and saving its identity.
    await node.close()
    throw error
  }
  return node
}

/** Applies the daemon's flags and the machine's current addresses to the stored identity. */
async function withCurrentAddresses(
  stored: NodeIdentity,
  { stateDirectory, configured, log }: NodeOptions,
): Promise<NodeIdentity> {
  const identity = followAddresses(stored, { configured, machine: readAddressesOrNone() })
  const [before, now] = [stored.managerAddress, identity.managerAddress]
  if (before !== now) log('info', 'node.address', { before, now })
  if (identity !== stored) await saveAddresses(identity, { stateDirectory, log })
  return identity
}

/** If the kernel cannot be queried, the flags still apply, and the running node reports the error. */
function readAddressesOrNone(): MachineAddresses {
  try {
    return readMachineAddresses()
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    return { all: [], defaultRouteInterface: undefined }
  }
}
