// Parses the labels that give a service's containers access to their node, for example to its
// devices. Swarm's spec has no fields for such access. These options are labels so that Docker's
// CLI and stack files can set them.
//
//   skep.devices     /dev/ttyUSB0,/dev/snd:/dev/snd:rw     PATH[:PATH IN CONTAINER[:rwm]], ...
//   skep.privileged  true                                  all devices and capabilities
//   skep.namespaces  pid:host,ipc:host                     NAMESPACE:MODE, ...
//   skep.network-of  vpn                                   the service whose network the tasks join
//
// A device's path that contains a colon or a comma is written in double quotes.

import { defined } from '../base/defined.ts'
import { CodedError } from '../base/error.ts'
import type { LanPlace } from './lan.ts'
import { isDnsName, type Labels } from './meta.ts'
import type { ContainerStatus, Task } from './task.ts'

export const devicesLabel = 'skep.devices'
export const privilegedLabel = 'skep.privileged'
export const namespacesLabel = 'skep.namespaces'
export const networkOfLabel = 'skep.network-of'

/** The modes of a container's namespaces. An absent mode is the runtime's default. */
export type Namespaces = Readonly<
  Partial<Record<'pid' | 'ipc' | 'uts' | 'cgroup' | 'user', 'host' | 'private'>>
>

const namespaceModes: ReadonlyMap<string, Namespaces> = new Map<string, Namespaces>([
  ['pid:host', { pid: 'host' }],
  ['ipc:host', { ipc: 'host' }],
  ['uts:host', { uts: 'host' }],
  ['user:host', { user: 'host' }],
  ['cgroup:host', { cgroup: 'host' }],
  ['cgroup:private', { cgroup: 'private' }],
])

/** A device on the node, or a directory of devices. */
export interface Device {
  readonly path: string
  readonly target: string
  /** Any combination of r (read), w (write) and m (mknod). */
  readonly permissions: string
}

export interface HostAccess {
  readonly devices: readonly Device[]
  readonly isPrivileged: boolean
  readonly namespaces?: Namespaces
  /** The name of the service whose network the tasks join. */
  readonly networkOwner?: string
}

/** Parses the host access labels. Throws `invalid-argument` if a value is invalid. */
export function hostAccessOf(labels: Labels): HostAccess {
  const text = labels[devicesLabel] ?? ''
  const privileged = labels[privilegedLabel] ?? ''
  if (!['', 'true', 'false'].includes(privileged)) {
    throw new CodedError('invalid-argument', `"${privileged}" is neither true nor false`)
  }
  return {
    devices: text === '' ? [] : splitUnquoted(text, ',').map((item) => parseDevice(item.trim())),
    isPrivileged: privileged === 'true',
    ...defined({ namespaces: parseNamespaces(labels), networkOwner: parseNetworkOwner(labels) }),
  }
}

/**
 * Returns the name of the service whose network the tasks join, if any. That service is called the
 * owner of the network, and the service with the label is called a guest.
 */
export function networkOwnerOf(labels: Labels): string | undefined {
  return labels[networkOfLabel] || undefined
}

/** A task as the executor receives it. */
export interface LocalTask extends Task {
  /** The container whose network the task's container joins. */
  readonly owner?: ContainerStatus
  /** The task's places on the LANs of its macvlan networks, once the node has chosen them. */
  readonly lans?: readonly LanPlace[]
}

/** Identifies one run of a container. A restarted container has a new network namespace. */
export function joinKeyOf({ id, pid }: ContainerStatus): string {
  return `${id}:${pid}`
}

function parseNetworkOwner(labels: Labels): string | undefined {
  const name = networkOwnerOf(labels)
  if (name === undefined || isDnsName(name)) return name
  throw new CodedError('invalid-argument', `"${name}" is not a valid service name`)
}

function parseNamespaces(labels: Labels): Namespaces | undefined {
  const text = labels[namespacesLabel] ?? ''
  if (text === '') return undefined
  return text.split(',').reduce<Namespaces>((all, item) => {
    const mode = namespaceModes.get(item.trim())
    if (mode !== undefined) return Object.assign(all, mode)
    const known = [...namespaceModes.keys()].join(', ')
    throw new CodedError('invalid-argument', `"${item}" is not a namespace mode: use ${known}`)
  }, {})
}

/** Returns a path as an item of `skep.devices` must contain it. */
export function quoteDevicePath(path: string): string {
  return /[:,]/.test(path) ? `"${path}"` : path
}

/** Reports whether a value of `skep.devices` has a path in quotes, which released agents reject. */
export function hasQuotedDevice(text: string): boolean {
  return /(^|,)\s*"|:"/.test(text)
}

/** Returns the colon-separated fields of an item of `skep.devices`, without their quotes. */
export function deviceFields(text: string): readonly string[] {
  return splitUnquoted(text, ':').map((field) => field.replace(/^"([^"]*)"$/, '$1'))
}

/** A quote counts only at the start of a field. Anywhere else, it is a part of the path. */
function splitUnquoted(text: string, separator: ',' | ':'): readonly string[] {
  const parts = ['']
  for (const [token] of text.matchAll(/\s*"[^"]*"|[^,:]+|[,:]/g)) {
    parts.push(token === separator ? '' : `${parts.pop()}${token}`)
  }
  return parts
}

function parseDevice(text: string): Device {
  const [path = '', second, third, ...rest] = deviceFields(text)
  // As in docker run, the text after the first colon can be the permissions instead of a path.
  const isShort = second !== undefined && third === undefined && /^[rwm]{1,3}$/.test(second)
  const target = (isShort ? undefined : second) ?? path
  const permissions = (isShort ? second : third) ?? 'rwm'
  const isRight = path.startsWith('/') && target.startsWith('/') && /^[rwm]{1,3}$/.test(permissions)
  if (isRight && rest.length === 0) return { path, target, permissions }
  if (/^[^/]+\/[^/=]+=/.test(text)) {
    const remedy = 'give it to a service with the label skep.cdi-devices'
    throw new CodedError('invalid-argument', `"${text}" is a CDI device, not a path: ${remedy}`)
  }
  throw new CodedError(
    'invalid-argument',
    `"${text}" is not a valid device: write /dev/PATH or /dev/PATH:/PATH/IN/CONTAINER, optionally followed by :rwm, and write a path with a colon as "source" in Compose's long syntax, or between double quotes in the label ${devicesLabel}`,
  )
}

/**
 * Returns the values of the service labels that affect containers. Changing one of them requires
 * new tasks.
 */
export function hostLabels(labels: Labels): readonly string[] {
  return [devicesLabel, privilegedLabel, namespacesLabel, networkOfLabel].map(
    (name) => labels[name] ?? '',
  )
}
