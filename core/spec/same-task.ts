// Decides whether two task specs describe the same container. Clients sort lists, fill in defaults
// and send empty objects as they see fit, and none of that may restart a task. Both specs are
// therefore converted to a canonical form, which is used only for the comparison.

import { equal } from '../base/equal.ts'
import { memoized } from '../base/maps.ts'
import { defaultStopGraceNs, fullRestart } from '../object/defaults.ts'
import { hostAccessOf, hostLabels } from '../object/host-access.ts'
import { isServiceSetting } from '../object/label-families.ts'
import type { Labels } from '../object/meta.ts'
import { pickLabels } from '../object/meta.ts'
import { domainNameLabel, linksLabel } from '../object/name-scope.ts'
import { nodeVariablesOf } from '../object/node-env.ts'
import { nodeFilesOf } from '../object/node-secrets.ts'
import type { ContainerSpec, Mount, Placement, PortConfig, TaskSpec } from '../object/service.ts'
import { effectiveCapabilities } from './capabilities.ts'
import { isSameHardware } from './hardware.ts'
import { isFailureRetried, isHealthEnforced } from './lifecycle-labels.ts'

/** Reports whether tasks with these two specs would behave in the same way. */
export function isSameTask(a: TaskSpec, b: TaskSpec): boolean {
  if (a.container.image !== b.container.image) return false
  if (equal(a, b)) return true
  // The usual changes are found without the canonical forms, which cost a large stack much time and memory.
  if (hasOwnVariable(a, b) || hasOwnVariable(b, a)) return false
  return equal(canonicalTask(a), canonicalTask(b))
}

/** Reports whether the first variable that differs takes effect in `a`, and is missing from `b`. */
function hasOwnVariable(a: TaskSpec, b: TaskSpec): boolean {
  const [own = [], other = []] = [a.container.env, b.container.env]
  const entry = own.find((each, at) => each !== other[at])
  if (entry === undefined || other.includes(entry)) return false
  const name = variableName(entry)
  return own.findLast((each) => each.startsWith(name) && variableName(each) === name) === entry
}

function variableName(entry: string): string {
  return entry.split('=', 1)[0] ?? ''
}

/** Reports whether two lists have the same ports, in any order. */
export function isSamePorts(a: readonly PortConfig[], b: readonly PortConfig[]): boolean {
  if (equal(a, b)) return true
  const [left, right] = [new Set(a.flatMap(canonicalPort)), new Set(b.flatMap(canonicalPort))]
  return left.size === right.size && [...left].every((each) => right.has(each))
}

/** All tasks of a service have the same ports, and each task is compared with the service. */
const canonicalPort = memoized((port: PortConfig) => unordered([port]))

/** Reports whether two sets of service labels give a container the same access to its node. */
export function isSameHostAccess(a: Labels, b: Labels): boolean {
  if (!equal(taskSettings(a), taskSettings(b))) return false
  if (!isSameHardware(a, b)) return false
  return equal(hostLabels(a), hostLabels(b)) || equal(canonicalAccess(a), canonicalAccess(b))
}

/** Returns `labels` with those of `older` that shape a container, and therefore belong to its version. */
export function withHostAccessOf(older: Labels, labels: Labels): Labels {
  if (isSameHostAccess(older, labels)) return labels
  const keys = Object.keys({ ...labels, ...older })
  const { changed = [], kept = [] } = Object.groupBy(keys, (key) =>
    isSameHostAccess(pickLabels(older, [key]), pickLabels(labels, [key])) ? 'kept' : 'changed',
  )
  return { ...pickLabels(labels, kept), ...pickLabels(older, changed) }
}

/** The other settings that a task takes from its service's labels when it is created. */
const taskSettings = memoized((labels: Labels) => [
  isHealthEnforced(labels),
  isFailureRetried(labels),
  labels[domainNameLabel] ?? '',
  labels[linksLabel] ?? '',
  nodeVariablesOf(labels),
  nodeFilesOf(labels),
])

/** Every field must be listed, so that the author of a new list decides whether its order matters. */
type Canonical<T> = Readonly<Record<keyof T, unknown>>

const canonicalAccess = memoized((labels: Labels) => {
  const access = hostAccessOf(labels)
  return { ...access, devices: unordered(access.devices) }
})

const canonicalTask = memoized(
  (spec: TaskSpec): Canonical<TaskSpec> => ({
    container: canonicalContainer(spec.container),
    resources: withoutEmpty({
      ...spec.resources,
      reservations: {
        ...spec.resources?.reservations,
        generic: unordered(spec.resources?.reservations?.generic),
      },
    }),
    restart: fullRestart(spec.restart),
    placement: canonicalPlacement(spec.placement ?? {}),
    networks: unordered(spec.networks.map((one) => ({ ...one, aliases: unordered(one.aliases) }))),
    logDriver: withoutEmpty(spec.logDriver),
    forceUpdate: spec.forceUpdate,
    runtime: spec.runtime,
  }),
)

function canonicalPlacement(placement: Placement): Canonical<Placement> {
  return {
    constraints: unordered(
      placement.constraints?.map((text) => text.trim().replace(/\s*([=!]=)\s*/, '$1')),
    ),
    // Earlier preferences take precedence.
    preferences: placement.preferences ?? [],
    maxReplicas: placement.maxReplicas ?? 0,
    platforms: unordered(placement.platforms),
  }
}

function canonicalContainer(container: ContainerSpec): Canonical<ContainerSpec> {
  const { capabilityAdd: add = [], capabilityDrop: drop = [], dns } = container
  const capabilities = effectiveCapabilities({ add, drop })
  return {
    image: container.image,
    labels: withoutServiceSettings(container.labels),
    command: container.command ?? [],
    args: container.args ?? [],
    hostname: container.hostname,
    env: lastOfEach(container.env, variableName),
    dir: container.dir,
    user: container.user,
    groups: unordered(container.groups),
    privileges: withoutEmpty(container.privileges),
    tty: container.tty,
    openStdin: container.openStdin,
    readOnly: container.readOnly,
    // Both runtimes mount a parent directory before its children, whatever their order in the spec.
    mounts: unordered(container.mounts?.map(canonicalMount)),
    shmBytes: container.shmBytes ?? 0,
    stopSignal: container.stopSignal,
    stopGraceNs: container.stopGraceNs ?? defaultStopGraceNs,
    health: withoutEmpty(container.health),
    hosts: canonicalHosts(container.hosts ?? []),
    // A resolver tries servers and search domains in order.
    dns: [dns?.nameservers ?? [], dns?.search ?? [], lastOfEach(dns?.options, optionName)],
    secrets: unordered(container.secrets),
    configs: unordered(container.configs),
    isolation: container.isolation,
    init: container.init,
    sysctls: container.sysctls ?? {},
    capabilityAdd: capabilities.add,
    capabilityDrop: capabilities.drop,
    ulimits: lastOfEach(container.ulimits, ({ name }) => name),
    oomScoreAdj: container.oomScoreAdj,
  }
}

/** Mount options keep their order, because a later option overrides an earlier one. */
function canonicalMount({ consistency: _ignoredOnLinux, ...mount }: Mount): unknown {
  const { propagation = 'rprivate', ...bind } = mount.bind ?? {}
  const volume = { ...mount.volume, labels: withoutServiceSettings(mount.volume?.labels) }
  return { ...mount, volume, bind: { ...bind, propagation } }
}

function withoutServiceSettings(labels: Labels = {}): Labels {
  return Object.fromEntries(Object.entries(labels).filter(([label]) => !isServiceSetting(label)))
}

/** The order of the lines in /etc/hosts matters only among the addresses of one name. */
function canonicalHosts(lines: readonly string[]): unknown {
  const pairs = lines.flatMap((line) => {
    const [address, ...names] = line.trim().split(/\s+/)
    return names.map((name) => ({ name, address }))
  })
  return unordered([...Map.groupBy(pairs, ({ name }) => name).values()])
}

function optionName(text: string): string | undefined {
  return text.split(':', 1)[0]
}

/** Returns the canonical form of a list in which an item overrides earlier items with its key. */
function lastOfEach<T>(list: readonly T[] | undefined, keyOf: (item: T) => unknown): unknown {
  return unordered([...new Map(list?.map((item) => [keyOf(item), item])).values()])
}

/** Returns the canonical form of a list whose order and duplicates have no meaning. */
function unordered(list: readonly unknown[] = []): readonly string[] {
  return [
    ...new Set(
      list.map((item) => (typeof item === 'string' ? item : JSON.stringify(withoutEmpty(item)))),
    ),
  ].sort()
}

/** Removes empty lists and objects at every depth, and sorts the keys of the remaining objects. */
function withoutEmpty(value: unknown): unknown {
  if (typeof value !== 'object' || value === null) return value
  if (Array.isArray(value)) return value.length === 0 ? undefined : value.map(withoutEmpty)
  const entries = Object.entries(value)
    .map(([key, item]) => [key, withoutEmpty(item)] as const)
    .filter(([, item]) => item !== undefined)
    .sort(([a], [b]) => (a < b ? -1 : 1))
  return entries.length === 0 ? undefined : Object.fromEntries(entries)
}
