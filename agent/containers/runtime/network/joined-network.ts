// Lets a container, the guest, use the network namespace of another container, the owner.

import { closeSync, constants } from 'node:fs'
import { CodedError, reasonOf } from '../../../../core/base/error.ts'
import type { Log } from '../../../../core/base/log-record.ts'
import { openSync } from '../../../../net/linux/kernel-files.ts'
import type { ResolvedConfig } from '../container.ts'
import { type HeldContainer, isRunning } from '../held-container.ts'
import { openProcess } from '../processes.ts'
import type { Networks, OpenedNetwork } from './networks.ts'

type HeldContainers = ReadonlyMap<string, HeldContainer>

/**
 * Opens the namespace that the container joins, or returns undefined if it joins none. Throws
 * `conflict` if the owner is not running.
 */
export function openJoinedNetwork(
  config: ResolvedConfig,
  all: HeldContainers,
): (OpenedNetwork & { readonly ownerId: string }) | undefined {
  if (config.networkContainer === undefined) return undefined
  const owner = ownerOf(config, all)
  if (owner === undefined || !isAlive(owner)) {
    const text = `cannot join the network of container ${config.networkContainer}, because it is not running`
    throw new CodedError('conflict', text)
  }
  const ownerId = owner.config.id
  const processFd = openProcess(owner.state.pid, ownerId)
  try {
    const networkFd = openSync(`/proc/self/fd/${processFd}/ns/net`, constants.O_RDONLY)
    return { ownerId, networkFd, portFds: [], ports: [], addresses: [], resolvConf: '' }
  } finally {
    closeSync(processFd)
  }
}

/**
 * Removes the interfaces of exited owners from the namespaces that their guests keep alive, as Docker
 * does. A guest of a VPN container would otherwise reach the network directly until it has stopped.
 */
export function isolateGuests(
  all: HeldContainers,
  { networks, log }: { readonly networks: Networks; readonly log: Log },
): void {
  for (const guest of all.values()) {
    if (guest.config.networkContainer === undefined || !isAlive(guest)) continue
    const owner = ownerOf(guest.config, all)
    if (owner === undefined || isAlive(owner)) continue
    try {
      for (const endpoint of owner.config.endpoints) networks.disconnect(endpoint, guest.state.pid)
    } catch (error) {
      log('warn', 'container.network-kept', { container: guest.config.id, error: reasonOf(error) })
    }
  }
}

/** Returns the container that created the namespace. A guest's owner may itself be a guest. */
function ownerOf(config: ResolvedConfig, all: HeldContainers): HeldContainer | undefined {
  const owner = all.get(config.networkContainer ?? '')
  return owner?.config.networkContainer === undefined ? owner : ownerOf(owner.config, all)
}

function isAlive(held: HeldContainer): boolean {
  return isRunning(held) && !held.isEnding
}
