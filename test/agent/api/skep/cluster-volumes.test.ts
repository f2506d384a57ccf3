// Tests the cluster-wide volume routes with a real engine that runs no containers, and a store that
// records volumes on other nodes.

import t, { type Test } from 'tap'
import { EngineProxy } from '../../../../agent/api/proxy/engine.ts'
import { CodedError } from '../../../../core/base/error.ts'
import { asId, type NodeId } from '../../../../core/base/id.ts'
import { learnLevel, startCluster, type TestApi } from '../api.ts'
import { startEngine, type TestEngine } from '../embedded/engine.ts'

/** Starts a cluster with a service whose task and volume are recorded on this node. */
async function startVolumes(t: Test): Promise<{ api: TestApi; engine: TestEngine; id: NodeId }> {
  const engine = await startEngine(t)
  const api = await startCluster({ engineSocket: engine.socketPath })
  t.teardown(() => api.close())
  const { backend } = api
  const id = await learnLevel(api, 2)
  const Mounts = [{ Type: 'volume', Source: 'db-data', Target: '/data' }]
  const made = await api.ask('POST', '/services/create', {
    Name: 'db',
    TaskTemplate: { ContainerSpec: { Image: 'db:1', Mounts } },
    Mode: { Replicated: { Replicas: 1 } },
  })
  t.equal(made.status, 201, made.body)
  await backend.submit({ type: 'volumes.report', nodeId: id, names: ['db-data'] })
  return { api, engine, id }
}

t.test(
  'a volume that the managers have recorded but the engine lacks is listed as missing',
  async (t) => {
    const { api, engine } = await startVolumes(t)
    await engine.ask('POST', '/volumes/create', { Name: 'other' })
    const { Volumes, Missed, UnavailableNodes } = await api.json('GET', '/skep/volumes')
    const shown = Volumes.map((each: { Name: string; State: string; Tasks: string[] }) => [
      ...[each.Name, each.State, each.Tasks.join()],
    ])
    t.same(shown, [
      ['other', 'unused', ''],
      ['db-data', 'missing', 'db.1'],
    ])
    t.strictSame([Missed, UnavailableNodes], [[], []])
    t.match(await api.ask('GET', '/skep/volumes?filters={"bogus":["1"]}'), { status: 400 })
    t.match(await api.ask('GET', '/skep/volumes/db-data'), { status: 404, body: /no such volume/ })
    const refused = await api.ask('DELETE', '/skep/volumes/db-data')
    t.match(refused, {
      status: 409,
      body: /n1 previously had this volume, but it is missing there now/,
    })
    t.same(api.backend.givenUp, [])
  },
)

t.test('the error for an unreachable node includes its name and the reason', async (t) => {
  const connect = () => Promise.reject(new CodedError('unavailable', 'no manager knows it'))
  await t.rejects(new EngineProxy({ name: 'node n2', connect }).requireFacts(), {
    message: 'Cannot reach the agent of node n2: no manager knows it',
  })
})

t.test('the reason why a node was not queried identifies the node by name', async (t) => {
  const { api, id } = await startVolumes(t)
  const { backend } = api
  const other = asId<NodeId>('othernode'.padEnd(25, '0'))
  const keys = { worker: new Uint8Array(32) }
  const joining = { id: other, keys, address: '127.0.0.2', availability: 'active' } as const
  await backend.submit({ type: 'node.join', role: 'worker', ...joining })
  const own = backend.stale().view.get('node', id)?.description
  if (own === undefined) throw new Error('the first node has no description')
  const description = { ...own, hostname: 'n2' }
  await backend.submit({ type: 'node.describe', id: other, address: '127.0.0.2', description })
  await backend.submit({ type: 'node.state', id: other, state: 'ready', message: '' })
  const error = new CodedError('unavailable', `the address of node ${other} is not known`)
  Object.assign(backend, { openApi: () => Promise.reject(error) })
  const { Missed } = await api.json('GET', '/skep/volumes')
  const Reason = 'Cannot reach the agent of node n2: the address of node n2 is not known'
  t.strictSame(Missed, [{ NodeID: other, Hostname: 'n2', Reason }])
})

t.test('prune keeps the volumes of existing services', async (t) => {
  const { api, engine } = await startVolumes(t)
  for (const Name of ['db-data', 'left']) await engine.ask('POST', '/volumes/create', { Name })
  const unnamed = (await engine.ask('POST', '/volumes/create', {})).body
  const { Name } = JSON.parse(unnamed)
  t.match(await api.json('POST', '/skep/volumes/prune'), { VolumesDeleted: [Name] })
  const all = encodeURIComponent('{"all":["true"]}')
  const pruned = await api.json('POST', `/skep/volumes/prune?filters=${all}`)
  t.match(pruned, { VolumesDeleted: ['left'], SpaceReclaimed: 0 })
  t.same(api.backend.givenUp, ['left'])
  t.same(
    engine.volumes.list().map(({ name }) => name),
    ['db-data'],
  )
})

t.test('no prune deletes data that was set aside', async (t) => {
  const { api, engine } = await startVolumes(t)
  const kept = ['data_before-20261226-232505', 'data_diverged-k3x9-1']
  const all = encodeURIComponent('{"all":["true"]}')
  for (const path of ['/skep/volumes/prune', '/volumes/prune']) {
    for (const Name of [...kept, 'left']) await engine.ask('POST', '/volumes/create', { Name })
    const { VolumesDeleted } = await api.json('POST', `${path}?filters=${all}`)
    t.strictSame(VolumesDeleted, ['left'], path)
  }
})

t.test('removing a volume also removes its record from the cluster', async (t) => {
  const { api, engine, id } = await startVolumes(t)
  await engine.ask('POST', '/volumes/create', { Name: 'db-data' })
  t.match(await api.ask('DELETE', '/volumes/nix'), { status: 404 })
  t.match(await api.ask('DELETE', '/volumes/db-data'), { status: 204 })
  t.same(api.backend.givenUp, ['db-data'])
  await engine.ask('POST', '/volumes/create', { Name: 'db-data' })
  await api.ask('DELETE', '/services/db')
  t.match(await api.ask('DELETE', '/skep/volumes/db-data'), { status: 204 })
  t.equal(
    api.backend.stale().view.get('volume', 'db-data'),
    undefined,
    'the managers no longer have a record of the volume',
  )
  t.match(await api.ask('DELETE', `/skep/volumes/nix?node=${id}`), { status: 404 })
  t.match(await api.ask('DELETE', '/skep/volumes/nix?force=1'), { status: 204 })
})

t.test('a volume that is lost on one node can be removed from that node only', async (t) => {
  const { api, engine, id } = await startVolumes(t)
  await engine.ask('POST', '/volumes/create', { Name: 'db-data' })
  const { backend } = api
  const other = asId<NodeId>('othernode'.padEnd(25, '0'))
  const keys = { worker: new Uint8Array(32) }
  const joining = { id: other, keys, address: '127.0.0.2', availability: 'active' } as const
  await backend.submit({ type: 'node.join', role: 'worker', ...joining })
  const present = [{ name: 'db-data' }]
  await backend.submit({ type: 'volumes.report', nodeId: other, names: ['db-data'], present })
  const refused = await api.ask('DELETE', '/skep/volumes/db-data')
  const help = new RegExp(
    `agent volume rm -f --node ${other} db-data.*ABANDON ITS DATA and keep the copy on n1`,
  )
  t.match(refused, { status: 409, body: help })
  t.match(await api.ask('DELETE', `/skep/volumes/db-data?force=1&node=${other}`), { status: 204 })
  const { places = [] } = backend.stale().view.get('volume', 'db-data') ?? {}
  t.same(
    places.map(({ nodeId }) => nodeId),
    [id],
  )
  t.equal(engine.volumes.list().length, 1, 'the local copy still exists')
})

t.test('a volume that its first task has not created yet is not reported as lost', async (t) => {
  const engine = await startEngine(t)
  const api = await startCluster({ engineSocket: engine.socketPath })
  t.teardown(() => api.close())
  await learnLevel(api, 2)
  const Mounts = [{ Type: 'volume', Source: 'db-data', Target: '/data' }]
  const TaskTemplate = { ContainerSpec: { Image: 'db:1', Mounts } }
  await api.ask('POST', '/services/create', { Name: 'db', TaskTemplate })
  const places = () => api.backend.stale().view.get('volume', 'db-data')?.places
  const before = places()
  t.match(before, [{ slots: ['db.1'], isMade: undefined }], 'the volume is only planned')
  const refused = await api.ask('DELETE', '/skep/volumes/db-data')
  t.match(refused, { status: 404, body: /no such volume/ })
  t.same(places(), before)
})

t.test('a reserved volume is not removed, pruned or mounted', async (t) => {
  const { api, engine } = await startVolumes(t)
  api.backend.reserved.set('copy', 'it is a copy').set('/srv/db', 'it is a copy')
  for (const path of ['/volumes/copy', '/volumes/copy?force=1', '/skep/volumes/copy']) {
    await engine.ask('POST', '/volumes/create', { Name: 'copy' })
    const body = /volume copy cannot be removed on this node: it is a copy/
    t.match(await api.ask('DELETE', path), { status: 409, body }, path)
  }
  const all = '?filters={"all":["true"]}'
  for (const path of [
    '/v1.41/volumes/prune',
    `/volumes/prune${all}`,
    `/skep/volumes/prune${all}`,
  ]) {
    await engine.ask('POST', '/volumes/create', { Name: 'other' })
    t.same((await api.json('POST', path)).VolumesDeleted, ['other'], path)
  }
  for (const HostConfig of [
    { Binds: ['copy:/data:ro'] },
    { Binds: ['/srv/./db/base:/data'] },
    { Mounts: [{ Type: 'volume', Source: 'copy', Target: '/data' }] },
  ]) {
    const answer = await api.ask('POST', '/containers/create', { Image: 'db:1', HostConfig })
    t.match(answer, { status: 409, body: /cannot be mounted on this node: it is a copy/ })
  }
  const neighbor = { Image: 'db:1', HostConfig: { Binds: ['/srv/db2:/data'] } }
  t.match(await api.ask('POST', '/containers/create', neighbor), { body: /No such image/ })
})

t.test('a forced removal ends the reservation of a copy that belongs to no group', async (t) => {
  const { api, engine, id } = await startVolumes(t)
  for (const path of [
    '/skep/volumes/copy?force=1',
    '/volumes/copy?abandon=1',
    `/skep/volumes/%2Fsrv%2Fdb?force=1&node=${id}`,
    '/volumes/%2Fsrv%2Fdb?abandon=1',
  ]) {
    const name = path.includes('copy') ? 'copy' : '/srv/db'
    if (name === 'copy') await engine.ask('POST', '/volumes/create', { Name: name })
    api.backend.reserved.set(name, 'it is a copy')
    t.match(await api.ask('DELETE', path), { status: 204 }, path)
    t.same([api.backend.reserved.size, engine.volumes.find('copy')], [0, undefined])
  }
})
