// Predicts the effect of a change by running its command and the controllers on a copy of the state.
// Nothing is changed. Each route responds with PreviewJson, or with the error of the command.
//
//   GET /skep/services/{id}/preview?action=restart | rollback | scale&replicas=N
//   GET /skep/nodes/{id}/drain

import { CodedError } from '../../../core/base/error.ts'
import type { ServiceId } from '../../../core/base/id.ts'
import { runAs } from '../../../core/command/access/authored.ts'
import type { Command } from '../../../core/command/command.ts'
import { runCommand } from '../../../core/command/run.ts'
import { runControllers } from '../../../core/control/pipeline.ts'
import type { Service, ServiceSpec } from '../../../core/object/service.ts'
import { redactWarning } from '../../../core/spec/released-warnings.ts'
import { writtenSpec } from '../../../core/spec/same-service.ts'
import { isSameTask } from '../../../core/spec/same-task.ts'
import { changeAdvice, owningStack } from '../../../core/spec/service-advice.ts'
import { sharingAdvice } from '../../../core/spec/writers.ts'
import { serviceDifferences } from '../../../core/stack/differences.ts'
import { redactDifferences } from '../../../core/stack/redacted-differences.ts'
import {
  type PreviewJson,
  previewDrain,
  type Rehearsal,
  replacementEffect,
  replicasOf,
  scalingEffects,
  serviceRisks,
} from '../../../core/status/previews.ts'
import { findNode, findService } from '../../../core/store/query.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { param, sendJson } from '../http/request-context.ts'
import { readView } from '../read-view.ts'
import { placementWarnings } from './placement.ts'
import { openRehearsal } from './rehearsal.ts'

/** A rehearsal runs on the manager's main thread, so it creates only a limited number of tasks. */
const addedReplicasMax = 1_000

export async function previewService(call: ClusterRequestContext): Promise<void> {
  const view = await readView(call)
  const service = findService(view, param(call))
  const { id, version } = service
  const action = call.query.get('action') ?? ''
  const spec = specAfter(service, action, call.query.get('replicas') ?? '')
  const update = { type: 'service.update', id, version, spec, rollback: false } as const
  const rehearsal = rehearseCommand(call, { ...update, rollback: action === 'rollback' }, [id])
  const isReplacing = action === 'restart' || !isSameTask(service.spec.task, spec.task)
  const written = (each: ServiceSpec): ServiceSpec =>
    writtenSpec(each, (network) => view.get('network', network)?.spec.name)
  const differences =
    action === 'rollback' ? serviceDifferences(written(service.spec), written(spec)) : []
  const warnings = rehearsal.warnings.map(redactWarning)
  const isSecondWriter = (warning: string): boolean => warning.includes(sharingAdvice)
  const Risks = [...serviceRisks(view, service.spec, spec), ...warnings.filter(isSecondWriter)]
  // Without a leader, the nodes cannot be asked about their paths.
  const isStale = call.api.backend.stale().ageMs > 0
  const placement = isStale ? [] : await placementWarnings(call, update)
  const effects = isReplacing
    ? [replacementEffect(rehearsal.after.get('service', id) ?? service)]
    : scalingEffects(rehearsal, service)
  sendJson(call, 200, {
    Effects: [
      ...(effects.length === 0 ? ['No task starts or stops.'] : effects),
      ...(action === 'scale' ? lastingAdvice(spec) : []),
    ],
    Changes: redactDifferences(differences),
    // The warnings of scaling only repeat its risks, but a rollback can also end a protection.
    Warnings:
      Risks.length > 0 && action !== 'rollback'
        ? []
        : [...placement, ...warnings.filter((each) => !isSecondWriter(each))],
    Risks,
  } satisfies PreviewJson)
}

export async function previewNodeDrain(call: ClusterRequestContext): Promise<void> {
  const view = await readView(call)
  const node = findNode(view, param(call))
  const { id, version } = node
  const spec = { ...node.spec, availability: 'drain' } as const
  const services = new Set(view.tasksOfNode(id).map(({ serviceId }) => serviceId))
  const rehearsal = rehearseCommand(call, { type: 'node.update', id, version, spec }, services)
  sendJson(call, 200, previewDrain(rehearsal, node))
}

/** No command scales a stack's service for good, so the preview leads to the file. */
function lastingAdvice(spec: ServiceSpec): readonly string[] {
  if (owningStack(spec) === undefined) return []
  const advice = changeAdvice(spec, {
    flags: '',
    edit: `set deploy.replicas to ${replicasOf(spec)}`,
  })
  return [`The next deployment can undo this. To keep the number, ${advice}.`]
}

/** Throws `bad-request`, or `conflict` if the action does not apply to the service. */
function specAfter({ spec, previousSpec }: Service, action: string, count: string): ServiceSpec {
  if (action === 'restart')
    return { ...spec, task: { ...spec.task, forceUpdate: spec.task.forceUpdate + 1 } }
  if (action === 'rollback') {
    if (previousSpec !== undefined) return previousSpec
    throw new CodedError('conflict', `service ${spec.name} has no previous version`)
  }
  if (action !== 'scale') {
    const text = `invalid action ${JSON.stringify(action)}: use scale, restart or rollback`
    throw new CodedError('bad-request', text)
  }
  const now = replicasOf(spec)
  if (now === undefined) {
    const text = `service ${spec.name} is ${spec.mode.type}: only replicated services can be scaled`
    throw new CodedError('conflict', text)
  }
  if (!/^\d+$/.test(count) || Number(count) > now + addedReplicasMax) {
    const text = `invalid replicas ${JSON.stringify(count)}: a preview accepts a number from 0 to ${now + addedReplicasMax}`
    throw new CodedError('bad-request', text)
  }
  return { ...spec, mode: { type: 'replicated', replicas: Number(count) } }
}

function rehearseCommand(
  call: ClusterRequestContext,
  command: Command,
  services: Iterable<ServiceId>,
): Rehearsal & { readonly warnings: readonly string[] } {
  const { store, context, run } = openRehearsal(call)
  const before = store.committed
  const after = store.draft({ index: 2 ** 52, nowMs: call.api.backend.leaderTime().nowMs })
  const warnings = run(() => runAs(after, command, runCommand, context).warnings)
  runControllers(after, { services, random: context.random, wake: () => undefined })
  return { before, after, warnings }
}
