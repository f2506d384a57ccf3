// Tests which differences between two task specs restart a task.

import t from 'tap'
import { isSameHostAccess, isSamePorts, isSameTask } from '../../../core/spec/same-task.ts'

const file = (name: string) => ({ name, uid: '0', gid: '0', mode: 0o444 })

function spec(container: object = {}, rest: object = {}) {
  return { container: { image: 'web', ...container }, networks: [], forceUpdate: 0, ...rest }
}

type Build = (list: readonly unknown[]) => ReturnType<typeof spec>

const inContainer =
  (field: string): Build =>
  (list) =>
    spec({ [field]: list })
const inDns =
  (field: string): Build =>
  (list) =>
    spec({ dns: { [field]: list } })
const inPlacement =
  (field: string): Build =>
  (list) =>
    spec({}, { placement: { [field]: list } })

const unordered: Readonly<Record<string, readonly [Build, readonly unknown[]]>> = {
  mounts: [
    inContainer('mounts'),
    [
      { type: 'volume', source: 'z', target: '/z' },
      { target: '/a', source: '/srv', type: 'bind' },
    ],
  ],
  variables: [inContainer('env'), ['B=1', 'A=2']],
  groups: [inContainer('groups'), ['video', 'audio']],
  hosts: [inContainer('hosts'), ['10.0.0.2 b', '10.0.0.1 a']],
  secrets: [inContainer('secrets'), ['b', 'a'].map((id) => ({ secretId: id, file: file(id) }))],
  configs: [inContainer('configs'), ['b', 'a'].map((id) => ({ configId: id, file: file(id) }))],
  'added capabilities': [inContainer('capabilityAdd'), ['CAP_SYS_TIME', 'CAP_NET_ADMIN']],
  'dropped capabilities': [inContainer('capabilityDrop'), ['CAP_MKNOD', 'CAP_CHOWN']],
  ulimits: [inContainer('ulimits'), ['nproc', 'core'].map((name) => ({ name, soft: 1, hard: 1 }))],
  'resolver options': [inDns('options'), ['rotate', 'ndots:2']],
  constraints: [inPlacement('constraints'), ['node.role==worker', 'node.labels.a==b']],
  platforms: [inPlacement('platforms'), [{ architecture: 'arm64' }, { architecture: 'amd64' }]],
  networks: [(networks) => spec({}, { networks }), [{ target: 'b' }, { target: 'a' }]],
  aliases: [(aliases) => spec({}, { networks: [{ target: 'a', aliases }] }), ['b', 'a']],
  'generic resources': [
    (generic) => spec({}, { resources: { reservations: { generic } } }),
    ['ssd', 'gpu'].map((kind) => ({ type: 'discrete', kind, count: 1 })),
  ],
}

for (const [name, [build, list]] of Object.entries(unordered)) {
  t.test(`the order of ${name} is not a change, but their content is`, async (t) => {
    t.ok(isSameTask(build(list), build(list.toReversed())))
    t.notOk(isSameTask(build(list), build(list.slice(1))))
  })
}

const ordered: Readonly<Record<string, readonly [Build, readonly unknown[]]>> = {
  arguments: [inContainer('args'), ['a', 'b']],
  'name servers': [inDns('nameservers'), ['10.0.0.1', '10.0.0.2']],
  'search domains': [inDns('search'), ['a', 'b']],
  'placement preferences': [inPlacement('preferences'), [{ spread: 'a' }, { spread: 'b' }]],
  'values of one variable': [inContainer('env'), ['A=1', 'A=2']],
  'addresses of one host': [inContainer('hosts'), ['10.0.0.1 a', '10.0.0.2 a']],
}

for (const [name, [build, list]] of Object.entries(ordered)) {
  t.test(`the order of ${name} is a change`, async (t) => {
    t.notOk(isSameTask(build(list), build(list.toReversed())))
  })
}

t.test('defaults, empty objects and other spellings are not a change', async (t) => {
  const mount = { type: 'bind', source: '/a', target: '/a' }
  const short = spec(
    { mounts: [mount], capabilityAdd: ['net_admin'] },
    { placement: { constraints: ['node.role==worker'] } },
  )
  const long = spec(
    {
      mounts: [{ ...mount, consistency: 'cached', bind: { propagation: 'rprivate' } }],
      capabilityAdd: ['CAP_NET_ADMIN'],
      stopGraceNs: 10e9,
      dns: {},
      privileges: {},
      health: {},
    },
    {
      placement: { constraints: ['node.role == worker'] },
      resources: { limits: {}, reservations: {} },
      restart: { condition: 'any', delayNs: 5e9, maxAttempts: 0 },
    },
  )
  t.ok(isSameTask(short, long))
})

t.test('a zero that has a meaning is a change', async (t) => {
  for (const other of [
    spec({ stopGraceNs: 0 }),
    spec({ init: false }),
    spec({ env: ['A='] }),
    spec({ labels: { a: '' } }),
    spec({}, { restart: { delayNs: 0 } }),
    spec({}, { resources: { memorySwappiness: 0 } }),
  ])
    t.notOk(isSameTask(spec(), other), JSON.stringify(other))
})

t.test('the order of host ports and of devices is not a change', async (t) => {
  const ports = [80, 53].map((targetPort) => ({ targetPort, protocol: 'tcp', publishMode: 'host' }))
  t.ok(isSamePorts(ports, ports.toReversed()))
  t.notOk(isSamePorts(ports, ports.slice(1)))
  const devices = (text: string) => ({ 'skep.devices': text })
  t.ok(isSameHostAccess(devices('/dev/b,/dev/a'), devices('/dev/a:/dev/a:rwm, /dev/b')))
  t.notOk(isSameHostAccess(devices('/dev/a'), devices('/dev/a:r')))
})
