// Lists and inspects containers. The engine's response is passed through unless it needs a change:
// overlays replace helper networks (overlay-names.ts), and the agent applies the filter `is-task`,
// because the engine recognizes only the tasks of Docker Swarm.

import { list, record } from '../../../core/base/loose-json.ts'
import { parseFilters, readSwitch } from '../../../core/store/query.ts'
import { taskLabel } from '../../containers/labels.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { sendJson, sendJsonText } from '../http/request-context.ts'
import { splitVersion } from '../http/version.ts'
import { forwardWhenThawed } from './exec-turns.ts'
import {
  formatFilters,
  loadOverlayNames,
  translateContainer,
  withHelpers,
} from './overlay-names.ts'
import { passThrough } from './pass-through.ts'

export const largeAnswer = {
  /** The timeout is long because the engine visits every file if the client requests sizes. */
  timeoutMs: 600_000,
  /** A container with a proxy's labels takes about 4 kB in the list. */
  bytesMax: 64 * 1024 * 1024,
} as const

/** GET /containers/json */
export async function listContainers(call: ClusterRequestContext): Promise<void> {
  const filters = new Map(parseFilters(call.query.get('filters') ?? undefined))
  const wantsTasks = readSwitch(filters, 'is-task')
  const names = await loadOverlayNames(call)
  if (wantsTasks === undefined && names === undefined) {
    return passThrough(call.api.engine, call.request, call.response)
  }
  const networks = filters.get('network')
  if (names && networks) filters.set('network', withHelpers(names, networks))
  filters.delete('is-task')
  const query = new URLSearchParams(call.query)
  query.set('filters', formatFilters(filters))
  // The limit applies after the filter. As in Docker, a limit also includes stopped containers.
  const limit = wantsTasks === undefined ? 0 : Number(query.get('limit') ?? 0)
  if (limit > 0) {
    query.set('all', '1')
    query.delete('limit')
  }
  await relayChanged(call, `/containers/json?${query}`, (json) =>
    list(json)
      .map(record)
      .filter(
        (row) => wantsTasks === undefined || taskLabel in record(row['Labels']) === wantsTasks,
      )
      .slice(0, limit > 0 ? limit : undefined)
      .map((row) => (names === undefined ? row : translateContainer(call, names, row))),
  )
}

/** GET /containers/{id}/json. The agent of another node translates its own response. */
export async function inspectContainer(call: ClusterRequestContext): Promise<void> {
  await forwardWhenThawed(call.api, call.request, async (owner) => {
    const names = owner === call.api.engine ? await loadOverlayNames(call) : undefined
    if (names === undefined) return passThrough(owner, call.request, call.response)
    const { rest } = splitVersion(call.request.url ?? '/')
    await relayChanged(call, rest, (json) => translateContainer(call, names, record(json)))
  })
}

/** Sends the engine's JSON for a path after `change`, or the engine's error unchanged. */
export async function relayChanged(
  call: ClusterRequestContext,
  path: string,
  change: (json: unknown) => unknown,
): Promise<void> {
  const { status, body, json } = await call.api.engine.json(call, { path, ...largeAnswer })
  if (status !== 200) return sendJsonText(call, status, body.trimEnd())
  // Invalid JSON must throw, or the client would mistake the failure for an empty list.
  const isExact = json !== undefined && !/":-?\d{16}/.test(body)
  sendJson(call, 200, change(isExact ? json : JSON.parse(body, keepLargeNumber)))
}

/** Keeps the digits of a 64-bit limit. Go's clients reject such a number after it has been rounded. */
function keepLargeNumber(_key: string, value: unknown, context?: { source?: string }): unknown {
  const isLarge = typeof value === 'number' && Math.abs(value) > Number.MAX_SAFE_INTEGER
  return isLarge ? Reflect.get(JSON, 'rawJSON')(context?.source) : value
}
