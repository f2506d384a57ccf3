// Formats Config and HostConfig of an inspected container. Tools such as Ansible compare these
// objects with what they have requested, and replace the container if they differ. Each field
// therefore has the requested value, completed with the image's settings and Docker's defaults.

import { defined } from '../../../core/base/defined.ts'
import { type JsonRecord, list, number, record, text } from '../../../core/base/loose-json.ts'
import { healthJson } from '../../../core/spec/container-json.ts'
import { swapAndMemory } from '../../containers/runtime/cgroup.ts'
import type { ResolvedConfig } from '../../containers/runtime/container.ts'
import { loadCreateRequest } from '../../containers/runtime/create-request.ts'
import { exposedPorts, networkMode } from './endpoint-json.ts'
import type { EngineParts } from './request-context.ts'

export function formatConfig(parts: EngineParts, config: ResolvedConfig): object {
  const { HostConfig: _, NetworkingConfig: __, ...request } = loadCreateRequest(parts, config.id)
  const asked = withoutNulls(request)
  const image = parts.images.find(config.image.id)?.config
  const volumes = [...(image?.volumes ?? []), ...Object.keys(record(asked['Volumes']))]
  return {
    AttachStdin: false,
    AttachStdout: false,
    AttachStderr: false,
    StdinOnce: false,
    OnBuild: null,
    ...asked,
    Hostname: config.hostname,
    Domainname: config.domainname ?? '',
    User: config.user,
    ExposedPorts: setOf(exposedPorts(parts, config)),
    Tty: config.isTty,
    OpenStdin: config.hasInput,
    Env: orNull(envOf(config, list(asked['Env']).map(text))),
    Cmd: orNull(config.command),
    Entrypoint: orNull(config.entrypoint),
    Image: config.image.reference,
    Volumes: setOf(volumes) ?? null,
    WorkingDir: config.folder,
    Labels: config.labels,
    StopSignal: text(asked['StopSignal']) || image?.stopSignal || undefined,
    ...defined({ Healthcheck: config.health && healthJson.format(config.health) }),
  }
}

/** Lists each variable once. As in Docker, the requested variables come before the image's. */
function envOf({ env }: ResolvedConfig, asked: readonly string[]): readonly string[] {
  const nameOf = (variable: string): string => variable.replace(/=.*/s, '')
  const last = new Map(env.map((variable) => [nameOf(variable), variable]))
  return [...new Set([...asked, ...env].map(nameOf))].flatMap((name) => last.get(name) ?? [])
}

/** The fields of HostConfig, by the value that Docker shows if a request omits them. */
const hostDefaults: readonly (readonly [value: unknown, names: string])[] = [
  [false, 'AutoRemove OomKillDisable PublishAllPorts'],
  ['', 'Cgroup CgroupParent ContainerIDFile CpusetCpus CpusetMems Isolation PidMode UsernsMode'],
  ['', 'UTSMode VolumeDriver'],
  [0, 'BlkioWeight CpuCount CpuPercent CpuPeriod CpuQuota CpuRealtimePeriod CpuRealtimeRuntime'],
  [0, 'CpuShares IOMaximumBandwidth IOMaximumIOps MemoryReservation NanoCpus OomScoreAdj'],
  [null, 'Binds BlkioDeviceReadBps BlkioDeviceReadIOps BlkioDeviceWriteBps BlkioDeviceWriteIOps'],
  [
    null,
    'BlkioWeightDevice CapAdd CapDrop DeviceCgroupRules DeviceRequests Devices Dns DnsOptions',
  ],
  [null, 'DnsSearch ExtraHosts GroupAdd Links MaskedPaths PortBindings ReadonlyPaths SecurityOpt'],
  [null, 'Ulimits VolumesFrom'],
  [[0, 0], 'ConsoleSize'],
]

export function formatHostConfig(parts: EngineParts, config: ResolvedConfig): object {
  const asked = withoutNulls(record(loadCreateRequest(parts, config.id)['HostConfig']))
  const defaults = hostDefaults.flatMap(([value, names]) =>
    names.split(' ').map((name) => [name, value]),
  )
  const [policy, log] = [record(asked['RestartPolicy']), record(asked['LogConfig'])]
  const { memoryBytes = 0, swappiness = -1, pids = null } = config.limits
  // Clients send an empty string or a zero for most of the following fields to get the default.
  return {
    ...Object.fromEntries(defaults),
    ...asked,
    NetworkMode: networkMode(parts, config),
    RestartPolicy: {
      Name: text(policy['Name']) || 'no',
      MaximumRetryCount: number(policy['MaximumRetryCount']),
    },
    LogConfig: { Type: text(log['Type']) || 'json-file', Config: record(log['Config']) },
    Privileged: config.isPrivileged,
    ReadonlyRootfs: config.isReadOnly,
    IpcMode: text(asked['IpcMode']) || 'private',
    CgroupnsMode: text(asked['CgroupnsMode']) || 'private',
    Runtime: text(asked['Runtime']) || 'skep',
    ShmSize: config.shmBytes,
    Memory: memoryBytes,
    MemorySwap: number(asked['MemorySwap']) || swapAndMemory(config.limits, memoryBytes),
    MemorySwappiness: swappiness < 0 ? null : swappiness,
    PidsLimit: pids,
  }
}

function withoutNulls(fields: JsonRecord): JsonRecord {
  return Object.fromEntries(Object.entries(fields).filter(([, value]) => (value ?? null) !== null))
}

function orNull(values: readonly string[]): readonly string[] | null {
  return values.length === 0 ? null : values
}

/** Formats a set as Go does, for example {"80/tcp": {}}. */
function setOf(keys: readonly string[]): object | undefined {
  return keys.length === 0 ? undefined : Object.fromEntries(keys.map((key) => [key, {}]))
}
