// A leader before version 0.4.0 upgrades one worker at a time, and itself last. In a large cluster, the
// command therefore upgrades a few nodes first, so that a new leader can upgrade the rest in batches.

import type { AgentFile } from '../../../core/object/agent-file.ts'
import { isBefore040 } from '../../../core/object/upgrade.ts'
import type { NodeJson } from '../api-json.ts'

/** Batches would save at most two trials with fewer workers. */
const workersMin = 6

/**
 * Returns the managers, and one worker of each architecture, which tries the file before them. The list
 * is empty if nothing would be gained.
 */
export function firstNodes(
  nodes: readonly NodeJson[],
  files: readonly Pick<AgentFile, 'version'>[],
): readonly NodeJson[] {
  const managers = nodes.filter(({ Spec }) => Spec?.Role === 'manager')
  const leader = managers.find(({ ManagerStatus }) => ManagerStatus?.Leader)
  const workers = nodes
    .filter(({ Spec, Status }) => Spec?.Role === 'worker' && Status?.State === 'ready')
    .sort((a, b) => (hostnameOf(a) < hostnameOf(b) ? -1 : 1))
  const isGain =
    isBefore040(leader?.Agent?.Version) && !files.some(({ version }) => isBefore040(version))
  if (!isGain || workers.length < workersMin) return []
  const groups = Map.groupBy(workers, ({ Description }) => Description?.Platform?.Architecture)
  return [...[...groups.values()].flatMap((group) => group.slice(0, 1)), ...managers]
}

export function hostnameOf({ ID, Description }: NodeJson): string {
  return Description?.Hostname ?? ID
}
