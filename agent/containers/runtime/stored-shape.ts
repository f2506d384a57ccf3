// Validates the runtime's JSON files, which may be damaged, before other code relies on their
// types. Unknown fields are preserved, because a newer agent may have written them.

import { unreachable } from '../../../core/base/assert.ts'
import type { ContainerMount, ContainerState, ResolvedConfig } from './container.ts'
import type { LocalNetwork, RuntimeNetwork } from './network/network.ts'

type Kind = 'text' | 'number' | 'flag' | 'texts' | 'records' | 'record'

type KindOf<V> = V extends string
  ? 'text'
  : V extends number
    ? 'number'
    : V extends boolean
      ? 'flag'
      : V extends readonly string[]
        ? 'texts'
        : V extends readonly object[]
          ? 'records'
          : 'record'

/** Maps each required field to its JSON type. */
export type Shape<T> = {
  readonly [K in keyof T as Record<never, never> extends Pick<T, K> ? never : K]: KindOf<T[K]>
}

const container: Shape<ResolvedConfig> = {
  id: 'text',
  name: 'text',
  createdAtMs: 'number',
  labels: 'record',
  image: 'record',
  entrypoint: 'texts',
  command: 'texts',
  env: 'texts',
  folder: 'text',
  user: 'text',
  groups: 'texts',
  hostname: 'text',
  isTty: 'flag',
  hasInput: 'flag',
  hasInit: 'flag',
  stopSignal: 'number',
  stopGraceMs: 'number',
  mounts: 'records',
  isReadOnly: 'flag',
  shmBytes: 'number',
  devices: 'records',
  network: 'text',
  endpoints: 'records',
  ports: 'records',
  hosts: 'texts',
  dns: 'record',
  limits: 'record',
  ulimits: 'records',
  sysctls: 'record',
  capabilityAdd: 'texts',
  capabilityDrop: 'texts',
  isPrivileged: 'flag',
  hasNoNewPrivileges: 'flag',
  seccomp: 'text',
  log: 'record',
}
const endpoint: Shape<ResolvedConfig['endpoints'][number]> = { addresses: 'texts', mac: 'text' }
const mount: Shape<Pick<ContainerMount, 'type' | 'target' | 'isReadOnly'>> = {
  type: 'text',
  target: 'text',
  isReadOnly: 'flag',
}
const state: Shape<ContainerState> = {
  status: 'text',
  pid: 'number',
  exitCode: 'number',
  isOomKilled: 'flag',
}
const network: Shape<RuntimeNetwork> = {
  name: 'text',
  bridge: 'text',
  mtu: 'number',
  isInternal: 'flag',
  subnets: 'records',
}
const subnet: Shape<RuntimeNetwork['subnets'][number]> = { subnet: 'text', gateway: 'text' }
const local: Shape<LocalNetwork> = { createdAtMs: 'number', labels: 'record', options: 'record' }

/**
 * Parses a resolved config. Like the other parsers here, it throws if the JSON or a field is
 * invalid.
 */
export function parseContainer(text: string): ResolvedConfig {
  const found = checkShape(container, JSON.parse(text))
  for (const each of found.endpoints) checkShape(endpoint, each)
  for (const each of found.mounts) checkShape(mount, each)
  return found
}

/**
 * Parses a request to create a container, in the JSON format of Docker's API. Code that uses a
 * field of the result must validate that field.
 */
export function parseRequest(text: string): Readonly<Record<string, unknown>> {
  const found: unknown = JSON.parse(text)
  if (isRecord(found)) return found
  throw new Error('it is not a JSON object')
}

export function parseState(text: string): ContainerState {
  return checkShape(state, JSON.parse(text))
}

export function parseNetworks(text: string): readonly RuntimeNetwork[] {
  const value: unknown = JSON.parse(text)
  if (!Array.isArray(value)) throw new Error('it is not a JSON array')
  return value.map((each) => {
    const found = checkShape(network, each)
    for (const place of found.subnets) checkShape(subnet, place)
    if (found.local !== undefined) checkShape(local, found.local)
    return found
  })
}

/** Returns the value if it has the given shape, and throws otherwise. */
export function checkShape<T>(shape: Shape<T>, value: unknown): T {
  if (!isRecord(value)) throw new Error('it is not a JSON object')
  for (const [name, kind] of Object.entries(shape) as [string, Kind][]) {
    if (isOfKind(kind, value[name])) continue
    throw new Error(`its field ${name} is missing or is not of type ${kind}`)
  }
  return value as T
}

function isOfKind(kind: Kind, value: unknown): boolean {
  switch (kind) {
    case 'text':
      return typeof value === 'string'
    case 'number':
      return typeof value === 'number'
    case 'flag':
      return typeof value === 'boolean'
    case 'texts':
      return Array.isArray(value) && value.every((each) => typeof each === 'string')
    case 'records':
      return Array.isArray(value) && value.every(isRecord)
    case 'record':
      return isRecord(value)
    default:
      return unreachable(kind)
  }
}

function isRecord(value: unknown): value is Readonly<Record<string, unknown>> {
  return typeof value === 'object' && value !== null && !Array.isArray(value)
}
