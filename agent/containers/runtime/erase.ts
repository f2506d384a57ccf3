// Erase: ends the containers of a runtime whose agent is gone for good, and takes away what it put into
// this machine's kernel. Their files are the caller's, and this says which of them people may need yet.

import { join } from 'node:path'
import type { Clock } from '../../base/clock.ts'
import type { DurableFiles } from '../../storage/durable-files.ts'
import { openCgroups } from './cgroup.ts'
import { endLauncher } from './launcher/launcher.ts'
import { ownNetworkOn, type RuntimeNetwork, removeLink } from './network/network.ts'
import { removeRules } from './network/network-rules.ts'
import { parseNetworks } from './stored-shape.ts'
import { openVolumes } from './volumes.ts'

const triesMax = 100
const waitMs = 50

export interface EraseOptions {
  /** Of the runtime. */
  readonly directory: string
  readonly files: DurableFiles
  readonly clock: Clock
}

/** Returns how many containers were ended. Fine where no runtime was. */
export async function eraseRuntime({ directory, files, clock }: EraseOptions): Promise<number> {
  const containers = join(directory, 'containers')
  const ids = files.list(containers) ?? []
  const ended = ids.filter((id) => endLauncher(join(containers, id))).length
  const networks = files.look(join(directory, 'networks.json'), parseNetworks)
  if (ids.length === 0 && networks.type === 'absent') return 0
  const cgroups = openCgroups()
  let left = ids
  for (let attempt = 0; left.length > 0 && attempt < triesMax; attempt++) {
    left = left.filter((id) => !cgroups.remove(id))
    if (left.length > 0) await clock.sleep(waitMs)
  }
  // The folder that they were in, unless another agent has some there.
  cgroups.remove('')
  if (networks.type !== 'absent') {
    removeRules()
    const known = networks.type === 'value' ? networks.value : [usualNetwork]
    const ofThisNode = known.filter(({ id, local }) => id === undefined || local !== undefined)
    for (const { bridge } of ofThisNode) removeLink(bridge)
  }
  return ended
}

/** What there is where nobody has made any. */
const usualNetwork: RuntimeNetwork = ownNetworkOn({ subnet: '', gateway: '' })

/** Names of the volumes that a person has named: they go by his word alone. */
export function namedVolumes({ directory, files, clock }: EraseOptions): readonly string[] {
  const volumes = openVolumes({ directory: join(directory, 'volumes'), files, clock }).list()
  return volumes.flatMap(({ name, isAnonymous }) => (isAnonymous ? [] : name))
}
