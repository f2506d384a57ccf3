// Finds the changes of a plan that reach all nodes immediately. A node can be held only on its version of a
// global service's or job's tasks.

import { defined } from '../base/defined.ts'
import { nodesOfAny } from '../control/absence.ts'
import { fleetServicesOf } from '../control/fleet/records.ts'
import { hostPorts } from '../control/task-change.ts'
import { alertLabel } from '../object/alert.ts'
import { dependsOnLabel, restartAfterLabel } from '../object/dependency.ts'
import { hostSecretsOf } from '../object/domains/host-labels.ts'
import { isServiceSetting } from '../object/label-families.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { listNodes, type Node } from '../object/node.ts'
import { isNodeSecretName } from '../object/node-secrets.ts'
import { versionLabel } from '../object/secret.ts'
import { isGlobal, isHostMode, type Service, type ServiceSpec } from '../object/service.ts'
import type { RevisionFile } from '../object/stack-revision.ts'
import { mayBeRunning } from '../object/task.ts'
import { hostPathsLabel } from '../object/volume/volume.ts'
import { windowOf } from '../object/window.ts'
import { findNodeSecrets } from '../schedule/node-secrets.ts'
import { portsOf } from '../spec/bound-ports.ts'
import { parseConstraints, satisfiesAll } from '../spec/constraint.ts'
import { effectiveLabels } from '../spec/protections.ts'
import { isSameService } from '../spec/same-service.ts'
import { isSamePorts, withHostAccessOf } from '../spec/same-task.ts'
import { isStopped, withConstraints } from '../spec/stopped.ts'
import { gainedData } from '../spec/writers.ts'
import { familyNameOf } from '../store/backup-targets.ts'
import { currentSecret } from '../store/hosts.ts'
import { historyOf, servicesOfStack } from '../store/stack-history.ts'
import type { View } from '../store/view.ts'
import { familyOf } from './files.ts'
import { isChangingStep } from './plan.ts'
import type { PlanStep, ServiceStep } from './steps.ts'

/** These labels only describe the task's image and mounts, or guide the planner. */
const descriptiveLabels = [
  'com.docker.stack.image',
  'io.skep.stack.image-id',
  hostPathsLabel,
  restartAfterLabel,
]

/** Names the changes that reach held boxes too. */
export function immediateChangeWarnings(view: View, steps: readonly PlanStep[]): readonly string[] {
  const changes = steps.flatMap((step) => immediateChangeOf(view, step) ?? [])
  return changes.length === 0
    ? []
    : [`These changes do not wait for update windows or paused nodes: ${changes.join('; ')}.`]
}

/** A preview does not know when the deployment will run, so it counts every window as closed. */
export function plannedDelayWarnings(
  view: View,
  stack: string,
  steps: readonly PlanStep[],
): readonly string[] {
  const specs = fleetServicesOf(view, stack).map(({ spec }) => spec)
  const delayed = nodesOfAny(view, specs).filter(
    (node) => node.spec.availability === 'pause' || windowOf(node),
  )
  if (delayed.length === 0 || !steps.some(isChangingStep)) return []
  return [
    `Update windows or pauses delay new tasks on ${listNodes(delayed)}, and the old secrets stay in use until then.`,
    ...immediateChangeWarnings(view, steps),
  ]
}

/** Names the nodes whose tasks the new value of a site replaces, although no step changes their service. */
export function plannedSiteWarnings(
  view: View,
  stack: string,
  steps: readonly PlanStep[],
): readonly string[] {
  const uses = outdatedSiteValues(view, stack, steps)
  const [first, ...more] = new Set(uses.map(({ name }) => name))
  if (first === undefined) return []
  const names = more.length === 0 ? first : `${first} and of ${more.length} more`
  return [
    `A new value of the secret ${names} restarts the tasks that use it on ${listNodes(uses.map(({ node }) => node))}.`,
  ]
}

/** Returns each use of a site's secret that the steps replace with another version. */
export function outdatedSiteValues(
  view: View,
  stack: string,
  steps: readonly PlanStep[],
): readonly { readonly node: Node; readonly name: string }[] {
  const newest = new Map(
    steps.flatMap((step) => (step.type === 'file' ? [[familyOf(step.file), step.file.id]] : [])),
  )
  const services = newest.size > 0 ? servicesOfStack(view, stack) : []
  const tasks = services.flatMap(({ id }) => view.tasksOfService(id))
  return tasks.filter(mayBeRunning).flatMap((task) =>
    (task.nodeSecrets ?? []).flatMap(({ secretId, secretName }) => {
      const [node, name] = [view.get('node', task.nodeId ?? ''), familyNameOf(view, secretName)]
      return node && (newest.get(`secret ${name}`) ?? secretId) !== secretId ? { node, name } : []
    }),
  )
}

/** Describes a change that a fleet's boxes get before their admission. */
function immediateChangeOf(view: View, step: PlanStep): string | undefined {
  if (step.type === 'file') return sharedFileChangeOf(view, step.file)
  if (step.type !== 'service' || step.before === undefined || !isGlobal(step.wanted.spec.mode))
    return pilotChangeOf(view, step, true)
  // A box keeps everything that shapes its containers, which a released leader cannot do for a pilot.
  const [old, { spec }] = [step.before.spec, step.wanted]
  const labels = withHostAccessOf(old.labels, spec.labels)
  const task = { ...old.task, ...defined({ placement: spec.task.placement }) }
  const ports = [...hostPorts(portsOf(old)), ...portsOf(spec).filter((port) => !isHostMode(port))]
  const endpoint = isSamePorts(ports, portsOf(old)) ? old.endpoint : spec.endpoint
  const { endpoint: _ports, ...rest } = spec
  const wanted = { ...step.wanted, spec: { ...rest, labels, task, ...defined({ endpoint }) } }
  return pilotChangeOf(view, { ...step, wanted }, true)
}

/** Describes a change that the nodes outside a pilot would get too. `mayAdd` allows new global services. */
export function pilotChangeOf(view: View, step: PlanStep, mayAdd: boolean): string | undefined {
  switch (step.type) {
    case 'remove':
      return `service ${step.service.spec.name} is removed`
    case 'release':
      return `moving ${step.moves.join(', ')}`
    case 'network':
      return mayAdd && step.action === 'create'
        ? undefined
        : `network ${step.spec.name} is ${step.action}d`
    case 'file':
      return sharedFileChangeOf(view, step.file) ?? siteValueChangeOf(view, step.file)
    case 'service':
      return step.action === 'keep' ? undefined : serviceChangeOf(step, mayAdd)
  }
}

/** A task names one version of a secret, whereas a domain or an alert uses the newest one. */
function sharedFileChangeOf(view: View, file: RevisionFile): string | undefined {
  const family = familyOf(file)
  const isShared =
    file.labels[alertLabel] !== undefined ||
    view
      .all('service')
      .flatMap(({ spec }) => Object.values(hostSecretsOf(spec.labels)))
      .some((name) => family === `secret ${name}`)
  return isShared ? `${family}, which a domain or an alert uses, changes` : undefined
}

/** A site takes its newest secret in its window, so only the values of an open pilot's own sites may change. */
function siteValueChangeOf(view: View, { id, labels }: RevisionFile): string | undefined {
  const name = labels[versionLabel] ?? ''
  const old = currentSecret(view, name)
  if (old === undefined || old.id === id) return undefined
  const isOfSite = ({ spec }: Service): boolean => {
    const stack = spec.labels[namespaceLabel] ?? ''
    if (!isNodeSecretName(spec.labels, name, `${stack}_`)) return false
    const only = historyOf(view, stack)?.pilot?.constraints
    const isOutside = (node: Node): boolean =>
      !satisfiesAll(parseConstraints(only ?? []), node) &&
      findNodeSecrets(view, spec.labels, node).some(({ secret }) => secret?.id === old.id)
    return only === undefined || view.all('node').some(isOutside)
  }
  return view.all('service').some(isOfSite)
    ? `secret ${name}, which a node label selects, changes`
    : undefined
}

function serviceChangeOf(
  { before, wanted: { spec }, isForced, hasNewImage }: ServiceStep,
  mayAdd: boolean,
): string | undefined {
  const subject = `service ${spec.name}`
  if (before === undefined) return mayAdd && isGlobal(spec.mode) ? undefined : `${subject} is new`
  if (isStopped(before.stored)) return `${subject} is stopped, and would start`
  const old = before.spec
  if (!isGlobal(spec.mode)) {
    // Update settings replace no task, and a newer client may add a default to unchanged files.
    const isTuned =
      !isSameService(old, spec) && isSameService(withoutUpdate(old), withoutUpdate(spec))
    return isTuned && !isForced && !hasNewImage
      ? undefined
      : `${subject} changes, and is not global`
  }
  const held = mayAdd ? [...descriptiveLabels, dependsOnLabel] : descriptiveLabels
  // A backup label on the container also applies to all nodes.
  const [had, has] = [effectiveLabels(old), effectiveLabels(spec)]
  const isChanged = (key: string): boolean =>
    old.labels[key] !== spec.labels[key] || (isServiceSetting(key) && had[key] !== has[key])
  const label = Object.keys({ ...had, ...has }).find((key) => isChanged(key) && !held.includes(key))
  if (label !== undefined) return `the label ${label} of ${subject} changes`
  const parts: Readonly<Record<string, ServiceSpec>> = {
    ports: { ...old, endpoint: spec.endpoint ?? { mode: 'vip', ports: [] } },
    networks: { ...old, task: { ...old.task, networks: spec.task.networks } },
    constraints: withConstraints(old, () => spec.task.placement?.constraints ?? []),
  }
  const [part] = Object.entries(parts).find(([, changed]) => !isSameService(old, changed)) ?? []
  if (part !== undefined) return `the ${part} of ${subject} change`
  const isSameData = gainedData(spec, old).length + gainedData(old, spec).length === 0
  return isSameData ? undefined : `the volumes of ${subject} change`
}

function withoutUpdate({ update: _update, ...rest }: ServiceSpec): ServiceSpec {
  return rest
}
