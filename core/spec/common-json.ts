// JSON codecs that several kinds of objects share, for metadata, drivers, generic resources and
// ports.

import { CodedError } from '../base/error.ts'
import {
  always,
  type Codec,
  choice,
  int64,
  labels,
  object,
  omitZero,
  string,
  uint32,
  unlessZero,
  word,
} from '../base/schema.ts'
import { formatTime } from '../base/time.ts'
import type { Meta } from '../object/meta.ts'
import type { GenericResource } from '../object/node.ts'
import type { SecretDriver } from '../object/secret.ts'
import type { OpenPort, PortConfig } from '../object/service.ts'
import { plainPort } from './bound-ports.ts'

export const driverJson: Codec<SecretDriver> = object<SecretDriver>({
  name: omitZero('Name', string, ''),
  options: omitZero('Options', labels, {}),
})

const countedJson = object<{ readonly kind: string; readonly value: number }>({
  kind: omitZero('Kind', string, ''),
  value: omitZero('Value', int64, 0),
})

const namedJson = object<{ readonly kind: string; readonly value: string }>({
  kind: omitZero('Kind', string, ''),
  value: omitZero('Value', string, ''),
})

export const genericResourceJson: Codec<GenericResource> = choice<GenericResource>(
  {
    named: { name: 'NamedResourceSpec', codec: namedJson },
    discrete: { name: 'DiscreteResourceSpec', codec: countedJson },
  },
  {
    none(path) {
      throw new CodedError(
        'bad-request',
        `${path.text}: needs a NamedResourceSpec or a DiscreteResourceSpec`,
        { detail: { path: path.text } },
      )
    },
    several: 'a generic resource is either named or discrete',
  },
)

export const portJson: Codec<OpenPort> = object<OpenPort>({
  name: unlessZero('Name', string),
  protocol: always(
    'Protocol',
    word(['tcp', 'udp', 'sctp'], {
      empty: 'tcp',
      isFolded: true,
      refuse: (text) => `invalid protocol: "${text}", must be "tcp", "udp" or "sctp"`,
    }),
    'tcp',
  ),
  targetPort: omitZero('TargetPort', uint32, 0),
  publishedPort: unlessZero('PublishedPort', uint32),
  publishMode: always(
    'PublishMode',
    word(['ingress', 'host'], {
      empty: 'ingress',
      isFolded: true,
      refuse: (text) => `invalid publish mode: "${text}", must be "ingress" or "host"`,
    }),
    'ingress',
  ),
})

/** Formats an allocated port. `HostIp` is an addition to Docker's fields. */
export function formatPort(port: PortConfig): unknown {
  const fields = portJson.format(plainPort(port))
  const { hostAddress } = port
  return hostAddress === undefined ? fields : Object.assign({}, fields, { HostIp: hostAddress })
}

/** Formats the keys with which every object's JSON starts: ID, Version, CreatedAt and UpdatedAt. */
export function formatMeta(meta: Meta<string>): Readonly<Record<string, unknown>> {
  return {
    ID: meta.id,
    Version: formatVersion(meta.version),
    CreatedAt: formatTime(meta.createdAtMs),
    UpdatedAt: formatTime(meta.updatedAtMs),
  }
}

/** Formats a version as { "Index": 12 }. Index is omitted if it is 0. */
export function formatVersion(index: number): Readonly<Record<string, unknown>> {
  return index === 0 ? {} : { Index: index }
}

/** Returns a copy of the object without its undefined values. */
export function compact(
  value: Readonly<Record<string, unknown>>,
): Readonly<Record<string, unknown>> {
  // A plain loop is used for speed, because this runs several times for each object in a list.
  const kept: Record<string, unknown> = {}
  for (const key of Object.keys(value)) {
    const entry = value[key]
    if (entry !== undefined) kept[key] = entry
  }
  return kept
}
