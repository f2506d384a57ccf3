// Builds cluster objects with default values for table tests, and views of those objects.

import {
  asId,
  type ClusterId,
  type NodeId,
  type ServiceId,
  type TaskId,
} from '../../../core/base/id.ts'
import type { Cluster } from '../../../core/object/cluster.ts'
import { defaultClusterSpec } from '../../../core/object/defaults.ts'
import type { Node, NodeDescription } from '../../../core/object/node.ts'
import type { ClusterObject } from '../../../core/object/object.ts'
import type { Service, TaskSpec } from '../../../core/object/service.ts'
import type { Task, TaskStatus } from '../../../core/object/task.ts'
import type { StatusContext } from '../../../core/status/condition.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { Store } from '../../../core/store/store.ts'
import type { View } from '../../../core/store/view.ts'

export const nowMs = Date.UTC(2026, 10, 12, 3, 12, 40)
export const minutesAgo = (minutes: number): number => nowMs - minutes * 60_000

const meta = { version: 1, createdAtMs: minutesAgo(1_000), updatedAtMs: minutesAgo(1_000) }

export function cluster(more: Partial<Cluster> = {}): Cluster {
  return {
    kind: 'cluster',
    id: asId<ClusterId>('c'),
    ...meta,
    spec: defaultClusterSpec,
    joinSecrets: { worker: 'w', manager: 'm' },
    key: { publicKey: new Uint8Array(32), privateKey: new Uint8Array(32) },
    defaultAddressPool: [],
    subnetSize: 24,
    dataPathPort: 4789,
    ...more,
  }
}

export interface NodePlan extends Partial<Omit<Node, 'spec' | 'description'>> {
  readonly spec?: Partial<Node['spec']>
  readonly says?: Partial<NodeDescription>
}

export function worker(name: string, { spec, says, ...more }: NodePlan = {}): Node {
  return {
    kind: 'node',
    id: asId<NodeId>(name),
    ...meta,
    generation: 1,
    keys: { worker: new Uint8Array(32) },
    spec: { labels: {}, role: 'worker', availability: 'active', ...spec },
    status: { state: 'ready', address: '10.0.0.9' },
    description: {
      hostname: name,
      platform: { architecture: 'x86_64', os: 'linux' },
      resources: { nanoCpus: 4e9, memoryBytes: 8e9, generic: [] },
      engine: { version: '1', labels: {}, plugins: [] },
      runtime: 'docker',
      agentVersion: '1',
      ...says,
    },
    ...more,
  }
}

export function manager(name: string, plan: NodePlan = {}): Node {
  return worker(name, { ...plan, memberId: name, spec: { role: 'manager', ...plan.spec } })
}

/** The description of a node whose agent serves `agent node exec`. */
export const withHostAccess: Partial<NodeDescription> = {
  engine: { version: '1', labels: {}, plugins: [{ type: 'Feature', name: 'host-access' }] },
}

export function downFor(minutes: number, message = 'heartbeat failure'): Pick<Node, 'status'> {
  return { status: { state: 'down', message, downAtMs: minutesAgo(minutes) } }
}

export function service(
  name: string,
  task: Partial<TaskSpec> = {},
  more: Partial<Service> = {},
): Service {
  return {
    kind: 'service',
    id: asId<ServiceId>(name),
    ...meta,
    specVersion: 1,
    spec: {
      name,
      labels: {},
      mode: { type: 'replicated', replicas: 1 },
      task: { container: { image: `${name}:1` }, networks: [], forceUpdate: 0, ...task },
    },
    endpoint: { ports: [], virtualIps: [] },
    ...more,
  }
}

let taskCount = 0

/** Builds a task. Each task is newer than the one built before it. */
export function task(of: Service, status: Partial<TaskStatus>, more: Partial<Task> = {}): Task {
  const createdAtMs = minutesAgo(9) + ++taskCount
  return {
    kind: 'task',
    id: asId<TaskId>(`t${taskCount}`),
    ...meta,
    createdAtMs,
    serviceId: of.id,
    serviceName: of.spec.name,
    serviceLabels: of.spec.labels,
    slot: 1,
    spec: of.spec.task,
    specVersion: of.specVersion,
    ports: [],
    networks: [],
    status: { state: 'running', atMs: createdAtMs, message: '', ...status },
    desiredState: ['failed', 'rejected', 'complete', 'shutdown'].includes(status.state ?? '')
      ? 'shutdown'
      : 'running',
    ...more,
  }
}

export function viewOf(objects: readonly ClusterObject[]): View {
  const store = new Store()
  store.restore(1, objects)
  return store.committed
}

/**
 * Formats each condition with its consequences and its command. Urgent conditions are marked with
 * "!".
 */
export function linesOf(view: View, circumstances: StatusContext): readonly string[] {
  return conditionsOf(view, circumstances).conditions.flatMap((each) => [
    `${each.isUrgent ? '!' : '-'} ${each.message}`,
    ...each.follows.map(({ message }) => `  ${message}`),
    ...(each.command === undefined ? [] : [`  $ ${each.command}`]),
  ])
}

/** Returns the example cluster from the manual, which has three problems. */
export function berlin(): readonly ClusterObject[] {
  const report = service('shop_report', {
    placement: { constraints: ['node.labels.printer==yes'] },
  })
  const collector = service('iot_collector', {
    resources: { limits: { memoryBytes: 128 * 2 ** 20 } },
  })
  const waits =
    'no suitable node (scheduling constraints not satisfied on 3 nodes; 1 node not available for new tasks): no node satisfies node.labels.printer==yes; edge-3 is down'
  const error = 'task: non-zero exit (137): out of memory: killed by the kernel'
  const restarts = { count: 6, failures: 6, failingSinceMs: minutesAgo(9) }
  return [
    cluster({ spec: { ...defaultClusterSpec, labels: { 'skep.name': 'berlin' } } }),
    ...[manager('edge-1'), manager('edge-2')],
    manager('edge-3', { ...downFor(14), spec: { labels: { printer: 'yes' } } }),
    worker('edge-4', { says: { ...withHostAccess, fullDisk: { percent: 93, freeBytes: 1.9e9 } } }),
    ...[report, task(report, { state: 'pending', error: waits })],
    ...[collector, task(collector, { state: 'failed', error })],
    task(
      collector,
      { state: 'ready' },
      { desiredState: 'ready', restarts, startAtMs: nowMs + 9_000 },
    ),
  ]
}
