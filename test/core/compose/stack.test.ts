// Tests the service specs for Compose options that Docker ignores, and the errors for contradictory
// options. The options that Docker also supports are tested in
// test/agent/cli/stacks/stack-requests.test.ts.

import t from 'tap'
import { readComposeFile } from '../../../core/compose/read.ts'
import { stackNetworks, stackService } from '../../../core/compose/stack.ts'

/** Returns the spec for a service with the given options and a default image. */
function specOf(service: object, around: { readonly hasShmSize?: boolean } = {}) {
  const document = { services: { web: { image: 'a', ...service } }, volumes: { v: null } }
  const { file, problems } = readComposeFile(document, {})
  t.strictSame(problems, [])
  const none = new Map<string, never>()
  const known = {
    stack: 'shop',
    file,
    secrets: none,
    configs: none,
    image: 'a',
    seccompProfile: (path: string) => `profile of ${path}`,
  }
  return stackService('web', { ...known, ...around })
}

t.test('devices and privileges become labels of the service', async (t) => {
  const devices = ['/dev/ttyUSB0', '/dev/snd:/dev/snd:rw']
  t.match(specOf({ devices, privileged: true }), {
    Labels: { 'skep.devices': '/dev/ttyUSB0,/dev/snd:/dev/snd:rw', 'skep.privileged': 'true' },
  })
  t.notMatch(JSON.stringify(specOf({ privileged: false })), 'skep.')
})

t.test('oom_score_adj is passed to the container spec', async (t) => {
  t.match(specOf({ oom_score_adj: -500 }), {
    TaskTemplate: { ContainerSpec: { OomScoreAdj: -500 } },
  })
})

t.test('shm_size sets the size of /dev/shm', async (t) => {
  const sizeOf = (service: object): unknown => {
    const { TaskTemplate } = specOf(service) as unknown as {
      readonly TaskTemplate: { readonly ContainerSpec: { readonly ShmSize?: number } }
    }
    return TaskTemplate.ContainerSpec.ShmSize
  }
  t.equal(sizeOf({ shm_size: '64M' }), 64 * 1024 * 1024)
  t.equal(sizeOf({ shm_size: 1_000 }), 1_000)
  t.equal(sizeOf({}), undefined)
})

/**
 * Options that Compose supports and `docker stack` does not, each with the expected part of the
 * spec.
 */
const asked: readonly (readonly [service: object, spec: object])[] = [
  [{ scale: 3 }, { Mode: { Replicated: { Replicas: 3 } } }],
  [{ scale: 0 }, { Mode: { Replicated: { Replicas: 0 } } }],
  [
    { mem_limit: '64m', memswap_limit: '96m', mem_swappiness: 0, pids_limit: 9, cpus: 0.5 },
    {
      TaskTemplate: {
        Resources: {
          Limits: { MemoryBytes: 67_108_864, NanoCPUs: 500_000_000, Pids: 9 },
          SwapBytes: 33_554_432,
          MemorySwappiness: 0,
        },
      },
    },
  ],
  [
    { mem_limit: 67_108_864, deploy: { resources: { limits: { memory: '64M' } } } },
    { TaskTemplate: { Resources: { Limits: { MemoryBytes: 67_108_864 } } } },
  ],
  [
    { cpu_quota: 25_000, cpu_period: 50_000, mem_reservation: '32m' },
    {
      TaskTemplate: {
        Resources: {
          Limits: { NanoCPUs: 500_000_000 },
          Reservations: { MemoryBytes: 33_554_432 },
        },
      },
    },
  ],
  [{ mem_limit: '64m', memswap_limit: -1 }, { TaskTemplate: { Resources: { SwapBytes: -1 } } }],
  [{ platform: 'linux/arm64/v8' }, placed([{ OS: 'linux', Architecture: 'arm64' }])],
  [{ pull_policy: 'never' }, { Labels: { 'skep.pull': 'never' } }],
  [{ pull_policy: 'if_not_present' }, { Labels: { 'skep.pull': 'missing' } }],
  [
    { devices: [{ source: '/dev/a', target: '/dev/b', permissions: 'r' }, { source: '/dev/c' }] },
    { Labels: { 'skep.devices': '/dev/a:/dev/b:r,/dev/c:/dev/c' } },
  ],
  [{ group_add: [33, 'mail'] }, contained({ Groups: ['33', 'mail'] })],
  [{ dns_opt: ['ndots:1'] }, contained({ DNSConfig: { Options: ['ndots:1'] } })],
  [
    { security_opt: ['no-new-privileges', 'seccomp=unconfined', 'apparmor:unconfined'] },
    contained({
      Privileges: {
        NoNewPrivileges: true,
        Seccomp: { Mode: 'unconfined' },
        AppArmor: { Mode: 'disabled' },
        SELinuxContext: null,
      },
    }),
  ],
  [
    {
      security_opt: ['label:disable', 'label=user:u', 'seccomp:/p.json', 'no-new-privileges:false'],
    },
    contained({
      Privileges: {
        SELinuxContext: { Disable: true, User: 'u' },
        NoNewPrivileges: false,
        Seccomp: { Mode: 'custom', Profile: 'profile of /p.json' },
      },
    }),
  ],
  [
    {
      tmpfs: ['/a:rw,noexec,nosuid,nodev', '/b:size=1m,mode=0755,uid=5', '/c:size=50%', '/d:exec'],
      volumes: [{ type: 'bind', source: '/srv', target: '/d' }],
    },
    contained({
      Mounts: [
        { Type: 'bind', Target: '/d' },
        { Type: 'tmpfs', Target: '/a', TmpfsOptions: undefined },
        {
          Type: 'tmpfs',
          Target: '/b',
          TmpfsOptions: { SizeBytes: 1_048_576, Mode: 0o755, Options: [['uid', '5']] },
        },
        { Type: 'tmpfs', Target: '/c', TmpfsOptions: { Options: [['size', '50%']] } },
      ],
    }),
  ],
  [
    {
      volumes: [
        {
          type: 'bind',
          source: '/a',
          target: '/a',
          bind: { create_host_path: true, recursive: 'readonly' },
        },
        { type: 'volume', source: 'v', target: '/v', volume: { labels: { a: 1 } } },
        { type: 'tmpfs', target: '/t', tmpfs: { mode: 0o700 } },
      ],
    },
    contained({
      Mounts: [
        { BindOptions: { CreateMountpoint: true, ReadOnlyForceRecursive: true } },
        { VolumeOptions: { Labels: { a: '1', 'com.docker.stack.namespace': 'shop' } } },
        { TmpfsOptions: { Mode: 0o700 } },
      ],
    }),
  ],
  [
    { ports: [{ name: 'web', target: 80, published: '8080', app_protocol: 'http' }] },
    { EndpointSpec: { Ports: [{ Name: 'web', TargetPort: 80, PublishedPort: 8080 }] } },
  ],
]

function contained(ContainerSpec: object): object {
  return { TaskTemplate: { ContainerSpec } }
}

function placed(Platforms: readonly object[]): object {
  return { TaskTemplate: { Placement: { Platforms } } }
}

for (const [service, spec] of asked) {
  t.test(`${JSON.stringify(service)} is converted to the expected spec`, async (t) => {
    t.match(specOf(service), spec)
  })
}

t.test('a bridge network becomes an overlay network', async (t) => {
  const pool = { subnet: '10.9.0.0/24', gateway: '10.9.0.9', ip_range: '10.9.0.0/25' }
  const document = {
    services: { web: { image: 'a', networks: ['n'] } },
    networks: {
      n: {
        driver: 'bridge',
        driver_opts: { 'com.docker.network.bridge.name': 'br' },
        enable_ipv6: true,
        ipam: { config: [{ ...pool, aux_addresses: { a: '10.9.0.8' } }] },
      },
    },
  }
  const { own } = stackNetworks('shop', readComposeFile(document, {}).file)
  t.strictSame(
    own.map(({ body }) => body),
    [
      {
        Name: 'shop_n',
        Driver: 'overlay',
        Labels: { 'com.docker.stack.namespace': 'shop' },
        EnableIPv6: true,
        IPAM: {
          Config: [
            {
              Subnet: '10.9.0.0/24',
              IPRange: '10.9.0.0/25',
              Gateway: '10.9.0.9',
              AuxiliaryAddresses: { a: '10.9.0.8' },
            },
          ],
        },
      },
    ],
  )
})

const refused = [
  [{ scale: 2, deploy: { replicas: 3 } }, /scale: conflicts with deploy.replicas/],
  [
    { mem_limit: '1g', deploy: { resources: { limits: { memory: '2G' } } } },
    /mem_limit: conflicts with the value in deploy.resources/,
  ],
  [{ mem_limit: '1g', memswap_limit: '512m' }, /memswap_limit: 512m is less than the memory limit/],
  [{ deploy: { mode: 'global', replicas: 2 } }, /deploy\.replicas: replicas can only be used/],
  [{ deploy: { mode: 'odd' } }, /deploy\.mode: unknown mode "odd"/],
  [{ tmpfs: 'run' }, /tmpfs\[0\]: must be an absolute path, not run/],
  [{ tmpfs: ['/a:size=big'] }, /tmpfs\[0\]: size must be a value such as 64m or 50%, not "big"/],
  [{ tmpfs: ['/a:mode=rwx'] }, /tmpfs\[0\]: mode must be octal digits such as 1777, not "rwx"/],
  [
    { deploy: { restart_policy: { condition: 'always' } } },
    /restart_policy\.condition: unknown condition "always": use any, on-failure or none/,
  ],
  [{ restart: 'sometimes' }, /services\.web\.restart: unknown policy "sometimes"/],
  [{ healthcheck: { test: 'a', disable: true } }, /cannot have both test and disable/],
  [{ networks: ['n'] }, /networks\.n: undefined network "n"/],
  [{ configs: ['c'] }, /configs\[0\]: undefined config "c"/],
  [{ volumes: ['w:/w'] }, /volumes\[0\]: undefined volume "w"/],
  [
    { volumes: [{ type: 'tmpfs', source: 'v', target: '/v' }] },
    /a tmpfs mount cannot have a source/,
  ],
  [{ volumes: [{ type: 'volume', source: 'v', tmpfs: {} }] }, /tmpfs options are incompatible/],
  [{ volumes: [{ type: 'image', target: '/v' }] }, /type image needs a source/],
  [{ volumes: [{ type: 'odd', target: '/v' }] }, /type must be volume, bind or tmpfs/],
] as const
for (const [service, message] of refused) {
  t.test(`${JSON.stringify(service)} is rejected`, async (t) => {
    t.throws(() => specOf(service), { message })
  })
}
