// Predicts whether the nodes can meet the requirements of a service that is about to be created or
// updated. Other reasons for a pending task, such as a lack of memory, are not considered here.

import { asId, type ServiceId, type TaskId } from '../base/id.ts'
import { socketDefaultAfter, socketOfTask } from '../object/docker-socket.ts'
import { isAvailable, listNodes, type Node, nodeName } from '../object/node.ts'
import { nodeEnvLabel } from '../object/node-env.ts'
import { nodeSecretLabel } from '../object/node-secrets.ts'
import { isGlobal, type Service, type ServiceSpec } from '../object/service.ts'
import type { Task } from '../object/task.ts'
import { portsOf } from '../spec/bound-ports.ts'
import { matchesNode, parseConstraints } from '../spec/constraint.ts'
import { liftLabels, writtenLabels } from '../spec/lifted-labels.ts'
import { serviceLabelFault } from '../spec/own-labels.ts'
import type { View } from '../store/view.ts'
import { hasPlatform, unavailableState } from './filters.ts'
import { hasPathTemplates } from './host-paths.ts'
import { explainObstacles, type NodeObstacles, type Obstacle } from './obstacle.ts'
import { askedPathsOf, certainObstaclesOn, hasRequirements, obstaclesOn } from './requirements.ts'
import { mayHaveVolumes } from './volumes.ts'

export interface PlacementProblem {
  /**
   * True if the service newly uses a feature that none of its nodes supports, including the nodes
   * that are down. Unlike a missing path, such a problem rarely goes away.
   */
  readonly isUnsupported: boolean
  /** The setting's key in a service of a Compose file. */
  readonly key: string
  readonly message: string
}

/** The number of slots that are checked if a path depends on the slot. */
const slotsMax = 32
/** The service's ID in templates, until the service has an ID. */
const unknownId = asId<ServiceId>('unknown-service-id')

/** Returns a task like the first one that the spec would create. `service` is absent if it is new. */
export function trialTask(spec: ServiceSpec, service?: Service): Task {
  // The leader has yet to lift the labels of a new spec.
  const { mode, labels } = [nodeEnvLabel, nodeSecretLabel].some(
    (label) => spec.task.container.labels?.[label],
  )
    ? liftLabels({ ...spec, labels: writtenLabels(spec.labels) }, serviceLabelFault).spec
    : spec
  return {
    kind: 'task',
    id: asId<TaskId>('trial'),
    version: 0,
    createdAtMs: 0,
    updatedAtMs: 0,
    serviceId: service?.id ?? unknownId,
    serviceName: spec.name,
    serviceLabels: labels,
    slot: isGlobal(mode) ? 0 : 1,
    spec: spec.task,
    specVersion: 0,
    ports: portsOf(spec),
    networks: [],
    status: { state: 'pending', atMs: 0, message: '' },
    desiredState: 'running',
    ...socketOfTask({ spec, ...socketDefaultAfter(service, spec) }),
    ...(mode.type === 'replicated-job' ? { jobIteration: 0 } : {}),
  }
}

/** Returns tasks like those that the spec would create, or none if they can run on every node. */
export function trialTasks(spec: ServiceSpec, service?: Service): readonly Task[] {
  const { mode } = spec
  const first = trialTask(spec, service)
  if (!hasRequirements(first)) return []
  if (mode.type !== 'replicated') return [first]
  const length = Math.min(mode.replicas, hasPathTemplates(first) ? slotsMax : 1)
  return Array.from({ length }, (_, at) => ({ ...first, slot: at + 1 }))
}

/** Returns the paths that the node must check for these trial tasks. */
export function pathsToCheck(tasks: readonly Task[], node: Node): readonly string[] {
  const paths = tasks
    .filter((task) => isAllowedOn(node, task))
    .flatMap((task) => askedPathsOf(task, node))
  return [...new Set(paths)].filter((path) => !path.includes(unknownId))
}

/** Reports whether the task's constraints and platforms allow the node. */
export function isAllowedOn(node: Node, task: Task): boolean {
  const constraints = parseConstraints(task.spec.placement?.constraints ?? [])
  return matchesNode(constraints, node) && hasPlatform(node, task)
}

/**
 * Returns the first problem of a service's trial tasks. `nodes` are the cluster's nodes with fresh
 * path reports, and `before` is the service that is being updated.
 */
export function findPlacementProblem(
  view: View,
  tasks: readonly Task[],
  { nodes, before }: { readonly nodes: readonly Node[]; readonly before: Service | undefined },
): PlacementProblem | undefined {
  for (const task of tasks) {
    const allowed = nodes.filter((node) => isAllowedOn(node, task))
    const problem =
      findUnsupported(task, allowed, before) ??
      findUnmet(view, task, { allowed, isUpdate: before !== undefined }) ??
      findUnlisted(task, allowed, before)
    if (problem !== undefined) return problem
  }
  return undefined
}

function findUnsupported(
  task: Task,
  allowed: readonly Node[],
  before: Service | undefined,
): PlacementProblem | undefined {
  const lackedBy = (user: Task): readonly NodeObstacles[] =>
    withObstacles(allowed, (node) => certainObstaclesOn(node, user).filter(isFeature))
  const lacking = lackedBy(task)
  if (allowed.length === 0 || lacking.length < allowed.length) return undefined
  // A service that already has this problem can still be changed in other ways.
  const [earlier] = before === undefined ? [] : trialTasks(before.spec, before)
  const isOld = earlier !== undefined && lackedBy(earlier).length === allowed.length
  return {
    isUnsupported: !isOld,
    key: keyOf(lacking),
    message: `No node can run ${subjectOf(task)}: ${explainObstacles(lacking)}, or remove the setting.`,
  }
}

/** Finds a requirement that keeps the task pending on the nodes that are available now. */
function findUnmet(
  view: View,
  task: Task,
  { allowed, isUpdate }: { readonly allowed: readonly Node[]; readonly isUpdate: boolean },
): PlacementProblem | undefined {
  const nodes = allowed.filter((node) => mayHaveVolumes(view, node, task))
  const available = nodes.filter(isAvailable)
  const lacking = withObstacles(available, (node) => certainObstaclesOn(node, task))
  const isEverywhere = lacking.length === available.length
  if (lacking.length === 0 || (!isEverywhere && task.slot !== 0)) return undefined
  const subject = subjectOf(task)
  const names = listNodes(lacking.map(({ node }) => node))
  const absent = nodes.filter((node) => !isAvailable(node)).slice(0, 3)
  const mayFail =
    task.slot !== 0 ||
    lacking.some(({ obstacles }) => obstacles.every(({ type }) => type !== 'label'))
  const sentences = isEverywhere
    ? [
        `No node can run ${subject} now: ${explainObstacles(lacking, view)}.`,
        ...(nodes.length < allowed.length ? [`Its volumes keep it on ${listNodes(nodes)}.`] : []),
        ...absent.map((node) => `Node ${nodeName(node)} is ${unavailableState(node)}.`),
        'New tasks stay pending, and start automatically when a node can run them.',
        ...(isUpdate
          ? [
              `A rolling update keeps the old tasks${mayFail ? ', and fails if the wait is long' : ''}.`,
            ]
          : []),
      ]
    : [
        `Global ${subject} cannot run on ${names}: ${explainObstacles(lacking, view)}.`,
        'Its tasks there stay pending. To skip a node, add a placement constraint.',
      ]
  return { isUnsupported: false, key: keyOf(lacking), message: sentences.join(' ') }
}

/** Finds a new driver or file system that no node lists, but that a plugin or module might provide. */
function findUnlisted(
  task: Task,
  allowed: readonly Node[],
  before: Service | undefined,
): PlacementProblem | undefined {
  const [earlier] = before === undefined ? [] : trialTasks(before.spec, before)
  const lacking = withObstacles(allowed, (node) => {
    const old = earlier === undefined ? [] : obstaclesOn(node, earlier)
    return obstaclesOn(node, task).filter(
      (each) => isFeature(each) && !old.some(({ requirement }) => requirement === each.requirement),
    )
  })
  if (allowed.length === 0 || lacking.length < allowed.length) return undefined
  const message = `It is possible that no node can run ${subjectOf(task)}: ${explainObstacles(lacking)}.`
  return { isUnsupported: false, key: keyOf(lacking), message }
}

function withObstacles(
  nodes: readonly Node[],
  find: (node: Node) => readonly Obstacle[],
): readonly NodeObstacles[] {
  return nodes
    .map((node) => ({ node, obstacles: find(node) }))
    .filter(({ obstacles }) => obstacles.length > 0)
}

function isFeature({ type }: Obstacle): boolean {
  return type === 'feature'
}

function keyOf([first]: readonly NodeObstacles[]): string {
  return first?.obstacles[0]?.key ?? ''
}

function subjectOf({ serviceName, slot }: Task): string {
  const service = serviceName === '' ? 'service' : `service ${serviceName}`
  if (slot > 1) return `replica ${slot} of ${service}`
  return serviceName === '' && slot === 1 ? 'the service' : service
}
