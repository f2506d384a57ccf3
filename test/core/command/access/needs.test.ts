// Tests which grants a spec needs, and how grants are parsed and compared.

import t from 'tap'
import { asId, type NetworkId } from '../../../../core/base/id.ts'
import {
  formatGrants,
  isHostAccess,
  missingGrants,
  parseGrant,
} from '../../../../core/command/access/grants.ts'
import { dataNeeds, networkNeeds, serviceNeeds } from '../../../../core/command/access/needs.ts'
import type { Mount } from '../../../../core/object/service.ts'
import { checkOwnLabels, checkServiceLabels } from '../../../../core/spec/own-labels.ts'
import type { View } from '../../../../core/store/view.ts'
import { open } from '../../machine/support/one-service.ts'
import { networkSpec, type Parts, secretSpec, serviceSpec } from './support.ts'

const cluster = open()
const network = (name: string): string =>
  cluster.submit({ type: 'network.create', spec: networkSpec(name) }).id
const [own, shared, visited] = [network('shop_default'), network('proxy'), network('shop_front')]
const on = (target: string, ...aliases: string[]): Parts => ({
  task: { networks: [{ target: asId(target), aliases }] },
})
for (const spec of [
  serviceSpec('blog_web', on(visited)),
  serviceSpec('auth'),
  serviceSpec('shop_vpn', on('host')),
  serviceSpec('shop_guest', { ...on('none'), labels: { 'skep.network-of': 'auth' } }),
]) {
  cluster.submit({ type: 'service.create', spec })
}
cluster.submit({ type: 'secret.create', spec: { ...secretSpec('shop_admin'), labels: {} } })

const needsOf = (parts: Parts): readonly string[] =>
  missingGrants(
    serviceNeeds(serviceSpec('shop_web', parts), { view: cluster.view, stack: 'shop' }),
    [],
  )
const mount = (type: Mount['type'], source: string, more: Partial<Mount> = {}): Parts => ({
  container: { mounts: [{ type, source, target: '/data', ...more }] },
})
const driver = (options: Record<string, string>): Parts =>
  mount('volume', 'shop_data', { volume: { driver: { name: '', options } } })
const label = (name: string, value: string): Parts => ({ labels: { [name]: value } })
const hosted = (name: string, value: string): Parts => ({
  labels: { 'skep.host': 'a.example', [`skep.host.${name}`]: value },
})
const secret = (secretName: string): Parts => ({
  container: { secrets: [{ secretId: asId('s'), secretName }] },
})
const anyLabel = '{{index .Service.Labels "x"}}'

const cases: readonly (readonly [Parts, ...string[]])[] = [
  [{ container: { env: ['A=b'], user: 'root', capabilityAdd: ['chown'] } }],
  [{ ports: [8080, 0, 8081, 9000] }, 'port:8080-8081/tcp', 'port:9000/tcp', 'port:dynamic'],
  [label('skep.ports', '[::1]:53:53/udp'), 'port:[::1]:53/udp'],
  [mount('bind', '/srv//media/'), 'bind:/srv/media'],
  [mount('bind', '/srv/media/link/..'), 'bind:/srv/media/link/..'],
  [mount('bind', '/srv', { readOnly: true }), 'bind-ro:/srv'],
  [mount('bind', '/srv', { readOnly: true, bind: { readOnlyNonRecursive: true } }), 'bind:/srv'],
  [{ ...mount('bind', '/a', { readOnly: true }), ...label('skep.volume.copies', '2') }, 'bind:/a'],
  [mount('bind', `/srv/${anyLabel}`), `bind:/srv/${anyLabel}`, 'security:templates'],
  [mount('volume', '')],
  [mount('volume', 'shop_data-{{.Task.Slot}}')],
  [mount('volume', '{{.Service.Name}}.data')],
  [mount('volume', 'shopping'), 'volume:shopping'],
  [mount('volume', 'blog_data', { readOnly: true }), 'volume-ro:blog_data'],
  [mount('volume', 'shop_/../blog_data'), 'bind:shop_/../blog_data'],
  [mount('volume', `shop_${anyLabel}`), 'security:templates', `volume:shop_${anyLabel}`],
  [driver({})],
  [driver({ o: 'bind', device: '/' }), 'volume-driver:local device=/ o=bind'],
  [driver({ device: '/ o=bind' }), 'volume-driver:local device="/ o=bind"'],
  [driver({ o: 'user=a,password=b,ro' }), 'volume-driver:local o=user=a,password=*,ro'],
  [driver({ password: anyLabel }), 'security:templates', 'volume-driver:local password=*'],
  [mount('tmpfs', '', { tmpfs: { options: [['exec'], ['uid', '5']] } })],
  [mount('tmpfs', '', { tmpfs: { options: [['uid', '5,dev']] } }), 'security:tmpfs-options'],
  [
    { container: { capabilityAdd: ['CAP_SYS_ADMIN', 'all'] } },
    'capability:ALL',
    'capability:SYS_ADMIN',
  ],
  [{ container: { privileges: { noNewPrivileges: true, seccomp: { mode: 'default' } } } }],
  [{ container: { privileges: { seccomp: { profile: '{}' } } } }, 'security:seccomp'],
  [{ container: { privileges: { appArmor: { mode: 'disabled' } } } }, 'security:apparmor'],
  [{ container: { privileges: { seLinux: { type: 'spc_t' } } } }, 'security:selinux'],
  [{ container: { oomScoreAdj: -1 } }, 'resource:oom-score'],
  [{ container: { future: true } as never }, 'security:future'],
  [{ task: { logDriver: { name: 'json-file', options: { 'max-size': '1m' } } } }],
  [
    { task: { logDriver: { name: '', options: { 'gelf-address': 'x' } } } },
    'log-driver:gelf-address=x',
  ],
  [{ task: { logDriver: { name: 'syslog', options: { tag: 'a' } } } }, 'log-driver:syslog'],
  [secret('shop_new')],
  [secret('shop_admin'), 'secret:shop_admin'],
  [secret('backup'), 'secret:backup'],
  [{ container: { configs: [{ configId: asId('c'), configName: 'blog_c' }] } }, 'config:blog_c'],
  [on(own, 'web', 'bank.example')],
  [on('shop_future')],
  [on('host'), 'network:host'],
  [on(shared, 'web', 'shop_www'), 'network:proxy'],
  [on(shared, 'blog_web'), 'alias:blog_web', 'network:proxy'],
  [on(visited, 'shop_a.example'), 'alias:shop_a.example'],
  [{ ...on(visited), container: { hostname: 'bank.example' } }, 'alias:bank.example'],
  [label('skep.address', '10.0.0.9'), 'address:10.0.0.9'],
  [label('skep.privileged', 'false')],
  [label('skep.privileged', 'true'), 'security:privileged'],
  [label('skep.devices', '/dev/sda:/dev/x:r'), 'device:/dev/sda'],
  [label('skep.devices', '"/dev/a:1,2":/dev/x, /dev/b'), 'device:/dev/a:1,2', 'device:/dev/b'],
  [label('skep.device-cgroup-rules', 'a *:* rwm'), 'device:a *:* rwm'],
  [label('skep.cdi-devices', 'gpu=all'), 'device:gpu=all'],
  [label('skep.namespaces', 'cgroup:private, pid:host'), 'namespace:pid:host'],
  [label('skep.network-of', 'blog_web'), 'network-of:blog_web'],
  [label('skep.network-of', 'shop_vpn'), 'network:host'],
  [label('skep.network-of', 'shop_guest'), 'network-of:shop_guest'],
  [label('skep.depends-on', 'shop_db:healthy,blog_web'), 'depends-on:blog_web'],
  [label('skep.backup.schedule', '@daily'), 'backup:backup'],
  [label('skep.backup.target', 'shop_target'), 'backup-own:shop_target'],
  [label('io.skep.host-paths', '{"paths":{"./a":"/etc","./b":"sent"}}'), 'bind-ro:/etc'],
  [label('io.skep.host-paths', 'null')],
  [label('io.skep.future', ''), 'label:io.skep.future'],
  [{ container: { labels: { 'skep.joined': 'x', 'skep.host': 'a' } } }, 'label:skep.joined'],
  [label('skep.host', 'A.example:81/api,b.example'), 'host:a.example/api', 'host:b.example'],
  [hosted('https', 'secret:shop_cert'), 'host:a.example'],
  [hosted('https', 'secret:wildcard'), 'host-secret:wildcard', 'host:a.example'],
  [hosted('https', 'dns:shop_dns'), 'dns:shop_dns', 'host:a.example'],
  [hosted('auth', 'secret:shop_admin'), 'host-secret:shop_admin', 'host:a.example'],
  [hosted('forward-auth', 'http://login:80/'), 'host:a.example'],
  [hosted('forward-auth', 'http://auth/'), 'forward-auth:auth', 'host:a.example'],
  [hosted('forward-auth', 'http://blog_db/'), 'forward-auth:blog_db', 'host:a.example'],
  [
    hosted('forward-auth', 'https://b.example/x'),
    'forward-auth:https://b.example/x',
    'host:a.example',
  ],
  [label('traefik.enable', 'false')],
  [label('Traefik.http.routers.a.rule', 'Host(`a.example`)'), 'host:a.example', 'proxy:labels'],
  [label('traefik.http.routers.a.rule', 'PathPrefix(`/`)'), 'host:*', 'proxy:labels'],
  [label('traefik.http.middlewares.a.compress', 'true'), 'proxy:labels'],
  [
    { container: { labels: { caddy: 'a.example', 'caddy.reverse_proxy': '{{upstreams}}' } } },
    'host:a.example',
    'proxy:labels',
  ],
  [{ container: { image: 'traefik:3' } }, 'proxy:settings'],
]

t.test('a service needs a grant for everything outside its stack', async (t) => {
  for (const [parts, ...needs] of cases) t.strictSame(needsOf(parts), needs, JSON.stringify(parts))
})

t.test('an administrator can type every grant that a service needs', async (t) => {
  const typed = cases.flatMap(([, ...needs]) => needs).filter((each) => !each.includes('shop_/'))
  t.strictSame(typed.map(parseGrant), typed)
})

t.test('networks and secrets need grants for subnets and alert targets', async (t) => {
  t.strictSame(networkNeeds(networkSpec('shop_a')), [])
  t.strictSame(networkNeeds(networkSpec('shop_a', '10.0.0.0/8')), ['subnet:10.0.0.0/8'])
  t.strictSame(dataNeeds(secretSpec('shop_a', { 'skep.alert': 'ntfy' })), ['alerts:all'])
})

t.test('every label that the validation accepts has a rule', async (t) => {
  const unknown = { 'skep.zzzzzzzzzzzzzzzzzzzzzzzz': 'x' }
  const emptyLabels = ([problem]: Iterable<{ message: string }>): Record<string, string> => {
    const names = problem?.message.split('the known labels are ')[1]?.split(', ') ?? []
    t.ok(names.length > 0, 'the message lists the known labels')
    return Object.fromEntries(names.map((name) => [name, '']))
  }
  const labels = emptyLabels(checkServiceLabels(serviceSpec('shop_web', { labels: unknown })))
  t.strictSame(needsOf({ labels }), [])
  for (const kind of ['secret', 'config'] as const) {
    t.strictSame(dataNeeds(secretSpec('shop_a', emptyLabels(checkOwnLabels(kind, unknown)))), [])
  }
})

t.test('a grant covers narrower ports, paths of a host and read-only use', async (t) => {
  for (const [grant, need, isCovered] of [
    ['port:80-90/tcp', 'port:127.0.0.1:85/tcp', true],
    ['port:80-90/tcp', 'port:91/tcp', false],
    ['port:80-90/tcp', 'port:85/udp', false],
    ['port:127.0.0.1:80/tcp', 'port:80/tcp', false],
    ['host:a.example', 'host:a.example/api', true],
    ['host:a.example/api', 'host:a.example', false],
    ['host:*.example', 'host:a.example', false],
    ['bind:/srv', 'bind-ro:/srv', true],
    ['bind-ro:/srv', 'bind:/srv', false],
    ['bind:/srv', 'bind:/srv/link', false],
    ['backup:backup', 'secret:backup', false],
  ] as const) {
    t.strictSame(missingGrants([need], [grant]), isCovered ? [] : [need], `${grant} and ${need}`)
  }
})

t.test('typed grants are normalized, and invalid grants are rejected', async (t) => {
  t.strictSame(
    ['port:80', 'host:A.Example/', 'bind:/srv/', 'capability:cap_net_admin'].map(parseGrant),
    ['port:80/tcp', 'host:a.example', 'bind:/srv', 'capability:NET_ADMIN'],
  )
  const ports = ['port:0', 'port:9-8', 'port:65536', 'port:80/x']
  for (const text of [
    '',
    'bind',
    'constructor:x',
    'bind:srv',
    'host:a b',
    'secret:a\nb',
    ...ports,
  ]) {
    t.throws(() => parseGrant(text), { code: 'invalid-argument' }, JSON.stringify(text))
  }
})

t.test('grants that reach a node count as host access', async (t) => {
  const risky = ['bind-ro:/', 'network:host', 'volume-driver:local', 'backup-own:shop_a', 'new:x']
  const safe = ['port:80/tcp', 'host:a.example', 'network:proxy', 'backup:backup']
  t.strictSame([...risky, ...safe].filter(isHostAccess), risky)
})

t.test('the other services are searched once, however many aliases a spec has', async (t) => {
  let searches = 0
  const view: View = {
    ...cluster.view,
    all: (kind) => {
      searches++
      return cluster.view.all(kind)
    },
  }
  const networks = Array.from({ length: 20 }, () => ({
    target: asId<NetworkId>(own),
    aliases: ['a', 'b'],
  }))
  t.same(serviceNeeds(serviceSpec('shop_web', { task: { networks } }), { view, stack: 'shop' }), [])
  t.equal(searches, 1)
})

t.test('a suggested grant has no credentials, and covers only the same server', async (t) => {
  const needs = [
    'forward-auth:https://auth.example/verify?token=hush',
    'log-driver:loki loki-url=https://bee:hush@logs.example/push',
    'volume-driver:local device=ceph.example:/ o=name=bee,secret=hush type=ceph',
  ]
  for (const need of needs) {
    const suggested = parseGrant(formatGrants([need]).replaceAll("'", ''))
    const [elsewhere, changed] = [need.replace('.example', '.test'), need.replace('hush', 'new')]
    t.notMatch(suggested, /hush/)
    t.strictSame(missingGrants([need, changed, elsewhere], [suggested]), [elsewhere])
    t.strictSame(missingGrants([need, changed], [need]), [changed])
  }
})
