// Removes the helper networks (agent/containers/docker/docker-network.ts) after the agent has stopped. Docker would otherwise
// keep their routes and firewall rules, and restore them at every boot.

import type { NodeId } from '../../core/base/id.ts'
import { type JsonRecord, list, record, text, texts } from '../../core/base/loose-json.ts'
import { ApiClient, type Query } from '../cli/api.ts'
import { networkLabel, nodeLabel, taskLabel } from '../containers/labels.ts'

export interface DockerRelease {
  readonly socketPath: string
  /** The node that is being uninstalled. Its tasks' containers are removed, but not their volumes. */
  readonly erasedNode?: NodeId | undefined
  /** Whether a stopped container may lose its network, without which Docker cannot start it again. */
  readonly isFinal: boolean
}

/** A network that stays, because a container needs it. */
export interface KeptNetwork {
  readonly name: string
  readonly bridge: string
}

/** Throws a CodedError if Docker is unreachable or refuses a request. */
export async function releaseDockerNetworks(
  release: DockerRelease,
  signal: AbortSignal,
): Promise<readonly KeptNetwork[]> {
  const client = new ApiClient(`unix://${release.socketPath}`)
  const get = async (path: string, query: Query): Promise<JsonRecord[]> =>
    list(await client.get(path, { query, signal })).map(record)
  const remove = (path: string, query: Query = {}): Promise<unknown> =>
    client.delete(path, { query, signal })
  try {
    const needing: JsonRecord[] = []
    const prepared: JsonRecord[] = []
    for (const container of await get('/containers/json', { all: '1' })) {
      const fate = fateOf(container, release)
      if (fate === 'needs') needing.push(container)
      if (fate === 'prepared') prepared.push(container)
      if (fate === 'erased') await remove(`/containers/${text(container['Id'])}`, { force: '1' })
    }
    const helpers = await get('/networks', {
      filters: JSON.stringify({ label: [nodeLabel, networkLabel] }),
    })
    const kept = helpers.filter((network) => needing.some((each) => isOn(each, network)))
    const unused = helpers.filter((network) => !kept.includes(network))
    for (const container of prepared) {
      if (!unused.some((network) => isOn(container, network))) continue
      await remove(`/containers/${text(container['Id'])}`)
    }
    for (const network of unused) await remove(`/networks/${text(network['Id'])}`)
    return kept.map((network) => ({
      name: text(network['Name']),
      bridge: texts(network['Options'])['com.docker.network.bridge.name'] ?? '',
    }))
  } finally {
    client.close()
  }
}

/**
 * A task's container never runs twice, so it needs no network after its exit. A prepared container has
 * not run yet and goes with its network, because the next agent would fail to start it. That agent
 * creates both again.
 */
function fateOf(
  container: JsonRecord,
  { erasedNode, isFinal }: DockerRelease,
): 'needs' | 'prepared' | 'erased' | 'stopped' {
  const labels = texts(container['Labels'])
  const isTask = labels[taskLabel] !== undefined && labels[nodeLabel] !== undefined
  const state = text(container['State'])
  if (isTask && labels[nodeLabel] === erasedNode) return 'erased'
  if (!['created', 'exited', 'dead'].includes(state)) return 'needs'
  if (isTask) return state === 'created' ? 'prepared' : 'stopped'
  return isFinal ? 'stopped' : 'needs'
}

/** A container that has never started knows its networks only by the name or ID that it was given. */
function isOn(container: JsonRecord, network: JsonRecord): boolean {
  const terms = [text(network['Id']), text(network['Name'])]
  return Object.entries(record(record(container['NetworkSettings'])['Networks'])).some(
    ([key, endpoint]) => terms.includes(key) || terms.includes(text(record(endpoint)['NetworkID'])),
  )
}
