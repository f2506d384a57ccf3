// Asks a manager which nodes meet placement constraints.

import { hasCode } from '../../../core/base/error.ts'
import type { ApiClient } from '../api.ts'

/** Returns the IDs of the nodes that meet the constraints, or none if the manager is too old to say. */
export async function allowedNodes(
  api: ApiClient,
  constraints: readonly string[],
): Promise<readonly string[]> {
  const task = { ContainerSpec: { Image: 'trial' }, Placement: { Constraints: constraints } }
  const body = { Services: [{ Name: 'trial', TaskTemplate: task }], Paths: [] }
  try {
    const { Nodes } = await api.post<{
      readonly Nodes: readonly { readonly ID: string; readonly Allowed: readonly number[] }[]
    }>('/skep/paths/find', { body })
    return Nodes.filter(({ Allowed }) => Allowed.length > 0).map(({ ID }) => ID)
  } catch (error) {
    if (hasCode(error, 'not-found') || hasCode(error, 'not-supported')) return []
    throw error
  }
}
