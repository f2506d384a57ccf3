// Compares the status with an independent definition of a healthy cluster. Each case starts from a
// healthy cluster and applies a few random changes, some of which are harmless. The oracle reads only
// the objects' fields, and shares no code with core/status.

import t from 'tap'
import type { Node, NodeState } from '../../../core/object/node.ts'
import type { Service, UpdateState } from '../../../core/object/service.ts'
import type { DesiredState, Task, TaskState } from '../../../core/object/task.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { verdictOf } from '../../../core/status/verdict.ts'
import { fc } from '../../support/fast-check.ts'
import { cluster, manager, minutesAgo, nowMs, service, task, viewOf, worker } from './objects.ts'

interface World {
  readonly nodes: readonly Node[]
  readonly services: readonly Service[]
  readonly tasks: readonly Task[]
  readonly awaitedIds: readonly Node['id'][]
  readonly learnerIds: readonly Node['id'][]
}

function healthyWorld(replicas: number): World {
  const nodes = [manager('node-a'), manager('node-b'), worker('node-c'), worker('node-d')]
  const withMode = (name: string, mode: Service['spec']['mode'], more: Partial<Service> = {}) => {
    const plain = service(name, { restart: { condition: 'on-failure', maxAttempts: 5 } }, more)
    return { ...plain, specVersion: 2, spec: { ...plain.spec, mode } }
  }
  const web = withMode('svc-web', { type: 'replicated', replicas })
  const every = withMode('svc-every', { type: 'global' })
  const once = { type: 'replicated-job', maxConcurrent: 1, totalCompletions: 1 } as const
  const job = withMode('svc-job', once, { job: { iteration: 0, lastExecutionMs: minutesAgo(9) } })
  const tasks = [
    ...nodes.slice(0, replicas).map(({ id }, at) => task(web, {}, { slot: at + 1, nodeId: id })),
    ...nodes.map(({ id }) => task(every, {}, { slot: 0, nodeId: id })),
    ...nodes
      .slice(0, 1)
      .map(({ id }) =>
        task(job, { state: 'complete' }, { nodeId: id, jobIteration: 0, desiredState: 'complete' }),
      ),
  ]
  return { nodes, services: [web, every, job], tasks, awaitedIds: [], learnerIds: [] }
}

type Change = (world: World) => World

function changeOne<Key extends 'nodes' | 'services' | 'tasks', Value>(
  key: Key,
  values: fc.Arbitrary<Value>,
  change: (object: World[Key][number], value: Value) => readonly World[Key][number][],
): fc.Arbitrary<Change> {
  return fc.tuple(fc.nat(99), values).map(([index, value]) => (world) => ({
    ...world,
    [key]: world[key].flatMap((object, at, all) =>
      at === index % all.length ? change(object, value) : [object],
    ),
  }))
}

const taskStates = fc.constantFrom<TaskState>(
  ...(['pending', 'assigned', 'preparing', 'ready', 'starting', 'running'] as const),
  ...(['complete', 'shutdown', 'failed', 'rejected', 'orphaned'] as const),
)
const nodeStates = fc.constantFrom<NodeState>('unknown', 'down', 'disconnected')
const updateStates = fc.constantFrom<UpdateState>(
  ...(['updating', 'paused', 'completed'] as const),
  ...(['rollback_started', 'rollback_paused', 'rollback_completed'] as const),
)
const none = fc.constant(undefined)
const isJob = ({ job }: Service): boolean => job !== undefined
const oldVersion = (each: Task): Task => ({
  ...each,
  specVersion: 1,
  spec: { ...each.spec, container: { image: 'old' } },
})

const change: fc.Arbitrary<Change> = fc.oneof(
  changeOne(
    'nodes',
    fc.record({ state: nodeStates, message: fc.constantFrom('heartbeat failure', 'node left') }),
    (node, status) => [{ ...node, status }],
  ),
  changeOne('nodes', fc.constantFrom('drain', 'pause'), (node, availability) => [
    { ...node, spec: { ...node.spec, availability } },
  ]),
  changeOne('nodes', fc.constantFrom('manager', 'worker'), (node, role) => [
    { ...node, spec: { ...node.spec, role } },
  ]),
  changeOne('nodes', none, (node) => [node, worker(`${node.id}-new`)]),
  changeOne('tasks', taskStates, (each, state) => [{ ...each, status: { ...each.status, state } }]),
  changeOne('tasks', fc.constantFrom<DesiredState>('shutdown', 'remove'), (each, desiredState) =>
    each.jobIteration === undefined ? [{ ...each, desiredState }] : [each],
  ),
  changeOne('tasks', none, (each) => (each.jobIteration === undefined ? [] : [each])),
  changeOne('tasks', none, (each) => [each.jobIteration === undefined ? oldVersion(each) : each]),
  changeOne('tasks', fc.constantFrom(1, 2), (each, failures) => [
    { ...each, restarts: { count: failures, failures } },
  ]),
  // An earlier task of the same slot, which is either history or still running.
  changeOne(
    'tasks',
    fc.record({
      state: fc.constantFrom<TaskState>('failed', 'shutdown', 'running'),
      desiredState: fc.constantFrom<DesiredState>('shutdown', 'running'),
    }),
    (each, { state, desiredState }) => {
      if (each.jobIteration !== undefined) return [each]
      const id = `${each.id}-${state}` as Task['id']
      return [{ ...oldVersion(each), id, desiredState, status: { ...each.status, state } }, each]
    },
  ),
  changeOne('services', updateStates, (each, state) => [
    isJob(each) ? each : { ...each, updateStatus: { state, message: state } },
  ]),
  changeOne('services', fc.nat(4), (each, replicas) => [
    each.spec.mode.type === 'replicated'
      ? { ...each, spec: { ...each.spec, mode: { type: 'replicated', replicas } } }
      : each,
  ]),
  fc.nat(3).map((at) => (world) => ({
    ...world,
    awaitedIds: world.nodes.slice(at, at + 1).map(({ id }) => id),
  })),
  fc.constant((world) => ({ ...world, learnerIds: world.nodes.slice(0, 1).map(({ id }) => id) })),
)

const worlds = fc
  .tuple(fc.nat(3), fc.array(change, { maxLength: 3 }))
  .map(([replicas, changes]) =>
    changes.reduce((world, apply) => apply(world), healthyWorld(replicas)),
  )
  .filter(({ tasks, nodes }) =>
    [tasks, nodes].every((all) => new Set(all.map(({ id }) => id)).size === all.length),
  )

/** The promise of `agent status`: all nodes are reachable, and all services run as specified. */
function isHealthy(world: World): boolean {
  const isInOrder = (node: Node): boolean => {
    const isVoter = node.memberId !== undefined && !world.learnerIds.includes(node.id)
    const hasRole = node.spec.role === 'manager' ? isVoter : node.memberId === undefined
    if (node.spec.availability === 'drain') return node.status.state !== 'ready' || hasRole
    return node.status.state === 'ready' && !world.awaitedIds.includes(node.id) && hasRole
  }
  return (
    world.nodes.every(isInOrder) && world.services.every((each) => runsAsSpecified(world, each))
  )
}

function runsAsSpecified({ nodes, tasks: all }: World, each: Service): boolean {
  const nodeOf = (one: Task) => nodes.find(({ id }) => id === one.nodeId)
  const tasks = all.filter(({ serviceId }) => serviceId === each.id)
  const running = tasks.filter(
    (one) => one.status.state === 'running' && nodeOf(one)?.status.state === 'ready',
  )
  // These services restart only after a failure, so a task that exits with 0 has done its work.
  const finished = tasks.filter(
    (one) => one.status.state === 'complete' && one.desiredState !== 'remove',
  )
  if (isJob(each)) return running.length + finished.length === 1
  if (!/^$|completed$/.test(each.updateStatus?.state ?? '')) return false
  const isProper = (one: Task): boolean =>
    one.desiredState === 'running' &&
    one.spec.container.image !== 'old' &&
    nodeOf(one)?.spec.availability !== 'drain'
  if (!running.every(isProper)) return false
  const done = [...running, ...finished.filter((one) => one.spec.container.image !== 'old')]
  const { mode } = each.spec
  if (mode.type === 'replicated') return done.length === mode.replicas
  return nodes
    .filter(({ status, spec }) => status.state === 'ready' && spec.availability === 'active')
    .every(({ id }) => done.some(({ nodeId }) => nodeId === id))
}

/**
 * Reports whether the controllers would have nothing left to do and every manager votes. Otherwise
 * the status may rightly report a transition or a reduced fault tolerance in a healthy cluster.
 */
function isAtRest({ nodes, tasks }: World): boolean {
  const isSettled = ({ status: { state }, desiredState, nodeId }: Task): boolean => {
    const node = nodes.find(({ id }) => id === nodeId)
    const isAvailable = node?.status.state === 'ready' && node.spec.availability !== 'drain'
    return state === 'running' ? isAvailable : state === 'complete' || desiredState === 'shutdown'
  }
  const hasLive = (slot: Task): boolean =>
    tasks.some(
      (one) =>
        one.serviceId === slot.serviceId &&
        one.nodeId === slot.nodeId &&
        one.specVersion === 2 &&
        ['running', 'complete'].includes(one.status.state),
    )
  return (
    tasks.every((one) => isSettled(one) && hasLive(one)) &&
    nodes.every(({ memberId, status }) => memberId === undefined || status.state === 'ready')
  )
}

function statusOf(world: World, atMs: number) {
  const { nodes, services, tasks, awaitedIds, learnerIds } = world
  const leaderReport = { type: 'report', awaitedIds, learnerIds } as const
  return conditionsOf(viewOf([cluster(), ...nodes, ...services, ...tasks]), {
    nowMs: atMs,
    leaderReport,
    nonVoterIds: learnerIds,
  })
}

const times = fc.constantFrom(nowMs, nowMs + 86_400_000)
const runs = { numRuns: 3_000 }

t.test(
  'the status is empty only if the cluster is healthy, and always if it is at rest',
  async (t) => {
    const seen = { healthy: 0, unhealthy: 0 }
    fc.assert(
      fc.property(worlds, times, (world, atMs) => {
        const { conditions, transitions } = statusOf(world, atMs)
        const isEmpty = conditions.length + transitions.length === 0
        const isWell = isHealthy(world)
        seen[isWell ? 'healthy' : 'unhealthy']++
        return isWell ? isEmpty || !isAtRest(world) : !isEmpty
      }),
      runs,
    )
    t.ok(Math.min(seen.healthy, seen.unhealthy) > runs.numRuns / 5, JSON.stringify(seen))
  },
)

t.test("a worker's verdict agrees with the manager's status, and contains no names", async () => {
  fc.assert(
    fc.property(worlds, times, (world, atMs) => {
      const status = statusOf(world, atMs)
      const verdict = verdictOf(status, worker('node-d').id)
      return (
        verdict.problemCount === status.conditions.length &&
        verdict.transitionCount === status.transitions.length &&
        !/node-[a-d]\b|svc-/.test(JSON.stringify(verdict))
      )
    }),
    { numRuns: 300 },
  )
})
