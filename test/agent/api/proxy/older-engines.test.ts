// Tests what the agent does for a client of API 1.52 if Docker supports only API 1.41.

import { join } from 'node:path'
import t, { type Test } from 'tap'
import { scratchDirectory } from '../../../support/scratch.ts'
import { serviceBody, startCluster } from '../api.ts'
import { startUpstream } from '../upstream.ts'

/** Starts an engine that responds with the JSON of the first path that a request contains. */
async function start(t: Test, answers: Readonly<Record<string, unknown>> = {}) {
  const engineSocket = join(scratchDirectory(t), 'engine.sock')
  const upstream = await startUpstream(engineSocket, {
    answer: ({ url = '' }, response) => {
      const [, json = []] = Object.entries(answers).find(([path]) => url.includes(path)) ?? []
      response.end(JSON.stringify(json))
    },
  })
  const api = await startCluster({ engineSocket })
  t.teardown(async () => {
    await api.close()
    await upstream.close()
  })
  return { ...api, lines: () => upstream.seen.map(({ line }) => line) }
}

t.test(
  'a field that the engine would ignore is rejected, except for an older client',
  async (t) => {
    const { ask, lines } = await start(t, {
      '/info': { DriverStatus: [['driver-type', 'io.containerd.snapshotter.v1']] },
      '/networks/create': {},
      '/containers/create': {},
      '/networks': [{ Id: 'net', Name: 'net' }],
    })
    const on = (net: object) => ({ NetworkingConfig: { EndpointsConfig: { bridge: net } } })
    const DriverOpts = { 'com.docker.network.endpoint.ifname': 'lan' }
    for (const [method, path, name, body] of [
      ['POST', '/containers/create', 'GwPriority', on({ GwPriority: 1 })],
      ['POST', '/containers/create', 'ifname', on({ DriverOpts })],
      ['POST', '/networks/net/connect', 'GwPriority', { EndpointConfig: { GwPriority: 1 } }],
      ['POST', '/networks/create', 'EnableIPv4', { Name: 'six', EnableIPv4: false }],
      ['POST', '/images/load?platform={}', 'platform'],
      ['GET', '/images/web/get?platform={}', 'platform'],
      ['DELETE', '/images/web?platforms={}', 'platforms'],
      ['POST', '/build/prune?max-used-space=1', 'max-used-space'],
      ['POST', '/build/prune?min-free-space=1', 'min-free-space'],
    ] as const) {
      const count = (): number => lines().filter((line) => line.endsWith(path)).length
      const before = count()
      t.match(await ask(method, `/v1.52${path}`, body), { status: 501, body: name })
      t.equal(count(), before, `${path} is not forwarded`)
      t.equal((await ask(method, `/v1.46${path}`, body)).status, 200, path)
    }
  },
)

t.test('a prune keeps as much of the build cache as the client reserves', async (t) => {
  const { ask, lines } = await start(t)
  await ask('POST', '/v1.52/build/prune?reserved-space=9')
  t.equal(lines().at(-1), 'POST /v1.41/build/prune?reserved-space=9&keep-storage=9')
})

t.test('the totals of disk usage are added for API 1.52 only', async (t) => {
  const lists = {
    LayersSize: 13,
    Images: [
      { Size: 11, SharedSize: 10, Containers: 1 },
      { Size: 12, SharedSize: 10, Containers: 0 },
    ],
    Containers: [
      { State: 'paused', SizeRw: 3 },
      { State: 'exited', SizeRw: 4 },
    ],
    Volumes: [{ UsageData: { Size: -1, RefCount: 1 } }, { UsageData: { Size: 5, RefCount: 0 } }],
    BuildCache: [
      { Size: 6, InUse: true, Shared: true },
      { Size: 7, InUse: false },
    ],
  }
  const { ask, json } = await start(t, { '/system/df': lists })
  const counts = { TotalCount: 2, ActiveCount: 1 }
  t.strictSame(await json('GET', '/v1.52/system/df'), {
    ...lists,
    ImageUsage: { ...counts, TotalSize: 13, Reclaimable: 2 },
    ContainerUsage: { ...counts, TotalSize: 7, Reclaimable: 4 },
    VolumeUsage: { ...counts, TotalSize: 5, Reclaimable: 5 },
    BuildCacheUsage: { ...counts, TotalSize: 7, Reclaimable: 7 },
  })
  for (const prefix of ['', '/v1.51']) t.strictSame(await json('GET', `${prefix}/system/df`), lists)
  t.equal((await ask('GET', '/v1.52/system/df?type=nope')).status, 400)
})

t.test('no more space is reclaimable than is used', async (t) => {
  const Images = [1, 2].map(() => ({ Size: 40, SharedSize: 10, Containers: 0 }))
  const { json } = await start(t, { '/system/df': { LayersSize: 41, Images } })
  t.equal((await json('GET', '/v1.52/system/df')).ImageUsage.Reclaimable, 41)
})

t.test('from API 1.52 on, events have the format that the client prefers', async (t) => {
  const { ask, backend } = await start(t)
  await ask('POST', '/services/create', serviceBody('web'))
  const [sequence, lines] = ['application/json-seq', 'application/x-ndjson']
  for (const [prefix, Accept, type] of [
    ['/v1.52', sequence, sequence],
    ['/v1.52', `${sequence};q=0.5, ${lines};q=0.9`, lines],
    ['/v1.52', '*/*', 'application/json'],
    ['/v1.51', sequence, 'application/json'],
  ] as const) {
    const path = `${prefix}/events?until=${backend.nowMs() / 1000}`
    const { headers, body } = await ask('GET', path, undefined, { Accept })
    t.equal(headers['content-type'], type)
    t.equal(body[0], type === sequence ? '\x1e' : '{')
  }
})
