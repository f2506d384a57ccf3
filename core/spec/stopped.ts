// `stack stop` changes a spec so that leaders of every version run no task for it, and marks the
// change with a label. Revisions and rollbacks see the spec without that change.
//
//   replicated, replicated-job   the count becomes 0, and the label holds the earlier count
//   global, global-job           the spec gets a constraint that no node satisfies

import { shellWord } from '../base/shell-word.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { scheduleLabel } from '../object/schedule.ts'
import { isJob, type ServiceMode, type ServiceSpec } from '../object/service.ts'

export const stoppedLabel = 'io.skep.stack.stopped'

export const noNode = 'node.id==stopped'

/** Reports whether `stack stop` has stopped the service, and it has not been scaled up since. */
export function isStopped({ labels, mode, task }: ServiceSpec): boolean {
  if (!labels[stoppedLabel]) return false
  return countOf(mode) === 0 || task.placement?.constraints?.includes(noNode) === true
}

/** Reports whether `stack stop` has left none of a stack's services running, or waiting for its schedule. */
export function isStoppedStack(specs: readonly ServiceSpec[]): boolean {
  const lasting = specs.filter(isLasting)
  return lasting.some(isStopped) && lasting.every((spec) => withStop(spec) === spec)
}

/** Reports whether the service keeps running or has a schedule. Any other job runs once, and then ends. */
export function isLasting({ mode, labels }: ServiceSpec): boolean {
  return !isJob(mode) || labels[scheduleLabel] !== undefined
}

/** Returns the stopped spec, or the same object if the spec already has no replicas or is stopped. */
export function withStop(spec: ServiceSpec): ServiceSpec {
  const count = countOf(spec.mode)
  if (count === 0 || isStopped(spec)) return spec
  const labels = { ...spec.labels, [stoppedLabel]: String(count ?? 'global') }
  if (count !== undefined) return { ...spec, labels, mode: withCount(spec.mode, 0) }
  return withConstraints({ ...spec, labels }, (all) => [...all, noNode])
}

/** Undoes `withStop`. A service that was scaled up in the meantime keeps its count. */
export function withoutStop(spec: ServiceSpec): ServiceSpec {
  if (spec.labels[stoppedLabel] === undefined) return spec
  const { [stoppedLabel]: text = '', ...labels } = spec.labels
  const count = countOf(spec.mode)
  if (count === undefined)
    return withConstraints({ ...spec, labels }, (all) => all.filter((each) => each !== noNode))
  const earlier = /^\d{1,9}$/.test(text) ? Number(text) : 1
  return { ...spec, labels, mode: withCount(spec.mode, count || earlier) }
}

function countOf(mode: ServiceMode): number | undefined {
  if (mode.type === 'replicated') return mode.replicas
  return mode.type === 'replicated-job' ? mode.totalCompletions : undefined
}

function withCount(mode: ServiceMode, count: number): ServiceMode {
  if (mode.type === 'replicated') return { ...mode, replicas: count }
  return mode.type === 'replicated-job' ? { ...mode, totalCompletions: count } : mode
}

export function withConstraints(
  spec: ServiceSpec,
  change: (constraints: readonly string[]) => readonly string[],
): ServiceSpec {
  const { placement } = spec.task
  const constraints = change(placement?.constraints ?? [])
  return { ...spec, task: { ...spec.task, placement: { ...placement, constraints } } }
}

/** Returns the command that starts a stopped service. */
export function startCommand(spec: ServiceSpec): string {
  const stack = spec.labels[namespaceLabel]
  if (stack !== undefined) return `agent stack start -p ${shellWord(stack)} ${spec.name}`
  const count = countOf(withoutStop(spec).mode)
  const change = count === undefined ? `--constraint-rm ${noNode}` : `--replicas ${count}`
  return `agent service update ${change} ${spec.name}`
}
