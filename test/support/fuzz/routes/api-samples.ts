// Valid requests for every route of the API. The objects belong to the stack `app`, so that its
// deploy key reaches the handlers too. All addresses are on the loopback interface or in the lab.

import { record } from '../../../../core/base/loose-json.ts'
import { tarOf } from '../../images/tar.ts'
import { goodBodies } from '../good-bodies.ts'
import {
  deployment,
  file,
  floatingAddress,
  inStack,
  registry,
  source,
  spareService,
  uiDomain,
  upload,
} from './objects.ts'
import type { Sample } from './sample.ts'

const on = (...params: readonly string[]): Sample => ({ params })
const good = (route: string, changes: object = {}): Sample => ({
  body: { ...record(goodBodies[route]), ...changes },
})
const filtered = (filters: object, query: object = {}): Sample => ({ query: { filters, ...query } })

const [stack, service, node] = [on('app'), on('app_web'), on('$node')]
const [container, image] = [on('$container'), on('$image')]
const volume: Sample = { params: ['app_data'], query: { node: '$node' } }
const listed = filtered({ name: ['app'], label: { 'a=b': true }, id: ['a'] })
const pruned = filtered({ label: ['a=b'] })
const period = { since: 1, until: 4e9, tail: 5, follow: false }
const logs: Sample = {
  query: { stdout: true, stderr: true, timestamps: true, details: true, ...period },
  isStream: true,
}
const usage: readonly Sample[] = [
  { query: { tasks: true, follow: false }, isStream: true },
  { query: { history: true, service: 'app_web' } },
]
const Services = deployment.Services.map(({ Spec }) => Spec)
const size = { h: 24, w: 80 }
const archive = tarOf([{ path: 'copy', content: 'text' }])
const platform = { os: 'linux', architecture: process.arch === 'x64' ? 'amd64' : process.arch }
const login = { username: 'a', password: 'b', serveraddress: registry }
const acceptance = { 'accept-shrink': false, 'new-repository': false }
const projectData = '/var/lib/skep-projects/app/data'
const setAside = 'app_data_before-20250101-000000'
const unsupported: Sample = { refusal: /not supported by the built-in runtime/ }
const scheduled: Sample = { needs: ['$schedule'] }
/** Opening a repository costs a second of CPU time, so most routes for backups stop before that. */
const unscheduled: Sample = { needs: ['$noSchedule'], refusal: /schedule/ }
/** A key exists only in a cluster, so only the socket gets past this refusal. */
const outside: Sample = { needs: ['$noCluster'], refusal: /already part of/, isDisruptive: true }
const join = good('POST /swarm/join', { JoinToken: `SWMTKN-1-${'0'.repeat(50)}-${'0'.repeat(25)}` })
const upgrade = {
  Files: [
    {
      SHA256: upload.sha256,
      Size: 1,
      Version: '99.0.0',
      Commit: 'abcdef0',
      CommitSeconds: 2e9,
      Platform: platform.architecture,
      StateLevel: 4,
    },
  ],
  Nodes: ['$node'],
  Skip: ['$node'],
  Monitor: 1e10,
  AllowDowngrade: false,
}

function fileSamples(kind: 'secret' | 'config'): Readonly<Record<string, Sample>> {
  const spare = on(`$${kind}`)
  return {
    [`GET /${kind}s`]: listed,
    [`POST /${kind}s/create`]: good(`POST /${kind}s/create`, { Name: '$name', Labels: inStack }),
    [`GET /${kind}s/{id}`]: spare,
    [`POST /${kind}s/{id}/update`]: { ...spare, query: { version: `$${kind}Version` }, body: file },
    [`DELETE /${kind}s/{id}`]: spare,
  }
}

/** The samples, keyed by "METHOD /path". A route that has several actions has several samples. */
export const apiSamples: Readonly<Record<string, Sample | readonly Sample[]>> = {
  'GET /_ping': {},
  'HEAD /_ping': {},
  'GET /version': {},
  'GET /info': {},
  'GET /events': {
    ...filtered({ type: ['service'] }, { since: 1, until: 2, tasks: true }),
    isStream: true,
  },
  'GET /system/df': { query: { type: 'volume', verbose: true } },
  'POST /auth': { body: login },

  'GET /swarm': {},
  'POST /swarm/init': { ...good('POST /swarm/init'), ...outside, isSlow: true },
  'POST /swarm/update': {
    ...good('POST /swarm/update'),
    query: { version: '$swarmVersion', rotateWorkerToken: true, rotateManagerUnlockKey: false },
    refusal: /out of sequence/,
    isDisruptive: true,
  },
  'POST /swarm/leave': {
    query: { force: false },
    refusal: /the last manager/,
    isDisruptive: true,
    isSlow: true,
  },
  'POST /swarm/join': { ...join, ...outside, refusal: /already part of|127.0.0.1:1/, isSlow: true },
  'POST /swarm/unlock': { ...good('POST /swarm/unlock'), refusal: /not locked/ },
  'GET /swarm/unlockkey': {},
  'POST /skep/deferred-join': { ...join, ...outside },
  'POST /skep/reconnect': good('POST /skep/reconnect'),
  'GET /skep/restart': {},
  'POST /skep/restart': { isDisruptive: true, isSlow: true },
  'POST /skep/recover': { ...good('POST /skep/recover', { Force: true }), isDisruptive: true },
  'POST /skep/restore': {
    query: { advertise: '' },
    headers: { 'skep-key': '$backupKey' },
    body: '$backup',
    ...outside,
    isSlow: true,
  },
  'POST /skep/backup': { headers: { 'skep-key': '$backupKey' } },
  'GET /skep/backup/schedule': scheduled,
  'POST /skep/backup/schedule': {
    body: { Schedule: '0 3 1 1 *', Target: 'backup', Keep: '7d', Key: '$backupKey' },
  },
  'DELETE /skep/backup/schedule': scheduled,
  'GET /skep/backup/stored': unscheduled,
  'POST /skep/backup/run': { ...unscheduled, query: acceptance },
  'POST /skep/backup/forget': { ...unscheduled, query: { backup: 'abcdef01' } },
  'GET /skep/upgrade': {},
  'POST /skep/upgrade/{action}': ['check', 'start', 'resume', 'rollback', 'cancel'].map(
    (action) => ({
      params: [action],
      body: upgrade,
      refusal: /upload the file first|never been upgraded/,
    }),
  ),
  'POST /skep/upgrade/files/{sha256}/begin': {
    ...on(upload.sha256),
    body: upload.index,
    isSlow: true,
  },
  'POST /skep/upgrade/files/{sha256}/finish': {
    ...on('$upload'),
    body: upload.blocks,
    refusal: /not an executable/,
    isSlow: true,
  },

  'GET /skep/metrics': { query: { scope: 'cluster' } },
  'GET /skep/usage': usage,
  'GET /skep/figures': usage,
  'GET /skep/overview': { query: { services: true, follow: false }, isStream: true },
  'GET /skep/profile': { query: { seconds: 1 }, isSlow: true },
  'POST /skep/alerts/{secret}/test': on('$alertTarget'),
  'POST /skep/alerts/{secret}/tell': on('$alertTarget'),

  'GET /nodes': filtered({ role: ['manager'], membership: ['accepted'], 'node.label': ['a=b'] }),
  'GET /nodes/{id}': node,
  'POST /nodes/{id}/update': {
    ...node,
    ...good('POST /nodes/{id}/update'),
    query: { version: '$nodeVersion' },
    refusal: /out of sequence/,
  },
  'DELETE /nodes/{id}': { ...node, query: { force: false }, refusal: /is a cluster manager/ },
  'POST /skep/nodes/{id}/replacement': {
    ...node,
    query: { node: '$node', force: false, 'accept-loss': 'app_data', backup: 'c3e4c775' },
    refusal: /the same node/,
  },
  'DELETE /skep/nodes/{id}/replacement': {
    ...node,
    query: { node: '$node' },
    refusal: /no unfinished replacement/,
  },
  'POST /skep/nodes/{id}/readmit': {
    ...node,
    body: { Labels: { kind: 'shop' } },
    refusal: /already a member/,
  },
  'GET /skep/nodes/{id}/drain': node,
  'GET /skep/nodes/{id}/logs': { ...node, query: period, isStream: true },

  'GET /services': filtered({ name: ['app'], mode: ['replicated'] }, { status: true }),
  'POST /services/create': { body: { ...spareService, Name: '$name' } },
  'GET /services/{id}': { ...service, query: { insertDefaults: true, ingress: true } },
  'POST /services/{id}/update': {
    params: ['$service'],
    query: { version: '$serviceVersion', registryAuthFrom: 'spec', rollback: '' },
    body: spareService,
  },
  'DELETE /services/{id}': on('$service'),
  'GET /services/{id}/logs': { ...service, ...logs },
  'POST /skep/services/{id}/restart': {
    ...on('app_deployed'),
    query: { node: '$node' },
    needs: ['$revision'],
  },
  'POST /skep/services/{id}/rebalance': { ...on('app_deployed'), needs: ['$revision'] },
  'POST /skep/services/check': { body: { Services } },
  'GET /skep/services/{id}/preview': { ...service, query: { action: 'scale', replicas: 2 } },
  'GET /skep/services/{id}/requests': service,
  'GET /skep/services/{id}/access-log': { ...service, query: period, isStream: true },
  'POST /skep/paths/check': { body: { Paths: [projectData] } },
  'POST /skep/paths/locate': { body: { Locations: [projectData] } },
  'POST /skep/paths/find': {
    body: { Paths: [projectData], Services },
  },
  'GET /tasks': filtered({ service: ['app_web'], node: ['$node'], 'desired-state': ['running'] }),
  'GET /tasks/{id}': on('$task'),
  'GET /tasks/{id}/logs': { ...on('$task'), ...logs },
  ...fileSamples('secret'),
  ...fileSamples('config'),

  'POST /skep/stacks/{name}/plan': { ...stack, body: deployment },
  'POST /skep/stacks/{name}/deploy': { ...stack, body: deployment },
  'POST /skep/stacks/{name}/promote': {
    ...stack,
    body: {
      Revision: '$revision',
      Force: false,
      DryRun: false,
      RollbackOnFailure: false,
      Timeout: 1,
    },
  },
  'GET /skep/stacks/{name}/nodes': stack,
  'GET /skep/stacks/{name}/rules': stack,
  'POST /skep/stacks/{name}/rollback': { ...stack, body: { Revision: '$revision', DryRun: false } },
  'GET /skep/stacks/{name}/history': {
    ...stack,
    query: { differences: true },
    needs: ['$revision'],
  },
  'POST /skep/stacks/{name}/files': {
    ...stack,
    query: { path: `${projectData}/a`, node: '$node' },
    body: archive,
    // The copy is flushed together with all other writes to its file system.
    isSlow: true,
  },
  'POST /skep/stacks/{name}/files/digests': { ...stack, body: { Path: projectData, Files: ['a'] } },
  'GET /skep/stacks/{name}/recipient': { ...stack, needs: ['$recipient'], isSlow: true },
  'POST /skep/stacks/{name}/recipient': { ...stack, query: { rotate: false }, isSlow: true },
  'GET /skep/stacks/{name}/grants': stack,
  'POST /skep/stacks/{name}/allow': {
    ...on('other'),
    body: { Grants: ['port:80-90/tcp', 'host:a.example.lan/b', 'volume:a'] },
  },
  'POST /skep/stacks/{name}/deny': { ...on('other'), body: { Grants: ['$grant'] } },
  'GET /skep/sources': {},
  'POST /skep/sources/{stack}': { ...on('followed'), body: source },
  'DELETE /skep/sources/{stack}': on('$followed'),
  'POST /skep/sources/{stack}/preview': {
    ...on('followed'),
    body: source,
    refusal: /127.0.0.1:1/,
    isSlow: true,
  },
  'POST /skep/sources/{stack}/sync': {
    ...stack,
    body: { Force: true },
    refusal: /does not follow/,
  },

  'GET /skep/tokens': {},
  'POST /skep/tokens/create': {
    body: {
      Name: '$name',
      Role: 'worker',
      Labels: { a: 'b' },
      MaxUses: 1,
      ExpiresIn: 4e12,
      RemoveAfter: 4e12,
    },
  },
  'GET /skep/tokens/{name}': on('$token'),
  'DELETE /skep/tokens/{name}': on('$token'),
  'GET /skep/rights': {},
  'GET /skep/keys': {},
  'POST /skep/keys/create': {
    body: {
      Name: '$name',
      Role: 'deploy',
      Stack: 'other',
      ExpiresIn: 4e12,
      AllowHostAccess: false,
    },
  },
  'DELETE /skep/keys/{name}': on('$key'),
  'GET /skep/audit': {},
  'POST /skep/audit/start': {},
  'GET /skep/logins': {},
  'POST /skep/logins/create': { body: login },
  'DELETE /skep/logins/{registry}': on('$login'),

  'GET /skep/addresses': {},
  'GET /skep/addresses/local': {},
  'POST /skep/addresses/create': {
    body: { Address: floatingAddress, Constraints: ['node.role==manager'] },
    refusal: /already/,
  },
  'POST /skep/addresses/check': { body: { Address: floatingAddress }, isSlow: true },
  'DELETE /skep/addresses/{address}': { ...on('$address'), isSlow: true },
  'POST /skep/address-pool': {
    body: { DefaultAddrPool: ['10.88.0.0/16'], SubnetSize: 24 },
    isDisruptive: true,
  },
  'GET /skep/hosts': filtered({ service: ['app_web'] }),
  'GET /skep/hosts/{name}': on('app.example.lan'),
  'POST /skep/hosts/{name}/rekey': on('app.example.lan'),
  'POST /skep/hosts/{name}/retry': { ...on('app.example.lan'), refusal: /nothing to retry/ },
  'GET /skep/host-ca': {},
  'POST /skep/host-ca/rotate': { body: { Step: 'replace' } },
  'GET /skep/ui': {},
  'POST /skep/ui': { body: { Domain: uiDomain, HTTPS: 'local' }, isDisruptive: true },
  'DELETE /skep/ui': { isDisruptive: true },
  'GET /skep/acme': {},
  'POST /skep/acme': {
    body: {
      Directory: 'https://127.0.0.1:1/directory',
      EABKeyID: 'a',
      EABKey: 'a'.repeat(44),
      Email: 'a@example.lan',
      PrivateNames: false,
      CACert: '',
      DNSSecret: '',
    },
  },
  'GET /skep/trusted-nodes': { query: { constraint: 'node.role==manager' } },
  'GET /skep/host-labels': { query: { proxy: 'traefik' } },
  'POST /skep/host-labels': { body: { Proxy: 'traefik' } },

  'GET /skep/volumes': filtered({ name: ['app'] }, { size: true, node: '$node' }),
  'POST /skep/volumes/create': {
    ...good('POST /volumes/create', { Name: 'app_data' }),
    query: { node: '$node' },
  },
  'POST /skep/volumes/prune': filtered({ label: ['a=b'], all: ['true'] }, { node: '$node' }),
  'GET /skep/volume-prune': filtered({ label: ['a=b'], all: ['true'] }, { node: '$node' }),
  'GET /skep/volumes/{name}': volume,
  'DELETE /skep/volumes/{name}': { ...on('$volume'), query: { node: '$node', force: false } },
  'POST /skep/volumes/{name}/move': {
    ...on('app_data'),
    body: { Node: '$node', From: '$node', Force: false },
  },
  'GET /skep/volumes/{name}/move': { ...on('app_data'), query: { to: '$node' } },
  'DELETE /skep/volumes/{name}/move': { ...on('app_data'), refusal: /not being moved/ },
  'POST /skep/volumes/{name}/accept': volume,
  'POST /skep/volumes/{name}/discard': {
    ...volume,
    ...on(setAside),
    refusal: /not found on that node/,
  },
  'POST /skep/volume-data/{name}/{action}': [
    { ...on('app_data', 'accept'), refusal: /is intact/ },
    on(setAside, 'discard'),
  ],
  'GET /skep/volume-rounds/{group}': { ...on('group'), query: { to: '$node' } },
  'GET /skep/volumes/{name}/backups': { ...volume, isSlow: true },
  'POST /skep/volumes/{name}/{job}': [
    {
      ...on('app_data', 'backup'),
      query: { node: '$node', target: 'backup', backup: 'latest', ...acceptance },
      isSlow: true,
    },
    {
      ...on('app_data', 'restore-selection'),
      query: { from: 'app_old', path: 'a/b', target: 'absent' },
      refusal: /does not exist/,
      isSlow: true,
    },
  ],
  'GET /volumes': filtered({ name: ['app'], dangling: ['true'], driver: ['local'] }),
  'POST /volumes/create': good('POST /volumes/create', { Name: '$name' }),
  'POST /volumes/prune': pruned,
  'GET /volumes/{name}': on('$volume'),
  'DELETE /volumes/{name}': { ...on('$volume'), query: { force: false, abandon: false } },

  'GET /networks': listed,
  'POST /networks/create': [
    good('POST /networks/create', { Name: '$name', Labels: inStack }),
    {
      body: {
        Name: '$name',
        Driver: 'bridge',
        Labels: inStack,
        IPAM: {
          Config: [{ Subnet: '10.77.0.0/24', IPRange: '10.77.0.0/25', Gateway: '10.77.0.1' }],
        },
      },
      refusal: /only an administrator/,
    },
  ],
  'POST /networks/prune': filtered({ label: ['a=b'], until: ['1h'] }),
  'GET /networks/{id}': { ...on('app_net'), query: { verbose: true, scope: 'swarm' } },
  'DELETE /networks/{id}': on('$network'),
  'POST /networks/{id}/connect': {
    ...on('app_net'),
    ...good('POST /networks/{id}/connect', { Container: '$disconnected' }),
  },
  'POST /networks/{id}/disconnect': {
    ...on('app_net'),
    body: { Container: '$connected', Force: true },
  },

  'GET /containers/json': filtered(
    { name: ['a'], status: ['running'], ancestor: ['shell:1'], network: ['app_net'] },
    { all: true, size: false, limit: 5 },
  ),
  'POST /containers/create': {
    ...good('POST /containers/create', {
      NetworkingConfig: { EndpointsConfig: { app_net: { Aliases: ['a'], IPAMConfig: {} } } },
    }),
    query: { name: '$name', platform: `linux/${platform.architecture}` },
  },
  'POST /containers/prune': pruned,
  'GET /containers/{id}/json': { ...container, query: { size: true } },
  'POST /containers/{id}/start': on('$created'),
  'POST /containers/{id}/stop': { ...container, query: { t: 0, signal: 'KILL' } },
  'POST /containers/{id}/restart': { ...container, query: { t: 0, signal: 'KILL' } },
  'POST /containers/{id}/kill': { ...container, query: { signal: 'CONT' } },
  'POST /containers/{id}/update': { ...on('$created'), ...good('POST /containers/{id}/update') },
  'POST /containers/{id}/pause': container,
  'POST /containers/{id}/unpause': on('$paused'),
  'POST /containers/{id}/rename': { ...on('$created'), query: { name: '$name' } },
  'POST /containers/{id}/resize': { ...container, query: size },
  'POST /containers/{id}/wait': { ...container, query: { condition: 'next-exit' }, isStream: true },
  'POST /containers/{id}/attach': {
    ...container,
    query: { stream: true, stdin: false, stdout: true, logs: true },
    isStream: true,
  },
  'GET /containers/{id}/logs': { ...container, ...logs },
  'GET /containers/{id}/top': { ...container, query: { ps_args: '-ef' } },
  'GET /containers/{id}/stats': {
    ...container,
    query: { stream: false, 'one-shot': true },
    isStream: true,
  },
  'GET /containers/{id}/changes': container,
  'HEAD /containers/{id}/archive': { ...container, query: { path: '/etc/passwd' }, isSlow: true },
  'GET /containers/{id}/archive': { ...container, query: { path: '/etc/passwd' }, isSlow: true },
  'PUT /containers/{id}/archive': {
    ...container,
    query: { path: '/tmp', noOverwriteDirNonDir: true },
    body: archive,
  },
  'GET /containers/{id}/export': { ...container, isSlow: true },
  'DELETE /containers/{id}': { ...on('$created'), query: { force: true, v: true } },
  'POST /skep/nodes/{id}/host': { ...on('self'), query: { address: '127.0.0.1:9' } },
  'POST /skep/containers/{id}/dial': { ...container, query: { port: 8080 } },
  'POST /containers/{id}/exec': { ...container, ...good('POST /containers/{id}/exec') },
  'POST /exec/{id}/start': { ...on('$exec'), ...good('POST /exec/{id}/start'), isStream: true },
  'GET /exec/{id}/json': on('$exec'),
  'POST /exec/{id}/resize': { ...on('$runningExec'), query: size },

  'GET /images/json': filtered(
    { reference: ['sh*'], dangling: ['false'] },
    { 'shared-size': true },
  ),
  'POST /images/create': [
    {
      query: {
        fromImage: `${registry}/shop/web`,
        tag: '1',
        platform: `linux/${platform.architecture}`,
      },
    },
    {
      query: { fromSrc: '-', repo: 'imported', tag: '1', changes: 'CMD ["a"]', message: 'a' },
      body: archive,
    },
  ],
  'POST /images/load': { query: { quiet: true }, body: '$savedImage' },
  'POST /images/prune': pruned,
  'GET /images/get': { query: { names: '$image', platform } },
  'GET /images/{name}/get': image,
  'GET /images/{name}/json': { ...image, query: { platform } },
  'GET /images/{name}/history': { ...image, query: { platform } },
  'POST /images/{name}/tag': { ...image, query: { repo: 'tagged', tag: '1' } },
  'DELETE /images/{name}': { ...image, query: { force: true, platforms: platform } },
  'GET /distribution/{name}/json': on(`${registry}/shop/web:1`),
  'GET /skep/pushes/{key}': on(upload.sha256),
  'POST /skep/pushes/{key}': {
    ...on(upload.sha256),
    query: { offset: 0, zstd: false, keep: 1 },
    body: '$savedImage',
  },
  'POST /build/prune': { query: { 'reserved-space': 1 } },
  'GET /plugins': {},
  'GET /plugins/{name}/json': { ...on('a'), refusal: /plugin .* not found/ },
  'GET /images/search': unsupported,
  'POST /images/{name}/push': { ...image, ...unsupported },
  'POST /build': unsupported,
  'POST /session': unsupported,
  'POST /commit': unsupported,
}
