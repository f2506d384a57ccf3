// Formats a container config as the JSON of Docker's POST /containers/create. With Docker, this
// JSON is sent to the engine. Without Docker, `docker inspect` shows this JSON for a task.
// agent/api/embedded/container-create.ts parses the same format.

import { defined } from '../../core/base/defined.ts'
import type { JsonRecord } from '../../core/base/loose-json.ts'
import { nsPerSecond } from '../../core/base/time.ts'
import { defaultStopGraceNs } from '../../core/object/defaults.ts'
import { healthJson, mountJson, ulimitJson } from '../../core/spec/container-json.ts'
import type {
  ContainerConfig,
  ContainerLimits,
  PlacedFile,
  PublishedHostPort,
} from './container-config.ts'

/**
 * States how each field of `ContainerConfig` is represented in Docker's create request. A new field
 * causes a compile error until it has a row here. create-json.test.ts checks each row:
 *
 * - A `round-trip` field must keep its value when the request is formatted and parsed again.
 * - A `one-way` field must affect the request.
 * - An `omitted` field must not affect the request.
 */
export const requestFields: Readonly<
  Record<keyof ContainerConfig, 'round-trip' | 'one-way' | 'omitted'>
> = {
  image: 'round-trip',
  labels: 'round-trip',
  command: 'round-trip',
  args: 'round-trip',
  env: 'round-trip',
  dir: 'round-trip',
  user: 'round-trip',
  groups: 'round-trip',
  hostname: 'round-trip',
  domainname: 'round-trip',
  tty: 'round-trip',
  openStdin: 'round-trip',
  init: 'round-trip',
  stopSignal: 'round-trip',
  stopGraceNs: 'round-trip',
  health: 'round-trip',
  mounts: 'round-trip',
  readOnly: 'round-trip',
  shmBytes: 'round-trip',
  devices: 'round-trip',
  deviceRules: 'round-trip',
  isPrivileged: 'round-trip',
  privileges: 'round-trip',
  appArmorProfile: 'round-trip',
  capabilityAdd: 'round-trip',
  capabilityDrop: 'round-trip',
  sysctls: 'round-trip',
  ulimits: 'round-trip',
  oomScoreAdj: 'round-trip',
  limits: 'round-trip',
  network: 'round-trip',
  ports: 'round-trip',
  hosts: 'round-trip',
  dns: 'round-trip',
  logDriver: 'round-trip',
  files: 'one-way', // The files of secrets and configs become bind mounts in the request.
  networkContainer: 'one-way', // Only tasks can share namespaces on the built-in runtime.
  namespaces: 'one-way',
  exposedPorts: 'one-way', // The built-in runtime shows these ports from the stored request.
  isolation: 'one-way', // Only Docker's engine uses this field.
  name: 'omitted', // The name is a query parameter.
  // The caller adds the network endpoints to the request, because each container engine has its own
  // network IDs.
  endpoints: 'omitted',
  isDisposable: 'omitted', // Only the embedded runtime uses this field.
}

/**
 * Returns the body of the request that creates the container. The body does not include the network
 * endpoints.
 */
export function formatCreateRequest(config: ContainerConfig): JsonRecord {
  const { health, ports, exposedPorts = [] } = config
  const exposed = filled([...ports.map(portKey), ...exposedPorts])
  return defined({
    Image: config.image,
    Labels: config.labels,
    // A command replaces the image's entrypoint. Arguments without a command are passed to that
    // entrypoint.
    // Docker runs the image's command with the entrypoint [], but not with the entrypoint [""].
    Entrypoint: isEntrypointCleared(config) ? [] : filled(config.command),
    Cmd: filled(config.args),
    Env: filled(config.env),
    WorkingDir: config.dir,
    User: config.user,
    Hostname: config.hostname,
    Domainname: config.domainname,
    Tty: config.tty,
    OpenStdin: config.openStdin,
    StopSignal: config.stopSignal,
    StopTimeout: wholeSeconds(config.stopGraceNs ?? defaultStopGraceNs),
    Healthcheck: health === undefined ? undefined : healthJson.format(health),
    ExposedPorts: exposed && Object.fromEntries(exposed.map((port) => [port, {}])),
    HostConfig: hostConfigOf(config),
  })
}

function isEntrypointCleared({ command = [], args = [] }: ContainerConfig): boolean {
  return command.length === 1 && command[0] === '' && args.length === 0
}

function hostConfigOf(config: ContainerConfig): JsonRecord {
  const { devices, dns, logDriver, mounts = [], network } = config
  const { networkContainer, namespaces = {} } = config
  const ownMode = network === 'own' ? 'bridge' : network
  return defined({
    // The container engine must not restart the container, because Skep's worker already restarts
    // tasks. If both did so, two copies of the task would run.
    RestartPolicy: { Name: 'no' },
    NetworkMode: networkContainer === undefined ? ownMode : `container:${networkContainer}`,
    PidMode: namespaces.pid,
    IpcMode: namespaces.ipc,
    UTSMode: namespaces.uts,
    CgroupnsMode: namespaces.cgroup,
    UsernsMode: namespaces.user,
    PortBindings: portBindings(config.ports),
    ShmSize: config.shmBytes,
    Mounts: filled([...mounts.map(mountJson.format), ...config.files.map(fileMount)]),
    GroupAdd: filled(config.groups),
    ReadonlyRootfs: config.readOnly,
    Isolation: config.isolation === 'default' ? undefined : config.isolation,
    Init: config.init,
    Sysctls: config.sysctls,
    Privileged: config.isPrivileged || undefined,
    // Even for a privileged container, only the requested devices are listed, because the engine
    // rejects duplicate devices.
    Devices: filled(
      devices.map(({ source, target, permissions }) => ({
        PathOnHost: source,
        PathInContainer: target,
        CgroupPermissions: permissions,
      })),
    ),
    DeviceCgroupRules: filled(config.deviceRules),
    CapAdd: filled(config.capabilityAdd),
    CapDrop: filled(config.capabilityDrop),
    OomScoreAdj: config.oomScoreAdj,
    Ulimits: filled(config.ulimits?.map(ulimitJson.format)),
    Dns: filled(dns?.nameservers),
    DnsSearch: filled(dns?.search),
    DnsOptions: filled(dns?.options),
    ExtraHosts: filled(config.hosts?.flatMap(extraHosts)),
    SecurityOpt: filled(securityOf(config)),
    LogConfig:
      logDriver === undefined ? undefined : { Type: logDriver.name, Config: logDriver.options },
    ...resourcesOf(config.limits),
  })
}

/** Docker rejects a soft memory limit below 6 MiB. */
const reservationBytesMin = 6 * 1024 * 1024

function resourcesOf(limits: ContainerLimits): JsonRecord {
  const { memoryBytes: memory, memoryReservationBytes: reserved = 0, swapBytes } = limits
  return defined({
    NanoCpus: limits.nanoCpus,
    CpuShares: limits.cpuShares,
    Memory: memory,
    MemoryReservation: reserved < reservationBytesMin ? undefined : reserved,
    // The engine expects the sum of memory and swap, or -1 for unlimited swap.
    MemorySwap:
      memory === undefined || swapBytes === undefined
        ? undefined
        : swapBytes < 0
          ? -1
          : memory + swapBytes,
    MemorySwappiness: limits.swappiness,
    PidsLimit: limits.pids,
  })
}

function fileMount(file: PlacedFile): JsonRecord {
  return { Type: 'bind', Source: file.source, Target: file.target, ReadOnly: true }
}

/** Converts the hosts file line "IP canonical alias..." to "name:IP" for each name. */
function extraHosts(line: string): readonly string[] {
  const [address, ...names] = line.trim().split(/\s+/)
  return names.map((name) => `${name}:${address}`)
}

function securityOf({ privileges = {}, appArmorProfile }: ContainerConfig): readonly string[] {
  const { credentialSpec = {}, seLinux, seccomp, appArmor } = privileges
  const options: string[] = []
  for (const [source, value] of Object.entries(credentialSpec)) {
    options.push(`credentialspec=${source.toLowerCase()}://${value}`)
  }
  if (seLinux?.disable === true) options.push('label=disable')
  for (const part of ['user', 'role', 'level', 'type'] as const) {
    const value = seLinux?.[part]
    if (value !== undefined && value !== '') options.push(`label=${part}:${value}`)
  }
  if (seccomp?.mode === 'unconfined') options.push('seccomp=unconfined')
  if (seccomp?.mode === 'custom') options.push(`seccomp=${seccomp.profile ?? ''}`)
  if (appArmor?.mode === 'disabled') options.push('apparmor=unconfined')
  else if (appArmorProfile !== undefined) options.push(`apparmor=${appArmorProfile}`)
  if (privileges.noNewPrivileges === true) options.push('no-new-privileges=true')
  return options
}

/**
 * Formats ports as {"80/tcp": [{"HostPort": "8080"}]}. An empty HostPort lets the engine choose a
 * port.
 */
function portBindings(ports: readonly PublishedHostPort[]): JsonRecord | undefined {
  if (ports.length === 0) return undefined
  const bindingOf = ({ publishedPort, lastPort, hostAddress }: PublishedHostPort): JsonRecord => ({
    ...defined({ HostIp: hostAddress }),
    HostPort: [publishedPort || '', ...(lastPort === undefined ? [] : [lastPort])].join('-'),
  })
  const byKey = Map.groupBy(ports, portKey)
  return Object.fromEntries([...byKey].map(([key, same]) => [key, same.map(bindingOf)]))
}

function portKey({ targetPort, protocol }: PublishedHostPort): string {
  return `${targetPort}/${protocol}`
}

/**
 * Converts nanoseconds to whole seconds. The result is rounded up, so that a task never gets less
 * time than was configured.
 */
export function wholeSeconds(ns: number): number {
  return Math.ceil(Math.max(ns, 0) / nsPerSecond)
}

function filled<T>(values: readonly T[] | undefined): readonly T[] | undefined {
  return values === undefined || values.length === 0 ? undefined : values
}
