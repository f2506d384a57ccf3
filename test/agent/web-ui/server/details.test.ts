// Tests the routes for a service's configuration and for the lists, including that they leak no credentials.

import t from 'tap'
import type { HostJson } from '../../../../agent/cli/hosts/host-api.ts'
import type { ServiceConfig } from '../../../../agent/web-ui/browser/details.ts'
import type { Get } from '../../../../agent/web-ui/server/get.ts'
import { readDomains, readVolumes } from '../../../../agent/web-ui/server/lists.ts'
import { protectionsOf } from '../../../../agent/web-ui/server/protections.ts'
import { parseRequest } from '../../../../agent/web-ui/server/requests.ts'
import { rollbackCauseOf, settingsOf } from '../../../../agent/web-ui/server/service-config.ts'
import { openPage } from '../../../support/ui.ts'
import { learnLevel } from '../../api/api.ts'
import { runningUi } from './running-ui.ts'

t.test('the configuration and the lists contain the settings but no credentials', async (t) => {
  const { link, api } = await runningUi(t)
  const secret = await api.json('POST', '/secrets/create', {
    Name: 'db_password',
    Data: btoa('hunter2'),
  })
  await api.json('POST', '/networks/create', { Name: 'back', Driver: 'overlay' })
  const create = async (spec: object) =>
    t.hasProp(await api.json('POST', '/services/create', spec), 'ID')
  const Labels = { 'com.docker.stack.namespace': 'shop', 'auth.users': 'ann:hunter2' }
  const File = { Name: 'password', UID: '0', GID: '0', Mode: 0o400 }
  const VolumeOptions = { DriverConfig: { Name: 'local', Options: { o: 'password=hunter2' } } }
  const ContainerSpec = {
    Image: 'db:1',
    Labels,
    Env: ['PASSWORD=hunter2'],
    Args: ['--password', 'hunter2'],
    Healthcheck: { Test: ['CMD-SHELL', 'redis-cli -a hunter2 ping'], Interval: 10e9 },
    Mounts: [{ Type: 'volume', Source: 'data', Target: '/data', ReadOnly: true, VolumeOptions }],
    Secrets: [{ SecretID: secret.ID, SecretName: 'db_password', File }],
  }
  await create({
    Name: 'shop_db',
    Labels,
    TaskTemplate: {
      ContainerSpec,
      Networks: [{ Target: 'back' }],
      Placement: { Constraints: ['node.role==manager'] },
      Resources: {
        Limits: { NanoCPUs: 5e8, MemoryBytes: 2 ** 29 },
        Reservations: { MemoryBytes: 2 ** 30 },
      },
      LogDriver: { Name: 'splunk', Options: { 'splunk-token': 'hunter2' } },
    },
    UpdateConfig: { Parallelism: 2, FailureAction: 'rollback', Order: 'start-first' },
    EndpointSpec: { Ports: [{ PublishedPort: 6000, TargetPort: 6379 }] },
  })
  await create({
    Name: 'shop_backup',
    Labels: { ...Labels, 'skep.schedule': '0 3 * * *' },
    TaskTemplate: { ContainerSpec },
    Mode: { ReplicatedJob: {} },
  })
  const page = await openPage(link)
  const read = async (path: string) => {
    const { status, text } = await page.ask({ path })
    t.equal(status, 200, path)
    t.notMatch(text, 'hunter2', path)
    return JSON.parse(text)
  }
  const { settings }: ServiceConfig = await read('/config?service=shop_db')
  t.same(Object.fromEntries(settings.map(({ name, values }) => [name, values])), {
    Image: ['db:1'],
    Mode: ['Replicated, 1 replica'],
    Ports: ['6000 to 6379/tcp (routing mesh)'],
    Networks: ['back'],
    Mounts: ['volume data at /data (read-only)'],
    Secrets: ['db_password'],
    Configs: [],
    Constraints: ['node.role==manager'],
    Limits: ['0.5 CPUs', '512 MiB of memory'],
    Reservations: ['1 GiB of memory'],
    'Health check': ['Runs redis-cli (arguments hidden)', 'Interval 10s'],
    'Restart policy': ['Always, after 5s'],
    'Update policy': [
      '2 tasks at a time, start-first',
      'Each task is monitored for 5s',
      'On failure: rollback',
    ],
  })
  t.same(await read('/stacks'), [
    { name: 'shop', rules: 'swarm', services: ['shop_backup', 'shop_db'] },
  ])
  t.match(await read('/schedules'), [
    { service: 'shop_backup', cron: '0 3 * * *', nextRunMs: Number },
  ])
  t.same(await read('/domains'), { domains: [], warnings: [] })
  t.equal((await page.ask({ path: '/config?service=none' })).status, 404)
  t.equal((await page.ask({ path: '/config' })).status, 400)
})

t.test('a health check that starts with a variable assignment is hidden completely', async (t) => {
  const Healthcheck = { Test: ['CMD-SHELL', 'PGPASSWORD=hunter2 psql'] }
  const settings = settingsOf(
    { ID: '', Spec: { TaskTemplate: { ContainerSpec: { Healthcheck } } } },
    [],
  )
  t.same(settings.find(({ name }) => name === 'Health check')?.values, ['Runs a command (hidden)'])
})

t.test('the list of volumes omits driver options and labels', async (t) => {
  const volume = {
    Name: 'data',
    Driver: 'local',
    State: 'used',
    Node: { ID: 'id', Hostname: 'n1' },
    Tasks: ['db.1'],
    Options: { o: 'password=hunter2' },
    Labels: { key: 'hunter2' },
  }
  const get = (async () => ({ Volumes: [volume], Missed: [] })) as Get
  t.strictSame((await readVolumes(get)).volumes, [
    { name: 'data', driver: 'local', nodeId: 'id', node: 'n1', state: 'used', tasks: ['db.1'] },
  ])
})

t.test('the cause of a rollback is the task that failed when the rollback started', async (t) => {
  const at = (seconds: number): string => new Date(seconds * 1000).toISOString()
  const task = (Err: string, created: number, failed: number) => ({
    ID: Err,
    CreatedAt: at(created),
    Status: { Err, Timestamp: at(failed) },
  })
  const service = { ID: '', UpdateStatus: { StartedAt: at(1000) } }
  const unrelated = [task('long before', 0, 10), task('after the rollback', 1001, 1001)]
  t.equal(rollbackCauseOf(service, [...unrelated, task('cause', 990, 998)]), 'cause')
  t.equal(rollbackCauseOf(service, unrelated), undefined)
})

t.test('a domain has its issuer, expiry time and problems', async (t) => {
  const Certificate = {
    Source: 'authority',
    StandIn: true,
    NotAfter: '1970-01-01T00:00:01Z',
    Trouble: 'no DNS record',
  }
  const Routes = [{ Path: '/api', ServiceName: 'web', Trouble: 'no port' }]
  const Warnings = [{ Hostname: 'n1', Message: 'port 443 is in use' }]
  const get = (async () => ({
    Hosts: [{ DisplayName: 'shop.example', Routes, Certificate }],
    Warnings,
  })) as Get
  t.strictSame(await readDomains(get), {
    domains: [
      {
        name: 'shop.example',
        routes: [{ path: '/api', service: 'web' }],
        issuer: 'Internal CA (temporary)',
        expiresMs: 1000,
        problems: ['no DNS record', 'no port'],
      },
    ],
    warnings: ['n1: port 443 is in use'],
  })
})

t.test('sources, keys and changes are listed without their credentials', async (t) => {
  const { link, api } = await runningUi(t)
  await learnLevel(api, 4)
  const source = {
    URL: 'https://git.example/blog.yml?token=hunter2',
    Env: { PASSWORD: 'hunter2' },
    Revision: 'a'.repeat(64),
  }
  t.equal((await api.ask('POST', '/skep/sources/blog', source)).status, 204)
  const rights = { role: 'deploy', stack: 'blog' } as const
  await api.backend.submit({ type: 'key.create', name: 'ci', rights, secretHash: 'hunter2' })
  await api.json('POST', '/secrets/create', { Name: 'password', Data: btoa('hunter2') })
  const page = await openPage(link)
  const read = async (path: string) => {
    const { text } = await page.ask({ path })
    t.notMatch(text, 'hunter2', path)
    return JSON.parse(text)
  }
  t.match(await read('/stacks'), [
    {
      name: 'blog',
      services: { length: 0 },
      source: { url: /blog\.yml$/, summary: /^file/, hasFailed: false },
    },
  ])
  t.same(await read('/access-keys'), [
    { name: 'ci', role: 'deploy', stack: 'blog', state: 'active' },
  ])
  t.match(await read('/audit'), [
    { who: 'local socket', what: 'created secret password' },
    { what: /blog/ },
  ])
})

t.test('the configuration describes an image policy and its problems', async (t) => {
  const Labels = { 'skep.update': '1.*', 'skep.update.schedule': '@weekly' }
  const ImageUpdates = {
    LastRollback: { At: '', Image: `web:1.2@sha256:${'a'.repeat(64)}`, Reason: '' },
    FailedCheck: { Since: '', Reason: 'no response' },
  }
  const settings = settingsOf({ ID: 'web', Spec: { Labels }, ImageUpdates }, [])
  t.same(settings.find(({ name }) => name === 'Automatic updates')?.values, [
    'Follows the highest tag that matches 1.*',
    'Checked on the schedule @weekly',
    'Rolled back from web:1.2@sha256:aaaaaaaaaaaa',
    'The last check failed: no response',
  ])
})

t.test('the protections name the guards, but not the backup command', async (t) => {
  const labels = {
    'skep.backup.schedule': '@daily',
    'skep.backup.command': 'dump -p hunter2',
    'skep.volume.copies': '2',
  }
  const Routes = [{ Path: '/' }, { Path: '/admin', Features: ['auth', 'log'], AuthSecret: 'users' }]
  const found = protectionsOf(labels, [{ DisplayName: 'shop.lan', Routes } as unknown as HostJson])
  t.notMatch(JSON.stringify(found), 'hunter2')
  t.match(found, [
    { values: [/@daily, to the target backup$/, /^Retention/, /command \(hidden\)$/] },
    { values: ['Stored on 2 nodes'] },
    { values: ['shop.lan: open to everyone', 'shop.lan/admin: password from the secret users'] },
  ])
})

t.test("a node's label has its value only if a placement uses the label", async (t) => {
  const { link, api } = await runningUi(t)
  const [{ ID, Version, Spec }] = await api.json('GET', '/nodes')
  const Labels = { zone: 'north', token: 'hunter2' }
  await api.ask('POST', `/nodes/${ID}/update?version=${Version.Index}`, { ...Spec, Labels })
  const Placement = { Constraints: ['node.labels.zone != south'] }
  const TaskTemplate = { ContainerSpec: { Image: 'db:1' }, Placement }
  await api.ask('POST', '/services/create', { Name: 'db', TaskTemplate })
  const { text } = await (await openPage(link)).ask({ path: `/node-labels?node=${ID}` })
  t.same(JSON.parse(text), ['token', 'zone=north'])
})

t.test('a line of the access log counts only for its own domain', async (t) => {
  const Line =
    '192.0.2.7 A.Shop.lan:8443 "GET /cart HTTP/2.0" 503 19 12ms task=- agent="x reason=\\x22y" reason="no task"'
  const json = { Time: '1970-01-01T00:00:01Z', Line }
  t.strictSame(parseRequest(json, 'a.shop.lan'), {
    atMs: 1000,
    client: '192.0.2.7',
    request: 'GET /cart',
    status: 503,
    durationMs: 12,
    reason: 'no task',
  })
  t.ok(parseRequest(json, '*.shop.lan'))
  t.notOk(parseRequest(json, 'shop.lan'))
  t.notOk(parseRequest({ Line: '12 lines were dropped' }, ''))
})
