// Checks the plan of a pilot, which is a deployment to some nodes only.

import { quote } from '../base/schema.ts'
import { attendanceOf, nodesOfAny } from '../control/absence.ts'
import type { TaskSlot } from '../control/slots.ts'
import { slotsOf } from '../control/slots.ts'
import { isDirty } from '../control/task-change.ts'
import { isHalted } from '../control/update-settings.ts'
import { holdsNodes } from '../control/version/node-version.ts'
import { agentCapabilities } from '../object/agent-capability.ts'
import { knownDependencies } from '../object/dependency.ts'
import type { Node } from '../object/node.ts'
import { isAvailable } from '../object/node.ts'
import { scheduleLabel } from '../object/schedule.ts'
import type { Service } from '../object/service.ts'
import { isGlobal } from '../object/service.ts'
import { revisionOf } from '../object/stack-revision.ts'
import { constraintFault, parseConstraints, satisfiesAll } from '../spec/constraint.ts'
import { withoutStop } from '../spec/stopped.ts'
import { managersFault } from '../store/level.ts'
import { historyOf, servicesOfStack } from '../store/stack-history.ts'
import type { View } from '../store/view.ts'
import { pilotChangeOf } from './immediate-changes.ts'
import { isChangingStep } from './plan.ts'
import { skippedRestartText } from './restarts.ts'
import type { PlanRefusal, PlanStep, ServiceStep, StackPlan } from './steps.ts'

/** Returns the reasons why the plan cannot be applied to the nodes that satisfy `only`, or to all nodes. */
export function pilotRefusals(
  view: View,
  stack: string,
  { steps }: StackPlan,
  only: readonly string[],
): readonly PlanRefusal[] {
  const message = only.length === 0 ? openPilotText(view, stack) : stackObstacle(view, stack, only)
  if (message !== undefined) return [{ service: '', place: [], message }]
  if (only.length === 0) return []
  if (historyOf(view, stack)?.pilot === undefined && !steps.some(isChangingStep))
    return [
      {
        service: '',
        place: [],
        message: `the files change nothing in stack ${stack}, so --only has nothing to try`,
      },
    ]
  const tooOld = managersFault(view, agentCapabilities['pilot-additions'])
  if (tooOld !== undefined && isAdding(view, steps))
    return [{ service: '', place: [], message: tooOld }]
  return steps.flatMap((step) => {
    const change = pilotChangeOf(view, step, true) ?? unreachableJob(view, step, only)
    if (change === undefined) return []
    const message = `--only cannot keep this from the other nodes: ${change}; deploy that change separately, without --only`
    return { service: '', place: [], message }
  })
}

/** Reports whether a pilot with these steps needs managers that can withhold a service or a dependency. */
export function isAdding(view: View, steps: readonly PlanStep[]): boolean {
  return steps.some((step) => pilotChangeOf(view, step, false) && !pilotChangeOf(view, step, true))
}

/** Returns the plan without the repetition of services and jobs that have no node in the pilot. */
export function withinPilot<Plan extends StackPlan>(
  view: View,
  plan: Plan,
  only: readonly string[],
): Plan {
  if (only.length === 0) return plan
  const warnings = [...plan.warnings]
  const steps = plan.steps.map((step): PlanStep => {
    if (step.type !== 'service') return step
    const { restartCauses, ...plain } = step
    const isUnheldRestart = restartCauses !== undefined && !isGlobal(step.wanted.spec.mode)
    const isRepeat = step.action === 'repeat'
    if (!isUnheldRestart && (!isRepeat || hasPilotNode(view, step, only))) return step
    if (restartCauses !== undefined) warnings.push(skippedRestartText(step, 'pilot'))
    return { ...plain, action: isRepeat ? 'keep' : step.action, isForced: false }
  })
  return { ...plan, steps, warnings }
}

function hasPilotNode(
  view: View,
  { wanted, before }: ServiceStep,
  only: readonly string[],
): boolean {
  const constraints = parseConstraints(only)
  const members = view.get('service', before?.id ?? '')?.pilot?.nodeIds ?? []
  return nodesOfAny(view, [wanted.spec]).some(
    (node) => members.includes(node.id) || satisfiesAll(constraints, node),
  )
}

/** A service would wait forever for a job that is held on all its nodes. */
function unreachableJob(view: View, step: PlanStep, only: readonly string[]): string | undefined {
  if (step.type !== 'service' || !/update|create/.test(step.action)) return undefined
  const { name, mode } = step.wanted.spec
  if (mode.type !== 'global-job' || hasPilotNode(view, step, only)) return undefined
  const isAwaited = view
    .all('service')
    .some(({ spec }) => knownDependencies(spec.labels).some(({ service }) => service === name))
  return isAwaited ? `job ${name} changes, and runs on no node of the pilot` : undefined
}

/** Says that a change for all nodes must wait, if the stack has a pilot. */
export function openPilotText(view: View, stack: string): string | undefined {
  const history = historyOf(view, stack)
  if (history?.pilot === undefined) return undefined
  return `revision ${history.current} of stack ${stack} is a pilot on ${history.pilot.constraints.join(' and ')}: first run "agent stack promote ${stack}" or "agent stack rollback ${stack}", or deploy another pilot with --only`
}

/** Returns the nodes that run the stack and satisfy the constraints. */
function pilotNodesOf(view: View, stack: string, only: readonly string[]): readonly Node[] {
  const constraints = parseConstraints(only)
  const specs = servicesOfStack(view, stack).map(({ spec }) => withoutStop(spec))
  return nodesOfAny(view, specs).filter((node) => satisfiesAll(constraints, node))
}

function stackObstacle(view: View, stack: string, only: readonly string[]): string | undefined {
  const [fault] = only.flatMap((text) => onlyFault(text) ?? [])
  if (fault !== undefined) return fault
  if (view.get('stack', stack)?.source !== undefined)
    return `stack ${stack} follows a repository, whose next commit would end a pilot: try releases with a second branch and cluster`
  const tooOld = managersFault(view, agentCapabilities.pilots)
  if (tooOld !== undefined) return tooOld
  const services = servicesOfStack(view, stack)
  if (services.length === 0)
    return `stack ${stack} does not exist, so the other nodes have no version to keep: deploy it without --only first`
  if (!services.some(({ spec }) => isGlobal(spec.mode)))
    return `--only needs global services, and stack ${stack} has none: omit the flag`
  if (services.some(({ hold }) => hold?.isRestored))
    return `the cluster state was restored, so the versions that the other nodes would keep are unknown: deploy stack ${stack} without --only first`
  const nodes = pilotNodesOf(view, stack, only)
  if (nodes.length === 0)
    return `no node of stack ${stack} matches --only ${only.join(' and ')}: correct the constraint, or run "agent node update --label-add KEY=VALUE NODE"`
  if (!nodes.some(isAvailable))
    return `all nodes that match --only ${only.join(' and ')} are down, drained or paused: wait for one of them, or choose other nodes`
  const history = historyOf(view, stack)
  const verdict = revisionOf(history, history?.pilot?.base ?? history?.current)?.verdict
  // The held nodes would get a version that has failed, or that has not been tried on them in order.
  const unsettled = services.find(
    (service) => service.pilot === undefined && isUnsettled(view, service, verdict === 'good'),
  )
  if (unsettled !== undefined)
    return `the last update of ${unsettled.spec.name} has not reached all nodes, so they have no common version to keep: ${isHalted(unsettled.updateStatus) ? 'deploy a correction without --only' : 'let it finish'}, or run "agent stack rollback ${stack}"`
  if (history?.pilot === undefined && verdict === 'failed')
    return `revision ${history?.current} has failed, and the other nodes would keep it: run "agent stack rollback ${stack}" first`
  return undefined
}

function onlyFault(text: string): string | undefined {
  const reason = constraintFault(text)
  return (
    reason &&
    `invalid --only ${quote(text)}: ${reason}; write a constraint such as node.labels.ring==pilot or node.hostname==NAME`
  )
}

/** `isGood` is true if the stack's current revision has proved itself. */
function isUnsettled(view: View, service: Service, isGood: boolean): boolean {
  const { state = 'completed' } = service.updateStatus ?? {}
  if (holdsNodes(service) && !service.spec.labels[scheduleLabel]) {
    // The nodes outside a pilot catch up with its base without waves.
    const { comingCount, presentCount } = attendanceOf(view, service)
    if (comingCount > 0 || presentCount === 0 || !isGood) return true
  }
  if (state.endsWith('completed') || service.spec.mode.type !== 'global') return false
  const isUnreached = ({ tasks, active }: TaskSlot): boolean =>
    active.length > 0 && tasks.every((task) => isDirty(service, task))
  return state.endsWith('paused') || slotsOf(view.tasksOfService(service.id)).some(isUnreached)
}
