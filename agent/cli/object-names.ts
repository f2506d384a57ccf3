// Looks up the names of nodes, networks, services and tasks, for API messages that contain only
// IDs. If a lookup fails, the message keeps the ID.

import { CodedError, hasCode } from '../../core/base/error.ts'
import type { ApiClient } from './api.ts'
import type { NetworkJson, NodeJson, ServiceJson, TaskJson } from './api-json.ts'

/** The time limit of a lookup, which keeps an unhealthy cluster from delaying a message for long. */
const lookupMsMax = 5_000

/**
 * Matches an ID, together with the preceding word if that word is "network", "service" or "task".
 * An ID within a longer name, such as that of a volume, does not match.
 */
const idPattern = /(?:\b(network|service|task) )?\b(?<![.-])([0-9a-z]{25})\b/g

/**
 * Replaces the IDs in a message with names. An ID is treated as a node ID unless it follows the
 * word "network", "service" or "task".
 */
export async function withNames(api: ApiClient, message: string): Promise<string> {
  let text = message
  for (const [, kind = 'node', id = ''] of message.matchAll(idPattern)) {
    const name = await objectName(api, kind, id)
    if (kind === 'node' && (await isAmbiguous(api, name, id))) continue
    text = text.replace(new RegExp(`(?<![\\w.-])${id}`, 'g'), () => name)
  }
  return text
}

/** Machines from one disk image share a host name, with which a suggested command would fail. */
async function isAmbiguous(api: ApiClient, name: string, id: string): Promise<boolean> {
  const signal = AbortSignal.timeout(lookupMsMax)
  return await api.get<NodeJson>(`/nodes/${encodeURIComponent(name)}`, { signal }).then(
    ({ ID }) => ID !== id,
    (error: unknown) => !hasCode(error, 'not-found'),
  )
}

/** Returns the name of a node, network, service or task, or its ID if the name is unavailable. */
export async function objectName(api: ApiClient, kind: string, id: string): Promise<string> {
  const get = <T>(): Promise<T> =>
    api.get<T>(`/${kind}s/${encodeURIComponent(id)}`, { signal: AbortSignal.timeout(lookupMsMax) })
  try {
    if (kind === 'network') return (await get<NetworkJson>()).Name || id
    if (kind === 'service') return (await get<ServiceJson>()).Spec?.Name || id
    if (kind === 'node') {
      const { Spec, Description } = await get<NodeJson>()
      return Spec?.Name || Description?.Hostname || id
    }
    const { ServiceID = '', Slot, NodeID = '' } = await get<TaskJson>()
    const service = await objectName(api, 'service', ServiceID)
    if (service === ServiceID) return id
    return `${service}.${Slot || (await objectName(api, 'node', NodeID))}`
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    return id
  }
}
