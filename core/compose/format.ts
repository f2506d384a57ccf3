// Describes version 3 of the Compose file format as tables, which list the fields, the reader for
// each field, and the order in which fields are printed. Invalid files are rejected with all of
// their problems at once.

import { eachNodeKey } from '../object/node-scope.ts'
import { eachNode } from './each-node.ts'
import { inclusion } from './options.ts'
import {
  anything,
  flag,
  isMapping,
  list,
  type Names,
  named,
  orEmpty,
  type Reader,
  scalar,
  table,
  text,
} from './reader.ts'
import { service, serviceKeys } from './service-format.ts'
import { labels } from './syntax.ts'

/** The rule for the names of services, networks, volumes, secrets and configs. */
const names: Names = {
  pattern: /^[a-zA-Z0-9._-]+$/,
  allowed: 'only letters, digits, ".", "_" and "-" are allowed',
}

const addressPool = table({
  subnet: text,
  ip_range: text,
  gateway: text,
  aux_addresses: named(text),
})

const networkFields = {
  name: text,
  driver: text,
  driver_opts: named(scalar),
  ipam: table({ driver: text, config: list(addressPool), options: anything }),
  external: externalName,
  internal: flag,
  attachable: flag,
  enable_ipv4: flag,
  enable_ipv6: flag,
  labels,
}
export type NetworkKey = keyof typeof networkFields

const network = external(table(networkFields, { kept: ['attachable', 'enable_ipv4'] }))

const volumeFields = {
  name: text,
  driver: text,
  driver_opts: named(scalar),
  external: externalName,
  labels,
}
const namedVolume = external(table(volumeFields), ['driver', 'driver_opts', 'labels'])

/** Fields of secrets and configs. */
const fileFields = {
  name: text,
  file: text,
  environment: text,
  content: text,
  external: externalName,
  labels,
  driver: text,
  driver_opts: named(scalar),
  template_driver: text,
}

const config = external(table(fileFields, { kept: ['content'] }))

const { content: _, ...secretFields } = fileFields
const secret = external(
  table(secretFields, {
    refused: {
      content:
        'a secret must not be stored in the Compose file; use "file" or "environment" instead',
    },
  }),
)

/** The top-level fields of a Compose file. */
const topFields = {
  version,
  name: text,
  [eachNodeKey]: eachNode,
  include: list(inclusion),
  services: named(service, names),
  networks: named(orEmpty(network), names),
  volumes: named(orEmpty(namedVolume), names),
  secrets: named(orEmpty(secret), names),
  configs: named(orEmpty(config), names),
}
const refused = { models: 'run the model as a service, and pass its address in "environment"' }

export const composeFile: Reader<Readonly<Record<string, unknown>>> = table(topFields, {
  refused,
  kept: [eachNodeKey],
})

/**
 * All keys that the reader recognizes, by section. A test checks that docs/compose.md lists the
 * same keys.
 */
export const composeKeys = {
  top: [...Object.keys(topFields), ...Object.keys(refused)],
  ...serviceKeys,
  networks: Object.keys(networkFields),
  volumes: Object.keys(volumeFields),
  files: Object.keys(fileFields),
} as const

/** The newest version of the format. Each version includes all features of the older versions. */
export const versionNewest = '3.13'

/**
 * Reads `version`. The version has no effect, because the keys of all versions are always accepted.
 */
function version(value: unknown, spot: Parameters<Reader>[1]): string | undefined {
  const said = String(value)
  if (/^3\.(\d|1[0-3])$/.test(said)) return said
  if (/^([23](\.\d+)?)?$/.test(said)) return versionNewest
  return spot.reject(`${said} is not supported: remove the version key`)
}

/** Reads `external: true`, or the older form `external: { name: other }`. */
function externalName(value: unknown, spot: Parameters<Reader>[1]): unknown {
  return isMapping(value) ? table({ name: text })(value, spot) : flag(value, spot)
}

/**
 * Wraps the reader of an object that may be external. An external object always gets a name, and
 * must not have any of the creation options listed in `makers`.
 */
function external(read: Reader<Readonly<Record<string, unknown>>>, makers: readonly string[] = []) {
  const reader: Reader<Readonly<Record<string, unknown>>> = (value, spot) => {
    const object = read(value, spot)
    const said = object?.['external']
    if (object === undefined || said === undefined) return object
    const maker = makers.find((key) => object[key] !== undefined)
    if (maker !== undefined) spot.reject(`cannot have both external and ${maker}`)
    const older = isMapping(said) ? said['name'] : undefined
    if (older !== undefined && object['name'] !== undefined) {
      spot.reject('cannot have both external.name and name: use only name')
    }
    const name = older ?? object['name'] ?? spot.place.at(-1)
    return { name, ...object, ...(older === undefined ? {} : { name }), external: true }
  }
  return reader
}
