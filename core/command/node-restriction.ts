// Restricts, field by field, what a worker may report about itself and its tasks. A worker may be
// compromised, so its reports must not affect other nodes.
//
//   net/wire/session-messages.ts   checks the format of each field: a bounded number, a MAC, one line
//   this file                      checks that the field concerns this node and takes nothing from another
//
// Every field of TaskStatus and NodeDescription needs a rule, or this file does not compile. A rule
// returns the value to store, and drops the parts that only a malicious worker would report.

import { lanNetworksOf } from '../allocate/lan-services.ts'
import { mayUseMac } from '../allocate/mac.ts'
import { plainAddress } from '../base/address.ts'
import { isHostPort } from '../object/domains/host-route.ts'
import { lanSideOf } from '../object/lan.ts'
import { isLeased } from '../object/lease.ts'
import type { NodeDescription, UnavailablePort } from '../object/node.ts'
import { condensedRoutes } from '../object/node-routes.ts'
import {
  isWanted,
  stateRank,
  type Task,
  type TaskEndpoint,
  type TaskStatus,
} from '../object/task.ts'
import type { Draft } from '../store/draft.ts'
import { agentOwners, routesOfService } from '../store/hosts.ts'

type Rules<Report, Subject> = {
  readonly [Field in keyof Required<Report>]: (
    report: NonNullable<Report[Field]>,
    subject: Subject,
  ) => Report[Field]
}

/**
 * Accepts a field unchanged. Use this rule for fields that other nodes either never see or treat
 * only as an unverified claim of this worker.
 */
const own = <T>(report: T): T => report

interface TaskContext {
  readonly draft: Draft
  /** The task as it was stored before the report. */
  readonly task: Task
}

const statusRules: Rules<TaskStatus, TaskContext> = {
  // If a task stopped without a request from the managers, it counts as failed, so that the restart
  // policy applies.
  state: (state, { task }) =>
    state === 'shutdown' && isWanted(task) && !isLeased(task) ? 'failed' : state,
  atMs: sinceCreation,
  runningSinceMs: sinceCreation,
  message: own,
  error: own,
  failedCheck: own,
  download: own,
  // A false cause gives the node's task another attempt, which the node can also get by going down.
  // The restart controller limits the rate of such attempts.
  cause: own,
  // Drop the reported container ID if another task already has that ID. Requests for the container
  // then keep going to the node that reported the ID first.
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
  // This field can fail the task's own version, as a crash does.
  storage: own,
  portCheck: own,
  // A false report changes only how soon the slot's next task is checked.
  hasBeenHealthy: own,
  // Other nodes send this port number to the worker when they forward client connections to the
  // worker. An incorrect port number is harmless, because the worker itself chooses the destination
  // address.
  listening: own,
  endpoints: (endpoints, { draft, task }) =>
    endpoints.flatMap((endpoint) => ownEndpoint(draft, task, endpoint)),
}

const descriptionRules: Rules<NodeDescription, Draft> = {
  // These fields affect which tasks are scheduled on the node, and a node can lie about them.
  // docs/security.md documents this risk.
  hostname: own,
  platform: own,
  resources: own,
  engine: own,
  runtime: own,
  agentVersion: own,
  agentCommit: own,
  // A false path can only attract or repel tasks whose constraints already allow this node.
  paths: own,
  // The supported state level (data format version) matters only if the node is a manager
  // (core/store/level.ts).
  stateLevel: own,
  hasSlotAddresses: own,
  // A false report affects only the node's own turn in an upgrade (core/control/upgrade/upgrade.ts).
  executable: own,
  // Other nodes connect to this port. It is harmless if a node reports a wrong port, because the
  // handshake verifies the node's identity (core/dispatch/node-hosts.ts).
  listenPort: own,
  // Other nodes dial these addresses only in addition to those that they know. A node has one address
  // for each manager, so it cannot outvote the other nodes (core/store/outside-addresses.ts).
  outsideAddresses: (all) => [...new Map(all.map((each) => [each.id, each])).values()],
  // The node's gateway replaces this field (agent/manager/session-router.ts).
  publicAddress: own,
  // A false report only makes commands ask for --force, or refuse this node's promotion.
  isTunneled: own,
  // A node that reports false routes can exclude only itself from a network, never another node
  // (core/allocate/networks.ts).
  network: condensedRoutes,
  // A false report only keeps new tasks away from this node.
  isDiskReadOnly: own,
  isFileSystemRefused: own,
  // A false report keeps only the node's own tasks, as a node that reports no fault does.
  survivingTaskIds: own,
  // These fields are only displayed, and are presented as the node's own report about itself.
  fullDisk: own,
  hardwareId: own,
  stallSeconds: own,
  findings: own,
  secondWriters: own,
  missingAddresses: own,
  floating: own,
  // These fields cause only warnings, and contain no text.
  unansweredTasks: own,
  unreachableNodes: own,
  deafPorts: (ports, draft) => {
    const published = ports.filter((port) => isPublished(draft, port))
    return published.length === 0 ? undefined : published
  },
}

/**
 * Returns the accepted part of a worker's task status. Returns undefined if only managers may make
 * this state transition.
 */
export function acceptedStatus(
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

/**
 * Takes the description that a node has sent of itself, and returns the part that the cluster
 * accepts.
 */
export function acceptedDescription(draft: Draft, report: NodeDescription): NodeDescription {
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

/**
 * Clamps a reported time so that it is neither before the task's creation nor after the current
 * time on the leader's clock.
 */
function sinceCreation(atMs: number, { draft, task }: TaskContext): number {
  return Math.min(draft.nowMs, Math.max(task.createdAtMs, atMs))
}

function ownEndpoint(draft: Draft, task: Task, report: TaskEndpoint): readonly TaskEndpoint[] {
  const { networkId, mac } = report
  // The node chooses its LAN addresses, and they affect only the names of this task's service.
  if (lanNetworksOf(draft, task.spec).some(({ id }) => lanSideOf(id) === networkId))
    return [{ networkId, mac, addresses: report.addresses.slice(0, 2) }]
  const place = task.networks.find((each) => each.networkId === networkId)
  if (place === undefined || !mayUseMac(draft, { ...place, id: task.id }, mac)) return []
  const addresses = place.addresses.map(plainAddress)
  return [
    { networkId, mac, addresses: report.addresses.filter((each) => addresses.includes(each)) },
  ]
}

/**
 * Reports whether the service publishes the port. A service with host names implicitly publishes
 * ports 80 and 443.
 */
function isPublished(draft: Draft, { port, protocol, service: name }: UnavailablePort): boolean {
  const service = draft.named('service', name)
  if (service === undefined) return agentOwners(draft).some(({ spec }) => spec.name === name)
  if (isHostPort({ port, protocol }) && routesOfService(draft, service).length > 0) return true
  const { ports } = service.endpoint
  return ports.some((each) => each.publishedPort === port && each.protocol === protocol)
}
