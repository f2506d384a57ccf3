// The requests of the differential test that involve an overlay network.

import type { Json, Recorder } from '../../../support/api-comparison.ts'
import { waitFor } from '../../../support/wait.ts'
import { filtersOf, image } from './requests.ts'

/**
 * Attaches a task and three standalone containers to an overlay, and leaves them running. Returns the
 * ID of the task's container.
 */
export async function recordOverlay(api: Recorder): Promise<string> {
  const { Id } = await api.ask('overlay create', 'POST /networks/create', {
    body: { Name: 'mesh', Driver: 'overlay', Attachable: true },
  })
  api.name(Id, 'mesh')
  const view = ({ HostConfig, NetworkSettings }: Json) => ({
    NetworkMode: HostConfig.NetworkMode,
    Dns: HostConfig.Dns,
    Networks: NetworkSettings.Networks,
  })
  const start = async (name: string, settings: object): Promise<void> => {
    const ask = { query: { name }, body: { Image: image, ...settings } }
    api.name((await api.must('POST /containers/create', ask)).Id, name)
    await api.must(`POST /containers/${name}/start`)
  }
  await start('named', {
    HostConfig: { NetworkMode: 'mesh' },
    NetworkingConfig: { EndpointsConfig: { mesh: { Aliases: ['named', 'alias'] } } },
  })
  await start('numbered', { HostConfig: { NetworkMode: Id } })
  await start('late', {})
  const body = { Container: 'late', EndpointConfig: { Aliases: ['late', 'latecomer'] } }
  await api.ask('overlay connect', 'POST /networks/mesh/connect', { body })
  api.replace((await api.must('GET /networks/bridge')).Id, 'bridge')
  for (const name of ['named', 'numbered', 'late']) {
    await api.ask(`overlay inspect ${name}`, `GET /containers/${name}/json`, { view })
  }
  await api.ask('overlay inspect', 'GET /networks/mesh')
  for (const [step, network] of Object.entries({ name: 'mesh', ID: Id })) {
    const events = await api.must('GET /events', {
      query: { until: Date.now() / 1000, ...filtersOf(`network=${network}`, 'event=connect') },
    })
    api.note(`overlay events by ${step}`, events)
    await api.ask(`overlay list by ${step}`, 'GET /containers/json', {
      query: filtersOf(`network=${network}`),
      view: (rows) => rows.map(view),
    })
  }
  const File = { Name: 'given', UID: '0', GID: '0', Mode: 0o444 }
  const given = { body: { Name: 'given', Data: 'dGV4dA==' } }
  const [secret, config] = [
    await api.must('POST /secrets/create', given),
    await api.must('POST /configs/create', given),
  ]
  const ContainerSpec = {
    Image: image,
    Mounts: [{ Type: 'volume', Source: 'kept', Target: '/kept' }],
    Secrets: [{ File, SecretID: secret.ID, SecretName: 'given' }],
    Configs: [{ File, ConfigID: config.ID, ConfigName: 'given' }],
  }
  await api.must('POST /services/create', {
    body: { Name: 'helper', TaskTemplate: { ContainerSpec, Networks: [{ Target: Id }] } },
  })
  const task = await waitFor({ what: 'a running task', timeoutMs: 60_000 }, async () => {
    const tasks: Json[] = await api.must('GET /tasks')
    return tasks.find(({ Status, ServiceID }) => Status.State === 'running' && ServiceID)
  })
  const { ContainerID } = task.Status.ContainerStatus
  api.name(task.ID, 'task')
  api.name(ContainerID, 'helper')
  await api.ask('overlay inspect task', `GET /containers/${ContainerID}/json`, { view })
  const Placement = { Constraints: ['node.hostname == nowhere'] }
  await api.must('POST /services/create', {
    body: { Name: 'waiting', TaskTemplate: { ContainerSpec: { Image: image }, Placement } },
  })
  const pending = await waitFor({ what: 'a pending task', timeoutMs: 60_000 }, async () => {
    const tasks: Json[] = await api.must('GET /tasks', { query: filtersOf('service=waiting') })
    return tasks.find(({ Status }) => Status.State === 'pending')
  })
  api.note('overlay pending task', { ContainerStatus: pending.Status.ContainerStatus ?? 'none' })
  return ContainerID
}
