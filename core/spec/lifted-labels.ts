// Lets some labels, such as those for backups, take effect on a service's container or volumes. The leader
// lifts them to the service's own labels, so that all other code and released agents read them in one
// place. The service's own value takes precedence, then the container's, and then the first volume's.

import { record, text } from '../base/loose-json.ts'
import { movedFamilyOf } from '../object/label-families.ts'
import type { Labels } from '../object/meta.ts'
import type { Mount, ServiceSpec } from '../object/service.ts'
import {
  backupKeepLabel,
  backupScheduleLabel,
  backupVerifyLabel,
} from '../object/volume/storage-labels.ts'
import { isNodeVolume, isPinned } from '../object/volume/volume.ts'
import { isQuotable, labelsAt } from './label-table.ts'

/** The service label that holds a `LiftRecord` as JSON. */
export const liftedLabel = 'io.skep.lifted-labels'

interface LiftRecord {
  /** The service labels that the user did not write there. */
  readonly lifted: Labels
  /** The labels that differ for a volume, by its mount's target. The key '' is for all volumes. */
  readonly volumes: Readonly<Record<string, Labels>>
}

// In these lists, a label follows the labels that it requires.
/** The labels that take effect in each place. */
export const liftable = { container: labelsAt('container'), volume: labelsAt('volume') }
const scheduleLabels = [backupScheduleLabel, backupKeepLabel, backupVerifyLabel]
/** A task's volumes are paused, copied and sent to the target together. */
const groupLabels = liftable.volume.filter((label) => !scheduleLabels.includes(label))

/** The leader checks the whole spec for each label, and does nothing else in the meantime. */
const labelledVolumesMax = 16

interface Lifting {
  readonly spec: ServiceSpec
  /** Returns the reason why the service cannot have this label of the spec. */
  readonly faultOf: (spec: ServiceSpec, label: string) => string | undefined
  readonly warnings: string[]
  readonly ignored: string[]
}

export interface Lifted {
  readonly spec: ServiceSpec
  readonly warnings: readonly string[]
  /** The warnings about labels that do not take effect. */
  readonly ignored: readonly string[]
}

/**
 * Lifts the labels of a spec, after `writtenLabels` was applied to it. A label that cannot take effect
 * causes only a warning, because released agents accept any label in these places.
 */
export function liftLabels(spec: ServiceSpec, faultOf: Lifting['faultOf']): Lifted {
  const lifting: Lifting = { spec, faultOf, warnings: [], ignored: [] }
  const { labels: ofContainer = {}, mounts = [] } = spec.task.container
  let common = merge(lifting, spec.labels, {
    place: 'the container',
    labels: pick(ofContainer, liftable.container),
  })
  const labelled = mounts.filter((mount) => hasUsableLabels(lifting, mount))
  for (const { source } of labelled.splice(labelledVolumesMax).slice(0, 1)) {
    lifting.ignored.push(
      `The labels on volume ${source} and the later volumes of service ${spec.name} are ignored, because at most ${labelledVolumesMax} volumes can have their own labels. Set them on the service instead.`,
    )
  }
  for (const mount of labelled) common = mergeGroupLabels(lifting, common, mount)
  const schedules = labelled.map((mount) => {
    const merged = merge(lifting, common, {
      ...sourceOf(mount, scheduleLabels),
      isOverriding: true,
    })
    return [mount.target, changesOf(common, merged)] as const
  })
  // The service needs a schedule to get a volume group. A released leader applies it to all volumes.
  const [, first = {}] = schedules.find(([, each]) => each[backupScheduleLabel]) ?? []
  const borrowed = common[backupScheduleLabel]
    ? {}
    : pick(
        first,
        scheduleLabels.filter((label) => !common[label]),
      )
  const reset = Object.fromEntries(Object.keys(borrowed).map((label) => [label, '']))
  const volumes = Object.fromEntries(
    [['', reset] as const, ...schedules].filter(([, each]) => !isEmpty(each)),
  )
  const lifted = changesOf(spec.labels, { ...common, ...borrowed })
  const { ignored } = lifting
  const warnings = [...ignored, ...lifting.warnings]
  if (isEmpty(lifted) && isEmpty(volumes)) return { spec, warnings, ignored }
  const note = JSON.stringify({ lifted, volumes } satisfies LiftRecord)
  return {
    spec: { ...spec, labels: { ...spec.labels, ...lifted, [liftedLabel]: note } },
    warnings,
    ignored,
  }
}

/**
 * Docker's CLI and released clients leave domains and similar settings on the container, which would end
 * them. This moves each family whose values the running service already has, and thus grants nothing new.
 */
export function withRunningSettings(spec: ServiceSpec, running?: ServiceSpec): ServiceSpec {
  const { container } = spec.task
  const isRunning = ([label, value]: readonly [string, string]): boolean =>
    running?.labels[label] === value &&
    running.task.container.labels?.[label] === undefined &&
    spec.labels[label] === undefined
  const entries = Object.entries(container.labels ?? {})
  const moved = [...Map.groupBy(entries, ([label]) => movedFamilyOf(label))].flatMap(
    ([family, own]) => (family !== undefined && own.every(isRunning) ? own : []),
  )
  if (moved.length === 0) return spec
  const labels = Object.fromEntries(entries.filter((each) => !moved.includes(each)))
  return {
    ...spec,
    labels: { ...spec.labels, ...Object.fromEntries(moved) },
    task: { ...spec.task, container: { ...container, labels } },
  }
}

/** Returns a service's labels without those that were lifted and that no user has changed since. */
export function writtenLabels(labels: Labels): Labels {
  if (labels[liftedLabel] === undefined) return labels
  const { [liftedLabel]: _note, ...others } = labels
  return changesOf(parseRecord(labels).lifted, others)
}

/** Returns a service's labels as they apply to the backups of the volume with these mounts. */
export function labelsOfVolume(labels: Labels, mounts: readonly Mount[]): Labels {
  const { volumes } = parseRecord(labels)
  return Object.assign({}, labels, volumes[''], ...mounts.map(({ target }) => volumes[target]))
}

function parseRecord(labels: Labels): LiftRecord {
  const read = (value: unknown, names: readonly string[]): Labels =>
    Object.fromEntries(
      Object.entries(record(value))
        .filter(([label]) => names.includes(label))
        .map(([label, each]) => [label, text(each)]),
    )
  try {
    const { lifted, volumes } = record(JSON.parse(labels[liftedLabel] ?? '{}'))
    const entries = Object.entries(record(volumes)).map(([key, each]) => [
      key,
      read(each, scheduleLabels),
    ])
    return { lifted: read(lifted, liftable.container), volumes: Object.fromEntries(entries) }
  } catch {
    // A user has edited the label. The next update writes it again.
    return { lifted: {}, volumes: {} }
  }
}

interface LabelSource {
  readonly place: string
  readonly labels: Labels
  readonly isOverriding?: true
}

function sourceOf({ source, target, volume }: Mount, names: readonly string[]): LabelSource {
  return { place: `volume ${source || target}`, labels: pick(volume?.labels ?? {}, names) }
}

/** Adds each label of the source that is valid and causes no conflict. */
function merge({ spec, faultOf, ignored }: Lifting, base: Labels, source: LabelSource): Labels {
  let labels = base
  for (const [label, value] of Object.entries(changesOf(base, source.labels))) {
    const next = { ...labels, [label]: value }
    const other = isQuotable(label, base[label] ?? '')
      ? `the value "${base[label]}"`
      : 'another value'
    const setting = isQuotable(label, value) ? `${label}=${value}` : label
    const fault =
      base[label] && !source.isOverriding
        ? `it conflicts with ${other}, which applies to the whole service; remove one of the two labels`
        : faultOf({ ...spec, labels: next }, label)?.replace(`label ${label}: `, '')
    if (fault === undefined) labels = next
    else ignored.push(`${setting} on ${source.place} of service ${spec.name} is ignored: ${fault}.`)
  }
  return labels
}

function hasUsableLabels({ spec, ignored }: Lifting, mount: Mount): boolean {
  const { place, labels } = sourceOf(mount, liftable.volume)
  if (isEmpty(labels)) return false
  if (isNodeVolume(mount)) return true
  ignored.push(
    `The labels on ${place} of service ${spec.name} are ignored, because only a named volume on a local disk can have copies and backups.`,
  )
  return false
}

/** Merges the labels of a volume that apply to the whole service, and says what else they affect. */
function mergeGroupLabels(lifting: Lifting, base: Labels, mount: Mount): Labels {
  const { name, task } = lifting.spec
  const merged = merge(lifting, base, sourceOf(mount, groupLabels))
  const added = Object.keys(changesOf(base, merged))
  const others = (task.container.mounts ?? [])
    .filter((each) => isNodeVolume(each) || isPinned(each, merged))
    .filter(({ volume }) => added.some((label) => !volume?.labels?.[label]))
  if (others.length > 0) {
    lifting.warnings.push(
      `Service ${name} handles its volumes together, so it applies ${added.join(', ')} of volume ${mount.source} also to the data in ${others.map(({ target }) => target).join(', ')}.`,
    )
  }
  return merged
}

/** Returns the labels with these names in the order of the names. An empty label counts as absent. */
function pick(labels: Labels, names: readonly string[]): Labels {
  return Object.fromEntries(names.flatMap((name) => (labels[name] ? [[name, labels[name]]] : [])))
}

function changesOf(before: Labels, after: Labels): Labels {
  return Object.fromEntries(Object.entries(after).filter(([name, value]) => before[name] !== value))
}

function isEmpty(object: object): boolean {
  return Object.keys(object).length === 0
}
