// Formats containers as JSON for Docker's API. The result combines the stored create request
// (create-request.ts) with the runtime's current state. If the two differ, the current state is
// used.

import { join } from 'node:path'
import { record } from '../../../core/base/loose-json.ts'
import { formatHumanDuration, formatTime } from '../../../core/base/time.ts'
import { swapAndMemory } from '../../containers/runtime/cgroup.ts'
import {
  type ContainerMount,
  commandOf,
  type ResolvedConfig,
} from '../../containers/runtime/container.ts'
import type { Container } from '../../containers/runtime/containers.ts'
import { loadCreateRequest } from '../../containers/runtime/create-request.ts'
import type { EngineParts } from './request-context.ts'

const never = '0001-01-01T00:00:00Z'

/** Returns Docker's name for the container's state. */
export function stateOf(
  { runtime, restarts }: EngineParts,
  { config, state }: Container,
): 'created' | 'running' | 'paused' | 'restarting' | 'exited' {
  if (restarts.isWaiting(config.id)) return 'restarting'
  if (state.status === 'running' && runtime.containers.isFrozen(config.id)) return 'paused'
  return state.status === 'ended' ? 'exited' : state.status
}

/** Formats one entry of GET /containers/json. */
export function formatContainerRow(parts: EngineParts, container: Container): object {
  const { config, state } = container
  return {
    Id: config.id,
    Names: [`/${config.name}`],
    Image: config.image.reference,
    ImageID: config.image.id,
    Command: commandText(config),
    Created: Math.floor(config.createdAtMs / 1000),
    Ports: portRows(parts, container),
    Labels: config.labels,
    State: stateOf(parts, container),
    Status: statusText(parts, container),
    HostConfig: { NetworkMode: networkMode(config) },
    NetworkSettings: { Networks: networksOf(parts, config, state.pid !== 0) },
    Mounts: config.mounts.map((mount) => formatMount(parts, mount)),
  }
}

/** Formats the command line, and quotes arguments that contain spaces. */
function commandText(config: ResolvedConfig): string {
  const [path = '', ...args] = commandOf(config)
  return [path, ...args.map((arg) => (arg.includes(' ') ? `'${arg}'` : arg))].join(' ')
}

function statusText(
  { runtime, clock, restarts }: EngineParts,
  { config, state }: Container,
): string {
  if (state.status === 'created') return 'Created'
  const since = state.status === 'running' ? state.startedAtMs : state.endedAtMs
  const age = formatHumanDuration(clock.nowMs() - (since ?? clock.nowMs()))
  if (restarts.isWaiting(config.id)) return `Restarting (${state.exitCode}) ${age} ago`
  if (state.status === 'ended') return `Exited (${state.exitCode}) ${age} ago`
  const health = runtime.health.statusOf(config.id)
  if (runtime.containers.isFrozen(config.id)) return `Up ${age} (Paused)`
  const words = health === 'none' ? '' : ` (${health === 'starting' ? 'health: starting' : health})`
  return `Up ${age}${words}`
}

function portRows(parts: EngineParts, { config }: Container): readonly object[] {
  const published = parts.runtime.networks.portsOf(config.id).map(({ port }) => ({
    IP: port.hostAddress ?? '0.0.0.0',
    PrivatePort: port.targetPort,
    PublicPort: port.publishedPort,
    Type: port.protocol,
  }))
  const open = exposedPorts(parts, config).flatMap((text) => {
    const [port = '', Type = 'tcp'] = text.split('/')
    const isShown = published.some((row) => row.PrivatePort === Number(port) && row.Type === Type)
    return isShown ? [] : [{ PrivatePort: Number(port), Type }]
  })
  return [...open, ...published]
}

/** Returns the ports that the image or the create request exposes, such as "80/tcp". */
function exposedPorts(parts: EngineParts, { id, image }: ResolvedConfig): readonly string[] {
  const ofImage = parts.images.find(image.id)?.config.exposedPorts ?? []
  const asked = Object.keys(record(loadCreateRequest(parts, id)['ExposedPorts']))
  return [...new Set([...ofImage, ...asked])]
}

function networkMode({ network, networkContainer, endpoints }: ResolvedConfig): string {
  if (networkContainer !== undefined) return `container:${networkContainer}`
  if (network !== 'own') return network
  return endpoints[0]?.networkId ?? 'bridge'
}

/** Returns the container's network settings keyed by network name, as Docker does. */
function networksOf(
  { runtime }: EngineParts,
  { network, endpoints }: ResolvedConfig,
  isRunning: boolean,
): Readonly<Record<string, object>> {
  if (network !== 'own') return { [network]: { NetworkID: network, IPAddress: '' } }
  return Object.fromEntries(
    endpoints.map(({ networkId, addresses, mac }) => {
      const known = runtime.networks.find(networkId)
      const subnet = known?.subnets[0]
      const ip4 = addresses.find((address) => !address.includes(':')) ?? ''
      const settings = {
        IPAMConfig: {},
        Links: null,
        Aliases: null,
        EndpointID: '',
        NetworkID: networkId ?? 'bridge',
        Gateway: isRunning ? (subnet?.gateway ?? '') : '',
        IPAddress: isRunning ? ip4 : '',
        IPPrefixLen: isRunning ? Number(subnet?.subnet.split('/')[1] ?? 0) : 0,
        IPv6Gateway: '',
        GlobalIPv6Address: addresses.find((address) => address.includes(':')) ?? '',
        GlobalIPv6PrefixLen: 0,
        MacAddress: isRunning ? mac : '',
        DriverOpts: null,
      }
      return [known?.name || 'bridge', settings]
    }),
  )
}

function formatMount({ runtime }: EngineParts, mount: ContainerMount): object {
  const common = {
    Type: mount.type,
    Destination: mount.target,
    Mode: '',
    RW: !mount.isReadOnly,
    Propagation: '',
  }
  if (mount.type === 'bind') {
    return { ...common, Source: mount.source, Propagation: mount.propagation ?? 'rprivate' }
  }
  if (mount.type === 'tmpfs') return { ...common, Source: '' }
  const Source = runtime.volumes.directoryOf(mount.name)
  return { ...common, Mode: 'z', Name: mount.name, Source, Driver: 'local' }
}

/** Formats the response of GET /containers/{id}/json. */
export function formatContainer(parts: EngineParts, container: Container): object {
  const { config, state } = container
  const { HostConfig: host, NetworkingConfig: _, ...asked } = loadCreateRequest(parts, config.id)
  const [path = '', ...args] = commandOf(config)
  const networks = networksOf(parts, config, state.pid !== 0)
  const health = parts.runtime.health.stateOf(config.id)
  const [first = {}] = Object.values(networks)
  const directory = parts.runtime.containers.directoryOf(config.id)
  const time = (ms: number | undefined): string => (ms === undefined ? never : formatTime(ms))
  const status = stateOf(parts, container)
  return {
    Id: config.id,
    Created: formatTime(config.createdAtMs),
    Path: path,
    Args: args,
    State: {
      Status: status,
      Running: state.status === 'running',
      Paused: status === 'paused',
      Restarting: status === 'restarting',
      Dead: false,
      OOMKilled: state.isOomKilled,
      Pid: state.pid,
      ExitCode: state.exitCode,
      Error: state.error ?? '',
      StartedAt: time(state.startedAtMs),
      FinishedAt: time(state.endedAtMs),
      ...(health === undefined
        ? {}
        : {
            Health: {
              Status: health.status,
              FailingStreak: health.failures,
              Log: health.log.map((entry) => ({
                Start: formatTime(entry.startedAtMs),
                End: formatTime(entry.endedAtMs),
                ExitCode: entry.exitCode,
                Output: entry.output,
              })),
            },
          }),
    },
    Image: config.image.id,
    ResolvConfPath: join(directory, 'resolv.conf'),
    HostsPath: join(directory, 'hosts'),
    HostnamePath: join(directory, 'hostname'),
    LogPath: join(directory, 'log'),
    Name: `/${config.name}`,
    RestartCount: parts.restarts.countOf(config.id),
    Driver: 'overlay2',
    Platform: 'linux',
    MountLabel: '',
    ProcessLabel: '',
    AppArmorProfile: config.appArmorProfile ?? '',
    ExecIDs: null,
    HostConfig: {
      NetworkMode: networkMode(config),
      RestartPolicy: { Name: 'no', MaximumRetryCount: 0 },
      AutoRemove: false,
      Privileged: config.isPrivileged,
      ReadonlyRootfs: config.isReadOnly,
      LogConfig: { Type: config.log.driver || 'json-file', Config: config.log.options },
      Memory: config.limits.memoryBytes ?? 0,
      MemorySwap: swapAndMemory(config.limits, config.limits.memoryBytes ?? 0),
      NanoCpus: config.limits.nanoCpus ?? 0,
      PidsLimit: config.limits.pids ?? null,
      ShmSize: config.shmBytes,
      CapAdd: config.capabilityAdd,
      CapDrop: config.capabilityDrop,
      ...record(host),
    },
    GraphDriver: { Name: 'overlay2', Data: { UpperDir: join(directory, 'upper') } },
    Mounts: config.mounts.map((mount) => formatMount(parts, mount)),
    Config: {
      AttachStdin: false,
      AttachStdout: false,
      AttachStderr: false,
      StdinOnce: false,
      ...asked,
      Hostname: config.hostname,
      Domainname: config.domainname ?? '',
      User: config.user,
      Tty: config.isTty,
      OpenStdin: config.hasInput,
      Env: config.env,
      Cmd: config.command.length === 0 ? null : config.command,
      Entrypoint: config.entrypoint.length === 0 ? null : config.entrypoint,
      Image: config.image.reference,
      WorkingDir: config.folder,
      Labels: config.labels,
    },
    NetworkSettings: { ...first, Ports: portMap(parts, container), Networks: networks },
  }
}

/**
 * Formats the published ports, for example {"80/tcp": [{"HostIp": "0.0.0.0", "HostPort": "8080"}]}.
 * As in Docker, a port that is only exposed has the value null while the container runs.
 */
function portMap(parts: EngineParts, { config, state }: Container): object {
  const isOpen = state.status === 'running' && config.network === 'own'
  const exposed = isOpen ? exposedPorts(parts, config) : []
  const ports: Record<string, object[] | null> = Object.fromEntries(
    exposed.map((key) => [key, null]),
  )
  for (const { port } of parts.runtime.networks.portsOf(config.id)) {
    const key = `${port.targetPort}/${port.protocol}`
    const place = {
      HostIp: port.hostAddress ?? '0.0.0.0',
      HostPort: String(port.publishedPort ?? ''),
    }
    ports[key] = [...(ports[key] ?? []), place]
  }
  return ports
}
