// Node restriction: what a worker may say of itself and of its tasks, field by field, and what of it
// counts. A worker may be in wrong hands, so its word is good for itself alone.
//
//   net/wire/session-messages.ts   is each field what it should be: a number in bounds, a MAC, one line
//   here                           does it concern this node, and take nothing from another one
//
// There is a rule for every field of TaskStatus and NodeDescription: one without does not compile. A
// rule gives back what is kept; where only a bad worker says such a thing, less than it has said.

import { mayHaveMac } from '../allocate/mac.ts'
import { condensedRoutes } from '../allocate/routes.ts'
import { plainAddress } from '../base/address.ts'
import { isHostPort } from '../object/host-route.ts'
import { isLeased } from '../object/lease.ts'
import type { NodeDescription, UnavailablePort } from '../object/node.ts'
import {
  isWanted,
  stateRank,
  type Task,
  type TaskEndpoint,
  type TaskStatus,
} from '../object/task.ts'
import type { Draft } from '../store/draft.ts'
import { routesOfService } from '../store/hosts.ts'

type Rules<Report, Subject> = {
  readonly [Field in keyof Required<Report>]: (
    report: NonNullable<Report[Field]>,
    subject: Subject,
  ) => Report[Field]
}

/** For what is nobody's affair but the worker's own: other nodes are not told, or take it for its word. */
const own = <T>(report: T): T => report

interface TaskContext {
  readonly draft: Draft
  /** The task as it was known before. */
  readonly task: Task
}

const statusRules: Rules<TaskStatus, TaskContext> = {
  // Who has stopped it although nobody wished so is to blame for that: the restart policy counts it.
  state: (state, { task }) =>
    state === 'shutdown' && isWanted(task) && !isLeased(task) ? 'failed' : state,
  atMs: sinceCreation,
  runningSinceMs: sinceCreation,
  message: own,
  error: own,
  // Whoever asks for a container by its id is led to the node that has named it first.
  container: (container, { draft, task }) =>
    draft.tasksOfContainer(container.id).some(({ id }) => id !== task.id) ? undefined : container,
  ports: (ports, { task }) =>
    ports.filter(({ protocol, targetPort }) =>
      task.ports.some(
        (port) =>
          port.publishMode === 'host' &&
          port.protocol === protocol &&
          port.targetPort === targetPort,
      ),
    ),
  addresses: own,
  // Other nodes send it their clients with that port, and it chooses the address itself.
  listening: own,
  endpoints: (endpoints, { draft, task }) =>
    endpoints.flatMap((endpoint) => ownEndpoint(draft, task, endpoint)),
}

const descriptionRules: Rules<NodeDescription, Draft> = {
  // These decide which tasks the node may get, and so they do if it lies: docs/security.md says so.
  hostname: own,
  platform: own,
  resources: own,
  engine: own,
  runtime: own,
  agentVersion: own,
  agentCommit: own,
  // Counted of managers only (core/store/level.ts).
  stateLevel: own,
  // Where others call it: a handshake tells whether the node is there (core/dispatch/node-hosts.ts).
  listenPort: own,
  // Routes keep networks off this node, and off no other (core/allocate/networks.ts).
  network: condensedRoutes,
  // Shown as this node's word.
  fullDisk: own,
  findings: own,
  deafPorts: (ports, draft) => {
    const published = ports.filter((port) => isPublished(draft, port))
    return published.length === 0 ? undefined : published
  },
}

/**
 * What counts of a worker's word on one of its tasks; undefined: nothing, for only managers move a task
 * to such a state, or from the one that it is in.
 */
export function countedStatus(
  draft: Draft,
  task: Task,
  report: TaskStatus,
): TaskStatus | undefined {
  const isPlaced = stateRank(task.status.state) >= stateRank('assigned')
  const isItsOwn =
    stateRank(report.state) >= stateRank('assigned') &&
    stateRank(report.state) < stateRank('remove')
  return isPlaced && isItsOwn ? restrict(report, statusRules, { draft, task }) : undefined
}

/** What counts of a node's description of itself. */
export function countedDescription(draft: Draft, report: NodeDescription): NodeDescription {
  return restrict(report, descriptionRules, draft)
}

function restrict<Report extends object, Subject>(
  report: Report,
  rules: Rules<Report, Subject>,
  subject: Subject,
): Report {
  const counted: Partial<Report> = {}
  for (const field of Object.keys(rules) as (keyof Report)[]) {
    const value = report[field]
    const kept = value === undefined || value === null ? undefined : rules[field](value, subject)
    if (kept !== undefined) counted[field] = kept
  }
  return counted as Report
}

/** By the leader's clock: nothing happens to a task before it is made, nor after it is told. */
function sinceCreation(atMs: number, { draft, task }: TaskContext): number {
  return Math.min(draft.nowMs, Math.max(task.createdAtMs, atMs))
}

function ownEndpoint(draft: Draft, task: Task, report: TaskEndpoint): readonly TaskEndpoint[] {
  const { networkId, mac } = report
  const place = task.networks.find((each) => each.networkId === networkId)
  if (place === undefined || !mayHaveMac(draft, { ...place, id: task.id }, mac)) return []
  const addresses = place.addresses.map(plainAddress)
  return [
    { networkId, mac, addresses: report.addresses.filter((each) => addresses.includes(each)) },
  ]
}

/** Host names publish ports 80 and 443. */
function isPublished(draft: Draft, { port, protocol, service: name }: UnavailablePort): boolean {
  const service = draft.named('service', name)
  if (service === undefined) return false
  if (isHostPort({ port, protocol }) && routesOfService(draft, service).length > 0) return true
  const { ports } = service.endpoint
  return ports.some((each) => each.publishedPort === port && each.protocol === protocol)
}
