// Validates a Container Device Interface (CDI) specification, which describes the changes that give
// a container a device. The format is defined in SPEC.md of cncf-tags/container-device-interface,
// version 1.1. This file does no I/O.

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import type { JsonRecord } from '../../../core/base/loose-json.ts'
import { isCdiKind, isCdiName } from '../../../core/spec/hardware.ts'

export interface CdiSpecification {
  /** The edits that apply once if a container has any of the devices. */
  readonly edits: CdiEdits
  /** Each device's own edits, by its fully qualified name. */
  readonly devices: ReadonlyMap<string, CdiEdits>
}

export interface CdiEdits {
  readonly env: readonly string[]
  readonly nodes: readonly CdiNode[]
  readonly mounts: readonly CdiMount[]
  readonly hooks: readonly CdiHook[]
  readonly groups: readonly number[]
  /** Describes the edits that only Docker's own CDI support can apply. */
  readonly others: readonly string[]
}

export interface CdiNode {
  readonly path: string
  readonly hostPath: string
  /** If the numbers are absent, they are taken from the device at `hostPath`. */
  readonly numbers?: { readonly isBlock: boolean; readonly major: number; readonly minor: number }
  readonly permissions: string
  readonly mode?: number
  readonly uid?: number
  readonly gid?: number
}

export interface CdiMount {
  readonly type: 'bind' | 'tmpfs'
  readonly source: string
  readonly target: string
  readonly options: readonly string[]
}

export interface CdiHook {
  readonly stage: string
  readonly path: string
  readonly args: readonly string[]
  readonly env: readonly string[]
  readonly timeoutSeconds?: number
}

/** The hooks that run before the container's root is entered, in the order in which they run. */
export const earlyStages = ['prestart', 'createRuntime', 'createContainer']
const lateStages = ['startContainer', 'poststart', 'poststop']

/** Throws `invalid-argument` with the place of the first invalid value. */
export function parseSpecification(document: unknown): CdiSpecification {
  const fields = 'cdiVersion kind annotations devices containerEdits'
  const top = mapping(document, 'the document', fields)
  text(top['cdiVersion'], 'cdiVersion', /^v?\d+\.\d+\.\d+$/, 'a version such as 0.6.0')
  const kind = text(top['kind'], 'kind')
  if (!isCdiKind(kind)) throw invalid('kind', 'must have the form vendor.com/class')
  const named = items(top['devices'], 'devices', (value, at) => {
    const device = mapping(value, at, 'name annotations containerEdits')
    const name = `${kind}=${text(device['name'], `${at}.name`)}`
    if (!isCdiName(name)) throw invalid(`${at}.name`, 'is not a valid device name')
    return [name, editsOf(device['containerEdits'], `${at}.containerEdits`)] as const
  })
  const devices = new Map(named)
  if (devices.size === 0) throw invalid('devices', 'must list at least one device')
  if (devices.size < named.length) throw invalid('devices', 'must not repeat a name')
  return { edits: editsOf(top['containerEdits'], 'containerEdits'), devices }
}

function editsOf(value: unknown, at: string): CdiEdits {
  const fields = 'env deviceNodes mounts hooks additionalGids intelRdt netDevices'
  const edits = isAbsent(value) ? {} : mapping(value, at, fields)
  const others = ['intelRdt', 'netDevices'].filter((key) => !isAbsent(edits[key]))
  const hooks = items(edits['hooks'], `${at}.hooks`, hookOf)
  const nodes = items(edits['deviceNodes'], `${at}.deviceNodes`, nodeOf)
  const mounts = items(edits['mounts'], `${at}.mounts`, mountOf)
  return {
    env: items(edits['env'], `${at}.env`, variable),
    nodes: nodes.filter((node) => typeof node !== 'string'),
    mounts: mounts.filter((mount) => typeof mount !== 'string'),
    hooks: hooks.filter(({ stage }) => earlyStages.includes(stage)),
    // The reference implementation skips group 0.
    groups: items(edits['additionalGids'], `${at}.additionalGids`, number).filter((id) => id > 0),
    others: [
      ...others,
      ...[...nodes, ...mounts].filter((each) => typeof each === 'string'),
      ...hooks.flatMap(({ stage }) => (lateStages.includes(stage) ? [`a ${stage} hook`] : [])),
    ],
  }
}

/** Returns the node, or a description if the node is of an unsupported type. */
function nodeOf(value: unknown, at: string): CdiNode | string {
  const node = mapping(value, at, 'path hostPath type major minor fileMode permissions uid gid')
  const count = (key: string): number | undefined =>
    isAbsent(node[key]) ? undefined : number(node[key], `${at}.${key}`)
  const path = absolute(node['path'], `${at}.path`)
  const type = text(node['type'] ?? '', `${at}.type`, /^[bcup]?$/, 'b, c, u or p')
  const access = text(node['permissions'] ?? '', `${at}.permissions`, /^([rwm]*|none)$/, 'like rwm')
  if (type === 'p') return 'a FIFO'
  const [major = 0, minor = 0] = [count('major'), count('minor')]
  return {
    path,
    hostPath: isAbsent(node['hostPath']) ? path : absolute(node['hostPath'], `${at}.hostPath`),
    permissions: access === 'none' ? '' : access || 'rwm',
    ...defined({
      numbers: type === '' || major === 0 ? undefined : { isBlock: type === 'b', major, minor },
      mode: count('fileMode'),
      uid: count('uid'),
      gid: count('gid'),
    }),
  }
}

/** Returns the mount, or a description if the mount is of an unsupported type. */
function mountOf(value: unknown, at: string): CdiMount | string {
  const mount = mapping(value, at, 'hostPath containerPath options type')
  const target = absolute(mount['containerPath'], `${at}.containerPath`)
  const options = items(mount['options'], `${at}.options`, text)
  const type = text(mount['type'] ?? '', `${at}.type`)
  if (['', 'bind'].includes(type) || options.includes('bind') || options.includes('rbind')) {
    return { type: 'bind', source: absolute(mount['hostPath'], `${at}.hostPath`), target, options }
  }
  return type === 'tmpfs' ? { type, source: '', target, options } : `a mount of type ${type}`
}

function hookOf(value: unknown, at: string): CdiHook {
  const hook = mapping(value, at, 'hookName path args env timeout')
  const stage = text(hook['hookName'], `${at}.hookName`)
  const stages = [...earlyStages, ...lateStages]
  if (!stages.includes(stage))
    throw invalid(`${at}.hookName`, `must be one of ${stages.join(', ')}`)
  return {
    stage,
    path: absolute(hook['path'], `${at}.path`),
    args: items(hook['args'], `${at}.args`, text),
    env: items(hook['env'], `${at}.env`, variable),
    ...(isAbsent(hook['timeout'])
      ? {}
      : { timeoutSeconds: number(hook['timeout'], `${at}.timeout`) }),
  }
}

function isAbsent(value: unknown): boolean {
  return value === undefined || value === null || value === ''
}

/** Like the reference implementation, rejects unknown keys, because they may be needed edits. */
function mapping(value: unknown, at: string, keys: string): JsonRecord {
  if (typeof value !== 'object' || value === null || Array.isArray(value)) {
    throw invalid(at, 'must be a mapping')
  }
  const unknown = Object.keys(value).find((key) => !keys.split(' ').includes(key))
  if (unknown !== undefined) throw invalid(at, `has the unknown key ${JSON.stringify(unknown)}`)
  return { ...value }
}

function items<T>(value: unknown, at: string, read: (item: unknown, at: string) => T): T[] {
  if (isAbsent(value)) return []
  if (!Array.isArray(value)) throw invalid(at, 'must be a list')
  return value.map((item, index) => read(item, `${at}[${index}]`))
}

function text(value: unknown, at: string, pattern = /^/, what = 'a string'): string {
  if (typeof value === 'string' && pattern.test(value) && !value.includes('\0')) return value
  throw invalid(at, `must be ${what}`)
}

function absolute(value: unknown, at: string): string {
  return text(value, at, /^\//, 'an absolute path')
}

function variable(value: unknown, at: string): string {
  return text(value, at, /^[^=]+=/, 'of the form NAME=value')
}

/** YAML scalars arrive as strings. As in Go's parser, a leading zero makes a number octal. */
function number(value: unknown, at: string): number {
  const read =
    typeof value === 'string' && /^\d/.test(value) ? Number(value.replace(/^0(?=\d)/, '0o')) : value
  if (typeof read === 'number' && Number.isInteger(read) && read >= 0 && read < 2 ** 32) return read
  throw invalid(at, 'must be a non-negative 32-bit integer')
}

function invalid(at: string, problem: string): CodedError {
  return new CodedError('invalid-argument', `${at} ${problem}`)
}
