// Cleans up after an agent that has exited. `eraseRuntime` kills the runtime's containers and removes
// their cgroups and mounts, and `eraseNetworks` removes their bridges and firewall rules. The caller
// deletes the files. `namedVolumes` lists the data that the user may still need.

import { join } from 'node:path'
import type { Clock } from '../../base/clock.ts'
import type { DurableFiles } from '../../storage/durable-files.ts'
import { openCgroups } from './cgroup.ts'
import { VolumeMounts } from './drivers/volume-mounts.ts'
import { phases, readStatusNow } from './launcher/launch-status.ts'
import { findLauncher, killLauncher } from './launcher/launcher.ts'
import { defaultNetworkOn, isOverlay, type RuntimeNetwork, removeLink } from './network/network.ts'
import { removeRules } from './network/network-rules.ts'
import { parseNetworks } from './stored-shape.ts'
import { mountsDirectoryOf, openVolumes } from './volumes.ts'

const triesMax = 100
const waitMs = 50

export interface EraseOptions {
  /** The runtime's state directory. */
  readonly directory: string
  readonly files: DurableFiles
  readonly clock: Clock
}

/** Erases the runtime, if there is one, and returns the number of containers that were killed. */
export async function eraseRuntime({ directory, files, clock }: EraseOptions): Promise<number> {
  const containers = join(directory, 'containers')
  const ids = files.list(containers) ?? []
  const ended = ids.filter((id) => killLauncher(join(containers, id))).length
  await new VolumeMounts({
    directory: mountsDirectoryOf(join(directory, 'volumes')),
    volumes: { find: () => undefined },
    clock,
    log: () => undefined,
  }).releaseAll()
  const networks = files.look(join(directory, 'networks.json'), parseNetworks)
  if (ids.length === 0 && networks.type === 'absent') return 0
  const cgroups = openCgroups()
  let left = ids
  for (let attempt = 0; left.length > 0 && attempt < triesMax; attempt++) {
    left = left.filter((id) => !cgroups.remove(id))
    if (left.length > 0) await clock.sleep(waitMs)
  }
  cgroups.removeParent()
  return ended
}

type Stored = Pick<EraseOptions, 'directory' | 'files'>

export function hasRunningContainers({ directory, files }: Stored): boolean {
  const containers = join(directory, 'containers')
  const ids = files.list(containers) ?? []
  // A launcher outlives its container for a moment.
  const hasEnded = (path: string): boolean => Number(readStatusNow(path)?.phase) === phases.ended
  return ids
    .map((id) => join(containers, id))
    .some((path) => findLauncher(path) !== undefined && !hasEnded(path))
}

/** Removes the firewall rules and the node-local bridges. Returns the names of those bridges. */
export function eraseNetworks({ directory, files }: Stored): readonly string[] {
  const networks = files.look(join(directory, 'networks.json'), parseNetworks)
  if (networks.type === 'absent') return []
  removeRules()
  const known = networks.type === 'value' ? networks.value : [usualNetwork]
  const bridges = known.filter((network) => !isOverlay(network)).map(({ bridge }) => bridge)
  for (const bridge of bridges) removeLink(bridge)
  return bridges
}

/** The default network, which is assumed if the network list is unreadable. */
const usualNetwork: RuntimeNetwork = defaultNetworkOn({ subnet: '', gateway: '' })

/**
 * Returns the names of the named volumes, which are deleted only at the user's explicit request.
 */
export function namedVolumes({ directory, files, clock }: EraseOptions): readonly string[] {
  const volumes = openVolumes({ directory: join(directory, 'volumes'), files, clock }).list()
  return volumes.flatMap(({ name, isAnonymous }) => (isAnonymous ? [] : name))
}
