// Lists the fields of create requests that the built-in runtime accepts without implementing them.
// They cause warnings rather than errors, because releases of Skep have accepted them.

import { type JsonRecord, list, record, text } from '../../../core/base/loose-json.ts'
import type { ContainerConfig } from '../../containers/container-config.ts'
import { discardedSettings } from '../../containers/standalone-endpoint.ts'

/** Returns the warnings for POST /containers/create. `made` is the result of the request. */
export function containerWarnings(
  body: JsonRecord,
  made: Pick<ContainerConfig, 'endpoints'>,
): readonly string[] {
  const host = record(body['HostConfig'])
  const endpoints = Object.values(record(record(body['NetworkingConfig'])['EndpointsConfig']))
  const hasIpv6 = made.endpoints.some(({ addresses }) => addresses.some((ip) => ip.includes(':')))
  const wantsIpv6 = endpoints.some(
    (each) => text(record(record(each)['IPAMConfig'])['IPv6Address']) !== '',
  )
  // The priority of a gateway is ignored only if a container is connected later.
  const settings = new Set(endpoints.flatMap(discardedSettings).filter((n) => n !== 'GwPriority'))
  const parent = text(host['CgroupParent'])
  return [
    ...[...settings].map((name) => formatWarning(`The endpoint setting ${name}`)),
    ...warningsOf({
      'The endpoint setting IPv6Address': wantsIpv6 && !hasIpv6,
      NetworkDisabled: body['NetworkDisabled'] === true && host['NetworkMode'] !== 'none',
      'MaskedPaths (--security-opt systempaths)': Array.isArray(host['MaskedPaths']),
      'ReadonlyPaths (--security-opt systempaths)': Array.isArray(host['ReadonlyPaths']),
      'VolumeDriver (--volume-driver)': !['', 'local'].includes(text(host['VolumeDriver'])),
    }),
    ...(parent === ''
      ? []
      : [`The built-in runtime ignores the parent cgroup ${parent}, so its limits do not apply.`]),
  ]
}

/** Returns the warnings for POST /networks/create. */
export function networkWarnings(body: JsonRecord): readonly string[] {
  const ipam = record(body['IPAM'])
  const hasKeys = (value: unknown): boolean => Object.keys(record(value)).length > 0
  return warningsOf({
    'Ingress (--ingress)': body['Ingress'] === true,
    'Scope (--scope)': !['', 'local'].includes(text(body['Scope'])),
    'IPAM.Driver (--ipam-driver)': !['', 'default'].includes(text(ipam['Driver'])),
    'IPAM.Options (--ipam-opt)': hasKeys(ipam['Options']),
    'AuxiliaryAddresses (--aux-address)': list(ipam['Config']).some((config) =>
      hasKeys(record(config)['AuxiliaryAddresses']),
    ),
  })
}

function warningsOf(fields: Readonly<Record<string, boolean>>): readonly string[] {
  return Object.entries(fields).flatMap(([name, isUsed]) => (isUsed ? [formatWarning(name)] : []))
}

function formatWarning(field: string): string {
  return `${field} is ignored because the built-in runtime does not support it. Use a node with Docker if you need it.`
}
