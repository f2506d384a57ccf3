// Bodies of requests that are right and say much, by their route: what tests change to make them wrong.

const container = {
  Image: 'shell:1',
  Labels: { a: 'b' },
  Command: ['sh', '-c', 'echo hello; sleep 1'],
  Args: [],
  Hostname: '{{.Node.Hostname}}',
  Env: ['A=b', 'SLOT={{.Task.Slot}}'],
  Dir: '/tmp',
  User: 'root',
  Groups: ['nogroup'],
  Privileges: { Seccomp: { Mode: 'unconfined' }, NoNewPrivileges: true },
  TTY: false,
  OpenStdin: false,
  ReadOnly: false,
  Mounts: [
    { Type: 'volume', Source: 'data', Target: '/data', VolumeOptions: { Labels: { a: 'b' } } },
    { Type: 'tmpfs', Target: '/fast', TmpfsOptions: { SizeBytes: 1_000_000, Mode: 0o1777 } },
  ],
  StopSignal: 'SIGTERM',
  StopGracePeriod: 100_000_000,
  Healthcheck: { Test: ['CMD', 'true'], Interval: 1e9, Timeout: 1e9, Retries: 2, StartPeriod: 1e9 },
  Hosts: ['10.0.0.1 one'],
  DNSConfig: { Nameservers: ['10.0.0.2'], Search: ['example.org'], Options: ['ndots:1'] },
  Init: true,
  Sysctls: { 'net.ipv4.ip_unprivileged_port_start': '0' },
  CapabilityAdd: ['CAP_NET_RAW'],
  CapabilityDrop: ['CAP_CHOWN'],
  Ulimits: [{ Name: 'nofile', Soft: 100, Hard: 200 }],
}

const service = {
  Name: 'new',
  Labels: { team: 'a' },
  TaskTemplate: {
    ContainerSpec: container,
    Resources: {
      Limits: { NanoCPUs: 1e9, MemoryBytes: 64_000_000, Pids: 100 },
      Reservations: { NanoCPUs: 1e6, MemoryBytes: 5_000_000, GenericResources: [] },
    },
    RestartPolicy: { Condition: 'any', Delay: 1e9, MaxAttempts: 2, Window: 1e9 },
    Placement: {
      Constraints: ['node.role==manager'],
      Preferences: [{ Spread: { SpreadDescriptor: 'node.labels.zone' } }],
      MaxReplicas: 2,
      Platforms: [{ Architecture: 'amd64', OS: 'linux' }],
    },
    Networks: [{ Target: 'net', Aliases: ['alias'] }],
    LogDriver: { Name: 'json-file', Options: { 'max-size': '1m' } },
    ForceUpdate: 0,
  },
  Mode: { Replicated: { Replicas: 0 } },
  UpdateConfig: {
    Parallelism: 1,
    Delay: 1e6,
    FailureAction: 'rollback',
    Monitor: 1e8,
    MaxFailureRatio: 0.5,
    Order: 'start-first',
  },
  RollbackConfig: {
    Parallelism: 1,
    Delay: 1e6,
    FailureAction: 'pause',
    Monitor: 1e8,
    Order: 'stop-first',
  },
  EndpointSpec: {
    Mode: 'vip',
    Ports: [
      {
        Name: 'http',
        Protocol: 'tcp',
        TargetPort: 8080,
        PublishedPort: 0,
        PublishMode: 'ingress',
      },
    ],
  },
}

const create = {
  ...{
    Image: 'shell:1',
    Cmd: ['sh', '-c', 'echo hello; sleep 1'],
    Env: ['A=b'],
    Labels: { a: 'b' },
  },
  ...{ Hostname: 'one', Domainname: 'example.org', User: 'root', WorkingDir: '/tmp', Tty: false },
  ...{
    AttachStdin: true,
    AttachStdout: true,
    AttachStderr: true,
    OpenStdin: true,
    StdinOnce: true,
  },
  ...{
    StopSignal: 'SIGTERM',
    StopTimeout: 1,
    Volumes: { '/anonymous': {} },
    ExposedPorts: { '80/tcp': {} },
  },
  Healthcheck: { Test: ['CMD-SHELL', 'true'], Interval: 1e9, Retries: 1 },
  HostConfig: {
    ...{
      Binds: ['data:/data:ro'],
      Tmpfs: { '/fast': 'size=1m' },
      Memory: 64_000_000,
      NanoCpus: 1e9,
    },
    ...{ CpuShares: 512, PidsLimit: 100, ShmSize: 1_000_000, ReadonlyRootfs: false, Init: true },
    Mounts: [{ Type: 'tmpfs', Target: '/more' }],
    PortBindings: { '80/tcp': [{ HostIp: '', HostPort: '' }] },
    RestartPolicy: { Name: 'on-failure', MaximumRetryCount: 1 },
    ...{
      NetworkMode: 'bridge',
      Dns: ['10.0.0.2'],
      ExtraHosts: ['a:10.0.0.3'],
      CapAdd: ['NET_RAW'],
    },
    ...{ SecurityOpt: ['no-new-privileges'], Sysctls: {}, GroupAdd: ['nogroup'], AutoRemove: true },
    Devices: [{ PathOnHost: '/dev/null', PathInContainer: '/dev/nothing', CgroupPermissions: 'r' }],
    Ulimits: [{ Name: 'nofile', Soft: 100, Hard: 200 }],
    LogConfig: { Type: 'json-file', Config: { 'max-size': '1m', 'max-file': '2' } },
  },
  NetworkingConfig: {
    EndpointsConfig: { net: { Aliases: ['a'], IPAMConfig: {}, MacAddress: '02:42:00:00:00:09' } },
  },
}

const file = { Name: 'new', Labels: { a: 'b' }, Data: 'aG9uZXk=', Templating: { Name: 'golang' } }

const network = {
  ...{ Name: 'new', Driver: 'overlay', Attachable: true, Internal: false, Ingress: false },
  ...{ EnableIPv6: false, Scope: 'swarm', Labels: { a: 'b' }, Options: { encrypted: '' } },
  IPAM: {
    Driver: 'default',
    Config: [],
  },
}

const swarm = {
  Name: 'default',
  Labels: {},
  Orchestration: { TaskHistoryRetentionLimit: 5 },
  Raft: {
    SnapshotInterval: 10_000,
    KeepOldSnapshots: 0,
    LogEntriesForSlowFollowers: 500,
    ElectionTick: 10,
    HeartbeatTick: 1,
  },
  Dispatcher: { HeartbeatPeriod: 5e9 },
  CAConfig: { NodeCertExpiry: 7.776e15 },
  EncryptionConfig: { AutoLockManagers: false },
}

/** "POST /services/create" -> its body. */
export const goodBodies: Readonly<Record<string, unknown>> = {
  'POST /services/create': service,
  'POST /services/{id}/update': service,
  'POST /containers/create': create,
  'POST /containers/{id}/update': {
    Memory: 64_000_000,
    CpuShares: 100,
    RestartPolicy: { Name: 'no' },
  },
  'POST /containers/{id}/exec': {
    ...{ Cmd: ['sh', '-c', 'echo there'], Env: ['A=b'], User: 'root', WorkingDir: '/', Tty: false },
    ...{ AttachStdin: true, AttachStdout: true, AttachStderr: true, Privileged: false },
  },
  'POST /exec/{id}/start': { Detach: false, Tty: false, ConsoleSize: [24, 80] },
  'POST /networks/create': network,
  'POST /networks/{id}/connect': {
    Container: 'talk',
    EndpointConfig: { IPAMConfig: {}, Aliases: ['b'] },
  },
  'POST /networks/{id}/disconnect': { Container: 'talk', Force: true },
  'POST /volumes/create': { Name: 'new', Driver: 'local', DriverOpts: {}, Labels: { a: 'b' } },
  'POST /secrets/create': file,
  'POST /secrets/{id}/update': file,
  'POST /configs/create': file,
  'POST /configs/{id}/update': file,
  'POST /nodes/{id}/update': {
    Name: 'one',
    Labels: { zone: 'a' },
    Role: 'manager',
    Availability: 'active',
  },
  'POST /swarm/init': {
    ListenAddr: '0.0.0.0:2377',
    AdvertiseAddr: '',
    ForceNewCluster: false,
    Spec: swarm,
    DefaultAddrPool: ['10.88.0.0/16'],
    SubnetSize: 24,
  },
  'POST /swarm/join': {
    ListenAddr: '0.0.0.0:2377',
    RemoteAddrs: ['127.0.0.1:1'],
    JoinToken: 'SWMTKN-1-x-y',
  },
  'POST /swarm/update': swarm,
  'POST /swarm/unlock': { UnlockKey: 'SWMKEY-1-x' },
  'POST /skep/recover': { AdvertiseAddr: '', DryRun: true, Force: false },
  'POST /skep/backup': { UnlockKey: '' },
  'POST /auth': { username: 'a', password: 'b', serveraddress: '127.0.0.1:1' },
}
