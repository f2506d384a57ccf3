// A service's protections are its backups, its copies, the access control of its host names, the
// addresses to which its ports are bound, and its node scope. The table of labels says which labels they
// are. This file carries protections from one spec to another, and names those that a change ends.

import { defined } from '../base/defined.ts'
import { limits } from '../base/limits.ts'
import { memoized, setOf } from '../base/maps.ts'
import { foreignGuard, hasHostLabel } from '../object/domains/host-labels.ts'
import { type Labels, pickLabels } from '../object/meta.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { hasNodeScope, scopeLabel } from '../object/node-scope.ts'
import { unversionedName } from '../object/secret.ts'
import { isAnyAddress, type PortConfig, type ServiceSpec } from '../object/service.ts'
import { backupTargetLabel, copiesLabel } from '../object/volume/storage-labels.ts'
import { pinLabel } from '../object/volume/volume.ts'
import { openedPorts, openingWarnings, portsOf, withPorts } from './bound-ports.ts'
import { describeLabel, isQuotable, type LabelRow, labelsWhere, labelTable } from './label-table.ts'
import { liftedLabel, liftLabels } from './lifted-labels.ts'
import { serviceLabelFault } from './own-labels.ts'
import { withContainer } from './same-service.ts'

export type Protection = NonNullable<LabelRow['protection']>

export const allProtections: readonly Protection[] = [
  'access',
  'backups',
  'copies',
  'ports',
  'scope',
]

/** In this list, a label follows the labels that it requires. */
export const protectionLabels = labelsWhere(({ protection }) => protection !== undefined)

/** The labels that turn a protection on, and the consequences of their removal. */
const losses: Readonly<Record<string, string>> = {
  'skep.backup.schedule': 'its data is no longer backed up',
  'skep.backup.command': 'its backups no longer run that command',
  'skep.backup.verify': 'its backups are no longer verified on that schedule',
  'skep.volume.failover': 'it no longer fails over to a copy',
  'skep.host.auth': 'its host names no longer ask for a password',
  'skep.host.allow': 'its host names now accept clients from all addresses',
  'skep.host.forward-auth': 'its host names no longer ask the authentication service',
  [scopeLabel]: 'its ports and domains are open on all nodes, and lead to the tasks of all nodes',
}

export interface Retention {
  readonly kinds: readonly Protection[]
  /**
   * The spec that the previous files declared. If it is given, only protections that neither it nor
   * the target mentions are kept. Otherwise the running values replace those of the target.
   */
  readonly declared?: ServiceSpec
}

/** Returns `target` with the protections of `running`, as far as they are valid there. */
export function withProtections(
  target: ServiceSpec,
  running: ServiceSpec,
  { kinds, declared }: Retention,
): ServiceSpec {
  const had = declared === undefined ? effectiveLabels(running) : running.labels
  const has = effectiveLabels(target)
  const isKept = (label: string): boolean => {
    if (!had[label] || had[label] === has[label]) return false
    if (label === scopeLabel && !hasNodeScope(had)) return false
    if (declared !== undefined) return has[label] === undefined && !declared.labels[label]
    return label !== copiesLabel || Number(had[label]) > Number(has[label] || 1)
  }
  let spec = target
  for (const label of protectionLabels.filter(isKept)) {
    const kind = labelTable.get(label)?.protection
    if (kind === 'ports' || !kinds.some((each) => each === kind)) continue
    // A directory has copies and backups only while it is pinned.
    const pin = kind === 'access' || kind === 'scope' || has[pinLabel] ? undefined : had[pinLabel]
    const labels = { ...spec.labels, ...defined({ [pinLabel]: pin }), [label]: had[label] ?? '' }
    const lifted = { ...spec, labels: { ...has, ...labels } }
    if ([pinLabel, label].every((each) => serviceLabelFault(lifted, each) === undefined))
      spec = withRunningLabel({ ...spec, labels }, running, label)
  }
  if (!kinds.includes('ports')) return spec
  const released = declared === undefined ? [] : openedPorts(declared, spec)
  const opened = openedPorts(running, spec).filter((port) => !released.includes(port))
  return opened.length === 0 ? spec : withPortsOf(spec, running, opened)
}

/** An older value on the container would conflict with the value that the service keeps. */
function withRunningLabel(spec: ServiceSpec, running: ServiceSpec, label: string): ServiceSpec {
  const { container } = spec.task
  const value = running.task.container.labels?.[label]
  if (!container.labels?.[label] || value === undefined || value !== spec.labels[label]) return spec
  const labels = { ...container.labels, [label]: value }
  return { ...spec, task: { ...spec.task, container: { ...container, labels } } }
}

/**
 * A container label whose value is ignored must not end the protection that the present value gives. `active` and
 * `lifted` are the service's labels before and after the change.
 */
export function withKeptValues(spec: ServiceSpec, active: Labels, lifted: Labels): ServiceSpec {
  const { labels = {} } = spec.task.container
  const kept = protectionLabels.filter((label) => labels[label] && active[label] && !lifted[label])
  if (kept.length === 0) return spec
  return withContainer(spec, { labels: { ...labels, ...pickLabels(active, kept) } })
}

/** Returns the spec without the protections for whose labels `isDropped` returns true. */
export function withoutProtections(
  spec: ServiceSpec,
  isDropped: (label: string) => boolean,
): ServiceSpec {
  const dropped = protectionLabels.filter((label) => spec.labels[label] && isDropped(label))
  if (dropped.length === 0) return spec
  const labels = Object.entries(spec.labels).filter(([label]) => !dropped.includes(label))
  return { ...spec, labels: Object.fromEntries(labels) }
}

/** Returns a warning for each protection of these kinds that the change ends or alters. */
export function protectionWarnings(
  from: ServiceSpec,
  to: ServiceSpec,
  kinds: readonly Protection[] = allProtections,
): readonly string[] {
  const [had, has] = [protectingLabels(from), protectingLabels(to)]
  const changed = Object.keys(had).filter((label) => had[label] && had[label] !== has[label])
  const warnings = changed.flatMap((label) => {
    const isForeign = foreignGuard.test(label)
    const kind = isForeign ? 'access' : labelTable.get(label)?.protection
    if (kind === undefined || kind === 'ports' || !kinds.includes(kind)) return []
    // The value of a foreign label may contain password hashes.
    if (isForeign)
      return `Service ${to.name} ${has[label] ? 'changes' : 'loses'} the label ${label}, which may control who can reach it.`
    if (kind === 'access' && !hasHostLabel(has)) return []
    if (kind === 'scope' && !hasNodeScope(had)) return []
    const [old = '', now = ''] = [had[label], has[label]]
    const values = isQuotable(label, old, now) ? ` from "${old}" to "${now}"` : ''
    if (label === backupTargetLabel && values && unversionedName(old) === unversionedName(now))
      return `The backups of service ${to.name} use the changed contents of secret ${unversionedName(now)}.`
    if (now !== '') return `Service ${to.name} changes ${label}${values}.`
    // The copies of a stack's service outlive their label, and volume-warnings.ts says so.
    if (label === copiesLabel && has[namespaceLabel]) return []
    const loss = label === copiesLabel ? 'its copies are deleted' : losses[label]
    return `Service ${to.name} loses the label ${describeLabel(label, old)}, so ${loss ?? 'the default applies'}.`
  })
  return kinds.includes('ports') ? [...warnings, ...openingWarnings(from, to)] : warnings
}

/** Returns the labels of Traefik's and Caddy's access control that the change adds or alters. */
export function newForeignGuards(from: ServiceSpec, to: ServiceSpec): readonly string[] {
  const [had, has] = [protectingLabels(from), protectingLabels(to)]
  return Object.keys(has).filter((key) => has[key] !== had[key] && foreignGuard.test(key))
}

/** A project's own Traefik or Caddy reads its access control from the labels of containers. */
function protectingLabels(spec: ServiceSpec): Labels {
  const ofContainer = Object.entries(spec.task.container.labels ?? {})
  const guards = ofContainer.filter(([key]) => foreignGuard.test(key))
  return { ...Object.fromEntries(guards), ...effectiveLabels(spec) }
}

/** Returns the service's labels together with those that the leader lifts to it. */
export const effectiveLabels = memoized(
  (spec: ServiceSpec): Labels =>
    spec.labels[liftedLabel] === undefined
      ? liftLabels(spec, serviceLabelFault).spec.labels
      : spec.labels,
)

/**
 * Binds the container ports in `targets`, such as "80/tcp", to the addresses that `from` uses. The
 * published numbers stay, because those of `from` may pass to another service.
 */
function withPortsOf(
  spec: ServiceSpec,
  from: ServiceSpec,
  targets: readonly string[],
): ServiceSpec {
  const targetOf = ({ targetPort, protocol }: PortConfig): string => `${targetPort}/${protocol}`
  const earlier = Map.groupBy(portsOf(from), targetOf)
  const rebound = (port: PortConfig): readonly PortConfig[] => {
    if (!setOf(targets).has(targetOf(port)) || !isAnyAddress(port.hostAddress)) return [port]
    const bound = earlier.get(targetOf(port)) ?? []
    const same = bound.filter((each) => each.publishedPort === port.publishedPort)
    return same.length > 0
      ? same
      : bound.map((each) => ({ ...each, ...defined({ publishedPort: port.publishedPort }) }))
  }
  const ports = new Map<string, PortConfig>()
  for (const port of portsOf(spec)) {
    for (const each of rebound(port))
      ports.set(JSON.stringify(each, Object.keys(each).sort()), each)
    // Ports and addresses multiply, and validation refuses such a spec anyway.
    if (ports.size > limits.portsMax) break
  }
  return withPorts(spec, [...ports.values()])
}
