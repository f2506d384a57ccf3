// Notes the labels that have no effect. The command that sets such a label gets a warning, but Docker's
// CLI drops most warnings, and the labels of an engine are set without a command.

import { memoized } from '../base/maps.ts'
import { dayMs } from '../base/time.ts'
import type { Annotations } from '../object/meta.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { type Node, nodeName } from '../object/node.ts'
import { versionLabel } from '../object/secret.ts'
import type { Volume } from '../object/volume/volume.ts'
import { labelWarnings, objectLabelWarnings, predictLabelWarnings } from '../spec/ignored-labels.ts'
import type { View } from '../store/view.ts'
import type { FoundCondition, StatusContext } from './condition.ts'
import { formatCount } from './wording.ts'

/** One mistake in a template can affect every service, and must not hide the other notes. */
const notesMax = 5
/** The labels of a volume cannot be changed, so the note about a volume in use expires after this time. */
const volumeNoteMs = 7 * dayMs

const warningsOfService = memoized(predictLabelWarnings)

export function findLabelNotes(view: View, context: StatusContext): readonly FoundCondition[] {
  // A followed stack has its own notes.
  const isUnfollowed = ({ spec }: { readonly spec: Annotations }): boolean =>
    view.get('stack', spec.labels[namespaceLabel] ?? '')?.source === undefined
  const messages = [
    ...view
      .all('service')
      .filter(isUnfollowed)
      .flatMap(({ spec }) => warningsOfService(spec)),
    ...[...view.all('network'), ...view.all('secret'), ...view.all('config')]
      .filter(isUnfollowed)
      // Skep's CLI has warned about a stack's versions, and the old versions stay for rollbacks.
      .filter(({ spec }) => spec.labels[versionLabel] === undefined)
      .flatMap(({ kind, spec }) => objectLabelWarnings(kind, spec)),
    ...view.all('node').flatMap(nodeWarnings),
    ...view.all('volume').flatMap((volume) => volumeWarnings(view, volume, context.nowMs)),
    ...labelWarnings({
      place: 'cluster',
      owner: 'the cluster',
      labels: view.cluster()?.spec.labels ?? {},
    }),
  ].sort()
  const moreCount = messages.length - notesMax
  const more = `There are too many labels without effect to list them all (${formatCount(moreCount, 'other')}). Correct these to see the next ones.`
  return [...messages.slice(0, notesMax), ...(moreCount > 0 ? [more] : [])].map((message) => ({
    id: 'labels',
    kind: 'service',
    subject: 'labels',
    title: 'A label has no effect',
    message,
    sinceMs: context.nowMs,
    isUrgent: false,
    follows: [],
    isNote: true,
  }))
}

function nodeWarnings(node: Node): readonly string[] {
  const owner = `node ${nodeName(node)}`
  const ofEngine = node.description?.engine.labels ?? {}
  return labelWarnings(
    { place: 'node', owner, labels: node.spec.labels },
    { place: 'engine', owner: `the engine of ${owner}`, labels: ofEngine },
  )
}

function volumeWarnings(view: View, { name, places }: Volume, nowMs: number): readonly string[] {
  const label = places.find(
    ({ ownLabel, isUnclaimed, createdAtMs = 0 }) =>
      ownLabel !== undefined && (isUnclaimed === true || nowMs - createdAtMs < volumeNoteMs),
  )?.ownLabel
  if (label === undefined) return []
  const isInEffect = view
    .all('service')
    .some(
      ({ spec }) =>
        spec.labels[label] && spec.task.container.mounts?.some(({ source }) => source === name),
    )
  if (isInEffect) return []
  return labelWarnings({
    place: 'standalone-volume',
    owner: `volume ${name}`,
    labels: { [label]: '' },
  })
}
