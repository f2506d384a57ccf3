// Tests which settings each kind of node supports, and the problems that a deployment reports.

import t from 'tap'
import { createRequestOf } from '../../../agent/containers/docker/docker-container.ts'
import { configOfTask } from '../../../agent/containers/task-container.ts'
import { present } from '../../../core/base/assert.ts'
import { asId, type ConfigId, type NodeId, type ServiceId } from '../../../core/base/id.ts'
import type { Node, NodeDescription, PathKind } from '../../../core/object/node.ts'
import type { ContainerSpec, Mount, Service, ServiceSpec } from '../../../core/object/service.ts'
import { reportedFeatures } from '../../../core/schedule/features.ts'
import { findPlacementProblem, trialTasks } from '../../../core/schedule/placement-check.ts'
import { certainObstaclesOn } from '../../../core/schedule/requirements.ts'
import { makeTask, testNode } from '../../agent/containers/task.ts'

function node(
  id: string,
  runtime: NodeDescription['runtime'],
  {
    version = '28.0.1',
    isReleased = false,
    isDown = false,
    srv = 'missing' as PathKind,
    machine = {},
  } = {},
): Node {
  const logs = ['json-file', 'local'].map((name) => ({ type: 'Log', name }))
  const plugins = [...logs, ...(isReleased ? [] : reportedFeatures(runtime, machine))]
  return {
    kind: 'node',
    id: asId<NodeId>(id),
    keys: { worker: new Uint8Array(32) },
    generation: 1,
    version: 1,
    createdAtMs: 0,
    updatedAtMs: 0,
    spec: { labels: {}, role: 'worker', availability: 'active' },
    status: { state: isDown ? 'down' : 'ready' },
    description: {
      hostname: id,
      platform: { architecture: 'x86_64', os: 'linux' },
      resources: { nanoCpus: 2e9, memoryBytes: 2 ** 30, generic: [] },
      engine: { version, labels: {}, plugins },
      runtime,
      agentVersion: '1',
      ...(isReleased ? {} : { paths: { found: [{ path: '/srv', kind: srv }] } }),
    },
  }
}

function spec(mount: Mount | undefined, more: Partial<ServiceSpec['task']> = {}): ServiceSpec {
  const container = { image: 'i', mounts: mount === undefined ? [] : [mount] }
  return {
    name: 'web',
    labels: {},
    mode: { type: 'replicated', replicas: 1 },
    task: { container, networks: [], forceUpdate: 0, ...more },
  }
}

function check(wanted: ServiceSpec, nodes: readonly Node[], before?: Service): string {
  const view = { get: () => undefined }
  const problem = findPlacementProblem(view, trialTasks(wanted), { nodes, before })
  if (problem === undefined) return ''
  return `${problem.isUnsupported ? 'error' : 'warning'}: ${problem.message}`
}

const bind = (options: Mount['bind'] = {}, source = '/srv'): Mount => ({
  type: 'bind',
  source,
  target: '/x',
  bind: options,
})
const volume = (options: NonNullable<Mount['volume']>): Mount => ({
  type: 'volume',
  source: 'v',
  target: '/x',
  volume: options,
})
const nfs = volume({ driver: { name: '', options: { type: 'nfs', device: ':/export' } } })
const fluentd = spec(undefined, { logDriver: { name: 'fluentd', options: {} } })

t.test('the scheduler excludes exactly the Docker engines that reject a task', async (t) => {
  const apis = {
    '1.13.1': '1.26',
    '17.03.2-ce': '1.27',
    '17.05.0-ce': '1.29',
    '18.09.1': '1.39',
    '19.03.15': '1.40',
    '20.10.24+dfsg1': '1.41',
    '23.0.6': '1.42',
    '24.0.9': '1.43',
    '25.0.5': '1.44',
    '26.1.5+dfsg1': '1.45',
  }
  const mounts: readonly Mount[] = [
    bind({ nonRecursive: true }),
    bind({ createMountpoint: true, propagation: 'rshared' }),
    bind({ createMountpoint: true, nonRecursive: true }),
    bind({ createMountpoint: true }, '/a:b'),
    bind({ readOnlyNonRecursive: true }),
    bind({ readOnlyForceRecursive: true }),
    volume({ subpath: 'a' }),
    nfs,
    { type: 'tmpfs', target: '/x', tmpfs: { options: [['uid', '1']] } },
  ]
  const containers: readonly Partial<ContainerSpec>[] = [
    { init: true },
    { health: { startPeriodNs: 1e9 } },
    { health: { startIntervalNs: 1e9 } },
    ...mounts.map((mount) => ({ mounts: [mount] })),
  ]
  const differences = Object.entries(apis).flatMap(([version, engineVersion]) =>
    containers.flatMap((container) => {
      const task = makeTask({ image: 'i', ...container })
      const config = configOfTask(task, { nodeId: testNode, files: [] })
      let isRejected = false
      try {
        createRequestOf(config, { engineVersion, endpoints: [] })
      } catch {
        isRejected = true
      }
      const obstacles = certainObstaclesOn(node('a', 'docker', { version, srv: 'directory' }), task)
      return isRejected === obstacles.length > 0 ? [] : [{ version, container, isRejected }]
    }),
  )
  t.same(differences, [])
})

t.test('a feature that no node supports is an error with the reason of each node', async (t) => {
  const [old, current] = [node('a', 'embedded', { isReleased: true }), node('b', 'embedded')]
  t.equal(
    check(spec(nfs), [old]),
    'error: No node can run service web: it needs volume driver options (a: the agent is too old); upgrade the agent, or remove the setting.',
  )
  t.equal(check(spec(nfs), [old, current]), '')
  t.equal(check(spec(nfs), [node('a', 'docker', { isReleased: true })]), '')
  t.match(check(fluentd, [old, current]), /^error: .*fluentd \(a, b: the built-in runtime has only/)
  t.match(check(spec(bind({ propagation: 'rshared' })), [current]), /^error: .*node with Docker/)
  const quota = volume({ driver: { name: 'local', options: { size: '1g' } } })
  t.match(check(spec(quota), [current]), /^error: .*the volume option "size"/)
  const rexray = volume({ driver: { name: 'rexray', options: {} } })
  t.match(check(spec(rexray), [current]), /^error: .*volume driver rexray/)
  const subpath = spec(volume({ subpath: 'a' }))
  t.match(check(subpath, [node('a', 'docker', { version: '24.0.9' })]), /Docker to 26.0 or newer/)
  t.equal(check(subpath, [node('a', 'docker', { version: '5.2.0' })]), '')
})

t.test('a missing feature is not an error if a suitable node may come', async (t) => {
  const builtIn = node('a', 'embedded')
  t.match(
    check(fluentd, [builtIn, node('b', 'docker', { isDown: true })]),
    /^warning: No node can run service web now: .* Node b is down\./,
  )
  t.match(check(fluentd, [node('b', 'docker')]), /^warning: It is possible .*Docker plugin/)
  const placement = { constraints: ['node.hostname==later'] }
  t.equal(check({ ...fluentd, task: { ...fluentd.task, placement } }, [builtIn]), '')
  t.equal(check({ ...fluentd, mode: { type: 'replicated', replicas: 0 } }, [builtIn]), '')
  const before = (was: ServiceSpec): Service => ({
    kind: 'service',
    id: asId<ServiceId>('s'),
    version: 1,
    createdAtMs: 0,
    updatedAtMs: 0,
    spec: was,
    specVersion: 1,
    endpoint: { ports: [], virtualIps: [] },
  })
  t.match(check(fluentd, [builtIn], before(fluentd)), /^warning: /)
  t.match(check(fluentd, [builtIn], before(spec(undefined))), /^error: /)
})

t.test('a missing path is a warning, unless the task can start without it', async (t) => {
  const nodes = [node('a', 'embedded'), node('b', 'docker')]
  const needs = /^warning: No node can run service web now: it needs \w+ source \/srv \(a, b: does/
  t.match(check(spec(bind()), nodes), needs)
  const options = { type: 'none', o: 'bind', device: '/srv' }
  t.match(check(spec(volume({ driver: { name: 'local', options } })), nodes), needs)
  t.equal(check(spec(bind({ createMountpoint: true })), nodes), '')
  const labels = { 'skep.devices': '/srv', 'skep.privileged': 'true' }
  t.equal(check({ ...spec(undefined), labels }, nodes), '')
  t.equal(check(spec(bind()), [...nodes, node('c', 'docker', { isReleased: true })]), '')
  t.equal(check(spec(bind()), [...nodes, node('c', 'docker', { srv: 'unchecked' })]), '')
})

t.test('a global service is checked on every node', async (t) => {
  const nodes = [node('a', 'embedded'), node('b', 'embedded', { srv: 'directory' })]
  t.equal(check(spec(bind()), nodes), '')
  const global: ServiceSpec = { ...spec(bind()), mode: { type: 'global' } }
  t.match(check(global, nodes), /^warning: Global service web cannot run on a: .*constraint\.$/)
  t.equal(check(global, [present(nodes[1], 'b')]), '')
})

t.test('a tmpfs option keeps a task off the nodes that cannot mount it', async (t) => {
  const nodes = [
    node('a', 'docker'),
    node('b', 'embedded'),
    node('c', 'embedded', { isReleased: true }),
  ]
  const having = (text: string): ServiceSpec =>
    spec({
      type: 'tmpfs',
      target: '/x',
      tmpfs: { options: text.split(',').map((word) => word.split('=')) },
    })
  const cases = [
    [
      ['exec,noatime,sync', 'uid=1,size=50%,nr_inodes=1k', 'mpol=bind:0,1'],
      ['', '', ''],
    ],
    [
      ['nodiratime', 'defaults', 'rshared'],
      ['', '', 'error'],
    ],
    [
      ['noswap', 'context="a:b:c:s0:c1,c2"'],
      ['warning', '', ''],
    ],
    [
      ['nope', 'bind', 'remount', 'uid=www', 'gid=', 'exec=1', 'constructor'],
      ['error', 'error', 'error'],
    ],
  ] as const
  for (const [texts, wanted] of cases) {
    for (const text of texts) {
      t.same(
        nodes.map((each) => check(having(text), [each]).split(':')[0]),
        wanted,
        text,
      )
    }
  }
  t.match(check(having('uid=www'), nodes), /"uid=www" .*not valid for a tmpfs.*such as uid=1000/)
})

t.test('the built-in runtime accepts SELinux labels only without SELinux', async (t) => {
  const labelled = spec(undefined, {
    container: { image: 'i', privileges: { seLinux: { type: 'spc_t' } } },
  })
  const machine = { 'selinux-labels': false }
  t.equal(check(labelled, [node('a', 'embedded')]), '')
  t.equal(check(labelled, [node('a', 'docker', { machine })]), '')
  t.match(check(labelled, [node('a', 'embedded', { machine })]), /^error: .*cannot apply them/)
  t.match(check(labelled, [node('a', 'embedded', { isReleased: true })]), /^error: /)
})

t.test('a mount target that a runtime rejects is reported at deployment', async (t) => {
  const nodes = [
    node('a', 'docker', { isReleased: true }),
    node('b', 'embedded'),
    node('c', 'embedded', { isReleased: true }),
    node('podman', 'docker', { version: '5.4.2' }),
  ]
  const at = (target: string): ServiceSpec => spec({ ...bind({ createMountpoint: true }), target })
  const sent = (name: string): ServiceSpec => {
    const file = { name, uid: '0', gid: '0', mode: 0o444 }
    const configs = [{ configId: asId<ConfigId>('c'), configName: 'c', file }]
    return spec(undefined, { container: { image: 'i', configs } })
  }
  const tmpfs = spec({ type: 'tmpfs', target: '/proc/stat' })
  const cases = [
    [[at('/process'), at('/host/proc/1'), at('/proc/{{.Service.Name}}')], ',,,'],
    [[at('/proc/diskstats'), at('//proc/./stat'), sent('/proc/cpuinfo')], ',,error,'],
    [[at('/proc/')], ',error,error,'],
    [
      [at('/proc/device-tree'), at('/a/..'), sent('/proc/version'), tmpfs],
      'error,error,error,warning',
    ],
  ] as const
  for (const [specs, wanted] of cases) {
    for (const one of specs) {
      const found = nodes.map((each) => check(one, [each]).split(':')[0])
      t.equal(found.join(), wanted, JSON.stringify(one.task.container))
    }
  }
  t.match(check(at('/proc/1'), nodes), /mount on \/proc\/1 .*cpuinfo, diskstats.*another path/)
})
