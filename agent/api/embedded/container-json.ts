// Formats containers as JSON for Docker's API. The result combines the stored create request
// (create-request.ts) with the runtime's current state. If the two differ, the current state is
// used.

import { join } from 'node:path'
import { list, record, text } from '../../../core/base/loose-json.ts'
import { formatHumanDuration, formatTime } from '../../../core/base/time.ts'
import { isOlder } from '../../base/api-version.ts'
import { commandOf, type ResolvedConfig } from '../../containers/runtime/container.ts'
import type { Container } from '../../containers/runtime/containers.ts'
import { loadCreateRequest } from '../../containers/runtime/create-request.ts'
import { formatConfig, formatHostConfig } from './config-json.ts'
import { formatEndpoints, formatNetworkSettings, networkMode, portRows } from './endpoint-json.ts'
import type { EngineParts, EngineView } from './request-context.ts'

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
export function formatContainerRow(call: EngineView, container: Container): object {
  const { parts } = call
  const { config } = container
  const health = parts.runtime.health.stateOf(config.id)
  const Health = { Status: health?.status ?? 'none', FailingStreak: health?.failures ?? 0 }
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
    ...(isOlder(call.version, '1.52') ? {} : { Health }),
    HostConfig: { NetworkMode: networkMode(parts, config) },
    NetworkSettings: { Networks: formatEndpoints(call, container, { hasNames: false }) },
    Mounts: formatMounts(parts, config),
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

function formatMounts(parts: EngineParts, { id, mounts }: ResolvedConfig): readonly object[] {
  const host = record(loadCreateRequest(parts, id)['HostConfig'])
  const binds = list(host['Binds']).map((line) => text(line).split(':'))
  return mounts.flatMap((mount): readonly object[] => {
    const Mode = binds.find(([, target]) => target === mount.target)?.[2] ?? ''
    const RW = !mount.isReadOnly
    const common = { Type: mount.type, Destination: mount.target, Mode, RW, Propagation: '' }
    if (mount.type === 'bind') {
      return [{ ...common, Source: mount.source, Propagation: mount.propagation ?? 'rprivate' }]
    }
    if (mount.type === 'tmpfs') {
      return mount.target in record(host['Tmpfs']) ? [] : [{ ...common, Source: '' }]
    }
    const Source = parts.runtime.volumes.directoryOf(mount.name)
    return [{ ...common, Mode: Mode || 'z', Name: mount.name, Source, Driver: 'local' }]
  })
}

/** Formats the response of GET /containers/{id}/json. */
export function formatContainer(call: EngineView, container: Container): object {
  const { parts } = call
  const { config, state } = container
  const [path = '', ...args] = commandOf(config)
  const execIds = parts.executions.idsOf(config.id)
  const health = parts.runtime.health.stateOf(config.id)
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
      Running: status !== 'created' && status !== 'exited',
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
    ExecIDs: execIds.length === 0 ? null : execIds,
    HostConfig: formatHostConfig(parts, config),
    GraphDriver: { Name: 'overlay2', Data: { UpperDir: join(directory, 'upper') } },
    Mounts: formatMounts(parts, config),
    Config: formatConfig(parts, config),
    NetworkSettings: formatNetworkSettings(call, container),
  }
}
