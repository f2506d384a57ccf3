// Warns about the labels that are meant for Skep and have no effect where they are. Released agents
// accept these labels, so they are not rejected. Commands, plans and `agent status` share these texts.

import { sanitizeText } from '../base/text.ts'
import type { Annotations, Labels } from '../object/meta.ts'
import { isOnEachNode, scopeLabel } from '../object/node-scope.ts'
import { versionLabel } from '../object/secret.ts'
import type { ServiceSpec } from '../object/service.ts'
import { isMeantForSkep, labelAdvice } from './label-advice.ts'
import { type LabelPlace, labelRowAt } from './label-table.ts'
import { liftLabels, writtenLabels } from './lifted-labels.ts'
import { serviceLabelFault } from './own-labels.ts'

/** The labels of one object. */
export interface PlacedLabels {
  readonly place: LabelPlace
  /** Names the object, as in "network front". */
  readonly owner: string
  readonly labels: Labels
  /** Returns the reason why a label has no effect, although it is valid in this place. */
  readonly obstacleOf?: (label: string) => string | undefined
}

/** An object can have a thousand labels, but a response has room for only a hundred warnings. */
const warningsMax = 10
const shownCharactersMax = 100

/** Returns a warning for each label that is meant for Skep and has no effect. */
export function labelWarnings(...all: readonly PlacedLabels[]): readonly string[] {
  const warnings = new Set<string>()
  for (const { place, owner, labels, obstacleOf } of all) {
    for (const label of Object.keys(labels).filter(isMeantForSkep)) {
      const reason = labelRowAt(label, place)
        ? obstacleOf?.(label)
        : (labelAdvice(label, place) ?? 'Skep has no such label, so correct its name or remove it')
      if (reason === undefined) continue
      if (warnings.size === warningsMax)
        return [...warnings, `More labels have no effect on ${shown(owner)}.`]
      const end = reason.endsWith('?') ? '' : '.'
      warnings.add(`The label ${shown(label)} has no effect on ${shown(owner)}: ${reason}${end}`)
    }
  }
  return [...warnings]
}

/** Works like `labelWarnings` for a named object. All versions of a secret or config share a name. */
export function objectLabelWarnings(
  place: 'secret' | 'config' | 'network' | 'node',
  { name, labels }: Annotations,
): readonly string[] {
  return labelWarnings({ place, owner: `${place} ${labels[versionLabel] ?? name}`, labels })
}

/** Works like `labelWarnings` for a service, its containers and its volumes. */
export function serviceLabelWarnings(spec: ServiceSpec): readonly string[] {
  const { name, labels, task } = spec
  const { labels: ofContainer = {}, mounts = [] } = task.container
  // A label that only repeats a label of the service does no harm.
  const besides = (others: Labels): Labels =>
    Object.fromEntries(
      Object.entries(others).filter(([label, value]) => !value || labels[label] !== value),
    )
  const isImplied = (label: string): boolean => label === scopeLabel && isOnEachNode(labels)
  const obstacleOf = (label: string): string | undefined =>
    labels[label] && !isImplied(label) ? labelRowAt(label, 'service')?.obstacle?.(spec) : undefined
  return labelWarnings(
    { place: 'service', owner: `service ${name}`, labels, obstacleOf },
    {
      place: 'container',
      owner: `the containers of service ${name}`,
      labels: besides(ofContainer),
    },
    ...mounts.map(
      ({ source, target, volume }): PlacedLabels => ({
        place: 'volume',
        owner: `volume ${source || target} of service ${name}`,
        labels: besides(volume?.labels ?? {}),
      }),
    ),
  )
}

/** Predicts the leader's warnings about a service's labels, including those that it cannot lift. */
export function predictLabelWarnings(spec: ServiceSpec): readonly string[] {
  const written = { ...spec, labels: writtenLabels(spec.labels) }
  const lifted = liftLabels(written, serviceLabelFault)
  return [...lifted.ignored, ...serviceLabelWarnings(lifted.spec)]
}

function shown(text: string): string {
  return sanitizeText(text, shownCharactersMax)
}
