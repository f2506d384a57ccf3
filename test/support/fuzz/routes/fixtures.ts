// Provides the objects that samples name, such as `$service`. Earlier requests may have changed or
// removed any object, so each fixture creates its object again if necessary.

import { list, record, text } from '../../../../core/base/loose-json.ts'
import type { Agent } from '../../agent.ts'
import { tarOf } from '../../images/tar.ts'
import {
  deployment,
  file,
  floatingAddress,
  inStack,
  registry,
  source,
  spareService,
  upload,
  webService,
} from './objects.ts'
import { entriesOf, type Sample, withEntries } from './sample.ts'
import { createKey, leaveCluster } from './site.ts'

/** Returns a function that creates the fixtures of a sample, and replaces their names in it. */
export async function openFixtures(agent: Agent): Promise<(sample: Sample) => Promise<Sample>> {
  const backup = await agent.request({ method: 'POST', path: '/skep/backup' })
  let count = 0
  const all: Fixtures = {
    ...clusterFixtures(agent),
    ...engineFixtures(agent),
    $name: async () => `app_new${count++}`,
    $accessKey: () => createKey(agent, 'read'),
    $backup: async () => backup.bytes,
    $backupKey: async () => backup.headers['skep-key'],
  }
  const resolve = async (value: object): Promise<object> => {
    const entries: [string, unknown][] = []
    for (const [key, each] of entriesOf(value)) {
      if (typeof each === 'string' && each.startsWith('$')) {
        const fixture = all[each]
        if (fixture === undefined) throw new Error(`there is no fixture ${each}`)
        entries.push([key, await fixture()])
      } else entries.push([key, entriesOf(each).length > 0 ? await resolve(Object(each)) : each])
    }
    return withEntries(value, entries)
  }
  return resolve
}

type Fixtures = Readonly<Record<string, () => Promise<unknown>>>

function helpersOf(agent: Agent) {
  const get = async (path: string) => record(await agent.json({ path }))
  /** Ignores a refusal, because the object may be in the wanted state already. */
  const post = (path: string, body?: unknown) => agent.request({ method: 'POST', path, body })
  const make = async (path: string, body?: unknown) =>
    record(await agent.json({ method: 'POST', path, body }))
  const named = async <Body extends { readonly Name: string }>(kind: string, body: Body) => {
    await post(`/${kind}/create`, body)
    return body.Name
  }
  return { get, post, make, named }
}

function clusterFixtures(agent: Agent): Fixtures {
  const { get, post, make, named } = helpersOf(agent)
  const version = async (path: string) => record((await get(path))['Version'])['Index']
  const first = async (path: string) => text(record(list(await agent.json({ path }))[0])['ID'])
  const fileId = async (kind: string) => (await get(`/${kind}/${await named(kind, file)}`))['ID']
  return {
    $noCluster: () => leaveCluster(agent),
    $swarmVersion: () => version('/swarm'),
    $node: () => first('/nodes'),
    $nodeVersion: async () => version(`/nodes/${await first('/nodes')}`),
    $task: () => first(`/tasks?filters={"service":["app_web"]}`),
    $service: () => named('services', spareService),
    $serviceVersion: () => version('/services/app_spare'),
    $secret: () => fileId('secrets'),
    $secretVersion: () => version('/secrets/app_spare'),
    $config: () => fileId('configs'),
    $configVersion: () => version('/configs/app_spare'),
    $network: () => named('networks', { Name: 'app_spare', Driver: 'overlay', Labels: inStack }),
    $token: () => named('skep/tokens', { Name: 'spare' }),
    $key: () => named('skep/keys', { Name: 'spare', Role: 'read' }),
    $alertTarget: () =>
      named('secrets', {
        Name: 'phone',
        Labels: { 'skep.alert': 'ntfy' },
        Data: btoa(`http://${registry}/v2/`),
      }),
    $revision: async () =>
      (await make('/skep/stacks/app/deploy', { ...deployment, Files: [] }))['Revision'],
    $recipient: () => post('/skep/stacks/app/recipient'),
    $schedule: () => post('/skep/backup/schedule', { Schedule: '0 3 1 1 *', Target: 'backup' }),
    $noSchedule: () => agent.request({ method: 'DELETE', path: '/skep/backup/schedule' }),
    $grant: () => post('/skep/stacks/other/allow', { Grants: ['volume:a'] }).then(() => 'volume:a'),
    $followed: () => post('/skep/sources/followed', source).then(() => 'followed'),
    $address: () =>
      post('/skep/addresses/create', { Address: floatingAddress }).then(() => floatingAddress),
    $login: () =>
      post('/skep/logins/create', { username: 'a', password: 'b', serveraddress: registry }).then(
        () => registry,
      ),
    $upload: () =>
      post(`/skep/upgrade/files/${upload.sha256}/begin`, upload.index).then(() => upload.sha256),
  }
}

function engineFixtures(agent: Agent): Fixtures {
  const { post, make, named } = helpersOf(agent)
  const container = async (): Promise<string> => {
    await post('/containers/create?name=spare', { Image: 'shell:1', Tty: true })
    await post('/containers/spare/unpause')
    await post('/containers/spare/start')
    return 'spare'
  }
  const after = (path: string, body?: unknown) => async () => {
    const name = await container()
    await post(path, body)
    return name
  }
  const exec = async () =>
    (await make(`/containers/${await container()}/exec`, { Cmd: ['sleep', '5'], Tty: true }))['Id']
  const image = async (): Promise<string> => {
    await post('/images/create?fromSrc=-&repo=spare&tag=1', tarOf([{ path: 'a', content: 'b' }]))
    return 'spare:1'
  }
  return {
    $container: container,
    $created: async () => (await make('/containers/create', { Image: 'shell:1' }))['Id'],
    $paused: after('/containers/spare/pause'),
    $connected: after('/networks/app_net/connect', { Container: 'spare' }),
    $disconnected: after('/networks/app_net/disconnect', { Container: 'spare' }),
    $exec: exec,
    $runningExec: async () => {
      const id = await exec()
      await post(`/exec/${id}/start`, { Detach: true, Tty: true })
      return id
    },
    $volume: () => named('volumes', { Name: 'spare' }),
    $image: image,
    $savedImage: async () => (await agent.request({ path: `/images/${await image()}/get` })).bytes,
  }
}

/** Removes the objects that accepted requests have left, which could conflict with later samples. */
export async function removeLeftovers(agent: Agent): Promise<void> {
  const kept = [webService.Name, 'app_net', 'backup', 'ingress', 'bridge', 'host', 'none']
  for (const kind of ['services', 'networks', 'secrets', 'configs']) {
    for (const { ID, Id, Name, Spec } of list(await agent.json({ path: `/${kind}` })).map(record)) {
      if (!kept.includes(text(Name ?? record(Spec)['Name'])))
        await agent.request({ method: 'DELETE', path: `/${kind}/${ID ?? Id}` })
    }
  }
}
