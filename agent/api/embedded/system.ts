// Implements the ping, version, info and events routes of the built-in engine.

import { cpus, hostname, release, totalmem } from 'node:os'
import { hubAddress } from '../../../core/spec/registry-login.ts'
import { matchesExactly, matchesLabels, parseFilters } from '../../../core/store/query.ts'
import { apiVersionMin, ownEngineVersion } from '../../base/api-version.ts'
import { withoutCredentials } from '../../base/registry-settings.ts'
import { version as agentVersion } from '../../base/version.ts'
import type { Container, ContainerEvent } from '../../containers/runtime/containers.ts'
import { logDrivers, volumeDrivers } from '../../containers/runtime/drivers/supported.ts'
import type { RegistryHttpOptions } from '../../outbound/docker-settings.ts'
import { sendJson } from '../http/request-context.ts'
import type { EngineRequestContext } from './request-context.ts'

/** GET and HEAD /_ping */
export async function ping({ request, response }: EngineRequestContext): Promise<void> {
  response.writeHead(200, { 'Content-Type': 'text/plain; charset=utf-8', 'Content-Length': 2 })
  response.end(request.method === 'HEAD' ? undefined : 'OK')
}

/** GET /version */
export async function version(call: EngineRequestContext): Promise<void> {
  sendJson(call, 200, {
    Platform: { Name: 'Skep' },
    Components: [],
    Version: agentVersion,
    ApiVersion: ownEngineVersion,
    MinAPIVersion: apiVersionMin,
    GitCommit: '',
    GoVersion: '',
    Os: 'linux',
    Arch: call.parts.images.architecture,
    KernelVersion: release(),
    BuildTime: '',
  })
}

/** GET /info */
export async function info(call: EngineRequestContext): Promise<void> {
  const { runtime, images, labels } = call.parts
  const all = runtime.containers.list()
  const count = (status: string): number =>
    all.filter(({ state }) => state.status === status).length
  const running = count('running')
  const { offers } = runtime.cgroups
  sendJson(call, 200, {
    ID: '',
    Containers: all.length,
    ContainersRunning: running,
    ContainersPaused: 0,
    ContainersStopped: all.length - running,
    Images: images.list().length,
    Driver: 'overlay2',
    DriverStatus: [],
    LoggingDriver: 'json-file',
    CgroupDriver: 'cgroupfs',
    CgroupVersion: String(runtime.cgroups.version),
    Plugins: {
      Volume: volumeDrivers,
      Network: ['bridge', 'host', 'null', 'overlay'],
      Log: logDrivers,
    },
    MemoryLimit: offers('memory'),
    SwapLimit: offers('memory'),
    PidsLimit: offers('pids'),
    CpuCfsQuota: offers('cpu'),
    CpuCfsPeriod: offers('cpu'),
    IPv4Forwarding: true,
    Debug: false,
    NFd: 0,
    NGoroutines: 0,
    NEventsListener: 0,
    KernelVersion: release(),
    OperatingSystem: 'Linux',
    OSType: 'linux',
    Architecture: process.arch === 'x64' ? 'x86_64' : 'aarch64',
    NCPU: cpus().length,
    MemTotal: totalmem(),
    Name: hostname(),
    ServerVersion: agentVersion,
    DockerRootDir: images.layersDirectory.replace(/\/images\/layers$/, ''),
    Labels: Object.entries(labels).map(([key, value]) => `${key}=${value}`),
    ExperimentalBuild: false,
    LiveRestoreEnabled: true,
    DefaultRuntime: 'skep',
    Runtimes: { skep: { path: 'skep' } },
    InitBinary: 'skep',
    SecurityOptions: ['name=seccomp,profile=builtin', 'name=cgroupns'],
    ...registriesOf(images.registries),
    Warnings: null,
  })
}

/**
 * Formats the registry and proxy settings for /info, so that users can check which settings are in
 * effect.
 */
function registriesOf({ insecure, mirrors, proxies }: RegistryHttpOptions): object {
  const subnets = insecure.filter((each) => each.includes('/'))
  const hosts = insecure.filter((each) => !each.includes('/'))
  const indexOf = (name: string): object => ({
    Name: name,
    Mirrors: name === 'docker.io' ? mirrors : [],
    Secure: name === 'docker.io',
    Official: name === 'docker.io',
  })
  return {
    IndexServerAddress: hubAddress,
    RegistryConfig: {
      InsecureRegistryCIDRs: [...subnets, '::1/128', '127.0.0.0/8'],
      IndexConfigs: Object.fromEntries(
        ['docker.io', ...hosts].map((name) => [name, indexOf(name)]),
      ),
      Mirrors: mirrors,
    },
    HttpProxy: withoutCredentials(proxies.http ?? ''),
    HttpsProxy: withoutCredentials(proxies.https ?? ''),
    NoProxy: proxies.none ?? '',
  }
}

/** Maps runtime events to Docker's event actions. Events that are not listed are not sent. */
const actions: Readonly<Partial<Record<ContainerEvent['type'], string>>> = {
  created: 'create',
  started: 'start',
  ended: 'die',
  removed: 'destroy',
}

/** GET /events streams new events only, because past events are not stored. */
export async function streamEvents(call: EngineRequestContext): Promise<void> {
  const { response, signal, parts } = call
  const filters = parseFilters(call.query.get('filters') ?? undefined)
  const untilMs = Number(call.query.get('until') ?? Number.NaN) * 1000
  response.writeHead(200, { 'Content-Type': 'application/json' })
  response.flushHeaders()
  const nowMs = parts.clock.nowMs()
  if (untilMs <= nowMs) return void response.end()
  const send = (action: string, { config }: Container, more: Readonly<Record<string, string>>) => {
    const isWanted =
      matchesExactly(filters, 'type', 'container') &&
      matchesExactly(filters, 'scope', 'local') &&
      // The filter `health_status` matches all health events, such as `health_status: healthy`.
      (matchesExactly(filters, 'event', action) ||
        matchesExactly(filters, 'event', action.replace(/: .*/, ''))) &&
      matchesLabels(filters, 'label', config.labels)
    const isMeant = [...(filters.get('container') ?? [config.id])].some(
      (name) => name === config.name || config.id.startsWith(name),
    )
    if (!isWanted || !isMeant) return
    const timeMs = parts.clock.nowMs()
    const Attributes = {
      ...config.labels,
      image: config.image.reference,
      name: config.name,
      ...more,
    }
    const event = {
      status: action,
      id: config.id,
      from: config.image.reference,
      Type: 'container',
      Action: action,
      Actor: { ID: config.id, Attributes },
      scope: 'local',
      time: Math.floor(timeMs / 1000),
      timeNano: timeMs * 1_000_000,
    }
    response.write(`${JSON.stringify(event)}\n`)
  }
  const stopContainers = parts.runtime.containers.listen(({ type, container }) => {
    const action = actions[type]
    if (action === undefined) return
    const { state } = container
    send(action, container, type === 'ended' ? { exitCode: String(state.exitCode) } : {})
  })
  // Send health events too, because tools such as reverse proxies and watchdogs depend on them.
  const stopHealth = parts.runtime.onHealth((container, health) => {
    send(`health_status: ${health}`, container, {})
  })
  const wait = Number.isFinite(untilMs) ? untilMs - nowMs : Number.POSITIVE_INFINITY
  await parts.clock.sleep(wait, signal).catch(() => undefined)
  stopContainers()
  stopHealth()
  response.end()
}
