// Fields of POST /containers/create by the API version that brought them. An engine ignores what it does not know,
// so a guard that somebody asked for (a mount that is read-only all the way down) would silently not be there: such a
// field is refused by name.

import { CodedError } from '../../../core/base/error.ts'
import { type JsonRecord, list, number, record, text } from '../../../core/base/loose-json.ts'
import { isOlder } from '../../base/api-version.ts'

interface FieldVersion {
  readonly field: string
  readonly version: string
  readonly isUsed: (request: JsonRecord) => boolean
}

const endpointSysctls = 'com.docker.network.endpoint.sysctls'

/** Those that came after 1.24, the oldest version we speak to. */
const fieldVersions: readonly FieldVersion[] = [
  { field: 'Init', version: '1.25', isUsed: (request) => isSet(host(request)['Init']) },
  { field: 'Mounts', version: '1.25', isUsed: hasMount(() => true) },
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

/** The version that the request must be made in if that is above `usual`; undefined if it is not. */
export function neededVersion(request: JsonRecord, usual: string): string | undefined {
  // The table goes from old to new.
  return fieldVersions.findLast(({ version, isUsed }) => isOlder(usual, version) && isUsed(request))
    ?.version
}

/**
 * Throws not-supported for fields that this engine would ignore. `asked`: the version that the client speaks; newer
 * fields mean nothing there.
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
    `${needs}; this node's engine speaks ${engine}: upgrade it, or leave the field out`,
  )
}
