// The requests that the differential test sends to both engines. Later parts use the objects of
// earlier parts.

import { isDeepStrictEqual } from 'node:util'
import type { Json, Recorder } from '../../../support/api-comparison.ts'
import { imageArchive, shellImage } from '../../../support/images/images.ts'
import { tarOf } from '../../../support/images/tar.ts'
import { waitFor } from '../../../support/wait.ts'

export const image = 'probe:1'
const idle = ['sh', '-c', "trap 'exit 3' TERM; echo ready; read line; sleep 1000000 & wait"]

/** Records all routes of an engine that is not in a cluster, and removes everything afterwards. */
export async function recordEngine(api: Recorder): Promise<void> {
  const since = Date.now() / 1000
  const live = await api.followEvents()
  await importProbe(api)
  await recordImages(api)
  await recordVolumes(api)
  await recordNetworks(api)
  await recordLifeCycle(api)
  await recordAccess(api)
  await recordOutput(api)
  await recordLists(api)
  await recordRemoval(api)
  const isComplete = async () => live.events.at(-1)?.Action === 'delete'
  await waitFor({ what: 'the last event', timeoutMs: 30_000 }, isComplete).finally(live.close)
  await recordEvents(api, { since, all: live.events })
}

export async function importProbe(api: Recorder): Promise<void> {
  const changes = `CMD ${JSON.stringify(idle)}\nENV A=image\nENV B=image\nEXPOSE 80\nLABEL from=image`
  const query = { fromSrc: '-', repo: 'probe', tag: '1', changes }
  const body = imageArchive({
    ...shellImage(),
    files: [
      { path: 'opt', isDirectory: true, mode: 0o755 },
      { path: 'opt/old', content: '' },
    ],
  })
  const { status } = await api.must('POST /images/create', { query, body })
  api.name(status.replace('sha256:', ''), 'image')
}

async function recordImages(api: Recorder): Promise<void> {
  await api.ask('image inspect', `GET /images/${image}/json`)
  await api.ask('image history', `GET /images/${image}/history`)
  await api.ask('image tag', `POST /images/${image}/tag`, { query: { repo: 'other', tag: '2' } })
  await api.ask('image list', 'GET /images/json')
  for (const filter of ['reference=oth*', 'label=from=nope', 'dangling=true', 'nope=1']) {
    await api.ask(`image list ${filter}`, 'GET /images/json', { query: filtersOf(filter) })
  }
  const saved = await api.send('GET /images/other:2/get')
  await api.ask('image untag', 'DELETE /images/other:2')
  await api.ask('image load', 'POST /images/load', { query: { quiet: 1 }, body: saved.bytes })
  await api.must('DELETE /images/other:2')
  await api.ask('image missing', 'GET /images/nope/json')
  await api.ask('image remove missing', 'DELETE /images/nope')
}

async function recordVolumes(api: Recorder): Promise<void> {
  const body = { Name: 'data', Labels: { a: 'b' } }
  await api.ask('volume create', 'POST /volumes/create', { body })
  await api.ask('volume create again', 'POST /volumes/create', { body })
  await api.ask('volume create plain', 'POST /volumes/create', { body: { Name: 'plain' } })
  await api.ask('volume inspect', 'GET /volumes/data')
  await api.ask('volume missing', 'GET /volumes/nope')
  await api.ask('volume remove', 'DELETE /volumes/plain')
  for (const filter of ['name=dat', 'label=a=c', 'dangling=true', 'driver=local', 'nope=1']) {
    await api.ask(`volume list ${filter}`, 'GET /volumes', { query: filtersOf(filter) })
  }
}

async function recordNetworks(api: Recorder): Promise<void> {
  const IPAM = { Config: [{ Subnet: '10.66.0.0/24', Gateway: '10.66.0.1' }] }
  for (const body of [
    { Name: 'front', Labels: { a: 'b' }, IPAM },
    {
      Name: 'back',
      Internal: true,
      Attachable: true,
      IPAM: { Config: [{ Subnet: '10.67.0.0/16', Gateway: '10.67.0.1' }] },
    },
  ]) {
    const { Id } = await api.ask(`network create ${body.Name}`, 'POST /networks/create', { body })
    api.name(Id, body.Name)
    await api.ask(`network inspect ${body.Name}`, `GET /networks/${body.Name}`)
  }
  for (const name of ['bridge', 'host', 'none']) {
    const { Id } = await api.must(`GET /networks/${name}`)
    api.replace(Id, name)
  }
  await api.ask('network create again', 'POST /networks/create', { body: { Name: 'front' } })
  await api.ask('network missing', 'GET /networks/nope')
  await api.ask('network remove predefined', 'DELETE /networks/bridge')
  for (const filter of ['name=fro', 'label=a=b', 'driver=null', 'nope=1']) {
    const ask = { query: filtersOf(filter), view: byName }
    await api.ask(`network list ${filter}`, 'GET /networks', ask)
  }
}

/** Takes a container with many settings through all of its states. */
async function recordLifeCycle(api: Recorder): Promise<void> {
  const inspect = (state: string) =>
    api.ask(`inspect ${state}`, 'GET /containers/web/json', { view: sortLists })
  const act = (step: string, action: string, query = {}) =>
    api.ask(step, `POST /containers/web/${action}`, { query })
  await create(api, 'web', {
    Env: ['A=own', 'C=own'],
    Labels: { role: 'web' },
    ExposedPorts: { '81/tcp': {} },
    HostConfig: {
      Binds: ['data:/data', '/etc/passwd:/passwd:ro'],
      Tmpfs: { '/scratch': 'size=1m' },
      PortBindings: { '81/tcp': [{ HostIp: '127.0.0.1', HostPort: '8081' }] },
      Memory: 64 * 2 ** 20,
      PidsLimit: 100,
      NetworkMode: 'front',
    },
    NetworkingConfig: {
      EndpointsConfig: { front: { Aliases: ['www'], IPAMConfig: { IPv4Address: '10.66.0.9' } } },
    },
  })
  await inspect('created')
  await act('kill created', 'kill')
  await act('pause created', 'pause')
  await act('wait created', 'wait')
  await api.ask('top created', 'GET /containers/web/top')
  await api.ask('stats created', 'GET /containers/web/stats')
  await act('start', 'start')
  await act('start again', 'start')
  await awaitLog(api, 'web', /ready/)
  await inspect('running')
  await api.ask('network inspect used', 'GET /networks/front')
  await api.ask('network remove used', 'DELETE /networks/front')
  await api.ask('volume remove used', 'DELETE /volumes/data')
  await api.ask('remove running', 'DELETE /containers/web')
  const link = {
    Container: 'web',
    EndpointConfig: { Aliases: ['inner'], IPAMConfig: { IPv4Address: '10.67.0.9' } },
  }
  await api.ask('connect', 'POST /networks/back/connect', { body: link })
  await api.ask('connect again', 'POST /networks/back/connect', { body: link })
  await inspect('connected')
  await api.ask('disconnect', 'POST /networks/back/disconnect', { body: { Container: 'web' } })
  await act('pause', 'pause')
  await act('pause again', 'pause')
  await inspect('paused')
  await api.ask('info', 'GET /info', { view: ({ Swarm: _, ...rest }) => rest })
  await api.ask('exec paused', 'POST /containers/web/exec', { body: { Cmd: ['true'] } })
  await act('unpause', 'unpause')
  const RestartPolicy = { Name: 'on-failure', MaximumRetryCount: 2 }
  const limits = { Memory: 32 * 2 ** 20, MemorySwap: 64 * 2 ** 20, CpuShares: 512, RestartPolicy }
  await api.ask('update', 'POST /containers/web/update', { body: limits })
  await act('rename', 'rename', { name: 'site' })
  await api.ask('rename back', 'POST /containers/site/rename', { query: { name: 'web' } })
  await act('signal', 'kill', { signal: 'WINCH' })
  await act('restart', 'restart')
  await awaitLog(api, 'web', /ready.*ready/s)
  await act('stop', 'stop')
  await act('stop again', 'stop')
  await act('wait', 'wait')
  await act('wait invalid', 'wait', { condition: 'nope' })
  await inspect('exited')
  await act('start after exit', 'start')
  await awaitLog(api, 'web', /(ready.*){3}/s)
}

/** Looks into a running container that has only default settings. */
async function recordAccess(api: Recorder): Promise<void> {
  await create(api, 'plain', {
    Cmd: ['cat'],
    OpenStdin: true,
    // Docker's CLI sends these values to get the defaults.
    Healthcheck: null,
    ExposedPorts: {},
    HostConfig: {
      NetworkMode: 'default',
      LogConfig: { Type: '', Config: {} },
      RestartPolicy: { Name: '' },
      IpcMode: '',
      ShmSize: 0,
      MemorySwappiness: -1,
      PidsLimit: 0,
    },
  })
  await api.must('POST /containers/plain/start')
  await api.ask('inspect plain', 'GET /containers/plain/json', { query: { size: 1 } })
  const attach = { query: { stream: 1, stdin: 1, stdout: 1 } }
  for (const input of ['first\n', 'second\n']) {
    const output = await api.converse('POST /containers/plain/attach', attach, {
      input,
      awaited: input,
    })
    api.note(`attach ${input.trim()}`, output)
  }
  await api.ask('top', 'GET /containers/plain/top', {
    view: ({ Titles, Processes }) => ({
      Titles,
      Processes: Processes.map((row: string[]) => row.map((cell) => cell.replace(/\d+/g, '0'))),
    }),
  })
  const script =
    'cat; rm /bin/yes; mkdir /new; echo >/new/file; echo >>/etc/group; rm -r /opt; mkdir /opt; exit 5'
  const { Id } = await api.ask('exec create', 'POST /containers/plain/exec', {
    body: { Cmd: ['sh', '-c', script], AttachStdin: true, AttachStdout: true },
  })
  api.name(Id, 'exec')
  await api.ask('exec inspect created', `GET /exec/${Id}/json`)
  await api.ask('exec IDs', 'GET /containers/plain/json', { view: ({ ExecIDs }) => ExecIDs })
  const output = await api.converse(`POST /exec/${Id}/start`, { body: {} }, { input: 'in\n' })
  api.note('exec start', output)
  await waitFor({ what: 'exit of the exec', timeoutMs: 30_000 }, async () => {
    return (await api.must(`GET /exec/${Id}/json`)).ExitCode !== null
  })
  await api.ask('exec inspect exited', `GET /exec/${Id}/json`)
  await api.ask('exec missing', 'GET /exec/nope/json')
  await api.ask('diff', 'GET /containers/plain/changes', {
    view: (rows) => Object.fromEntries(rows.map(({ Path, Kind }: Json) => [Path, Kind])),
  })
  const archive = tarOf([{ path: 'note', content: 'text' }])
  const at = (path: string) => ({ query: { path } })
  await api.ask('archive put', 'PUT /containers/plain/archive', { ...at('/tmp'), body: archive })
  for (const method of ['HEAD', 'GET']) {
    await api.ask(`archive ${method}`, `${method} /containers/plain/archive`, {
      ...at('/tmp/note'),
      view: (tar, { headers }) => ({
        stat: JSON.parse(atob(String(headers['x-docker-container-path-stat']))),
        name: tar.slice(0, 5),
        content: tar.slice(512, 517),
      }),
    })
  }
  await api.ask('archive missing', 'GET /containers/plain/archive', at('/nope'))
  await api.ask('export', 'GET /containers/plain/export', { view: () => 'an archive' })
  await api.ask('stats', 'GET /containers/web/stats', { view: withoutCounts })
  const once = { query: { 'one-shot': 1 }, view: withoutCounts }
  await api.ask('stats once', 'GET /containers/plain/stats', once)
}

/** Records containers that exit without a signal, use a terminal, or have a health check. */
async function recordOutput(api: Recorder): Promise<void> {
  await create(api, 'once', { Cmd: ['seq', '3'], HostConfig: { NetworkMode: 'none' } })
  await api.must('POST /containers/once/start')
  await api.must('POST /containers/once/wait')
  await api.ask('inspect once', 'GET /containers/once/json')
  for (const query of [
    ...[{}, { follow: 1, since: 0 }, { tail: 1 }, { tail: 0 }, { tail: 'all' }, { tail: -1 }],
    ...[{ timestamps: 1 }, { until: 1 }, { since: 4e9 }, { since: 'nope' }, { stdout: 0 }],
  ]) {
    const ask = { query: { stdout: 1, ...query } }
    await api.ask(`logs ${JSON.stringify(query)}`, 'GET /containers/once/logs', ask)
  }
  const hourNs = 3_600e9
  await create(api, 'checked', {
    Tty: true,
    OpenStdin: true,
    // The only check runs right after the start.
    Healthcheck: {
      Test: ['CMD', 'true'],
      Interval: hourNs,
      StartPeriod: hourNs,
      StartInterval: 1e8,
    },
    HostConfig: { NetworkMode: 'host', Mounts: [{ Type: 'volume', Source: 'data', Target: '/d' }] },
  })
  await api.must('POST /containers/checked/start')
  await waitFor({ what: 'a health check', timeoutMs: 30_000 }, async () => {
    return (await api.must('GET /containers/checked/json')).State.Health.Status === 'healthy'
  })
  await api.ask('resize', 'POST /containers/checked/resize', { query: { h: 30, w: 90 } })
  await api.ask('inspect checked', 'GET /containers/checked/json')
  await api.ask('create conflict', 'POST /containers/create', {
    query: { name: 'once' },
    body: { Image: image },
  })
  await api.ask('create without image', 'POST /containers/create', { body: { Image: 'nope' } })
  await api.ask('inspect missing', 'GET /containers/nope/json')
}

async function recordLists(api: Recorder): Promise<void> {
  const view = (rows: Json[]) => rows.map(sortLists)
  await api.ask('list', 'GET /containers/json', { query: { all: 1 }, view })
  const names = (rows: Json[]) => rows.map(({ Names }) => Names[0]).join()
  await api.ask('list running', 'GET /containers/json', { view: names })
  await api.ask('list limit', 'GET /containers/json', { query: { limit: 2 }, view: names })
  const { Id, NetworkSettings } = await api.must('GET /containers/web/json')
  const ids = {
    'id=ID': `id=${Id}`,
    'network=ID': `network=${NetworkSettings.Networks.front.NetworkID}`,
  }
  const filters =
    `name=^web$ name=^/web$ label=role=web label=from status=exited status=nope exited=0
    exited=nope ancestor=probe:1 ancestor=nope before=once since=once health=healthy health=none
    health=nope network=front network=bridge network=host volume=data volume=/d volume=/etc/passwd
    publish=8081 publish=81 publish=8000-9000/tcp publish=nope expose=80 expose=81/tcp expose=81/udp
    is-task=false nope=1`.split(/\s+/)
  for (const [step, filter] of [...filters.map((each) => [each, each]), ...Object.entries(ids)]) {
    const query = { all: 1, ...filtersOf(filter ?? '') }
    await api.ask(`list ${step}`, 'GET /containers/json', { query, view: names })
  }
  await api.ask('network inspect bridge', 'GET /networks/bridge')
  await api.ask('network list used', 'GET /networks', { query: filtersOf('name=front') })
  await api.ask('network list dangling', 'GET /networks', {
    query: filtersOf('name=front', 'dangling=true'),
    view: (rows) => rows.length,
  })
  await api.ask('disk usage', 'GET /system/df', {
    view: (usage) => ({ ...usage, Containers: usage.Containers.length }),
  })
}

async function recordRemoval(api: Recorder): Promise<void> {
  await api.ask('kill', 'POST /containers/plain/kill')
  await api.ask('image remove used', `DELETE /images/${image}`)
  await api.ask('remove', 'DELETE /containers/plain')
  for (const name of ['web', 'checked']) {
    await api.ask(`remove ${name}`, `DELETE /containers/${name}`, { query: { force: 1 } })
  }
  await api.ask('prune containers', 'POST /containers/prune')
  await api.ask('network remove', 'DELETE /networks/back')
  await api.ask('prune networks', 'POST /networks/prune', { query: filtersOf('label=a=b') })
  await api.ask('prune volumes', 'POST /volumes/prune', { query: filtersOf('all=true') })
  await api.ask('prune images', 'POST /images/prune')
  await api.ask('image remove', `DELETE /images/${image}`)
}

/** Records the events that were streamed during the earlier parts, and replays them. */
async function recordEvents(
  api: Recorder,
  { since, all }: { readonly since: number; readonly all: readonly Json[] },
): Promise<void> {
  const until = (Date.now() + 1) / 1000
  const read = async (query: object): Promise<Json[]> => {
    const found = await api.must('GET /events', { query: { until, ...query } })
    return found === '' ? [] : [found].flat()
  }
  const labelOf = ({ Type, Action, Actor }: Json): string =>
    api.normalize(`${Type} ${Action} ${Actor.ID}`)
  api.note('replay equals stream', isDeepStrictEqual(await read({ since }), all))
  api.note('events', Object.fromEntries(Map.groupBy(all, labelOf)))
  // The position of these events varies, because Docker sends them from other threads.
  const ordered = all.filter(
    ({ Type, Action }) => Type === 'container' && !/^(stop|kill|exec_|health_)/.test(Action),
  )
  for (const [id, events] of Map.groupBy(ordered, ({ Actor }) => api.normalize(Actor.ID))) {
    api.note(`order of events ${id}`, events.map(({ Action }) => Action).join())
  }
  const filters =
    `type=volume type=nope event=die event=exec_start event=health_status container=web
    container=pla image=probe image=probe:1 image=nope label=role=web label=from volume=data
    network=front network=nope daemon=nope plugin=nope service=nope node=nope secret=nope config=nope
    scope=swarm    nope=1`.split(/\s+/)
  for (const filter of filters) {
    const found = await read({ since, ...filtersOf(filter) })
    api.note(`events ${filter}`, Object.fromEntries(found.map((event) => [labelOf(event), true])))
  }
  const middle = all.find(({ Action }) => Action === 'rename').timeNano / 1e9
  const windows = { before: { since, until: middle }, after: { since: middle }, retained: {} }
  for (const [name, window] of Object.entries(windows)) {
    const filters = { type: ['container'], event: ['create', 'destroy'] }
    api.note(`events ${name}`, (await read({ ...window, filters })).map(labelOf).join())
  }
}

async function create(api: Recorder, name: string, settings: object): Promise<void> {
  const ask = { query: { name }, body: { Image: image, ...settings } }
  api.name((await api.ask(`create ${name}`, 'POST /containers/create', ask)).Id, name)
}

function awaitLog(api: Recorder, name: string, pattern: RegExp): Promise<boolean> {
  return waitFor({ what: `output ${pattern} of ${name}`, timeoutMs: 30_000 }, async () =>
    pattern.test(await api.must(`GET /containers/${name}/logs`, { query: { stdout: 1 } })),
  )
}

/** Converts filters such as "name=web" to a query. */
export function filtersOf(...filters: readonly string[]): { readonly filters: object } {
  const pairs = filters.map((filter) => filter.split(/=(.*)/))
  return { filters: Object.fromEntries(pairs.map(([name, value]) => [name, [value]])) }
}

/** Sorts the lists that Docker builds from maps, because their order is random. */
function sortLists(container: Json): Json {
  container.Mounts.sort((a: Json, b: Json) => a.Destination.localeCompare(b.Destination))
  container.Ports?.sort((a: Json, b: Json) => a.PrivatePort - b.PrivatePort)
  return container
}

function byName(rows: Json[]): object {
  return Object.fromEntries(rows.map((row) => [row.Name, row]))
}

/** Replaces the measurements in statistics, and keeps the limits. */
function withoutCounts(stats: Json): Json {
  return JSON.parse(JSON.stringify(stats), (key, value) => {
    if (key.endsWith('_recursive') || key === 'percpu_usage') return value && 'a list'
    return typeof value === 'number' && !/^(limit|online_cpus)$/.test(key) ? 'a count' : value
  })
}
