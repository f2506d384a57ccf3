// Implements GET /containers/json, which lists and filters containers.

import { CodedError } from '../../../core/base/error.ts'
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
import { networksOf, portRows } from './endpoint-json.ts'
import type { EngineRequestContext } from './request-context.ts'

/** GET /containers/json */
export async function listContainers(call: EngineRequestContext): Promise<void> {
  const filters = parseFilters(call.query.get('filters') ?? undefined)
  checkFilters(filters, [
    'ancestor',
    'before',
    'exited',
    'expose',
    'health',
    'id',
    'label',
    'name',
    'network',
    'publish',
    'since',
    'status',
    'volume',
  ])
  checkValues(filters)
  const { runtime } = call.parts
  const limit = Number(call.query.get('limit') ?? 0)
  const isAll = isOn(call, 'all') || limit > 0 || filters.has('status') || filters.has('exited')
  const found = runtime.containers
    .list()
    .filter((each) => isAll || !['created', 'exited'].includes(stateOf(call.parts, each)))
    .filter((container) => matches(call, filters, container))
    .sort((left, right) => right.config.createdAtMs - left.config.createdAtMs)
  const shown = limit > 0 ? found.slice(0, limit) : found
  const hasSizes = isOn(call, 'size')
  const rows = shown.map(async (container) => ({
    ...formatContainerRow(call, container),
    ...(hasSizes ? await sizesOf(call.parts, container.config) : {}),
  }))
  sendJson(call, 200, await Promise.all(rows))
}

/** A port or a range of ports, with an optional protocol. */
const portsPattern = /^(\d+)(?:-(\d+))?(?:\/(tcp|udp|sctp))?$/

const valuePatterns: Readonly<Record<string, RegExp>> = {
  exited: /^-?\d+$/,
  expose: portsPattern,
  health: /^(starting|healthy|unhealthy|none)$/,
  publish: portsPattern,
  status: /^(created|restarting|running|removing|paused|exited|dead)$/,
}

function checkValues(filters: QueryFilters): void {
  for (const [name, values] of filters) {
    const wrong = [...values].find((value) => valuePatterns[name]?.test(value) === false)
    if (wrong !== undefined)
      throw new CodedError('bad-request', `invalid filter '${name}=${wrong}'`)
  }
}

function matches(call: EngineRequestContext, filters: QueryFilters, container: Container): boolean {
  const { parts } = call
  const { config, state } = container
  const createdAtMs = (name: string): number => requireContainer(call, name).config.createdAtMs
  const hasPort = (value: string, side: 'PrivatePort' | 'PublicPort'): boolean => {
    const [, first, last = first, protocol = 'tcp'] = portsPattern.exec(value) ?? []
    return portRows(parts, container).some(
      ({ Type, [side]: port = -1 }) =>
        Type === protocol && port >= Number(first) && port <= Number(last),
    )
  }
  const tests: Readonly<Record<string, (value: string) => boolean>> = {
    ancestor: (value) => parts.images.find(value)?.id === config.image.id,
    before: (value) => config.createdAtMs < createdAtMs(value),
    exited: (value) => state.status === 'ended' && state.exitCode === Number(value),
    expose: (value) => hasPort(value, 'PrivatePort'),
    health: (value) => parts.runtime.health.statusOf(config.id) === value,
    id: (value) => config.id.startsWith(value),
    // Container names start with a slash in the API. The pattern in a `name` filter can include or
    // omit that slash.
    name: (value) => isIn(value, `/${config.name}`) || isIn(value, config.name),
    network: (value) =>
      networksOf(parts, config).some(({ id, name }) => name === value || id.startsWith(value)),
    publish: (value) => hasPort(value, 'PublicPort'),
    since: (value) => createdAtMs(value) < config.createdAtMs,
    status: (value) => stateOf(parts, container) === value,
    volume: (value) =>
      config.mounts.some((mount) => {
        if (mount.type === 'tmpfs') return mount.target === value
        return [mount.target, mount.type === 'bind' ? mount.source : mount.name].includes(value)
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

function isIn(pattern: string, name: string): boolean {
  return clientPattern(pattern)?.test(name) ?? name.includes(pattern)
}
