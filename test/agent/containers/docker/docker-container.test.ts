// Tests how each field of a task becomes part of Docker's create request, including on old engines.

import t from 'tap'
import type { PlacedFile } from '../../../../agent/containers/container-config.ts'
import {
  type ContainerContext,
  type ContainerRequest,
  createRequestOf,
} from '../../../../agent/containers/docker/docker-container.ts'
import { configOfTask, imageOf } from '../../../../agent/containers/task-container.ts'
import { type JsonRecord, record } from '../../../../core/base/loose-json.ts'
import { nsPerSecond } from '../../../../core/base/time.ts'
import type { ContainerSpec, PortConfig, TaskSpec } from '../../../../core/object/service.ts'
import type { Task } from '../../../../core/object/task.ts'
import { makeTask, testNode } from '../task.ts'

const image = 'nginx'

function containerOf(
  task: Task,
  context: ContainerContext & { readonly files: readonly PlacedFile[] },
): ContainerRequest {
  return createRequestOf(configOfTask(task, { nodeId: testNode, files: context.files }), context)
}

function bodyOf(task: Task, engineVersion = '1.44'): JsonRecord {
  return containerOf(task, { engineVersion, files: [], endpoints: [] }).body
}

function hostConfig(task: Task, engineVersion?: string): JsonRecord {
  return record(bodyOf(task, engineVersion)['HostConfig'])
}

t.test('a minimal task produces a minimal request', async (t) => {
  const task = makeTask({ image })
  const request = containerOf(task, {
    engineVersion: '1.41',
    files: [],
    endpoints: [],
  })
  t.strictSame(request, {
    name: `web.1.${task.id}`,
    body: {
      Image: 'nginx:latest',
      Labels: {
        'com.docker.swarm.node.id': testNode,
        'com.docker.swarm.service.id': task.serviceId,
        'com.docker.swarm.service.name': 'web',
        'com.docker.swarm.task': '',
        'com.docker.swarm.task.id': task.id,
        'com.docker.swarm.task.name': `web.1.${task.id}`,
        'skep.node': testNode,
        'skep.slot': '1',
        'skep.spec-version': '3',
      },
      StopTimeout: 10,
      HostConfig: { RestartPolicy: { Name: 'no' }, NetworkMode: 'bridge' },
    },
  })
})

t.test('devices and privileges come from the labels of the service', async (t) => {
  const labels = { 'skep.devices': '/dev/ttyUSB0,/dev/snd:/dev/snd:rw', 'skep.privileged': 'true' }
  const { Devices, Privileged } = hostConfig(makeTask({ image }, { serviceLabels: labels }))
  t.equal(Privileged, true)
  t.same(Devices, [
    { PathOnHost: '/dev/ttyUSB0', PathInContainer: '/dev/ttyUSB0', CgroupPermissions: 'rwm' },
    { PathOnHost: '/dev/snd', PathInContainer: '/dev/snd', CgroupPermissions: 'rw' },
  ])
  t.notOk('Privileged' in hostConfig(makeTask({ image })))
})

t.test('a task of a global service is named after its node', async (t) => {
  const task = makeTask({ image }, { slot: 0 })
  const { name } = containerOf(task, {
    engineVersion: '1.41',
    files: [],
    endpoints: [],
  })
  t.equal(name, `web.${testNode}.${task.id}`)
})

t.test("user labels cannot override the agent's labels", async (t) => {
  const task = makeTask({
    image,
    labels: { 'skep.node': 'other', 'com.docker.swarm.task.id': 'x', a: 'b' },
  })
  t.match(bodyOf(task)['Labels'], {
    a: 'b',
    'skep.node': testNode,
    'com.docker.swarm.task.id': task.id,
  })
})

const digest = `sha256:${'a'.repeat(64)}`

t.test('images are named as Docker shows them', async (t) => {
  const rows: readonly (readonly [string, string])[] = [
    ['nginx', 'nginx:latest'],
    ['docker.io/library/nginx:1.27', 'nginx:1.27'],
    ['bitnami/redis', 'bitnami/redis:latest'],
    ['registry.example:5000/a/b:c', 'registry.example:5000/a/b:c'],
    [`nginx@${digest}`, `nginx@${digest}`],
    [`nginx:1.27@${digest}`, `nginx:1.27@${digest}`],
    [digest, digest],
  ]
  for (const [given, want] of rows) t.equal(imageOf({ image: given }), want)
})

interface Row {
  readonly name: string
  readonly container?: Partial<ContainerSpec>
  readonly spec?: Partial<TaskSpec>
  readonly want?: JsonRecord
  readonly wantHost?: JsonRecord
}

const minute = 60 * nsPerSecond

const rows: readonly Row[] = [
  {
    name: 'the command becomes Entrypoint and the arguments become Cmd',
    container: { command: ['sh'], args: ['-c', 'x'] },
    want: { Entrypoint: ['sh'], Cmd: ['-c', 'x'] },
  },
  {
    name: 'arguments without a command keep the entrypoint',
    container: { args: ['x'] },
    want: { Entrypoint: undefined, Cmd: ['x'] },
  },
  {
    name: 'the environment, directory, user and groups are passed on',
    container: { env: ['A=1', 'B'], dir: '/srv', user: '1000:1000', groups: ['audio'] },
    want: { Env: ['A=1', 'B'], WorkingDir: '/srv', User: '1000:1000' },
    wantHost: { GroupAdd: ['audio'] },
  },
  {
    name: 'the terminal, input, host name and read-only settings are passed on',
    container: { tty: true, openStdin: true, hostname: 'bee', readOnly: true },
    want: { Tty: true, OpenStdin: true, Hostname: 'bee' },
    wantHost: { ReadonlyRootfs: true },
  },
  {
    name: 'the stop signal is passed on and the grace period is rounded up',
    container: { stopSignal: 'SIGQUIT', stopGraceNs: 1.2 * nsPerSecond },
    want: { StopSignal: 'SIGQUIT', StopTimeout: 2 },
  },
  {
    name: 'health',
    container: {
      health: {
        test: ['CMD-SHELL', 'true'],
        intervalNs: minute,
        timeoutNs: nsPerSecond,
        startPeriodNs: nsPerSecond,
        startIntervalNs: nsPerSecond,
        retries: 4,
      },
    },
    want: {
      Healthcheck: {
        Test: ['CMD-SHELL', 'true'],
        Interval: minute,
        Timeout: nsPerSecond,
        StartPeriod: nsPerSecond,
        StartInterval: nsPerSecond,
        Retries: 4,
      },
    },
  },
  {
    name: 'hosts file lines become ExtraHosts entries',
    container: { hosts: ['10.0.0.9 db db.local', '::1 six'] },
    wantHost: { ExtraHosts: ['db:10.0.0.9', 'db.local:10.0.0.9', 'six:::1'] },
  },
  {
    name: 'the DNS settings are passed on',
    container: { dns: { nameservers: ['9.9.9.9'], search: ['a.b'], options: ['ndots:1'] } },
    wantHost: { Dns: ['9.9.9.9'], DnsSearch: ['a.b'], DnsOptions: ['ndots:1'] },
  },
  {
    name: 'init, sysctls, capabilities, ulimits and the OOM score are passed on',
    container: {
      init: true,
      sysctls: { 'net.core.somaxconn': '1024' },
      capabilityAdd: ['CAP_NET_ADMIN'],
      capabilityDrop: ['CAP_CHOWN'],
      ulimits: [{ name: 'nofile', soft: 10, hard: 20 }],
      oomScoreAdj: 100,
    },
    wantHost: {
      Init: true,
      Sysctls: { 'net.core.somaxconn': '1024' },
      CapAdd: ['CAP_NET_ADMIN'],
      CapDrop: ['CAP_CHOWN'],
      Ulimits: [{ Name: 'nofile', Soft: 10, Hard: 20 }],
      OomScoreAdj: 100,
    },
  },
  {
    name: 'resource limits and reservations are passed on',
    spec: {
      resources: {
        limits: { nanoCpus: 5e8, memoryBytes: 64e6, pids: 9 },
        reservations: { memoryBytes: 32e6 },
        swapBytes: 16e6,
        memorySwappiness: 10,
      },
    },
    wantHost: {
      NanoCpus: 5e8,
      Memory: 64e6,
      PidsLimit: 9,
      MemoryReservation: 32e6,
      MemorySwap: 80e6,
      MemorySwappiness: 10,
    },
  },
  {
    name: 'swap can be unlimited, and a reservation is capped at the limit',
    spec: {
      resources: {
        limits: { memoryBytes: 64e6 },
        reservations: { memoryBytes: 128e6 },
        swapBytes: -1,
      },
    },
    wantHost: { MemorySwap: -1, MemoryReservation: 64e6 },
  },
  {
    name: 'swap is ignored without a memory limit',
    spec: { resources: { swapBytes: 16e6 } },
    wantHost: { MemorySwap: undefined },
  },
  {
    name: 'the log driver is passed on',
    spec: { logDriver: { name: 'json-file', options: { 'max-size': '1m' } } },
    wantHost: { LogConfig: { Type: 'json-file', Config: { 'max-size': '1m' } } },
  },
  {
    name: 'security',
    container: {
      privileges: {
        seLinux: { disable: true, user: 'u', role: 'r', type: 't', level: 'l' },
        seccomp: { mode: 'custom', profile: '{}' },
        appArmor: { mode: 'disabled' },
        noNewPrivileges: true,
      },
    },
    wantHost: {
      SecurityOpt: [
        'label=disable',
        'label=user:u',
        'label=role:r',
        'label=level:l',
        'label=type:t',
        'seccomp={}',
        'apparmor=unconfined',
        'no-new-privileges=true',
      ],
    },
  },
  {
    name: 'unconfined seccomp needs an option, but default AppArmor does not',
    container: { privileges: { seccomp: { mode: 'unconfined' }, appArmor: { mode: 'default' } } },
    wantHost: { SecurityOpt: ['seccomp=unconfined'] },
  },
  {
    name: 'mounts',
    container: {
      mounts: [
        {
          type: 'bind',
          source: '/a',
          target: '/b',
          readOnly: true,
          bind: { propagation: 'rslave' },
        },
        {
          type: 'volume',
          source: 'v',
          target: '/v',
          volume: {
            noCopy: true,
            labels: { a: 'b' },
            driver: { name: 'local', options: { o: 'x' } },
          },
        },
        { type: 'tmpfs', target: '/t', tmpfs: { sizeBytes: 1024, mode: 0o700 } },
      ],
    },
    wantHost: {
      Mounts: [
        {
          Type: 'bind',
          Source: '/a',
          Target: '/b',
          ReadOnly: true,
          BindOptions: { Propagation: 'rslave' },
        },
        {
          Type: 'volume',
          Source: 'v',
          Target: '/v',
          VolumeOptions: {
            NoCopy: true,
            Labels: { a: 'b' },
            DriverConfig: { Name: 'local', Options: { o: 'x' } },
          },
        },
        { Type: 'tmpfs', Target: '/t', TmpfsOptions: { SizeBytes: 1024, Mode: 0o700 } },
      ],
    },
  },
]

for (const { name, container, spec, want = {}, wantHost = {} } of rows) {
  t.test(name, async (t) => {
    const task = makeTask({ image, ...container }, spec === undefined ? {} : { with: spec })
    const body = bodyOf(task)
    for (const [key, value] of Object.entries(want)) t.strictSame(body[key], value, key)
    for (const [key, value] of Object.entries(wantHost)) {
      t.strictSame(hostConfig(task)[key], value, key)
    }
  })
}

t.test('host-mode ports are bound, but ingress ports are not', async (t) => {
  const ports: readonly PortConfig[] = [
    { protocol: 'tcp', targetPort: 80, publishedPort: 8080, publishMode: 'host' },
    { protocol: 'udp', targetPort: 53, publishMode: 'host' },
    { protocol: 'tcp', targetPort: 443, publishedPort: 8443, publishMode: 'ingress' },
  ]
  const task = makeTask({ image }, { ports })
  t.strictSame(bodyOf(task)['ExposedPorts'], { '80/tcp': {}, '53/udp': {} })
  t.strictSame(hostConfig(task)['PortBindings'], {
    '80/tcp': [{ HostPort: '8080' }],
    '53/udp': [{ HostPort: '' }],
  })
})

const places = [
  {
    engineId: 'e1',
    addresses: ['10.0.1.5', 'fd00::5'],
    mac: '02:42:0a:00:01:05',
    gateway: '10.0.1.1',
  },
  { engineId: 'e2', addresses: ['10.0.2.9'], mac: '02:42:0a:00:02:09' },
]

t.test(
  'a container is created on its first overlay, or on all overlays with newer engines',
  async (t) => {
    const context = { files: [], endpoints: places }
    const old = containerOf(makeTask({ image }), { ...context, engineVersion: '1.43' }).body
    const address = { IPv4Address: '10.0.1.5', IPv6Address: 'fd00::5' }
    t.match(old, { MacAddress: '02:42:0a:00:01:05', HostConfig: { NetworkMode: 'e1' } })
    t.strictSame(old['NetworkingConfig'], { EndpointsConfig: { e1: { IPAMConfig: address } } })
    t.strictSame(record(old['HostConfig'])['Dns'], ['10.0.1.1'])
    const { body } = containerOf(makeTask({ image }), { ...context, engineVersion: '1.44' })
    t.notOk('MacAddress' in body)
    t.strictSame(body['NetworkingConfig'], {
      EndpointsConfig: {
        e1: { IPAMConfig: address, MacAddress: '02:42:0a:00:01:05' },
        e2: { IPAMConfig: { IPv4Address: '10.0.2.9' }, MacAddress: '02:42:0a:00:02:09' },
      },
    })
  },
)

t.test("the spec's DNS servers override the gateway", async (t) => {
  const task = makeTask({ image, dns: { nameservers: ['9.9.9.9'], search: [], options: [] } })
  const context = { engineVersion: '1.44', files: [], endpoints: places }
  t.strictSame(record(containerOf(task, context).body['HostConfig'])['Dns'], ['9.9.9.9'])
})

t.test('secrets and configs are mounted read-only', async (t) => {
  const files = [{ source: '/run/x/key', target: '/run/secrets/key' }]
  const { body } = containerOf(makeTask({ image }), {
    engineVersion: '1.41',
    files,
    endpoints: [],
  })
  t.strictSame(record(body['HostConfig'])['Mounts'], [
    { Type: 'bind', Source: '/run/x/key', Target: '/run/secrets/key', ReadOnly: true },
  ])
})

t.test('a field that the engine does not support is rejected and named', async (t) => {
  const health = { startIntervalNs: nsPerSecond }
  t.throws(() => bodyOf(makeTask({ image, health }), '1.43'), {
    code: 'not-supported',
    message:
      'Healthcheck.StartInterval needs API 1.44, but Docker on this node supports only API 1.43; upgrade Docker, or omit the field',
  })
  t.match(bodyOf(makeTask({ image, health }), '1.44'), { Healthcheck: {} })
  const mounts = [{ type: 'volume', source: 'v', target: '/v', volume: { subpath: 'a' } }] as const
  t.throws(() => bodyOf(makeTask({ image, mounts }), '1.44'), { code: 'not-supported' })
  const context = { engineVersion: '1.47', files: [], endpoints: [] }
  t.equal(containerOf(makeTask({ image, mounts }), context).version, '1.45')
})

t.test('mounts are converted to Binds and Tmpfs where the engine needs that', async (t) => {
  const mounts = [
    {
      type: 'bind',
      source: '/srv',
      target: '/a',
      readOnly: true,
      bind: { createMountpoint: true, propagation: 'rslave' },
    },
    {
      type: 'tmpfs',
      target: '/run',
      tmpfs: { sizeBytes: 4096, mode: 0o755, options: [['uid', '5']] },
    },
    { type: 'tmpfs', target: '/tmp' },
  ] as const
  const task = makeTask({ image, mounts })
  t.match(hostConfig(task, '1.41'), {
    Binds: ['/srv:/a:ro,rslave'],
    Tmpfs: { '/run': 'size=4096,mode=755,uid=5' },
    Mounts: [{ Type: 'tmpfs', Target: '/tmp' }],
  })
  const newer = hostConfig(task, '1.48')
  t.match(newer['Mounts'], [{ Type: 'bind' }, { Type: 'tmpfs', Target: '/tmp' }])
  t.match(newer['Tmpfs'], { '/run': /uid=5/ }, 'Docker does not accept uid as an option in Mounts')
  const guarded = { createMountpoint: true, readOnlyForceRecursive: true }
  const other = makeTask({
    image,
    mounts: [{ type: 'bind', source: '/s', target: '/a', bind: guarded }],
  })
  t.throws(() => hostConfig(other, '1.41'), { code: 'not-supported' })
})
