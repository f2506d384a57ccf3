// Tests how a worker combines task information from its managers, its disk and its engine, in any
// order.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import { asId, type NetworkId, type ServiceId, type TaskId } from '../../../core/base/id.ts'
import { limits } from '../../../core/base/limits.ts'
import { noMeshChange } from '../../../core/dispatch/mesh.ts'
import { noOverlayChange } from '../../../core/dispatch/overlay.ts'
import type { Assignments } from '../../../core/dispatch/protocol.ts'
import {
  adopt,
  begin,
  type ContainerFacts,
  end,
  exited,
  networksSeen,
  newDriver,
  nextStep,
  renew,
} from '../../../core/machine/task-driver.ts'
import { type WorkerEvent, WorkerMachine, type WorkerMemory } from '../../../core/machine/worker.ts'
import type { Task } from '../../../core/object/task.ts'
import { SmallCluster } from './support/small-cluster.ts'

/** Returns a task that runs on node n1, and the state that the node has stored. */
function runningTask(): { readonly task: Task; readonly memory: WorkerMemory } {
  const cluster = new SmallCluster()
  const spec = {
    name: 'web',
    labels: {},
    mode: { type: 'replicated', replicas: 1 },
    task: { container: { image: 'good' }, networks: [], forceUpdate: 0 },
  } as const
  const id = asId<ServiceId>(cluster.submit({ type: 'service.create', spec }).id)
  cluster.advance(1_000)
  const [task] = cluster.view.tasksOfService(id)
  if (task?.status.state !== 'running') throw new Error('no running task')
  return { task, memory: cluster.worker('n1').memory }
}

function assign(tasks: readonly Task[]): WorkerEvent {
  const none = { removed: [], files: [], removedFiles: [] }
  const changes = { overlay: noOverlayChange, mesh: noMeshChange }
  const assignments: Assignments = { isComplete: true, tasks, ...none, ...changes }
  return { type: 'assigned', nowMs: 10, assignments }
}

const container: ContainerFacts = {
  state: 'running',
  health: 'none',
  started: {
    container: { id: 'c1', pid: 7, exitCode: 0 },
    ports: [],
    addresses: [],
    hasHealthCheck: false,
  },
}

t.test(
  'a container is stopped if its task was shut down before the engine listed its containers',
  async (t) => {
    const { task, memory } = runningTask()
    for (const told of ['the task is to shut down', 'the task is no longer here'] as const) {
      const machine = new WorkerMachine()
      machine.step({ type: 'restored', nowMs: 0, ...memory, tasks: [task] })
      machine.step({ type: 'sessionOpened', nowMs: 5 })
      const isGone = told === 'the task is no longer here'
      machine.step(assign(isGone ? [] : [{ ...task, desiredState: 'shutdown' }]))
      const taskId = task.id
      machine.step({ type: 'healthChanged', nowMs: 11, taskId, health: 'healthy' })
      t.match(
        machine.tasks(),
        [{ status: { state: /^running$/ } }],
        `${told}: the state of the container is still unknown`,
      )
      const containers = new Map([[taskId, container]])
      const effects = machine.step({ type: 'listed', nowMs: 12, containers })
      t.match(
        effects.filter(({ type }) => type === 'run'),
        [{ operation: 'stop' }],
        told,
      )
      machine.step({ type: 'operationEnded', nowMs: 13, taskId, result: { type: 'stopped' } })
      t.match(machine.reports(), [{ status: { state: /^shutdown$/ } }])
    }
  },
)

/** Returns a worker that has adopted the running container of a task. */
function workerWithTask(): { readonly machine: WorkerMachine; readonly task: Task } {
  const { task } = runningTask()
  const machine = new WorkerMachine()
  machine.step(assign([task]))
  machine.step({ type: 'listed', nowMs: 11, containers: new Map([[task.id, container]]) })
  return { machine, task }
}

t.test(
  "a client's restart keeps the task, even if the containers are listed meanwhile",
  async (t) => {
    const { machine, task } = workerWithTask()
    const at = { nowMs: 12, taskId: task.id }
    t.match(machine.step({ type: 'restartRequested', ...at }), [{ operation: 'restart' }])
    t.same(machine.step({ type: 'restartRequested', ...at }), [], 'restarts do not overlap')
    machine.step({ type: 'stoppedForRestart', ...at })
    const exit = { exitCode: 0, isOomKilled: false }
    const ended: ContainerFacts = { state: 'ended', health: 'none', exit }
    machine.step({ type: 'listed', nowMs: 12, containers: new Map([[task.id, ended]]) })
    const again = { id: 'c1', pid: 8, exitCode: 0 }
    const started = { ...present(container.started, 'a start'), container: again }
    machine.step({ type: 'operationEnded', ...at, result: { type: 'started', started } })
    t.has(machine.reports(), [{ status: { state: 'running', container: again } }])
  },
)

t.test('a failed or canceled restart ends the task only after a stop', async (t) => {
  for (const isCanceled of [false, true]) {
    const { machine, task } = workerWithTask()
    const at = { nowMs: 12, taskId: task.id }
    machine.step({ type: 'restartRequested', ...at })
    const effects = machine.step(
      assign([{ ...task, desiredState: isCanceled ? 'shutdown' : 'running' }]),
    )
    t.equal(
      effects.some(({ type }) => type === 'cancel'),
      isCanceled,
    )
    const result = { type: 'failed', message: 'no start', isEngineLost: false } as const
    t.has(machine.step({ type: 'operationEnded', ...at, result }), [{ operation: 'stop' }])
    machine.step({ type: 'operationEnded', ...at, result: { type: 'stopped' } })
    const status = isCanceled ? { state: 'shutdown' } : { state: 'failed', cause: 'machine' }
    t.has(machine.reports(), [{ status }])
  }
})

t.test("a client's stop is an interruption, except for a job", async (t) => {
  for (const job of [{}, { jobIteration: 0 }]) {
    const { machine, task } = workerWithTask()
    const at = { nowMs: 12, taskId: task.id }
    machine.step(assign([{ ...task, ...job }]))
    machine.step({ type: 'stopExpected', ...at, isExpected: true })
    machine.step({ type: 'exited', ...at, exit: { exitCode: 143, isOomKilled: false } })
    t.equal(machine.reports()[0]?.status.cause, 'jobIteration' in job ? undefined : 'machine')
  }
})

t.test('a running container is stopped even if its task is recorded as stopped', async (t) => {
  const { task, memory } = runningTask()
  const machine = new WorkerMachine()
  const ended = { ...task, desiredState: 'shutdown', status: { ...task.status, state: 'shutdown' } }
  machine.step({ type: 'restored', nowMs: 0, ...memory, tasks: [ended as Task] })
  const effects = machine.step({
    type: 'listed',
    nowMs: 12,
    containers: new Map([[task.id, container]]),
  })
  t.match(
    effects.filter(({ type }) => type === 'run'),
    [{ operation: 'stop' }],
  )
})

t.test(
  'a warning about a discarded setting stays in the task status while the task runs',
  async (t) => {
    const { task } = runningTask()
    const fresh = newDriver({ ...task, status: { ...task.status, state: 'ready' } })
    const warning = 'memory limit discarded'
    const started = { ...present(container.started, 'a start'), warning }
    const runs = adopt(fresh, { ...container, started }, 5)
    t.match(runs.status, { state: /^running$/, error: warning })
    const { status } = exited(runs, { exitCode: 0, isOomKilled: false }, 6)
    t.equal(status.state, 'complete')
    t.equal(status.error, undefined)
  },
)

t.test(
  'an exit that overtakes the result of the start keeps its container and exit code',
  async (t) => {
    const { task } = runningTask()
    const fresh = newDriver({ ...task, status: { state: 'ready', atMs: 0, message: '' } })
    const starting = begin(adopt(fresh, { state: 'created', health: 'none' }, 5), 'start', 5)
    const started = { type: 'started', started: present(container.started, 'a start') } as const
    const exit = (exitCode: number) => exited(starting, { exitCode, isOomKilled: false }, 6)
    t.has(end(exit(0), started, 7).status, { state: 'complete', container: { id: 'c1' } })
    t.has(end(exit(3), started, 7).status, { state: 'failed', container: { exitCode: 3, pid: 0 } })
    for (const isEngineLost of [false, true]) {
      const { status } = end(exit(0), { type: 'failed', message: 'gone', isEngineLost }, 7)
      t.equal(status.state, 'complete', 'a program that has run keeps its result')
    }
  },
)

t.test('a worker reports no more volumes than the managers accept', async (t) => {
  const machine = new WorkerMachine()
  const names = Array.from({ length: limits.volumesPerNodeMax }, (_, at) => `data-${at}`)
  machine.step({ type: 'volumesListed', nowMs: 0, names, missing: ['away'] })
  const told = present(machine.volumes(), 'volumes').names
  t.equal(told.length, limits.volumesPerNodeMax)
  t.equal(told.at(-1), 'away')
})

t.test(
  'a task that was stopped externally reports the cause, and its exit code only if that is not zero',
  async (t) => {
    const runs = adopt(newDriver(runningTask().task), container, 5)
    const error = 'this machine was shut down'
    for (const [exitCode, want] of [
      [0, `task: ${error}`],
      [143, `task: non-zero exit (143): ${error}`],
    ] as const) {
      const { status } = exited(runs, { exitCode, isOomKilled: false, error }, 6)
      t.match(status, { state: /^failed$/, error: want })
    }
  },
)

t.test('a task whose container an earlier run of the agent created becomes ready', async (t) => {
  const { task, memory } = runningTask()
  const containers = new Map([[task.id, { state: 'created', health: 'none' } as const]])
  for (const state of ['assigned', 'preparing'] as const) {
    const waiting: Task = {
      ...task,
      desiredState: 'ready',
      status: { state, atMs: 0, message: '' },
    }
    for (const stored of [[waiting], []]) {
      const machine = new WorkerMachine()
      machine.step({ type: 'restored', nowMs: 0, ...memory, tasks: stored })
      machine.step({ type: 'listed', nowMs: 1, containers })
      machine.step({ type: 'sessionOpened', nowMs: 5 })
      machine.step(assign([waiting]))
      t.match(
        machine.reports(),
        [{ status: { state: /^ready$/ } }],
        `${state}, ${stored.length} stored`,
      )
    }
  }
})

t.test('a task does not start while a stopping task has the same address', async (t) => {
  const running = runningTask()
  const networks = [{ networkId: asId<NetworkId>('net'), addresses: ['10.0.1.3/24'], aliases: [] }]
  const old = { ...running.task, networks }
  const status = { state: 'ready', atMs: 0, message: '' } as const
  const next = { ...old, id: asId<TaskId>('next'), status }
  const machine = new WorkerMachine()
  const operations = (event: WorkerEvent): readonly string[] =>
    machine.step(event).flatMap((effect) => (effect.type === 'run' ? effect.operation : []))
  machine.step(assign([{ ...old, desiredState: 'shutdown' }, next]))
  const containers = new Map<TaskId, ContainerFacts>([
    [old.id, container],
    [next.id, { state: 'created', health: 'none' }],
  ])
  t.same(operations({ type: 'listed', nowMs: 11, containers }), ['stop'])
  const result = { type: 'stopped' } as const
  t.same(operations({ type: 'operationEnded', nowMs: 12, taskId: old.id, result }), ['start'])
})

t.test('a task that was stopped as unhealthy is restarted without a manager', async (t) => {
  const { machine, task } = workerWithTask()
  const at = { nowMs: 60_000, taskId: task.id }
  machine.step({ type: 'sessionLost', nowMs: 12 })
  machine.step({ type: 'healthChanged', ...at, health: 'unhealthy' })
  const operations = (['stopped', 'removed'] as const)
    .flatMap((type) => machine.step({ type: 'operationEnded', ...at, result: { type } }))
    .flatMap((effect) => (effect.type === 'run' ? effect.operation : []))
  t.same(operations, ['remove', 'prepare'])
})

t.test('an unhealthy task that exits with 0 is not described as a non-zero exit', async (t) => {
  const { machine, task } = workerWithTask()
  const at = { nowMs: 60_000, taskId: task.id }
  machine.step({ type: 'healthChanged', ...at, health: 'unhealthy' })
  const effects = [
    ...machine.step({ type: 'exited', ...at, exit: { exitCode: 0, isOomKilled: false } }),
    ...machine.step({ type: 'operationEnded', ...at, result: { type: 'stopped' } }),
  ]
  t.match(JSON.stringify(effects), '"task: dockerexec: unhealthy container"')
})

t.test('a container that is gone before its start is created again, but only once', async (t) => {
  const { task } = runningTask()
  const ready = { ...task, status: { state: 'ready', atMs: 0, message: 'prepared' } } as const
  const gone = {
    type: 'failed',
    message: 'no container',
    isEngineLost: false,
    isGone: true,
  } as const
  const created = adopt(newDriver(ready), { state: 'created', health: 'none' }, 1)
  const first = end(begin(created, 'start', 2), gone, 3)
  t.strictSame(nextStep(first), { type: 'run', operation: 'remove' })
  const renewed = renew(first, 4)
  t.strictSame(nextStep(renewed), { type: 'run', operation: 'prepare' })
  const prepared = end(begin(renewed, 'prepare', 5), { type: 'prepared', containerId: 'c' }, 6)
  t.strictSame(nextStep(prepared), { type: 'run', operation: 'start' })
  t.equal(end(begin(prepared, 'start', 7), gone, 8).status.state, 'failed')
  const noImage = { type: 'failed', message: 'no such image', isEngineLost: false } as const
  const { state } = end(begin(renewed, 'prepare', 5), noImage, 6).status
  t.equal(state, 'rejected', 'a failed pull does not count as a run')
})

t.test('a task whose container has lost a network is replaced, unless it runs once', async (t) => {
  const { task } = runningTask()
  const container = present(task.status.container, 'a container')
  const endpoints = [{ networkId: asId<NetworkId>('back'), mac: '', addresses: ['10.0.1.2'] }]
  const whole = { container, ports: [], addresses: ['10.0.1.2'], endpoints, hasHealthCheck: false }
  const stored = { ...task, status: { ...task.status, addresses: whole.addresses, endpoints } }
  const list = (of: Task, started: typeof whole) =>
    adopt(newDriver(of), { state: 'running', health: 'none', started }, 1)
  t.equal(nextStep(networksSeen(list(stored, whole), whole)).type, 'none')
  for (const cut of [
    { ...whole, endpoints: [] },
    { ...whole, addresses: [] },
  ]) {
    // The second container was disconnected while the agent was not running.
    for (const driver of [networksSeen(list(stored, whole), cut), list(stored, cut)]) {
      t.strictSame(nextStep(driver), { type: 'run', operation: 'stop' })
      const { status } = end(begin(driver, 'stop', 2), { type: 'stopped' }, 3)
      t.has(status, { state: 'failed', cause: 'machine' })
    }
    const job = list({ ...stored, jobIteration: 1 }, cut)
    t.equal(nextStep(job).type, 'none')
    t.equal(job.status.error, 'the container was disconnected from one of its networks')
  }
})
