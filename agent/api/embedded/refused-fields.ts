// Refuses the fields of a HostConfig that the built-in runtime lacks. Every field is refused unless it
// is listed as accepted, so a field of a newer API version is never ignored silently.

import { CodedError } from '../../../core/base/error.ts'
import { lookUp } from '../../../core/base/look-up.ts'
import { type JsonRecord, text } from '../../../core/base/loose-json.ts'

/** The fields that are implemented, that concern only the client, or that ignored-fields.ts warns about. */
const accepted = new Set(
  `AutoRemove Binds CapAdd CapDrop CgroupParent ConsoleSize ContainerIDFile CpuPeriod CpuQuota CpuShares
  DeviceCgroupRules Devices Dns DnsOptions DnsSearch ExtraHosts GroupAdd Init LogConfig MaskedPaths
  Memory MemoryReservation MemorySwap MemorySwappiness Mounts NanoCpus NetworkMode OomScoreAdj
  PidsLimit PortBindings Privileged PublishAllPorts ReadonlyPaths ReadonlyRootfs RestartPolicy
  SecurityOpt ShmSize Sysctls Tmpfs Ulimits VolumeDriver`.split(/\s+/),
)

interface RefusedField {
  /** The flag of `docker run` that sets the field. */
  readonly flag: string
  /** The values that are accepted nevertheless. */
  readonly except?: readonly string[]
  readonly remedy?: string
}

const refused: Readonly<Record<string, RefusedField>> = {
  Annotations: { flag: '--annotation', remedy: 'use --label' },
  BlkioDeviceReadBps: { flag: '--device-read-bps' },
  BlkioDeviceReadIOps: { flag: '--device-read-iops' },
  BlkioDeviceWriteBps: { flag: '--device-write-bps' },
  BlkioDeviceWriteIOps: { flag: '--device-write-iops' },
  BlkioWeight: { flag: '--blkio-weight' },
  BlkioWeightDevice: { flag: '--blkio-weight-device' },
  CgroupnsMode: { flag: '--cgroupns', except: ['host', 'private'], remedy: 'use host or private' },
  CpuRealtimePeriod: { flag: '--cpu-rt-period' },
  CpuRealtimeRuntime: { flag: '--cpu-rt-runtime' },
  CpusetCpus: { flag: '--cpuset-cpus', remedy: 'use --cpus, or a node with Docker' },
  CpusetMems: { flag: '--cpuset-mems' },
  DeviceRequests: { flag: '--gpus', remedy: 'use a service, or a node with Docker' },
  IpcMode: { flag: '--ipc', except: ['host', 'private', 'shareable'] },
  Isolation: { flag: '--isolation', except: ['default'] },
  KernelMemory: { flag: '--kernel-memory', remedy: 'use --memory' },
  Links: {
    flag: '--link',
    remedy: 'create a network for both containers, and use --network-alias',
  },
  OomKillDisable: { flag: '--oom-kill-disable' },
  PidMode: { flag: '--pid', except: ['host'] },
  Runtime: { flag: '--runtime', except: ['runc', 'skep'] },
  StorageOpt: { flag: '--storage-opt' },
  UsernsMode: { flag: '--userns', except: ['host'], remedy: 'omit the option' },
  UTSMode: { flag: '--uts', except: ['host'], remedy: 'use host, or omit the option' },
  VolumesFrom: { flag: '--volumes-from', remedy: 'mount the same volumes with --volume' },
}

export const hostFieldNames: readonly string[] = [...accepted, ...Object.keys(refused)]

/** Throws `not-supported` for the first field that has a value which the runtime lacks. */
export function checkHostFields(host: JsonRecord): void {
  for (const [name, value] of Object.entries(host)) {
    const row = lookUp(refused, name)
    if (accepted.has(name) || isEmpty(value) || row?.except?.includes(text(value))) continue
    const field = `HostConfig.${name} ${JSON.stringify(value)}`
    throw unsupported(
      row === undefined ? field : `cannot use ${row.flag}, because ${field}`,
      row?.remedy,
    )
  }
}

/** Reports whether a value is Go's zero value, which clients send for a field that is not set. */
export function isEmpty(value: unknown): boolean {
  if (typeof value !== 'object' || value === null) return !value
  return Object.values(value).every(isEmpty)
}

export function unsupported(what: string, remedy = 'use a node with Docker'): CodedError {
  const message = `${what} is not supported by the built-in runtime: ${remedy}`
  return new CodedError('not-supported', message)
}
