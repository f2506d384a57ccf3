// Checks that a command addresses one connected node of a service that runs separately on each node.
// Each of those nodes has its own data, so the command never picks the one that happens to be connected.

import { splitSlot } from '../../../core/object/name-meaning.ts'
import { isOnEachNode } from '../../../core/object/node-scope.ts'
import { formatNames } from '../../../core/status/wording.ts'
import type { ApiClient } from '../api.ts'
import type { NodeJson, ServiceJson, TaskJson } from '../api-json.ts'
import { exitError } from '../command.ts'
import { compareNatural } from '../output/natural-order.ts'

/** `tasks` are all tasks that `name` selects. Other kinds of service are not checked. */
export async function checkOneNode(
  api: ApiClient,
  { service, name }: { readonly service: ServiceJson; readonly name: string },
  tasks: readonly TaskJson[],
  { mayBeDown = false } = {},
): Promise<void> {
  if (!isOnEachNode(service.Spec?.Labels ?? {})) return
  const ids = new Set(tasks.map(({ NodeID }) => NodeID))
  const nodes = (await api.get<readonly NodeJson[]>('/nodes')).filter(({ ID }) => ids.has(ID))
  if (nodes.length > 1) {
    const choices = [...Map.groupBy(nodes, nameOf)]
      .flatMap(([host, same]) => (same.length > 1 ? same.map(({ ID }) => ID) : host))
      .sort(compareNatural)
      .map((node) => `${splitSlot(name).service}.${node}`)
    throw exitError(
      `${name} runs separately on ${nodes.length} nodes; specify one of them: ${formatNames(choices)}`,
      1,
    )
  }
  if (!mayBeDown) for (const node of nodes) checkConnected(node)
}

export function checkConnected(node: NodeJson): void {
  if (node.Status?.State !== 'down') return
  throw exitError(
    `node ${nameOf(node)} is down, so its containers and logs cannot be reached: try again when "agent node ls" shows it as Ready`,
    1,
  )
}

function nameOf({ ID, Spec, Description }: NodeJson): string {
  return Spec?.Name || Description?.Hostname || ID
}
