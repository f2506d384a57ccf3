// Converts networks to and from the Docker Engine API's JSON: the body of POST /networks/create,
// the response to GET /networks, and the older format used in a task's attachments.

import { defined } from '../base/defined.ts'
import { CodedError } from '../base/error.ts'
import {
  always,
  array,
  boolean,
  given,
  labels,
  object,
  parseAs,
  record,
  string,
  unlessZero,
} from '../base/schema.ts'
import { shellWord } from '../base/shell-word.ts'
import { formatTime } from '../base/time.ts'
import { lanDriver, lanSettingsOf, parentOption, visiblePools } from '../object/lan.ts'
import { type IpamConfig, type Network, type NetworkSpec, vniOption } from '../object/network.ts'
import { isLocalNetwork } from '../object/node-scope.ts'
import { compact, driverJson, formatMeta } from './common-json.ts'

interface CreateIpam {
  readonly driver: string
  readonly options: Readonly<Record<string, string>>
  readonly configs: readonly IpamConfig[]
}

interface CreateRequest {
  readonly name: string
  readonly driver: string
  readonly scope?: string
  readonly internal: boolean
  readonly attachable: boolean
  readonly ingress: boolean
  readonly configOnly: boolean
  readonly configFrom?: { readonly network: string }
  readonly ipv4: boolean
  readonly ipv6: boolean
  readonly ipam?: CreateIpam
  readonly options: Readonly<Record<string, string>>
  readonly labels: Readonly<Record<string, string>>
}

const createConfigJson = object<IpamConfig>({
  subnet: unlessZero('Subnet', string),
  range: unlessZero('IPRange', string),
  gateway: unlessZero('Gateway', string),
  reserved: unlessZero('AuxiliaryAddresses', record(string, 'labelsMax')),
})

const createJson = object<CreateRequest>({
  name: always('Name', string, ''),
  driver: always('Driver', string, ''),
  scope: unlessZero('Scope', string),
  internal: always('Internal', boolean, false),
  attachable: always('Attachable', boolean, false),
  ingress: always('Ingress', boolean, false),
  configOnly: always('ConfigOnly', boolean, false),
  configFrom: given(
    'ConfigFrom',
    object<{ readonly network: string }>({ network: always('Network', string, '') }),
  ),
  ipv4: always('EnableIPv4', boolean, true),
  ipv6: always('EnableIPv6', boolean, false),
  ipam: given(
    'IPAM',
    object<CreateIpam>({
      driver: always('Driver', string, ''),
      options: always('Options', labels, {}),
      configs: always('Config', array(createConfigJson, 'shortListItemsMax'), []),
    }),
  ),
  options: always('Options', labels, {}),
  labels: always('Labels', labels, {}),
})

/** Reports whether the body of POST /networks/create requests a cluster network. */
export function isClusterNetwork(body: unknown): boolean {
  const { Driver, Scope } = (body ?? {}) as { readonly Driver?: unknown; readonly Scope?: unknown }
  return Driver === 'overlay' || Scope === 'swarm'
}

/**
 * Parses the body of POST /networks/create for a cluster network (driver overlay or scope swarm).
 * The caller passes other networks to the engine. Throws `bad-request` or `not-supported`.
 */
export function parseNetworkSpec(body: unknown): NetworkSpec {
  const request = parseAs(createJson, body)
  if (request.configOnly) {
    throw new CodedError(
      'not-supported',
      'ConfigOnly: configuration-only networks are local to one node; remove --scope and --driver',
      { detail: { path: 'ConfigOnly' } },
    )
  }
  if (!request.ipv4) {
    throw new CodedError(
      'not-supported',
      'EnableIPv4: cluster networks always have IPv4, and --ipv6 adds IPv6; remove --ipv4',
      { detail: { path: 'EnableIPv4' } },
    )
  }
  return {
    name: request.name,
    labels: request.labels,
    driver: { name: request.driver === '' ? 'overlay' : request.driver, options: request.options },
    ipv6: request.ipv6,
    internal: request.internal,
    attachable: request.attachable,
    ingress: request.ingress,
    ...defined({ configFrom: request.configFrom?.network || undefined }),
    ipam: {
      driver: {
        name:
          request.ipam === undefined || request.ipam.driver === ''
            ? 'default'
            : request.ipam.driver,
        options: request.ipam?.options ?? {},
      },
      configs: request.ipam?.configs ?? [],
    },
  }
}

/** Formats the body of POST /networks/create. */
export function formatNetworkSpec({ driver, ipam, configFrom, ...spec }: NetworkSpec): unknown {
  const body = createJson.format({
    ...spec,
    driver: driver.name,
    options: driver.options,
    configOnly: false,
    ...(configFrom !== undefined && { configFrom: { network: configFrom } }),
    ipv4: true,
    ipam: { driver: ipam.driver.name, options: ipam.driver.options, configs: ipam.configs },
  })
  // Without the scope, the driver bridge would create a network in the engine.
  return { ...Object(body), Scope: 'swarm' }
}

function driverState(network: Network): Readonly<Record<string, string>> {
  const { options } = network.spec.driver
  return network.vni === undefined || isLocalNetwork(network.spec)
    ? options
    : { ...options, [vniOption]: String(network.vni) }
}

/** Formats a cluster network for GET /networks and GET /networks/{id}. */
export function formatNetwork(network: Network): unknown {
  const { spec } = network
  const isEmpty = Object.keys(spec.labels).length === 0
  const ipamOptions = spec.ipam.driver.options
  return {
    Name: spec.name,
    Id: network.id,
    Created: formatTime(network.createdAtMs),
    Scope: 'swarm',
    Driver: spec.driver.name,
    EnableIPv4: true,
    EnableIPv6: spec.ipv6,
    IPAM: {
      Driver: spec.ipam.driver.name,
      Options: Object.keys(ipamOptions).length === 0 ? null : labels.format(ipamOptions),
      Config: visiblePools(network).map(({ subnet, range, gateway, reserved }) =>
        compact({
          Subnet: subnet,
          IPRange: range,
          Gateway: gateway,
          AuxiliaryAddresses: reserved === undefined ? undefined : labels.format(reserved),
        }),
      ),
    },
    Internal: spec.internal,
    Attachable: spec.attachable,
    Ingress: spec.ingress,
    ConfigFrom: { Network: spec.configFrom ?? '' },
    ConfigOnly: false,
    Containers: null,
    Options: labels.format(driverState(network)),
    Labels: isEmpty ? null : labels.format(spec.labels),
  }
}

/** Formats a network for a task's NetworksAttachments. */
export function formatTaskNetwork(network: Network): unknown {
  const { spec } = network
  return compact({
    ...formatMeta(network),
    Spec: compact({
      Name: spec.name,
      Labels: labels.format(spec.labels),
      DriverConfiguration: driverJson.format(spec.driver),
      IPv6Enabled: spec.ipv6 || undefined,
      Internal: spec.internal || undefined,
      Attachable: spec.attachable || undefined,
      Ingress: spec.ingress || undefined,
      IPAMOptions: formatIpam(spec.ipam.driver, spec.ipam.configs),
      Scope: 'swarm',
    }),
    DriverState: driverJson.format({ name: spec.driver.name, options: driverState(network) }),
    IPAMOptions: formatIpam(spec.ipam.driver, visiblePools(network)),
  })
}

function formatIpam(
  driver: NetworkSpec['ipam']['driver'],
  configs: readonly IpamConfig[],
): unknown {
  return compact({
    Driver: driverJson.format(driver),
    Configs:
      configs.length === 0
        ? undefined
        : configs.map(({ subnet, range, gateway }) =>
            compact({ Subnet: subnet, Range: range, Gateway: gateway }),
          ),
  })
}

/** Returns the flags of `network create` for a cluster network like an engine's macvlan network. */
export function lanCreateFlags(json: object): string | undefined {
  const { Driver, Options, IPAM } = json as Readonly<Record<string, unknown>>
  if (Driver !== lanDriver) return undefined
  const { parent, pools } = lanSettingsOf(parseNetworkSpec({ Options, IPAM }))
  const ofPools = pools.flatMap(({ subnet, gateway, range, reserved = {} }) => [
    ...['--subnet', subnet, '--gateway', gateway],
    ...(range === undefined ? [] : ['--ip-range', range]),
    ...Object.entries(reserved).flatMap(([name, address]) => [
      '--aux-address',
      `${name}=${address}`,
    ]),
  ])
  return [
    '--driver',
    lanDriver,
    '--scope',
    'swarm',
    '--opt',
    `${parentOption}=${parent}`,
    ...ofPools,
  ]
    .map(shellWord)
    .join(' ')
}
