// Implements GET /containers/json, which lists and filters containers.

import {
  checkFilters,
  matchesLabels,
  parseFilters,
  type QueryFilters,
} from '../../../core/store/query.ts'
import { clientPattern } from '../../base/pattern.ts'
import type { Container } from '../../containers/runtime/containers.ts'
import { isOn, sendJson } from '../http/request-context.ts'
import { requireContainer } from './container-find.ts'
import { formatContainerRow, stateOf } from './container-json.ts'
import { sizesOf } from './disk-use.ts'
import type { EngineRequestContext } from './request-context.ts'

/** GET /containers/json */
export async function listContainers(call: EngineRequestContext): Promise<void> {
  const filters = parseFilters(call.query.get('filters') ?? undefined)
  checkFilters(filters, [
    'ancestor',
    'before',
    'exited',
    'health',
    'id',
    'label',
    'name',
    'network',
    'since',
    'status',
    'volume',
  ])
  const { runtime } = call.parts
  const limit = Number(call.query.get('limit') ?? 0)
  const isAll = isOn(call, 'all') || limit > 0 || filters.has('status') || filters.has('exited')
  const found = runtime.containers
    .list()
    .filter(({ state }) => isAll || state.status === 'running')
    .filter((container) => matches(call, filters, container))
    .sort((left, right) => right.config.createdAtMs - left.config.createdAtMs)
  const shown = limit > 0 ? found.slice(0, limit) : found
  const hasSizes = isOn(call, 'size')
  const rows = shown.map(async (container) => ({
    ...formatContainerRow(call.parts, container),
    ...(hasSizes ? await sizesOf(call.parts, container.config) : {}),
  }))
  sendJson(call, 200, await Promise.all(rows))
}

function matches(call: EngineRequestContext, filters: QueryFilters, container: Container): boolean {
  const { parts } = call
  const { config, state } = container
  const createdAtMs = (name: string): number => requireContainer(call, name).config.createdAtMs
  const tests: Readonly<Record<string, (value: string) => boolean>> = {
    ancestor: (value) => parts.images.find(value)?.id === config.image.id,
    before: (value) => config.createdAtMs < createdAtMs(value),
    exited: (value) => state.status === 'ended' && state.exitCode === Number(value),
    health: (value) => parts.runtime.health.statusOf(config.id) === value,
    id: (value) => config.id.startsWith(value),
    // Container names start with a slash in the API. The pattern in a `name` filter can include or
    // omit that slash.
    name: (value) => isIn(value, `/${config.name}`) || isIn(value, config.name),
    network: (value) => networkNames(parts, config).includes(value),
    since: (value) => createdAtMs(value) < config.createdAtMs,
    status: (value) => stateOf(parts, container) === value,
    volume: (value) =>
      config.mounts.some((mount) => {
        return mount.target === value || (mount.type === 'volume' && mount.name === value)
      }),
  }
  return (
    matchesLabels(filters, 'label', config.labels) &&
    Object.entries(tests).every(([name, test]) => {
      const values = [...(filters.get(name) ?? [])]
      return values.length === 0 || values.some(test)
    })
  )
}

/** Returns the names and IDs of the container's networks. */
function networkNames(
  { runtime }: EngineRequestContext['parts'],
  { network, endpoints }: Container['config'],
): readonly string[] {
  if (network !== 'own') return [network]
  return endpoints.flatMap(({ networkId }) => {
    return networkId === undefined
      ? ['bridge']
      : [networkId, runtime.networks.find(networkId)?.name ?? '']
  })
}

function isIn(pattern: string, name: string): boolean {
  return clientPattern(pattern)?.test(name) ?? name.includes(pattern)
}
