// Limits the logs of tasks, which Docker's default driver json-file would let grow without bound.
//
// Docker merges the daemon's log options into those of a container when it creates the container, and
// the request prevails (mergeAndVerifyLogConfig in Moby's daemon/logs.go). No route shows the daemon's
// options. The first container after a start of Docker or the agent is therefore created without
// limits and inspected. If it has none, it is created again, before it has ever run.

import { lstat } from 'node:fs/promises'
import { type JsonRecord, list, record, text } from '../../../core/base/loose-json.ts'
import { defaultLogLimits } from '../container-config.ts'
import { spaceAt } from '../disk-reclaimer.ts'
import { nodeLabel } from '../labels.ts'
import type { DockerClient } from './docker-client.ts'

const { bytesMax, filesMax } = defaultLogLimits
const limits = { 'max-size': `${bytesMax / 1024 ** 2}m`, 'max-file': String(filesMax) }

/** The limits that a daemon lacks. The key is its `setup`, which is replaced when Docker restarts. */
const lackedBy = new WeakMap<JsonRecord, JsonRecord>()

interface Creation {
  readonly client: DockerClient
  /** Creates a container and returns its ID. */
  readonly create: (body: JsonRecord) => Promise<string>
  readonly remove: (id: string) => Promise<void>
  readonly signal: AbortSignal
}

/** Creates a container with a rotated log, unless the request or the daemon has a driver or a size. */
export async function createWithRotation(body: JsonRecord, how: Creation): Promise<string> {
  const { client, create, remove, signal } = how
  const own = logConfigOf(body)
  if (own.driver !== '' || 'max-size' in own.options) return await create(body)
  const setup = await client.setup(signal)
  if (setup['LoggingDriver'] !== 'json-file') return await create(body)
  let lacked = lackedBy.get(setup)
  if (lacked === undefined) {
    const id = await create(body)
    const created = await inspect(client, id, signal)
    lacked = lackedLimitsOf(created)
    // The request's own option hides whether the daemon has that option too.
    if (!('max-file' in own.options)) lackedBy.set(setup, lacked)
    if (!('max-size' in lacked)) return id
    await remove(id)
  }
  const LogConfig = { Type: '', Config: { ...lacked, ...own.options } }
  return await create({ ...body, HostConfig: { ...record(body['HostConfig']), LogConfig } })
}

/**
 * Describes the running tasks whose unlimited log exceeds both the default limit and the free space.
 * Docker cannot limit an existing container, and truncating its file would break `logs --follow`,
 * because Docker keeps the position in memory.
 */
export async function findOversizedLogs(
  client: DockerClient,
  signal: AbortSignal,
): Promise<readonly string[]> {
  const root = text((await client.setup(signal))['DockerRootDir'])
  const { freeBytes } = await spaceAt(root)
  const query = { filters: { label: [nodeLabel] } }
  const running = await client.call({ method: 'GET', path: '/containers/json', query }, signal)
  const found: string[] = []
  for (const id of list(running).map((each) => text(record(each)['Id']))) {
    const file = await lstat(`${root}/containers/${id}/${id}-json.log`).catch(() => undefined)
    if (file === undefined || file.size <= Math.max(freeBytes, bytesMax * filesMax)) continue
    const container = await inspect(client, id, signal)
    if (!('max-size' in lackedLimitsOf(container))) continue
    found.push(`${text(container['Name']).slice(1)} has ${Math.round(file.size / 1e6)} MB`)
  }
  return found
}

async function inspect(client: DockerClient, id: string, signal: AbortSignal): Promise<JsonRecord> {
  return record(await client.call({ method: 'GET', path: `/containers/${id}/json` }, signal))
}

/** Without `max-size`, Docker rotates nothing, whatever `max-file` says. */
function lackedLimitsOf(container: JsonRecord): JsonRecord {
  const { driver, options } = logConfigOf(container)
  if (driver !== 'json-file' || 'max-size' in options) return {}
  return Object.fromEntries(Object.entries(limits).filter(([key]) => !(key in options)))
}

function logConfigOf(container: JsonRecord): {
  readonly driver: string
  readonly options: JsonRecord
} {
  const { Type, Config } = record(record(container['HostConfig'])['LogConfig'])
  return { driver: text(Type), options: record(Config) }
}
