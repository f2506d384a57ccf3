// Implements the ping, version and info routes of the built-in engine.

import { cpus, hostname, release, totalmem } from 'node:os'
import { formatTime } from '../../../core/base/time.ts'
import { withoutCredentials } from '../../../core/base/url-credentials.ts'
import { hubAddress } from '../../../core/spec/registry-login.ts'
import { apiVersionMin, apiVersionNewest } from '../../base/api-version.ts'
import { readTextOrEmpty } from '../../base/async-files.ts'
import { sha256Hex } from '../../base/sha256.ts'
import { version as agentVersion } from '../../base/version.ts'
import { logDrivers, volumeDrivers } from '../../containers/runtime/drivers/supported.ts'
import type { RegistryHttpOptions } from '../../outbound/docker-settings.ts'
import { sendJson } from '../http/request-context.ts'
import { stateOf } from './container-json.ts'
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
    ApiVersion: apiVersionNewest,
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
  const states = all.map((container) => stateOf(call.parts, container))
  const count = (...names: readonly string[]): number =>
    states.filter((state) => names.includes(state)).length
  const directory = images.layersDirectory.replace(/\/images\/layers$/, '')
  const { offers } = runtime.cgroups
  sendJson(call, 200, {
    ID: await engineId(directory),
    Containers: all.length,
    ContainersRunning: count('running', 'restarting'),
    ContainersPaused: count('paused'),
    ContainersStopped: count('created', 'exited'),
    Images: images.list().length,
    Driver: 'overlay2',
    DriverStatus: [],
    LoggingDriver: 'json-file',
    CgroupDriver: 'cgroupfs',
    CgroupVersion: String(runtime.cgroups.version),
    Plugins: {
      Volume: volumeDrivers,
      Network: ['bridge', 'host', 'null', 'overlay'],
      Authorization: null,
      Log: logDrivers,
    },
    MemoryLimit: offers('memory'),
    SwapLimit: offers('memory'),
    PidsLimit: offers('pids'),
    CpuCfsQuota: offers('cpu'),
    CpuCfsPeriod: offers('cpu'),
    CPUShares: offers('cpu'),
    CPUSet: false,
    OomKillDisable: false,
    IPv4Forwarding: true,
    Debug: false,
    NFd: 0,
    NGoroutines: 0,
    NEventsListener: call.parts.events.listenerCount,
    SystemTime: formatTime(call.parts.clock.nowMs()),
    KernelVersion: release(),
    OperatingSystem: 'Linux',
    OSType: 'linux',
    Architecture: process.arch === 'x64' ? 'x86_64' : 'aarch64',
    NCPU: cpus().length,
    MemTotal: totalmem(),
    Name: hostname(),
    ServerVersion: agentVersion,
    DockerRootDir: directory,
    GenericResources: null,
    Isolation: '',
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
 * Derives an ID in the form of a UUID, by which dashboards distinguish their engines. The hostname is
 * included, because machines that were installed from one disk image can have the same machine ID.
 */
async function engineId(directory: string): Promise<string> {
  const facts = [await readTextOrEmpty('/etc/machine-id'), hostname(), directory]
  const hex = sha256Hex(Buffer.from(facts.join('\n')))
  return hex.replace(/^(.{8})(.{4})(.{4})(.{4})(.{12}).*/, '$1-$2-$3-$4-$5')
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
