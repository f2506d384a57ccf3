// Computes the steps that turn a running stack into the content of a revision. Previews, deployments,
// followed commits and rollbacks all use this plan. The steps are in the order of their execution:
//
//   remove services --> release what moves --> networks --> secrets and configs --> services

import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import { scheduleLabel } from '../object/schedule.ts'
import { isJob, type ServiceSpec } from '../object/service.ts'
import { belongsTo } from '../object/stack.ts'
import {
  type Intent,
  isBackward,
  type RevisionService,
  type Rollout,
  type StackContent,
} from '../object/stack-revision.ts'
import { keepsImageVolumes } from '../object/volume/replica-volumes.ts'
import { registryOfTask } from '../spec/image.ts'
import { describeLabel } from '../spec/label-table.ts'
import {
  allProtections,
  effectiveLabels,
  type Protection,
  protectionWarnings,
  withKeptValues,
  withProtections,
} from '../spec/protections.ts'
import { changesAccess, restoredWarnings } from '../spec/rollback-warnings.ts'
import { isSameService, withContainer } from '../spec/same-service.ts'
import { isStopped } from '../spec/stopped.ts'
import { projectSources } from '../spec/writers.ts'
import { eachNodeRefusals } from './each-node.ts'
import {
  keptSiteWarnings,
  lostFiles,
  passwordWarnings,
  planFiles,
  secretWarnings,
} from './files.ts'
import { planNetworks } from './networks.ts'
import { planRestarts } from './restarts.ts'
import type { RunningService, StackState } from './state.ts'
import type { PlanStep, ServiceStep, StackPlan } from './steps.ts'
import { dataWarnings, planReleases, predecessorsIn } from './succession.ts'

export interface PlanOptions extends Pick<Rollout, 'intent' | 'isRepeating' | 'restartCauses'> {
  /** The specs of a failed revision. Their protections count even if a service has rolled itself back. */
  readonly undone?: readonly ServiceSpec[]
}

/** The protections that a rollback takes from the running services. */
const retained: Readonly<Record<Intent, readonly Protection[]>> = {
  deploy: [],
  commit: [],
  rollback: ['backups', 'copies'],
  return: allProtections,
}

export function planStack(
  state: StackState,
  content: StackContent,
  options: PlanOptions,
): StackPlan {
  const { intent } = options
  const wanted = new Map(content.services.map(({ spec }) => [spec.name, spec]))
  // An update cannot change the mode, so a rollback creates such a service again.
  const removed = [...state.services.values()].filter(
    ({ spec }) => wanted.get(spec.name)?.mode.type !== spec.mode.type,
  )
  const findPredecessors = predecessorsIn(state, wanted, options.undone)
  const warnings: string[] = []
  const services = content.services.flatMap((service, index): readonly ServiceStep[] => {
    if (state.isConfined && !belongsTo(service.spec, state.stack)) return []
    const from = findPredecessors(service.spec)
    let { spec } = service
    for (const [kind, running] of from) {
      if (retained[intent].includes(kind)) spec = withProtections(spec, running, { kinds: [kind] })
      const kept = withKeptValues(spec, effectiveLabels(running), effectiveLabels(spec))
      warnings.push(...protectionWarnings(running, kept, [kind]))
    }
    if (spec !== service.spec) warnings.push(`${keptText(service.spec, spec)} during the rollback.`)
    const running = state.services.get(spec.name)
    const before = running?.spec.mode.type === spec.mode.type ? running : undefined
    const next = withLogin({ ...service, spec }, before, intent)
    const step = { type: 'service', index, wanted: next, ...defined({ before }) } as const
    return [
      {
        ...step,
        predecessors: [...new Set(from.map(([, each]) => each))],
        ...actionOf(next, before, options),
      },
    ]
  })
  if (isBackward(intent))
    warnings.push(
      ...accessWarnings(state, content, services, intent),
      ...keptSiteWarnings(state, content),
      ...services.flatMap(rollbackWarnings),
    )
  const restarts = planRestarts(services, options)
  const networks = planNetworks(state, content.networks)
  return {
    steps: [
      ...removed.map((service) => ({ type: 'remove', service }) as const),
      ...planReleases(services),
      ...networks.steps,
      ...planFiles(state, content, intent),
      ...restarts.steps,
    ],
    warnings: [
      ...warnings,
      ...restarts.warnings,
      ...networks.warnings,
      ...dataWarnings(state, wanted),
    ],
    refusals: [
      ...eachNodeRefusals(state, content),
      ...networks.refusals,
      ...(isBackward(intent) ? lostFiles(state, services) : []),
    ],
  }
}

/** Names the passwords and ports that a rollback restores, and explains how to avoid that. */
function accessWarnings(
  state: StackState,
  content: StackContent,
  steps: readonly ServiceStep[],
  intent: Intent,
): readonly string[] {
  const warnings = [
    ...passwordWarnings(state, content, intent),
    ...secretWarnings(state, content, steps),
    ...steps.flatMap(({ before, wanted }) =>
      before ? restoredWarnings(before.spec, wanted.spec) : [],
    ),
  ]
  const isOpening = ({ predecessors, wanted }: ServiceStep): boolean =>
    predecessors.some((each) => changesAccess(each, wanted.spec))
  if (intent !== 'rollback' || (warnings.length === 0 && !steps.some(isOpening))) return warnings
  return [
    ...warnings,
    `To run the earlier images with the newer access control, ports and passwords, put them all into the stack's files, and run "agent stack deploy".`,
  ]
}

/** Names what a rollback does to a service, or cannot do, beyond restoring its spec. */
function rollbackWarnings({ action, wanted: { spec } }: ServiceStep): readonly string[] {
  if (action === 'keep') return []
  const paths = (spec.task.container.mounts ?? []).flatMap(({ source = '', readOnly }) =>
    readOnly && projectSources(spec).includes(source) ? source : [],
  )
  return [
    ...(isJob(spec.mode) && !spec.labels[scheduleLabel]
      ? [`The job ${spec.name} runs again with its earlier settings.`]
      : []),
    ...(paths.length > 0
      ? [
          `Service ${spec.name} mounts ${paths.join(', ')} from its node, and a rollback does not restore those files.`,
        ]
      : []),
  ]
}

/** Reports whether the step makes the stack differ from what it was. */
export function isChangingStep(step: PlanStep): boolean {
  return step.type !== 'service' || step.action === 'create' || step.action === 'update'
}

/** Returns the spec that a step sends. Its networks are still given by name. */
export function sentSpec({ wanted: { spec }, before, isForced }: ServiceStep): ServiceSpec {
  if (before === undefined) return spec
  const { forceUpdate, container } = before.stored.task
  const task = { ...spec.task, forceUpdate: forceUpdate + Number(isForced) }
  // An update that omits the size of /dev/shm would keep the old size.
  const isShmRemoved = container.shmBytes !== undefined && task.container.shmBytes === undefined
  return withContainer({ ...spec, task }, isShmRemoved ? { shmBytes: 0 } : {})
}

/** Reports whether a name without a digest has come to mean another image. */
export function hasOtherImage(a: RevisionService, b: RevisionService): boolean {
  if (a.spec.task.container.image !== b.spec.task.container.image) return false
  return a.imageId !== undefined && b.imageId !== undefined && a.imageId !== b.imageId
}

/** Begins a sentence about the labels that `kept` has in addition to those of `plain`. */
export function keptText(plain: ServiceSpec, kept: ServiceSpec): string {
  const labels = Object.entries(kept.labels).filter(([key, value]) => plain.labels[key] !== value)
  return `Service ${kept.name} keeps ${labels.map(([key, value]) => describeLabel(key, value)).join(', ')}`
}

function actionOf(
  wanted: RevisionService,
  before: RunningService | undefined,
  { intent, isRepeating }: PlanOptions,
): Pick<ServiceStep, 'action' | 'isForced' | 'hasNewImage'> {
  if (before === undefined) return { action: 'create', isForced: false }
  const { spec, registryAuth = before.registryAuth } = wanted
  const { stored, updateState = '', ending } = before
  if (wanted.isUnlisted && !isBackward(intent)) return { action: 'keep', isForced: false }
  if (hasOtherImage(wanted, before)) return { action: 'update', isForced: true, hasNewImage: true }
  const isFinished = ending === 'complete' && intent === 'deploy' && keepsImageVolumes(spec)
  const isForced = isRepeating && (ending === 'failed' || isFinished)
  // No user has asked a return to start a service that the failed deployment has left stopped.
  if (intent === 'return' && isStopped(stored) && isSameService(spec, before.spec))
    return { action: 'keep', isForced: false }
  if (isStopped(stored)) return { action: 'update', isForced }
  const isRun = isJob(spec.mode) && !spec.labels[scheduleLabel]
  if (!isSameService(spec, before.spec)) {
    // A deployment repeats every job, but a change of labels alone would not run one.
    const isRelabelled =
      isRun && isSameService({ ...spec, labels: before.spec.labels }, before.spec)
    return { action: 'update', isForced: isForced || (isRepeating && isRelabelled) }
  }
  const isRetried = updateState.endsWith('paused') && (isRepeating || intent === 'rollback')
  const isDue =
    isRun ||
    before.hasFallbacks === true ||
    updateState === 'rollback_completed' ||
    // A label of a volume takes effect only now, for example because the stack has got its grant.
    !equal(effectiveLabels(spec), stored.labels)
  const isSent =
    isForced || isRetried || (isRepeating && isDue) || registryAuth !== before.registryAuth
  return { action: isSent ? 'repeat' : 'keep', isForced }
}

/** A service's present login is newer than a stored one, but is valid only for its own registry. */
export function withLogin(
  wanted: RevisionService,
  before: RunningService | undefined,
  intent: Intent,
): RevisionService {
  if (before?.registryAuth === undefined) return wanted
  if (registryOfTask(before.spec.task) !== registryOfTask(wanted.spec.task)) return wanted
  const isSent = wanted.registryAuth !== undefined && !isBackward(intent)
  return isSent ? wanted : { ...wanted, registryAuth: before.registryAuth }
}
