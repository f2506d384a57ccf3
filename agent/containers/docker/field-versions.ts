// Lists the API version that introduced each field of POST /containers/create. Docker silently
// ignores unknown fields, which could drop a protection such as a recursively read-only mount. The
// agent therefore rejects a request that uses a field which the engine does not support.

import { CodedError } from '../../../core/base/error.ts'
import { type JsonRecord, list, number, record, text } from '../../../core/base/loose-json.ts'
import { isOlder } from '../../base/api-version.ts'

interface FieldVersion {
  readonly field: string
  readonly version: string
  readonly isUsed: (request: JsonRecord) => boolean
}

const endpointSysctls = 'com.docker.network.endpoint.sysctls'

/** The fields added after API 1.24, the oldest version that the agent supports. */
const fieldVersions: readonly FieldVersion[] = [
  { field: 'Init', version: '1.25', isUsed: (request) => isSet(host(request)['Init']) },
  { field: 'Mounts', version: '1.25', isUsed: hasMount(() => true) },
  {
    field: 'DeviceCgroupRules',
    version: '1.28',
    isUsed: (request) => list(host(request)['DeviceCgroupRules']).length > 0,
  },
  {
    field: 'Healthcheck.StartPeriod',
    version: '1.29',
    isUsed: (request) => number(record(request['Healthcheck'])['StartPeriod']) > 0,
  },
  {
    field: 'BindOptions.NonRecursive',
    version: '1.40',
    isUsed: hasMount((mount) => record(mount['BindOptions'])['NonRecursive'] === true),
  },
  {
    // An older engine always uses the host's cgroup namespace.
    field: 'CgroupnsMode',
    version: '1.41',
    isUsed: (request) => host(request)['CgroupnsMode'] === 'private',
  },
  {
    field: 'BindOptions.CreateMountpoint',
    version: '1.42',
    isUsed: hasMount((mount) => record(mount['BindOptions'])['CreateMountpoint'] === true),
  },
  {
    field: 'Annotations',
    version: '1.43',
    isUsed: (request) => Object.keys(record(host(request)['Annotations'])).length > 0,
  },
  {
    field: 'BindOptions.ReadOnlyNonRecursive',
    version: '1.44',
    isUsed: hasMount((mount) => record(mount['BindOptions'])['ReadOnlyNonRecursive'] === true),
  },
  {
    field: 'BindOptions.ReadOnlyForceRecursive',
    version: '1.44',
    isUsed: hasMount((mount) => record(mount['BindOptions'])['ReadOnlyForceRecursive'] === true),
  },
  {
    field: 'Healthcheck.StartInterval',
    version: '1.44',
    isUsed: (request) => number(record(request['Healthcheck'])['StartInterval']) > 0,
  },
  {
    field: 'VolumeOptions.Subpath',
    version: '1.45',
    isUsed: hasMount((mount) => text(record(mount['VolumeOptions'])['Subpath']) !== ''),
  },
  {
    field: 'TmpfsOptions.Options',
    version: '1.46',
    isUsed: hasMount((mount) => list(record(mount['TmpfsOptions'])['Options']).length > 0),
  },
  {
    field: `DriverOpts ${endpointSysctls}`,
    version: '1.46',
    isUsed: (request) =>
      Object.values(record(record(request['NetworkingConfig'])['EndpointsConfig'])).some(
        (endpoint) => endpointSysctls in record(record(endpoint)['DriverOpts']),
      ),
  },
  {
    field: 'ImageOptions.Subpath',
    version: '1.48',
    isUsed: hasMount((mount) => text(record(mount['ImageOptions'])['Subpath']) !== ''),
  },
]

function host(request: JsonRecord): JsonRecord {
  return record(request['HostConfig'])
}

function isSet(value: unknown): boolean {
  return value !== undefined && value !== null
}

function hasMount(test: (mount: JsonRecord) => boolean): FieldVersion['isUsed'] {
  return (request) => list(host(request)['Mounts']).some((mount) => test(record(mount)))
}

/** Returns the API version that the request needs, or undefined if `usual` is new enough. */
export function neededVersion(request: JsonRecord, usual: string): string | undefined {
  // The table is sorted from the oldest version to the newest.
  return fieldVersions.findLast(({ version, isUsed }) => isOlder(usual, version) && isUsed(request))
    ?.version
}

/**
 * Throws `not-supported` if the request uses fields that the engine is too old to know. `asked` is
 * the API version that the client requested. Fields that were introduced after that version are not
 * checked, because even a newer engine ignores them for such a client.
 */
export function requireFields(
  request: JsonRecord,
  versions: { readonly engine: string; readonly asked?: string },
): void {
  const { engine, asked } = versions
  const lost = fieldVersions.filter(
    ({ version, isUsed }) =>
      isOlder(engine, version) &&
      (asked === undefined || !isOlder(asked, version)) &&
      isUsed(request),
  )
  if (lost.length === 0) return
  const needs = lost.map(({ field, version }) => `${field} needs API ${version}`).join(', ')
  throw new CodedError(
    'not-supported',
    `${needs}, but Docker on this node supports only API ${engine}; upgrade Docker, or omit the field`,
  )
}
