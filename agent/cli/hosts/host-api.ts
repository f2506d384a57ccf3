// The client side of /skep/hosts. It defines the JSON types, and recognizes agents that are too old
// to have this route.

import { CodedError } from '../../../core/base/error.ts'
import { type ApiClient, type FilterValues, formatFilters, isMissingRoute } from '../api.ts'

export interface HostJson {
  readonly Name: string
  /** The name as the user wrote it, such as "bücher.example", instead of its Punycode form. */
  readonly DisplayName: string
  readonly Routes: readonly RouteJson[]
  readonly Certificate: Progress & {
    readonly Status: string
    readonly Source: 'authority' | 'root' | 'secret' | 'off'
    readonly NotAfter?: string
  }
}

export interface RouteJson extends Progress {
  readonly Path: string
  readonly ServiceName: string
  readonly Ports: readonly number[]
  /** The guards and other features, such as "allow" and "compress". Absent if there are none. */
  readonly Features?: readonly string[]
  readonly AuthSecret?: string
}

interface Progress {
  /** A sentence that describes the problem, or an empty string if there is no problem. */
  readonly Trouble: string
  /**
   * Whether the cluster is still setting up the host name's certificate or routes. If so, the
   * status may change soon.
   */
  readonly Pending: boolean
}

export interface HostListJson {
  readonly Hosts: readonly HostJson[]
  readonly Warnings: readonly {
    readonly Hostname?: string
    readonly ServiceName?: string
    readonly Message: string
  }[]
}

export function getHosts(api: ApiClient, filters: FilterValues): Promise<HostListJson> {
  const query = { filters: formatFilters(filters) }
  return explainOldAgent(api.get<HostListJson>('/skep/hosts', { query }))
}

/**
 * Awaits a response, and throws `not-supported` with an explanation if the agent is too old for the
 * route.
 */
export async function explainOldAgent<T>(answer: Promise<T>, feature = 'host names'): Promise<T> {
  try {
    return await answer
  } catch (error) {
    if (!isMissingRoute(error)) throw error
    const text = `this agent is too old to support ${feature}: upgrade it ("agent version" shows the client and server versions)`
    throw new CodedError('not-supported', text)
  }
}
