// Validates the labels that start with "skep.", which configure features that Swarm does not have.
// They are checked whenever an object is created or updated, so that a typo is rejected instead of
// ignored. label-table.ts lists the labels, and ignored-labels.ts warns about the other mistakes.

import { CodedError } from '../base/error.ts'
import { hasHostLabel } from '../object/domains/host-labels.ts'
import { ingressLabelFaults } from '../object/ingress-labels.ts'
import type { Labels } from '../object/meta.ts'
import type { ServiceSpec } from '../object/service.ts'
import { labelAdvice } from './label-advice.ts'
import {
  guardLabels,
  type LabelPlace,
  type LabelRow,
  labelRowAt,
  labelsWhere,
  labelTable,
} from './label-table.ts'
import { invalid, type Problem } from './problem.ts'

type Problems = Generator<Problem, void, undefined>

const ownPrefix = 'skep.'

/** Validates a service's `skep.` labels. An empty value is accepted, except for a guard. */
export function* checkServiceLabels(spec: ServiceSpec): Problems {
  yield* check('service', spec.labels, spec)
  const known = Object.entries(spec.labels).filter(([name]) => labelTable.has(name))
  for (const fault of ingressLabelFaults(Object.fromEntries(known)))
    yield invalid('Spec.Labels', fault)
  yield* checkGuardLabels(spec)
}

/** Returns the reason why one of the service's known labels is invalid. */
export function serviceLabelFault(spec: ServiceSpec, label: string): string | undefined {
  const row = labelRowAt(label, 'service')
  return row && faultOf(row, { label, value: spec.labels[label] ?? '', spec })
}

/** Validates the `skep.` labels of a secret, a config or the cluster. */
export function checkOwnLabels(kind: 'secret' | 'config' | 'cluster', labels: Labels): Problems {
  return check(kind, labels, undefined)
}

function* check(place: LabelPlace, labels: Labels, spec: ServiceSpec | undefined): Problems {
  for (const [label, value] of Object.entries(labels)) {
    const row = labelRowAt(label, place)
    if (row === undefined && !label.startsWith(ownPrefix)) continue
    const why =
      row === undefined ? unknownLabel(label, place) : faultOf(row, { label, value, spec })
    if (why !== undefined) yield invalid(`Spec.Labels["${label}"]`, `label ${label}: ${why}`)
  }
}

/**
 * Rejects the mistakes that would leave a host name open although the user asked for a guard: an
 * empty guard label, and a guard label on the container instead of the service.
 */
function* checkGuardLabels({ labels, task }: ServiceSpec): Problems {
  if (!hasHostLabel(labels)) return
  for (const label of guardLabels) {
    if (labels[label] === '') {
      yield invalid(
        `Spec.Labels["${label}"]`,
        `label ${label}: the value is empty, which would leave the service unprotected: set a value (in a stack, check for an unset variable), or remove the label`,
      )
    }
    if (labels[label] === undefined && task.container.labels?.[label] !== undefined) {
      yield invalid(
        `Spec.TaskTemplate.ContainerSpec.Labels["${label}"]`,
        `label ${label}: a container label would leave the service unprotected: set it on the service instead (--label, or deploy.labels in a stack)`,
      )
    }
  }
}

function unknownLabel(label: string, place: LabelPlace): string {
  const advice = labelAdvice(label, place)
  if (labelTable.has(label)) return `a ${place} cannot have this label; ${advice}`
  const known = labelsWhere(({ places }) => places.includes(place)).filter((each) =>
    each.startsWith(ownPrefix),
  )
  const family = known.filter((each) => each.split('.')[1] === label.split('.')[1])
  const list =
    family.length > 0
      ? `similar labels are ${family.join(', ')}`
      : `the known labels are ${known.join(', ')}`
  // Do not change the words "does not know this one". Both the current and older releases of `stack
  // deploy` look for them in the error message.
  return `labels that begin with ${ownPrefix} are options of the agent, and it does not know this one; ${advice ?? list}`
}

interface Setting {
  readonly label: string
  readonly value: string
  readonly spec: ServiceSpec | undefined
}

function faultOf(row: LabelRow, { label, value, spec }: Setting): string | undefined {
  if (value === '') return undefined
  try {
    return row.fault?.(value) ?? (spec && row.serviceFault?.(value, spec, label))
  } catch (error) {
    if (error instanceof CodedError) return error.message
    throw error
  }
}
