// Explains why a published port or a domain does not reach a task, from the reports of the nodes
// (core/object/port-check.ts). The waiting commands, `host ls` and the status share these texts.

import { supports } from '../object/agent-capability.ts'
import { routeName } from '../object/domains/host-labels.ts'
import type { HostRoute } from '../object/domains/host-route.ts'
import { nodeName } from '../object/node.ts'
import {
  type ContainerPort,
  isOnLoopback,
  isSamePort,
  type OpenSocket,
  type PortCheck,
  type PortFault,
} from '../object/port-check.ts'
import { type PortConfig, withAddress } from '../object/service.ts'
import { isUp, soleListeningPort, type Task } from '../object/task.ts'
import { placeOf } from '../store/task-place.ts'
import type { View } from '../store/view.ts'
import { shortName } from './task-messages.ts'
import { formatNames } from './wording.ts'

export interface PortProblem {
  readonly task: Task
  /** The cause, as in "port 8081 forwards to container port 8080, but web.1 listens on 0.0.0.0:80". */
  readonly text: string
  /** A complete sentence. */
  readonly remedy: string
  /** False if the port is closed, but clients do not keep failing on it. */
  readonly isFailing: boolean
  /** True if the program has no socket at all, as while it is starting. */
  readonly isSilent: boolean
  /** The problem was reported at this time or earlier. */
  readonly reportedMs: number
}

/** What the nodes have reported in their descriptions, indexed for any number of tasks. */
export type NodeReports = ReturnType<typeof nodeReportsOf>

export function nodeReportsOf(view: View) {
  const nodes = view.all('node').filter(({ status }) => status.state !== 'down')
  const unanswered = nodes.flatMap(({ description, updatedAtMs }) =>
    (description?.unansweredTasks ?? []).map((each) => ({ ...each, updatedAtMs })),
  )
  const taken = nodes.flatMap((node) =>
    (node.description?.deafPorts ?? []).map((port) => ({ ...port, node })),
  )
  return {
    unanswered: Map.groupBy(unanswered, ({ taskId }) => taskId),
    taken: Map.groupBy(taken, ({ service }) => service),
  }
}

/** Returns the problems of a task's published ports, starting with those on which clients fail. */
export function publishedProblems(view: View, task: Task): readonly PortProblem[] {
  const check = checkOf(view, task)
  if (check === undefined) return []
  return check.faults.flatMap((fault) => {
    const leadsThere = ({ targetPort, protocol }: PortConfig): boolean =>
      targetPort === fault.port && protocol === fault.protocol
    const published = [...(task.status.ports ?? []), ...task.ports].find(leadsThere)
    if (published === undefined) return []
    const { publishedPort, hostAddress } = published
    const entry = publishedPort
      ? `port ${withAddress(hostAddress, publishedPort)}${suffixOf(fault)}`
      : 'a published port'
    return explain(view, task, { entry, fault, check, change: 'Publish' })
  })
}

/** Returns the reason why a task does not serve the requests of a route. */
export function routeProblem(
  view: View,
  task: Task,
  { route, reports }: { readonly route: HostRoute; readonly reports: NodeReports },
): PortProblem | undefined {
  const port = route.port ?? soleListeningPort(task)
  if (port === undefined || !isUp(task)) return undefined
  const entry = routeName(route)
  const check = checkOf(view, task)
  const fault = check?.faults.find((each) => isSamePort(each, { port, protocol: 'tcp' }))
  if (check !== undefined && fault !== undefined) {
    return explain(view, task, { entry, fault, check, change: 'Route the domain to' })
  }
  const failed = reports.unanswered
    .get(task.id)
    ?.find((each) => each.port === port && each.protocol === route.protocol)
  if (failed === undefined) return undefined
  return {
    task,
    text: `${entry} forwards to container port ${port}, but ${nameOf(view, task)} does not send valid ${route.protocol.toUpperCase()} responses there`,
    remedy:
      'Check that the port serves HTTP, and that the label skep.host.protocol (http, https or h2c) matches the program.',
    isFailing: true,
    isSilent: false,
    reportedMs: failed.updatedAtMs,
  }
}

/** Returns the warnings about a running task's published ports, for the command that waits for it. */
export function portWarnings(view: View, task: Task, reports: NodeReports): readonly string[] {
  if (!isUp(task)) return []
  const taken = (reports.taken.get(task.serviceName) ?? []).filter(({ port, protocol }) =>
    task.ports.some((each) => each.publishedPort === port && each.protocol === protocol),
  )
  // Every task of the service repeats these warnings, so each port gets only one.
  const byPort = Map.groupBy(taken, ({ port, protocol }) => `${port}/${protocol}`)
  const ofNodes = [...byPort].map(([port, same]) => {
    const names = formatNames(same.map(({ node }) => nodeName(node)).sort())
    return `${names} cannot listen on port ${port}: ${same[0]?.reason}`
  })
  return [...ofNodes, ...publishedProblems(view, task).map(withRemedy)]
}

export function withRemedy({ text, remedy }: PortProblem): string {
  return `${text}. ${remedy}`
}

/** A node that is down or was rolled back to an older agent no longer updates its reports. */
function checkOf(view: View, task: Task): PortCheck | undefined {
  const { portCheck } = task.status
  if (portCheck === undefined || !isUp(task)) return undefined
  const node = view.get('node', task.nodeId ?? '')
  return supports(node, 'port-checks') && node?.status.state !== 'down' ? portCheck : undefined
}

interface Explained {
  readonly entry: string
  readonly fault: PortFault
  readonly check: PortCheck
  /** The verb with which the user points the entry to another port. */
  readonly change: string
}

function explain(view: View, task: Task, explained: Explained): PortProblem {
  const { entry, fault, check } = explained
  const [finding, remedy] = diagnose(explained, task.serviceName)
  return {
    task,
    text: `${entry} forwards to container port ${fault.port}${suffixOf(fault)}, but ${nameOf(view, task)} ${finding}`,
    remedy,
    isFailing: fault.isFailing,
    isSilent: check.sockets.length === 0,
    reportedMs: task.updatedAtMs,
  }
}

function diagnose(
  { fault, check: { sockets }, change }: Explained,
  service: string,
): readonly [finding: string, remedy: string] {
  const logs = `Run "agent service logs ${service}" to see why.`
  if (sockets.length === 0) return ['does not listen on any port', logs]
  const listen = `the program to listen on 0.0.0.0:${fault.port}${suffixOf(fault)}.`
  const rebind = `Configure ${listen}`
  const same = sockets.filter((socket) => isSamePort(socket, fault))
  if (same.length > 0) {
    const where = formatSockets(same)
    if (same.every(isOnLoopback)) return [`listens only on ${where}, inside its container`, rebind]
    if (same.every(({ isIp6Only }) => isIp6Only))
      return [`listens on ${where} for IPv6 only`, rebind]
    if (!fault.isOpen) return [`listens only on ${where}`, rebind]
    return [`does not accept connections, although it listens on ${where}`, logs]
  }
  const twins = sockets.filter(({ port }) => port === fault.port)
  const [twin] = twins
  if (twin !== undefined) {
    const [has, lacks] = [twin.protocol.toUpperCase(), fault.protocol.toUpperCase()]
    const remedy = `Publish ${fault.port}/${twin.protocol} instead, or configure the program to use ${lacks}.`
    return [`listens on ${formatSockets(twins)}, with ${has} instead of ${lacks}`, remedy]
  }
  const where = `listens on ${formatSockets(sockets)}`
  if (sockets.every(isOnLoopback)) return [where, rebind]
  return [where, `${change} the port on which the program listens, or configure ${listen}`]
}

function formatSockets(sockets: readonly OpenSocket[]): string {
  return formatNames(sockets.map((each) => withAddress(each.address, each.port) + suffixOf(each)))
}

function suffixOf({ protocol }: ContainerPort): string {
  return protocol === 'udp' ? '/udp' : ''
}

function nameOf(view: View, task: Task): string {
  return `${shortName(task)}${placeOf(view, task)}`
}
