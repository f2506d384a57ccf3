// Defines the filters that exclude nodes from running a task. Each filter reports the number of
// excluded nodes in Swarm's wording, and adds a more specific explanation.

import { supports } from '../object/agent-capability.ts'
import { shownStateOf } from '../object/agent-restart.ts'
import { matchPlatforms, parseArchitecture } from '../object/architecture.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { isAvailable, listNodes, type Node, nodeName, type Platform } from '../object/node.ts'
import { isHostMode, portKey, portsConflict } from '../object/service.ts'
import type { Task } from '../object/task.ts'
import { matchesNode, parseConstraints } from '../spec/constraint.ts'
import { writtenConstraints } from '../spec/project-home.ts'
import { isDistrusted, selectAdvice } from '../spec/trusted-nodes.ts'
import { authPortsOf } from '../store/auth-services.ts'
import { routesOfService } from '../store/hosts.ts'
import type { View } from '../store/view.ts'
import { claim, formatAmounts } from './generic-resources.ts'
import { explainHome, isAtHome } from './home.ts'
import { networkFault, networkSplitFault } from './networks.ts'
import { labelObstacles } from './node-labels.ts'
import { secretObstacles } from './node-secrets.ts'
import { type NodeUsage, tasksOf } from './node-usage.ts'
import { explainObstacles } from './obstacle.ts'
import { certainObstaclesOn } from './requirements.ts'
import { explainOwnerPlace, isWithOwner } from './shared-network.ts'
import { nameVolumePlaces } from './volume-waits.ts'
import { findStoppingMove, hasRemovedCopy, mayHaveVolumes } from './volumes.ts'

export interface Filter {
  readonly name: string
  readonly passes: (usage: NodeUsage, task: Task, view: View) => boolean
  /** Returns Swarm's message for `count` excluded nodes. */
  readonly explain: (count: number) => string
  /**
   * Returns a specific explanation based on the excluded nodes, or '' if there is nothing to add.
   */
  readonly advise: (struckOut: readonly NodeUsage[], task: Task, view: View) => string
}

const nodes = (count: number): string => (count === 1 ? '1 node' : `${count} nodes`)

const availabilityWords = { active: 'active', pause: 'paused', drain: 'drained' } as const

/** Comes last, so that its advice concerns only nodes that would otherwise be suitable. */
export const ownerFilter: Filter = {
  name: 'shared-network',
  passes: ({ node }, task, view) => isWithOwner(view, node, task),
  explain: (count) => `shared network not available on ${nodes(count)}`,
  advise: (_out, task, view) => explainOwnerPlace(view, task),
}

export const homeFilter: Filter = {
  name: 'home',
  passes: ({ node }, task, view) => isAtHome(view, node, task),
  explain: (count) => `${nodes(count)} other than the home of the stack`,
  advise: (_out, task, view) => explainHome(view, task),
}

export const splitFilter: Filter = {
  name: 'network-split',
  passes: ({ node }, task, view) => networkSplitFault(view, node, task) === undefined,
  explain: (count) => `network not reachable from ${nodes(count)}`,
  advise: listFaults(networkSplitFault),
}

/** Returns an `advise` function that gives the reasons of the first three excluded nodes. */
function listFaults(faultOf: typeof networkFault): Filter['advise'] {
  return (out, task, view) =>
    out
      .slice(0, 3)
      .map(({ node }) => faultOf(view, node, task))
      .join(', ')
}

export const filters: readonly Filter[] = [
  {
    name: 'volume',
    passes: ({ node }, task, view) =>
      mayHaveVolumes(view, node, task) && findStoppingMove(view, node, task) === undefined,
    explain: (count) => `required volumes missing on ${nodes(count)}`,
    advise: ([first], task, view) =>
      first === undefined ? '' : nameVolumePlaces(view, first.node, task),
  },
  {
    name: 'removed-copy',
    passes: ({ node }, task, view) => !hasRemovedCopy(view, node, task),
    explain: (count) => `the copy of a removed volume is still being deleted on ${nodes(count)}`,
    advise: () => '',
  },
  homeFilter,
  {
    name: 'ready',
    passes: ({ node }, task) => isAvailable(node) || isRestartOnPausedNode(node, task),
    explain: (count) => `${nodes(count)} not available for new tasks`,
    advise: (out) =>
      out
        .slice(0, 3)
        .map(({ node }) => `${nodeName(node)} is ${unavailableState(node)}`)
        .join(', '),
  },
  {
    name: 'disk',
    passes: ({ node }) => node.description?.isDiskReadOnly !== true,
    explain: (count) => `read-only disk on ${nodes(count)}`,
    advise: (out) =>
      `repair the disk of ${out
        .slice(0, 3)
        .map(({ node }) => nodeName(node))
        .join(', ')}`,
  },
  {
    name: 'disk',
    passes: ({ node }) => node.description?.isFileSystemRefused !== true,
    explain: (count) => `file system unsuitable for containers on ${nodes(count)}`,
    advise: (out) =>
      `put the state directory of ${listNodes(out.map(({ node }) => node))} on a partition, for example with ext4`,
  },
  {
    name: 'resources',
    passes: (usage, task) => {
      const {
        nanoCpus = 0,
        memoryBytes = 0,
        generic = [],
      } = task.spec.resources?.reservations ?? {}
      return (
        nanoCpus <= Math.max(0, usage.nanoCpusFree) &&
        memoryBytes <= Math.max(0, usage.memoryBytesFree) &&
        claim(usage.genericFree, generic) !== undefined
      )
    },
    explain: (count) => `insufficient resources on ${nodes(count)}`,
    advise: explainShortage,
  },
  {
    name: 'constraints',
    passes: ({ node }, task) => matchesNode(parseConstraints(writtenConstraints(task)), node),
    explain: (count) => `scheduling constraints not satisfied on ${nodes(count)}`,
    advise: (_out, task, view) => explainConstraints(view, writtenConstraints(task)),
  },
  {
    name: 'platform',
    passes: ({ node }, task) => hasPlatform(node, task),
    explain: (count) => `unsupported platform on ${nodes(count)}`,
    advise: explainPlatforms,
  },
  {
    name: 'labels',
    passes: ({ node }, task) => labelObstacles(task.serviceLabels, node).length === 0,
    explain: (count) => `missing label on ${nodes(count)}`,
    advise: explainRequirements,
  },
  {
    name: 'secrets',
    passes: ({ node }, task, view) => secretObstacles(view, task.serviceLabels, node).length === 0,
    explain: (count) => `missing secret for ${nodes(count)}`,
    advise: (out, { serviceLabels }, view) =>
      explainObstacles(
        out.map(({ node }) => ({ node, obstacles: secretObstacles(view, serviceLabels, node) })),
      ),
  },
  {
    name: 'requirements',
    passes: ({ node }, task) => certainObstaclesOn(node, task).length === 0,
    explain: (count) => `missing path, device or feature on ${nodes(count)}`,
    advise: explainRequirements,
  },
  {
    name: 'network',
    passes: ({ node }, task, view) => networkFault(view, node, task) === undefined,
    explain: (count) => `network not available on ${nodes(count)}`,
    advise: listFaults(networkFault),
  },
  splitFilter,
  {
    name: 'host-names',
    passes: ({ node }, task, view) => {
      const service = supports(node, 'domains') ? undefined : view.get('service', task.serviceId)
      if (service === undefined) return true
      return routesOfService(view, service).length + authPortsOf(view, service).length === 0
    },
    explain: (count) => `host names not supported on ${nodes(count)}`,
    advise: (out) =>
      `upgrade the agent of ${out
        .slice(0, 3)
        .map(({ node }) => nodeName(node))
        .join(', ')}`,
  },
  {
    name: 'host-port',
    passes: ({ takenPorts }, task) => {
      const wanted = task.ports.filter((port) => isHostMode(port) && port.publishedPort)
      if (wanted.length === 0) return true
      const taken = Map.groupBy(takenPorts, portKey)
      return wanted.every(
        (port) => !taken.get(portKey(port))?.some((other) => portsConflict(port, other)),
      )
    },
    explain: (count) => `host-mode port already in use on ${nodes(count)}`,
    advise: () => 'only one task on each node can use a host-mode port',
  },
  {
    name: 'max-replicas',
    passes: (usage, task) => {
      const most = task.spec.placement?.maxReplicas ?? 0
      return most === 0 || tasksOf(usage, task.serviceId) < most
    },
    explain: () => 'max replicas per node limit exceed',
    advise: (_out, task) =>
      `the service allows at most ${task.spec.placement?.maxReplicas} per node`,
  },
  ownerFilter,
]

/** A paused node keeps its tasks, and the task of a global service can restart nowhere else. */
export function isRestartOnPausedNode({ status, spec }: Node, { slot, restarts }: Task): boolean {
  return (
    status.state === 'ready' &&
    spec.availability === 'pause' &&
    slot === 0 &&
    restarts !== undefined
  )
}

function explainRequirements(out: readonly NodeUsage[], task: Task, view: View): string {
  return explainObstacles(
    out.map(({ node }) => ({ node, obstacles: certainObstaclesOn(node, task) })),
    view,
  )
}

/** Another filter may exclude the nodes that satisfy the constraints. */
function explainConstraints(view: View, constraints: readonly string[]): string {
  const parsed = parseConstraints(constraints)
  const matching = view.all('node').filter((node) => matchesNode(parsed, node))
  const distrusted = view.all('node').filter((node) => isDistrusted(constraints, node))
  if (distrusted.length > 0 && (matching.length === 0 || constraints.length === 0))
    return `--trusted-nodes excludes ${listNodes(distrusted)}; to use such a node, ${selectAdvice}`
  const subject = matching.length === 0 ? 'no node' : `only ${listNodes(matching)}`
  return `${subject} ${matching.length > 1 ? 'satisfy' : 'satisfies'} ${constraints.join(', ')}`
}

/** Returns a word such as "down" or "drained" for a node that accepts no new tasks. */
export function unavailableState(node: Node): string {
  const { status, spec } = node
  return status.state === 'ready' ? availabilityWords[spec.availability] : shownStateOf(node)
}

/** Reports whether the task's image is available for the node's platform. */
export function hasPlatform(node: Node, { spec: { placement } }: Task): boolean {
  const platforms = placement?.platforms ?? []
  if (node.description === undefined) return platforms.length === 0
  const { platform } = node.description
  const { type } = matchPlatforms(placement, platform)
  // Several entries come from an index, from which even a node with an emulator pulls only its own
  // family. A single entry may also stand for `platform: linux`, so it only affects the ranking.
  if (type === 'any' && platforms.length > 1)
    return matchPlatforms({ platforms: platforms.map(withArm) }, platform).type !== 'none'
  return type === '32-bit' ? supports(node, '32-bit-images') : type !== 'none'
}

/** Restores the architecture that clients omit when they record the platforms of an image. */
function withArm({ os = '', architecture }: Partial<Platform>): Platform {
  return { os, architecture: architecture || 'arm' }
}

/** Reports whether the node should get the task only if no node with a better platform can take it. */
export function isFallbackPlatform(node: Node, { spec }: Task): boolean {
  if (node.description === undefined) return false
  const { platform } = node.description
  const { type } = matchPlatforms(spec.placement, platform)
  if (type !== 'any') return type !== 'native'
  // For an image from a registry, the entry means 32-bit ARM. Other nodes would need an emulator.
  const isArm = parseArchitecture(platform.architecture).architecture === 'arm64'
  // An agent from before `node-env` does not report whether its processor has a 32-bit mode.
  const mayRun = supports(node, '32-bit-images') || !supports(node, 'node-env')
  return spec.container.image.includes('@') && !(isArm && mayRun)
}

function explainPlatforms(out: readonly NodeUsage[], { spec: { placement } }: Task): string {
  const platforms = (placement?.platforms ?? []).map(withArm)
  const names = new Set(platforms.map(({ os, architecture }) => `${os}/${architecture}`))
  const text = `the image is available only for ${[...names].join(', ')}`
  const related = out
    .map(({ node }) => node)
    .filter(
      ({ description }) =>
        description && matchPlatforms(placement, description.platform).type === '32-bit',
    )
  if (related.length === 0) return text
  return `${text}, and ${listNodes(related)} cannot run 32-bit images: upgrade the agent, or use a processor and a kernel that support 32-bit programs`
}

/**
 * Explains that a resource is insufficient. The message compares the amount that the task reserves
 * with the largest amount that is free on any excluded node.
 */
function explainShortage(out: readonly NodeUsage[], task: Task): string {
  const { nanoCpus = 0, memoryBytes = 0, generic = [] } = task.spec.resources?.reservations ?? {}
  const mostOf = (among: readonly NodeUsage[], amount: (usage: NodeUsage) => number) =>
    among.toSorted((a, b) => amount(b) - amount(a))[0]
  const withMemory = out.filter(
    ({ memoryBytesFree }) => memoryBytes <= Math.max(0, memoryBytesFree),
  )
  const withCpus = withMemory.filter(({ nanoCpusFree }) => nanoCpus <= Math.max(0, nanoCpusFree))
  const byGeneric = mostOf(withCpus, ({ genericFree }) => genericFree.length)
  if (byGeneric !== undefined) {
    const left = formatAmounts(byGeneric.genericFree)
    return `it reserves ${formatAmounts(generic)}, but ${nodeName(byGeneric.node)} has ${left === '' ? 'no generic resources' : `only ${left}`} available`
  }
  const byCpus = mostOf(withMemory, ({ nanoCpusFree }) => nanoCpusFree)
  if (byCpus !== undefined) {
    return `it reserves ${nanoCpus / 1e9} CPU${nanoCpus === 1e9 ? '' : 's'}, but ${nodeName(byCpus.node)} has only ${Math.max(0, byCpus.nanoCpusFree) / 1e9} available. ${shortageAdvice(task, 'cpu')}`
  }
  const byMemory = mostOf(out, ({ memoryBytesFree }) => memoryBytesFree)
  if (byMemory === undefined) return ''
  return `it reserves ${formatMemory(memoryBytes, Math.ceil)} of memory, but ${nodeName(byMemory.node)} has only ${formatMemory(byMemory.memoryBytesFree, Math.floor)} available. ${shortageAdvice(task, 'memory')}`
}

/** Another node does not help the task of a global service, or a task whose constraint names its node. */
function shortageAdvice({ serviceLabels, slot, spec }: Task, resource: 'cpu' | 'memory'): string {
  const setting = serviceLabels[namespaceLabel]
    ? 'the reservation in the Compose file'
    : `--reserve-${resource}`
  const namesNode = parseConstraints(spec.placement?.constraints ?? []).some(
    ({ key, operator }) => operator === '==' && /^node\.(id|hostname)$/i.test(key),
  )
  return `Reduce ${setting} or ${slot > 0 && !namesNode ? 'add a node' : 'make room on that node'}`
}

/**
 * The caller chooses whether to round up or down. This keeps a message from showing the same number
 * for the needed and the available memory when they differ only slightly.
 */
function formatMemory(bytes: number, round: (value: number) => number): string {
  if (bytes < 2 ** 30) return `${round(Math.max(0, bytes) / 2 ** 20)} MiB`
  return `${round((bytes * 10) / 2 ** 30) / 10} GiB`
}
