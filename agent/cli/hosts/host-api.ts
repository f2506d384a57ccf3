// /skep/hosts as commands see it: its JSON, and what an agent that is too old for it is told by.

import { CodedError, hasCode } from '../../../core/base/error.ts'
import { type ApiClient, type FilterValues, formatFilters } from '../api.ts'

export interface HostJson {
  readonly Name: string
  /** As people wrote it: "bücher.example". */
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
}

interface Progress {
  /** The sentence that says what is in the way; '' if nothing is. */
  readonly Trouble: string
  /** Within moments it may be otherwise. */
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
  return explainingAge(api.get<HostListJson>('/skep/hosts', { query }))
}

/** An older agent leaves our routes to its engine, which has no such page (404; its own runtime: 501). Throws not-supported. */
export async function explainingAge<T>(answer: Promise<T>): Promise<T> {
  try {
    return await answer
  } catch (error) {
    const isNoPage = hasCode(error, 'not-found') && error.message.includes('page not found')
    if (!isNoPage && !hasCode(error, 'not-supported')) throw error
    const text =
      'the agent that answers knows no host names: upgrade it ("agent version" shows both sides)'
    throw new CodedError('not-supported', text)
  }
}
