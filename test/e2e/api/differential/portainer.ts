// Repeats the calls of Portainer and its agent, and records what Portainer concludes from the
// responses. The calls follow docker/docker.go in portainer/agent, and pkg/snapshot/docker.go,
// api/docker/container.go and app/docker/models/containerStats.ts in portainer/portainer.

import type { Json, Recorder } from '../../../support/api-comparison.ts'

/** `agentId` is the container of a task on the overlay, which plays the part of Portainer's agent. */
export async function recordPortainer(api: Recorder, agentId: string): Promise<void> {
  api.note('portainer agent', await startAgent(api, agentId))
  api.note('portainer snapshot', await takeSnapshot(api))
  const { memory_stats: memory, blkio_stats: block } = await api.must('GET /containers/late/stats')
  api.note('portainer statistics', {
    hasCache: 'cache' in memory.stats,
    hasMemory: memory.usage > 0,
    isBlockList:
      block.io_service_bytes_recursive === null || Array.isArray(block.io_service_bytes_recursive),
  })
  for (const name of ['named', 'late'])
    api.note(`portainer recreate ${name}`, await recreate(api, name))
}

/** The agent finds its role, its service and the address that it advertises to its peers. */
async function startAgent(api: Recorder, id: string): Promise<object> {
  const { Swarm } = await api.must('GET /info')
  const { ManagerStatus } = await api.must(`GET /nodes/${Swarm.NodeID}`)
  // The agent identifies its container by the hostname.
  const { Config, NetworkSettings } = await api.must(`GET /containers/${id.slice(0, 12)}/json`)
  const addresses: string[] = []
  for (const { NetworkID, IPAddress } of Object.values<Json>(NetworkSettings.Networks)) {
    const { Ingress, Scope } = await api.must(`GET /networks/${NetworkID}`)
    if (!Ingress && Scope === 'swarm') addresses.push(IPAddress)
  }
  const service = Config.Labels['com.docker.swarm.service.name']
  return { isLeader: ManagerStatus.Leader, hostname: Config.Hostname, service, addresses }
}

async function takeSnapshot(api: Recorder): Promise<object> {
  for (const path of ['/_ping', '/version']) await api.must(`GET ${path}`)
  const { Swarm, NCPU } = await api.must('GET /info')
  const names = async (path: string, nameOf: (row: Json) => string) =>
    (await api.must(`GET ${path}`)).map(nameOf).sort()
  const containers: Record<string, object> = {}
  for (const { Id, State } of await api.must('GET /containers/json', { query: { all: 1 } })) {
    const { Name, Config, HostConfig } = await api.must(`GET /containers/${Id}/json`)
    containers[Name] = { State, Env: Config.Env, gpus: HostConfig.DeviceRequests }
  }
  return {
    isSwarm: Swarm.ControlAvailable,
    cpus: [NCPU, ...(await names('/nodes', (node) => node.Description.Resources.NanoCPUs))],
    services: await names('/services', ({ Spec }) => Spec.Name),
    images: await names('/images/json', ({ RepoTags }) => RepoTags.join()),
    volumes: (await api.must('GET /volumes')).Volumes.map(({ Name }: Json) => Name),
    networks: (await names('/networks', ({ Name }) => Name)).filter(
      (name: string) => name !== 'docker_gwbridge',
    ),
    containers,
  }
}

/** Creates a new container from the inspected settings of the old one, with the same addresses. */
async function recreate(api: Recorder, name: string): Promise<object> {
  const old = await api.must(`GET /containers/${name}/json`, { query: { size: 1 } })
  const networks = Object.entries<Json>(old.NetworkSettings.Networks).sort(([a], [b]) =>
    b.localeCompare(a),
  )
  await api.must(`POST /containers/${old.Id}/stop`, { query: { t: 0 } })
  await api.must(`POST /containers/${old.Id}/rename`, { query: { name: `${old.Name}-old` } })
  for (const [, { NetworkID }] of networks) {
    const body = { Container: old.Id, Force: true }
    await api.must(`POST /networks/${NetworkID}/disconnect`, { body })
  }
  // Portainer passes an arbitrary network here, which need not be the one in NetworkMode.
  const NetworkingConfig = { EndpointsConfig: Object.fromEntries(networks.slice(0, 1)) }
  const { Id } = await api.must('POST /containers/create', {
    query: { name: old.Name },
    body: { ...old.Config, HostConfig: old.HostConfig, NetworkingConfig },
  })
  for (const [, EndpointConfig] of networks.slice(1)) {
    const body = { Container: Id, EndpointConfig }
    await api.must(`POST /networks/${EndpointConfig.NetworkID}/connect`, { body })
  }
  await api.must(`POST /containers/${Id}/start`)
  await api.must(`DELETE /containers/${old.Id}`)
  const { State, NetworkSettings } = await api.must(`GET /containers/${Id}/json`)
  const [before, after] = [old.NetworkSettings.Networks.mesh, NetworkSettings.Networks.mesh]
  return {
    status: State.Status,
    networks: Object.keys(NetworkSettings.Networks).sort(),
    aliases: after.Aliases,
    hasSameAddress: before.IPAddress === after.IPAddress,
  }
}
