// Parses the labels that give a service's containers access to their node, for example to its
// devices. Swarm's spec has no fields for such access. These options are labels so that Docker's
// CLI and stack files can set them.
//
//   skep.devices     /dev/ttyUSB0,/dev/snd:/dev/snd:rw     PATH[:PATH IN CONTAINER[:rwm]], ...
//   skep.privileged  true                                  all devices and capabilities

import { CodedError } from '../base/error.ts'
import type { Labels } from './meta.ts'

export const devicesLabel = 'skep.devices'
export const privilegedLabel = 'skep.privileged'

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
}

/** Parses the host access labels. Throws `invalid-argument` if a value is invalid. */
export function hostAccessOf(labels: Labels): HostAccess {
  const text = labels[devicesLabel] ?? ''
  const privileged = labels[privilegedLabel] ?? ''
  if (!['', 'true', 'false'].includes(privileged)) {
    throw new CodedError('invalid-argument', `"${privileged}" is neither true nor false`)
  }
  return {
    devices: text === '' ? [] : text.split(',').map((item) => parseDevice(item.trim())),
    isPrivileged: privileged === 'true',
  }
}

function parseDevice(text: string): Device {
  const [path = '', second, third, ...rest] = text.split(':')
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
    `"${text}" is not a valid device: write /dev/PATH or /dev/PATH:/PATH/IN/CONTAINER, optionally followed by :rwm`,
  )
}

/**
 * Returns the values of the service labels that affect containers. Changing one of them requires
 * new tasks.
 */
export function hostLabels(labels: Labels): readonly string[] {
  return [labels[devicesLabel] ?? '', labels[privilegedLabel] ?? '']
}
