// Determines the devices of a container: the standard devices, and any host devices that it was
// given.

import type { Stats } from 'node:fs'
import { splitDeviceNumber } from '../../../../core/base/device-number.ts'
import { CodedError, reasonOf } from '../../../../core/base/error.ts'
import { codeOf } from '../../../../core/base/system-faults.ts'
import { parseCgroupRule } from '../../../../core/spec/hardware.ts'
import type { DeviceRule } from '../../../../net/linux/device-filter.ts'
import { existsSync, lstatSync, readdirSync, statSync } from '../../../../net/linux/kernel-files.ts'
import type { CdiNode } from '../../cdi/specification.ts'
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
  { kind: 'char', access: 'm' },
  { kind: 'block', access: 'm' },
  ...Object.values(ownNumbers).map((minor) => usable(1, minor)),
  ...[0, 1, 2].map((minor) => usable(5, minor)),
  usable(10, 200),
  { kind: 'char', major: 136, access: 'rwm' },
]

function usable(major: number, minor: number): DeviceRule {
  return { kind: 'char', major, minor, access: 'rwm' }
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
  const rules = all.map(({ node, permissions }) => ruleOf(node, permissions))
  return { nodes: all.map(({ node }) => node), rules }
}

function ruleOf({ isBlock, major, minor }: DeviceNode, access: string): DeviceRule {
  return { kind: isBlock ? 'block' : 'char', major, minor, access }
}

/** Converts a rule such as "c 189:* rwm". Throws `invalid-argument`. */
export function writtenRules(text: string): readonly DeviceRule[] {
  const { kind, ...rest } = parseCgroupRule(text)
  const kinds = { a: ['char', 'block'], b: ['block'], c: ['char'] } as const
  return kinds[kind].map((each) => ({ ...rest, kind: each }))
}

/**
 * Returns the node for a device node of a CDI specification. As in the reference implementation, it
 * belongs to the container's user unless the specification names an owner.
 */
export function cdiNodeOf(
  given: CdiNode,
  user: { readonly uid: number; readonly gid: number },
): DeviceNode {
  const { path, hostPath: source, numbers, uid = user.uid, gid = user.gid } = given
  const found = numbers === undefined ? nodeOf(source, path) : { ...numbers, mode: 0o666 }
  return { ...found, path, source, mode: (given.mode ?? found.mode) & 0o777, uid, gid }
}

/** Returns the cgroup rule for a device node of a CDI specification, if it permits any access. */
export function cdiRules(given: CdiNode): readonly DeviceRule[] {
  const { permissions } = given
  return permissions === '' ? [] : [ruleOf(cdiNodeOf(given, { uid: 0, gid: 0 }), permissions)]
}

/** Returns the host's file for a device node of a CDI specification, which may give only numbers. */
export function hostPathOf({ hostPath, numbers }: CdiNode): string | undefined {
  if (numbers === undefined || existsSync(hostPath)) return hostPath
  return hostDevices().find(
    ({ isBlock, major, minor }) =>
      isBlock === numbers.isBlock && major === numbers.major && minor === numbers.minor,
  )?.source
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

/**
 * Returns all devices of this host and, as in Docker, the requested ones that have another path in the
 * container. A privileged container starts without the requested devices that do not exist.
 */
export function privilegedDevices(given: readonly ContainerDevice[]): readonly DeviceNode[] {
  const renamed = given.filter(({ source, target }) => {
    const found = source !== target && existsSync(source) ? statSync(source) : undefined
    return found?.isBlockDevice() || found?.isCharacterDevice() || found?.isDirectory()
  })
  return [...hostDevices(), ...givenDevices(renamed).nodes]
}

/**
 * Docker skips these directories at any depth (containerd, pkg/oci/utils_unix.go). A container has
 * its own copies of the first four, and LXC mounts a second /proc and /sys below `.lxc`.
 */
const skippedDirectories = ['pts', 'shm', 'fd', 'mqueue', '.lxc', '.lxd-mounts', '.udev']

/** Returns the devices in a directory and its subdirectories, without following symbolic links. */
function hostDevices(directory = '/dev'): readonly DeviceNode[] {
  return readdirSync(directory, { withFileTypes: true }).flatMap((entry) => {
    const path = `${directory}/${entry.name}`
    try {
      if (entry.isDirectory())
        return skippedDirectories.includes(entry.name) ? [] : hostDevices(path)
      if (entry.name === 'console' || path === '/dev/ptmx') return []
      // The entry's type is not enough, because LXC mounts devices on empty regular files.
      return deviceOf(lstatSync(path), path, path) ?? []
    } catch (error) {
      // The device was unplugged, or belongs to a user outside the agent's user namespace.
      if (['ENOENT', 'ENOTDIR', 'EACCES', 'EPERM'].includes(codeOf(error))) return []
      throw error
    }
  })
}

function nodeOf(source: string, target: string): DeviceNode {
  try {
    const found = deviceOf(statSync(source), source, target)
    if (found !== undefined) return found
  } catch (error) {
    throw new CodedError('invalid-argument', `device ${source}: ${reasonOf(error)}`)
  }
  throw new CodedError('invalid-argument', `device ${source}: not a device node`)
}

function deviceOf(found: Stats, source: string, target: string): DeviceNode | undefined {
  const isBlock = found.isBlockDevice()
  if (!isBlock && !found.isCharacterDevice()) return undefined
  const { rdev, mode, uid, gid } = found
  const { major, minor } = splitDeviceNumber(rdev)
  return { path: target, source, isBlock, major, minor, mode: mode & 0o777, uid, gid }
}
