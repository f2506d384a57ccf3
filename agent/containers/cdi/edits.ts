// Selects the CDI devices of a task, and applies their edits to the task's container config.
//
//   built-in runtime      variables, groups, mounts, device nodes and hooks
//   Docker with CDI       Docker gets the names of the devices, and applies the edits itself
//   Docker without CDI    variables, groups, mounts and device nodes, because its API has no hooks

import { posix } from 'node:path'
import { CodedError } from '../../../core/base/error.ts'
import type { Labels } from '../../../core/object/meta.ts'
import type { NodeDescription } from '../../../core/object/node.ts'
import type { Mount } from '../../../core/object/service.ts'
import {
  cdiDevicesLabel,
  isCdiName,
  labelItems,
  parseCdiRequest,
  selectCdiDevices,
} from '../../../core/spec/hardware.ts'
import type { ContainerConfig } from '../container-config.ts'
import { type CdiDevice, readCatalog, usualDirectories } from './catalog.ts'
import { type CdiEdits, type CdiMount, earlyStages } from './specification.ts'

/** Describes how a node's runtime applies CDI devices. */
export interface CdiSupport {
  readonly type: 'embedded' | 'native' | 'translated'
  readonly directories: readonly string[]
}

/** `engineDirectories` is Docker's `CDISpecDirs`, which is empty unless Docker has CDI enabled. */
export function cdiSupportOf(
  runtime: NodeDescription['runtime'],
  engineDirectories: readonly string[] = [],
): CdiSupport {
  if (engineDirectories.length > 0) return { type: 'native', directories: engineDirectories }
  return { type: runtime === 'docker' ? 'translated' : 'embedded', directories: usualDirectories }
}

/** Returns the reason why the runtime cannot apply the device, or undefined if it can. */
export function whyUnusable({ shared, own }: CdiDevice, { type }: CdiSupport): string | undefined {
  if (type === 'native') return undefined
  const hasHooks = shared.hooks.length + own.hooks.length > 0
  const [need] = [
    ...shared.others,
    ...own.others,
    ...(type === 'translated' && hasHooks ? ['hooks'] : []),
  ]
  if (need === undefined) return undefined
  return type === 'embedded'
    ? `it uses ${need}, which the built-in runtime does not support`
    : `it uses ${need}, and Docker's CDI support is not enabled`
}

export interface SelectedDevices {
  readonly names: readonly string[]
  readonly edits: CdiEdits
}

/**
 * Returns the CDI devices that the labels request, or undefined if they request none. Throws
 * `invalid-argument` if this node cannot provide a device.
 */
export async function selectDevices(
  labels: Labels,
  support: CdiSupport,
): Promise<SelectedDevices | undefined> {
  const items = labelItems(labels, cdiDevicesLabel)
  if (items.length === 0) return undefined
  const { devices } = await readCatalog(support.directories)
  const names = items.flatMap((item) => {
    const found = selectCdiDevices(parseCdiRequest(item), [...devices.keys()])
    if (found !== undefined) return found
    // An agent that runs in a container may not see the specifications that Docker sees.
    if (support.type === 'native' && isCdiName(item)) return [item]
    const places = support.directories.join(' or ')
    throw new CodedError('invalid-argument', `no specification in ${places} has CDI device ${item}`)
  })
  const edits = names.flatMap((name) => {
    const device = devices.get(name)
    const reason = device && whyUnusable(device, support)
    if (reason === undefined) return device === undefined ? [] : [device.shared, device.own]
    throw new CodedError('invalid-argument', `CDI device ${name} cannot be used: ${reason}`)
  })
  return { names: [...new Set(names)], edits: merged([...new Set(edits)]) }
}

/** Devices can overlap, as nvidia.com/gpu=0 and nvidia.com/gpu=all do, so duplicates are removed. */
function merged(all: readonly CdiEdits[]): CdiEdits {
  const hooks = lastOfEach(
    all.flatMap((each) => each.hooks),
    (hook) => JSON.stringify(hook),
  )
  return {
    env: all.flatMap(({ env }) => env),
    nodes: lastOfEach(
      all.flatMap(({ nodes }) => nodes),
      ({ path }) => posix.resolve(path),
    ),
    mounts: all.flatMap(({ mounts }) => mounts),
    hooks: earlyStages.flatMap((name) => hooks.filter(({ stage }) => stage === name)),
    groups: all.flatMap(({ groups }) => groups),
    others: [],
  }
}

/**
 * Adds the variables, groups and mounts to the config. As in the reference implementation, they
 * replace the container's own variables, mounts and devices that have the same name or path.
 */
export function withEdits(config: ContainerConfig, edits: CdiEdits): ContainerConfig {
  const { env = [], groups = [], mounts = [], devices } = config
  const paths = new Set(edits.nodes.map(({ path }) => posix.resolve(path)))
  return {
    ...config,
    env: lastOfEach([...env, ...edits.env], (each) => each.replace(/=.*/s, '')),
    groups: [...new Set([...groups, ...edits.groups.map(String)])],
    mounts: lastOfEach([...mounts, ...edits.mounts.map(mountOf)], ({ target }) =>
      posix.resolve('/', target),
    ),
    devices: devices.filter(({ target }) => !paths.has(posix.resolve(target))),
  }
}

function mountOf({ type, source, target, options }: CdiMount): Mount {
  const readOnly = options.findLast((option) => option === 'ro' || option === 'rw') === 'ro'
  if (type === 'tmpfs') {
    const optionOf = (name: string): string =>
      options.findLast((option) => option.startsWith(`${name}=`))?.slice(name.length + 1) ?? ''
    const [, digits = '0', unit = ''] = /^(\d+)([kmg]?)$/i.exec(optionOf('size')) ?? []
    const sizeBytes = Number(digits) * 1024 ** ['', 'k', 'm', 'g'].indexOf(unit.toLowerCase())
    const mode = Number.parseInt(optionOf('mode'), 8) || 0o1777
    return { type, target, readOnly, tmpfs: { sizeBytes, mode } }
  }
  const propagation = options.findLast((option) => /^r?(private|slave|shared)$/.test(option))
  return { type, source, target, readOnly, ...(propagation && { bind: { propagation } }) }
}

function lastOfEach<T>(items: readonly T[], keyOf: (item: T) => string): readonly T[] {
  return [...new Map(items.map((item) => [keyOf(item), item])).values()]
}
