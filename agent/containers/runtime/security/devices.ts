// Determines the devices of a container: the standard devices, and any host devices that it was
// given.

import { readdirSync, statSync } from 'node:fs'
import { CodedError, reasonOf } from '../../../../core/base/error.ts'
import type { DeviceRule } from '../../../../net/linux/device-filter.ts'
import type { ContainerDevice } from '../../container-config.ts'

/** A device node in the container's /dev. */
export interface DeviceNode {
  readonly path: string
  /** The path of the device on the host. */
  readonly source: string
  readonly isBlock: boolean
  readonly major: number
  readonly minor: number
  readonly mode: number
  readonly uid: number
  readonly gid: number
}

const ownNumbers = { null: 3, zero: 5, full: 7, random: 8, urandom: 9 } as const

/** The devices that every container has. */
export const defaultDevices: readonly DeviceNode[] = [
  ...Object.entries(ownNumbers).map(([name, minor]) => node(`/dev/${name}`, 1, minor)),
  node('/dev/tty', 5, 0),
]

function node(path: string, major: number, minor: number): DeviceNode {
  return { path, source: path, isBlock: false, major, minor, mode: 0o666, uid: 0, gid: 0 }
}

/**
 * As in Docker, a container is allowed to create any device node, but can open only harmless
 * devices, terminals and /dev/net/tun. VPN images create that node themselves, and still need the
 * NET_ADMIN capability to add an interface.
 */
export const defaultDeviceRules: readonly DeviceRule[] = [
  { kind: 'char', canMake: true, canUse: false },
  { kind: 'block', canMake: true, canUse: false },
  ...Object.values(ownNumbers).map((minor) => usable(1, minor)),
  ...[0, 1, 2].map((minor) => usable(5, minor)),
  usable(10, 200),
  { kind: 'char', major: 136, canMake: true, canUse: true },
]

function usable(major: number, minor: number): DeviceRule {
  return { kind: 'char', major, minor, canMake: true, canUse: true }
}

/**
 * Returns the nodes and cgroup rules for the requested devices. Throws `invalid-argument` if a path
 * is not a device.
 */
export function givenDevices(given: readonly ContainerDevice[]): {
  readonly nodes: readonly DeviceNode[]
  readonly rules: readonly DeviceRule[]
} {
  const all = given.flatMap(({ source, target, permissions }) =>
    nodesAt(source, target).map((node) => ({ node, permissions })),
  )
  const rules = all.map(({ node: { isBlock, major, minor }, permissions }): DeviceRule => {
    const canUse = /[rw]/.test(permissions)
    const kind = isBlock ? 'block' : 'char'
    return { kind, major, minor, canUse, canMake: permissions.includes('m') }
  })
  return { nodes: all.map(({ node }) => node), rules }
}

/**
 * Returns the device at a path. If the path is a directory, returns all devices in that directory.
 */
function nodesAt(source: string, target: string): readonly DeviceNode[] {
  const isDirectory = statSync(source, { throwIfNoEntry: false })?.isDirectory() === true
  if (!isDirectory) return [nodeOf(source, target)]
  return hostDevices(source).map((node) => ({
    ...node,
    path: `${target}${node.path.slice(source.length)}`,
  }))
}

/** Returns all devices of this host, for privileged containers. */
export function hostDevices(directory = '/dev'): readonly DeviceNode[] {
  return readdirSync(directory, { withFileTypes: true }).flatMap((entry) => {
    const path = `${directory}/${entry.name}`
    const isOwn = ['/dev/pts', '/dev/shm', '/dev/mqueue', '/dev/ptmx', '/dev/console'].includes(
      path,
    )
    if (isOwn) return []
    if (entry.isDirectory()) return hostDevices(path)
    return entry.isBlockDevice() || entry.isCharacterDevice() ? [nodeOf(path, path)] : []
  })
}

function nodeOf(source: string, target: string): DeviceNode {
  try {
    const found = statSync(source)
    if (found.isBlockDevice() || found.isCharacterDevice()) {
      const { rdev, mode, uid, gid } = found
      // In glibc's encoding, the minor number is split around the twelve bits of the major number.
      const major = (rdev >> 8) & 0xfff
      const minor = (rdev & 0xff) | ((rdev >> 12) & 0xfff00)
      const isBlock = found.isBlockDevice()
      return { path: target, source, isBlock, major, minor, mode: mode & 0o777, uid, gid }
    }
  } catch (error) {
    throw new CodedError('invalid-argument', `device ${source}: ${reasonOf(error)}`)
  }
  throw new CodedError('invalid-argument', `device ${source}: not a device node`)
}
