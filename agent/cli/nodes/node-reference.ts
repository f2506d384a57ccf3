// Resolves the node name "self", which means the node to which the CLI is connected.

import { CodedError } from '../../../core/base/error.ts'
import type { ApiClient } from '../api.ts'
import type { InfoJson } from '../api-json.ts'

/** Returns the connected node's ID for "self", and returns any other name unchanged. */
export async function nodeReference(api: ApiClient, name: string): Promise<string> {
  if (name !== 'self') return name
  const info = await api.get<InfoJson>('/info')
  const id = info.Swarm?.NodeID ?? ''
  if (id !== '') return id
  // A node without an ID is not part of a swarm. Request the node list, so that the daemon fails
  // with its usual error for this case.
  await api.get('/nodes')
  throw new CodedError('not-found', 'node ID not found in /info')
}
