// Tests the service keys whose meaning depends on the rules of the stack, the names of its objects,
// and the cost of converting a large file.

import { deepStrictEqual, ok } from 'node:assert/strict'
import t from 'tap'
import { findStackProblems, trialService } from '../../../core/compose/check.ts'
import type { ComposeFile } from '../../../core/compose/compose-file.ts'
import { startOrder } from '../../../core/compose/depends-on.ts'
import { ignoredOptions } from '../../../core/compose/ignored.ts'
import { mergeResolved, readComposeFile } from '../../../core/compose/read.ts'
import type { StackRules } from '../../../core/compose/rules.ts'
import { restartNote, withoutEmptyValues } from '../../../core/compose/service/lifecycle.ts'
import { stackNetworks } from '../../../core/compose/stack.ts'
import { exposedPortsOf } from '../../../core/object/container-labels.ts'
import { isDnsName } from '../../../core/object/meta.ts'
import { scopedName, secretName } from '../../../core/object/stack-names.ts'
import { fc } from '../../support/fast-check.ts'

type Services = Readonly<Record<string, object>>

function fileOf(services: Services, rules: StackRules = 'compose', rest = {}): ComposeFile {
  const entries = Object.entries(services).map(([key, each]) => [key, { image: 'a', ...each }])
  const read = readComposeFile({ services: Object.fromEntries(entries), ...rest }, {})
  deepStrictEqual(read.problems, [])
  const { file } = rules === 'swarm' ? withoutEmptyValues(read) : read
  return { ...mergeResolved([file]), rules }
}

function specOf(file: ComposeFile, key = 'web') {
  return JSON.parse(JSON.stringify(trialService(key, { stack: 'shop', file, data: () => 'eA==' })))
}

function problemsOf(file: ComposeFile): readonly string[] {
  const problems = findStackProblems({ stack: 'shop', file, data: () => 'eA==' })
  return [...problems].map(({ message }) => message)
}

const linked = {
  web: {
    container_name: 'front',
    domainname: 'example.com',
    links: ['db:database', 'db'],
    external_links: ['old:legacy'],
    entrypoint: [],
    restart: 'no',
  },
  db: {},
}

t.test("names, links and an empty entrypoint take effect under Compose's rules", async (t) => {
  const file = fileOf(linked)
  const { Labels, TaskTemplate } = specOf(file)
  t.match(Labels, {
    'skep.links': 'old:legacy,shop_db:database',
    'skep.domainname': 'example.com',
    'skep.depends-on': 'shop_db',
  })
  t.strictSame(TaskTemplate.Networks[0].Aliases, ['front', 'web'])
  t.strictSame(TaskTemplate.ContainerSpec.Command, [''])
  t.strictSame([ignoredOptions(file), problemsOf(file)], ['', []])
  t.match(problemsOf(fileOf({ web: { links: ['db'] } })), [/links\[0\]: there is no service "db"/])
})

t.test('a project name that was only normalized is not reported as ignored', async (t) => {
  const file = fileOf({ web: {} }, 'compose', { name: 'My.Shop' })
  t.equal(ignoredOptions(file, 'myshop'), '')
  t.match(ignoredOptions(file, 'other'), 'Ignoring unsupported options: name')
})

t.test("the same keys change nothing under Swarm's rules, and cause a warning", async (t) => {
  const file = fileOf(linked, 'swarm')
  t.strictSame(specOf(file), specOf(fileOf({ web: {} }, 'swarm')))
  t.notMatch(JSON.stringify(specOf(file)), 'skep.')
  t.match(ignoredOptions(file), /domainname, external_links, links, restart no\n.*container_name/s)
})

t.test('only a service without a restart policy runs its program once', async (t) => {
  const cases = [
    [{}, undefined, 'on-failure'],
    [{ restart: 'no' }, 'interrupted', 'on-failure'],
    [{ restart: 'on-failure:3' }, undefined, 'on-failure'],
    [{ restart: 'unless-stopped' }, undefined, 'any'],
    [{ deploy: { restart_policy: { condition: 'any' } } }, undefined, 'any'],
  ] as const
  for (const [web, label, condition] of cases) {
    const { Labels, TaskTemplate } = specOf(fileOf({ web }))
    t.strictSame([Labels['skep.restart'], TaskTemplate.RestartPolicy.Condition], [label, condition])
  }
})

t.test('a key that could break the application is rejected only by Compose rules', async (t) => {
  const web = { cpu_rt_period: 1000, security_opt: ['apparmor:mine'], cpu_shares: 2 }
  const driver_opts = { 'com.docker.network.bridge.host_binding_ipv4': '127.0.0.1' }
  const rest = { networks: { default: { driver: 'bridge', driver_opts } } }
  t.match(problemsOf(fileOf({ web }, 'compose', rest)), [
    /^services.web.cpu_rt_period is not supported: remove it/,
    /^services.web.security_opt\[0\] is not supported: remove "apparmor:mine"/,
    /host_binding_ipv4 is not supported: write the address in each port/,
  ])
  t.match(ignoredOptions(fileOf({ web })), 'options: cpu_shares\n')
  t.strictSame(problemsOf(fileOf({ web }, 'swarm', rest)), [])
  t.match(ignoredOptions(fileOf({ web }, 'swarm')), 'cpu_rt_period, cpu_shares, security_opt')
})

t.test('volumes_from copies mounts, and rejects volumes that cannot be shared', async (t) => {
  const services = {
    web: { volumes_from: ['app:ro'], volumes: ['/own:/b'] },
    app: { volumes_from: ['data'] },
    data: { volumes: ['my.data:/a', '/srv:/b'] },
  }
  const spec = specOf(fileOf(services, 'compose', { volumes: { 'my.data': null } }))
  t.equal(spec.TaskTemplate.ContainerSpec.Mounts.length, 2)
  t.match(spec.TaskTemplate.ContainerSpec.Mounts, [
    { Source: '/own', Target: '/b' },
    { Source: 'shop_my.data', Target: '/a', ReadOnly: true },
  ])
  t.equal(spec.Labels['skep.depends-on'], 'shop_app')
  for (const [source, error] of [
    ['data', /anonymous volumes of data/],
    ['container:x', /volumes of a container/],
    ['web', /circular/],
    ['gone', /no service "gone"/],
  ] as const) {
    t.throws(() => fileOf({ web: { volumes_from: [source] }, data: { volumes: ['/a'] } }), error)
  }
})

t.test('every key gets a valid name of its own, and a valid name is kept', async (t) => {
  const key = fc.stringMatching(/^(x{55})?[ab._-]{1,6}$/)
  fc.assert(
    fc.property(fc.uniqueArray(key), (keys) => {
      const names = keys.map((each) => scopedName('shop', each))
      ok(names.every((name) => isDnsName(name) && name.length <= 63))
      deepStrictEqual(new Set(names).size, keys.length)
    }),
  )
  t.equal(scopedName('shop', 'a-b'), 'shop_a-b')
  t.equal(scopedName('shop', 'search.main'), 'shop_search-main-cf9a92f9')
  t.equal(secretName('shop', 'tls.key'), 'shop_tls.key')
  const long = 'x'.repeat(80)
  const services = {
    'a.b': { networks: ['site.lan'], secrets: [long] },
    [long]: { links: ['a.b'] },
  }
  const rest = { networks: { 'site.lan': null }, secrets: { [long]: { file: 'f' } } }
  const file = fileOf(services, 'compose', rest)
  t.strictSame(problemsOf(file), [])
  t.strictSame(specOf(file, 'a.b').TaskTemplate.Networks[0].Aliases, ['a.b'])
})

t.test('a chain of 5,000 services is read a constant number of times', async (t) => {
  const count = 5_000
  const entries = Array.from({ length: count }, (_, at) => [
    `s${at}`,
    { image: 'a', depends_on: at + 1 < count ? [`s${at + 1}`] : [] },
  ])
  let reads = 0
  const services = new Proxy(Object.fromEntries(entries), {
    get: (all, key) => {
      ok(++reads < 100 * count)
      return all[key]
    },
  })
  const file: ComposeFile = { version: '3', rules: 'compose', services }
  t.strictSame(problemsOf(file), [])
  t.equal(startOrder(file).keys[0], `s${count - 1}`)
})

t.test('the services that only Skep restarts are named', async (t) => {
  const services = {
    web: { depends_on: { seed: { condition: 'service_completed_successfully' } } },
    db: { restart: 'always' },
    once: { restart: 'no' },
    seed: {},
  }
  t.match(restartNote({ rules: 'compose', services }), /no restart key \(web\)/)
  t.equal(restartNote({ rules: 'swarm', services }), '')
})

t.test("only a new stack gets Compose's container metadata and attachable networks", async (t) => {
  const web = { container_name: '/site', expose: [80, '53/udp', '9000-9001', '80:80'] }
  const networks = { default: {}, closed: { attachable: false } }
  const old = fileOf({ web, db: { networks: ['closed'] } }, 'compose', { networks })
  const file: ComposeFile = { ...old, edition: 2 }
  const namespace = { 'com.docker.stack.namespace': 'shop' }
  const attachable = (each: ComposeFile): readonly unknown[] =>
    stackNetworks('shop', each).own.map(({ body }) => body['Attachable'])
  t.strictSame(specOf(old).TaskTemplate.ContainerSpec.Labels, namespace)
  t.strictSame(attachable(old), [undefined, undefined])
  t.match(ignoredOptions(old), 'expose: Exposing ports is unnecessary')
  const { Labels } = specOf(file).TaskTemplate.ContainerSpec
  t.strictSame(Labels, {
    ...namespace,
    'com.docker.compose.project': 'shop',
    'com.docker.compose.service': 'web',
    'io.skep.container.name': 'site',
    'io.skep.container.expose': '53/udp,80,9000-9001',
  })
  t.strictSame(exposedPortsOf(Labels), ['53/udp', '80/tcp', '9000/tcp', '9001/tcp'])
  t.strictSame(attachable(file), [undefined, true])
  t.equal(ignoredOptions(file), 'Ignoring unsupported options: expose 80:80\n\n')
  t.strictSame(problemsOf(file), [])
  t.strictSame(fileOf({}, 'swarm', { networks }).networks?.['closed'], {}, 'as Docker prints it')
})

t.test('names lead to containers in a new stack, unless the service needs a VIP', async (t) => {
  const labelOf = (web: object, more: Partial<ComposeFile> = { edition: 2 }): unknown =>
    specOf({ ...fileOf({ web }), ...more }).Labels['io.skep.stack.container-dns']
  t.equal(labelOf({ ports: ['80:80'], deploy: { replicas: 2 } }), 'true')
  t.equal(labelOf({}, {}), undefined)
  for (const deploy of [
    { endpoint_mode: 'vip' },
    { labels: { 'skep.dns': 'healthy' } },
    { update_config: { order: 'start-first' } },
    { rollback_config: { order: 'start-first' } },
  ]) {
    t.equal(labelOf({ deploy }), undefined, JSON.stringify(deploy))
  }
})

t.test('several replicas without a health check get an update delay', async (t) => {
  const two = { deploy: { replicas: 2 } }
  const delayOf = (web: object, rules?: StackRules, rest = {}) =>
    specOf(fileOf({ web }, rules, rest)).UpdateConfig?.Delay
  for (const web of [
    two,
    { scale: 2 },
    { deploy: { mode: 'global' } },
    { ...two, healthcheck: { disable: true } },
    { ...two, healthcheck: { test: ['NONE'] } },
  ])
    t.equal(delayOf(web), 5e9, JSON.stringify(web))
  for (const web of [
    {},
    { ...two, healthcheck: { test: ['CMD', 'true'] } },
    { deploy: { replicas: 2, update_config: { order: 'start-first' } } },
    { deploy: { replicas: 2, mode: 'replicated-job' } },
  ])
    t.equal(delayOf(web), undefined, JSON.stringify(web))
  t.equal(delayOf(two, 'swarm'), undefined)
  t.equal(
    delayOf({ deploy: { mode: 'global' } }, 'compose', {
      'x-skep-each-node': ['node.role==worker'],
    }),
    undefined,
  )
  t.equal(specOf(fileOf({ web: two })).Labels['skep.health'], 'report')
})
