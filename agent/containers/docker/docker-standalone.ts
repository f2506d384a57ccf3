// Finds and connects standalone containers, which users attach to an overlay with `docker run
// --network`. The agent keeps no list of them. Docker's settings for each container record its
// assigned address, even while the container is stopped.

import { hasCode } from '../../../core/base/error.ts'
import {
  list as array,
  type JsonRecord,
  number,
  record,
  text,
  texts,
} from '../../../core/base/loose-json.ts'
import type { TaskEndpoint } from '../../../core/object/task.ts'
import type { StandaloneContainer, StandaloneRuntime } from '../executor.ts'
import { parseJsonLines } from '../json-lines.ts'
import { networkLabel, taskLabel } from '../labels.ts'
import type { DockerClient } from './docker-client.ts'
import type { HelperNetwork, HelperNetworks } from './docker-network.ts'

const ended = { pid: 0, resolvers: [] }

/**
 * Creates the interface that manages standalone containers, which users start themselves and attach
 * to overlay networks.
 */
export function createDockerStandaloneRuntime(
  client: DockerClient,
  networks: HelperNetworks,
): StandaloneRuntime {
  const find: StandaloneRuntime['find'] = async (container, signal) => {
    const path = `/containers/${encodeURIComponent(container)}/json`
    const found = record(await client.call({ method: 'GET', path }, signal))
    return { id: text(found['Id']), name: text(found['Name']).replace(/^\//, '') }
  }
  return {
    list: async (signal) => {
      const helpers = await networks.list(signal)
      return helpers.length === 0 ? [] : await listStandalone(client, helpers, signal)
    },
    changes: async function* (signal) {
      const filters = {
        type: ['container', 'network'],
        event: ['start', 'die', 'destroy', 'rename', 'connect', 'disconnect'],
      }
      const request = { method: 'GET', path: '/events', query: { filters } } as const
      const { body } = await client.stream(request, signal)
      yield
      for await (const _event of parseJsonLines(body)) yield
    },
    hasOwnNetwork: async (name, signal) => {
      try {
        const path = `/networks/${encodeURIComponent(name)}`
        const found = await client.call({ method: 'GET', path }, signal)
        // A network of Docker's own Swarm is hidden from clients, and may share an overlay's name.
        const { Labels, Scope } = record(found)
        return Scope !== 'swarm' && texts(Labels)[networkLabel] === undefined
      } catch (error) {
        if (hasCode(error, 'not-found')) return false
        throw error
      }
    },
    side: (id, signal) => networks.find(id, signal),
    connect: async (container, place, signal) => {
      const engineVersion = await client.engineVersion(signal)
      const { name: containerName } = await find(container, signal)
      await networks.connect(container, { ...place, containerName }, { engineVersion, signal })
    },
    disconnect: async (container, { engineId, isForced }, signal) => {
      const path = `/networks/${engineId}/disconnect`
      const body = { Container: container, Force: isForced }
      await client.slowCall({ method: 'POST', path, body }, signal)
    },
    find,
  }
}

async function listStandalone(
  client: DockerClient,
  helpers: readonly HelperNetwork[],
  signal: AbortSignal,
): Promise<readonly StandaloneContainer[]> {
  // The query has no network filter, because that filter omits containers that have not started
  // yet.
  const query = { all: true }
  const answer = await client.call({ method: 'GET', path: '/containers/json', query }, signal)
  const found = array(answer)
    .map(record)
    .filter((container) => texts(container['Labels'])[taskLabel] === undefined)
    .map((container) => parseStandalone(container, helpers))
    .filter(({ endpoints }) => endpoints.length > 0)
  return await Promise.all(
    found.map(async ({ isRunning, ...container }) => ({
      ...container,
      ...(isRunning ? await detailsOf(client, container.id, signal) : ended),
    })),
  )
}

async function detailsOf(
  client: DockerClient,
  id: string,
  signal: AbortSignal,
): Promise<Pick<StandaloneContainer, 'pid' | 'resolvers'>> {
  try {
    const path = `/containers/${id}/json`
    const found = record(await client.call({ method: 'GET', path }, signal))
    return {
      pid: number(record(found['State'])['Pid']),
      resolvers: array(record(found['HostConfig'])['Dns']).map(text),
    }
  } catch (error) {
    if (hasCode(error, 'not-found')) return ended
    throw error
  }
}

function parseStandalone(
  container: JsonRecord,
  helpers: readonly HelperNetwork[],
): Omit<StandaloneContainer, 'pid' | 'resolvers'> & { readonly isRunning: boolean } {
  const settings = record(record(container['NetworkSettings'])['Networks'])
  const endpoints = helpers.flatMap(({ id: networkId, name, engineId }): TaskEndpoint[] => {
    const found = Object.entries(settings).find(
      ([key, value]) =>
        key === name || key === engineId || text(record(value)['NetworkID']) === engineId,
    )
    if (found === undefined) return []
    const endpoint = record(found[1])
    const asked = record(endpoint['IPAMConfig'])
    const addresses = [text(asked['IPv4Address']), text(asked['IPv6Address'])]
    const given = addresses.filter((address) => address !== '')
    return [{ networkId, mac: text(endpoint['MacAddress']), addresses: given }]
  })
  const [name = ''] = array(container['Names']).map(text)
  const isRunning = ['running', 'paused'].includes(text(container['State']))
  return { id: text(container['Id']), name: name.replace(/^\//, ''), endpoints, isRunning }
}
