// Defines how the routes of the web UI read from the agent.

import { type ApiClient, isUnknownRoute, type Query } from '../../cli/api.ts'

/** Sends a GET request to the agent. */
export type Get = <T>(path: string, query?: Query) => Promise<T>

/** Provides other requests than `Get`. The signal is aborted when the browser disconnects. */
export interface AgentCall {
  readonly api: ApiClient
  readonly signal: AbortSignal
}

/** Returns a handler for a rejection, which provides `value` if the agent is too old for the route. */
export function orIfOlder<T>(value: T): (error: unknown) => T {
  return (error) => {
    if (isUnknownRoute(error)) return value
    throw error
  }
}
