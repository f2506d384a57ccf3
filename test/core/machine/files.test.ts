// Tests the delivery of secrets from a manager to the tasks of a node, in virtual time.

import t from 'tap'
import { asId, type SecretId, type ServiceId } from '../../../core/base/id.ts'
import { assignmentsWhenLocked } from '../../../core/dispatch/files.ts'
import { noMeshChange } from '../../../core/dispatch/mesh.ts'
import { emptyOverlay, noOverlayChange } from '../../../core/dispatch/overlay.ts'
import type { Assignments } from '../../../core/dispatch/protocol.ts'
import { WorkerMachine } from '../../../core/machine/worker.ts'
import type { ServiceSpec } from '../../../core/object/service.ts'
import { SmallCluster } from './support/small-cluster.ts'

const unlockHint = '(a locked manager lacks this part of the task; run "agent unlock" on this node)'

const data = new TextEncoder().encode('bytes')

function webSpec(id: SecretId, replicas: number): ServiceSpec {
  const file = { name: 'pw', uid: '0', gid: '0', mode: 0o444 }
  const secrets = [{ secretId: id, secretName: 'pw', file }]
  return {
    name: 'web',
    labels: {},
    mode: { type: 'replicated', replicas },
    task: { container: { image: 'good', secrets }, networks: [], forceUpdate: 0 },
  }
}

/** Starts a cluster of two nodes with a secret and a service that uses the secret. */
function start(replicas: number): { cluster: SmallCluster; id: SecretId; web: ServiceId } {
  const cluster = new SmallCluster()
  cluster.startWorker('n2')
  cluster.advance(1_000)
  const spec = { name: 'pw', labels: {}, data }
  const id = asId<SecretId>(cluster.submit({ type: 'secret.create', spec }).id)
  const made = cluster.submit({ type: 'service.create', spec: webSpec(id, replicas) })
  cluster.advance(1_000)
  return { cluster, id, web: asId<ServiceId>(made.id) }
}

/** The nodes that hold the secret. */
function holders({ cluster, id }: { cluster: SmallCluster; id: SecretId }): string[] {
  return ['n1', 'n2'].filter((name) => cluster.worker(name).machine.file(id) !== undefined)
}

t.test('only the node that runs the task holds the secret, and only while it runs', async (t) => {
  const place = start(1)
  const { cluster, web } = place
  const [task] = cluster.view.tasksOfService(web)
  t.equal(task?.status.state, 'running')
  t.same(holders(place), [task?.nodeId])
  cluster.submit({ type: 'service.remove', id: web })
  cluster.advance(2_000)
  t.same(holders(place), [])
})

t.test('each node that runs a task of the service holds the secret', async (t) => {
  const place = start(2)
  t.same(holders(place), ['n1', 'n2'])
})

t.test('a restarted agent receives the secret again', async (t) => {
  const place = start(2)
  place.cluster.startWorker('n1')
  place.cluster.advance(1_000)
  t.same(holders(place), ['n1', 'n2'])
})

t.test(
  'a task reports that it is waiting for its secrets, and continues when they arrive',
  async (t) => {
    const { cluster, id, web } = start(1)
    const [found] = cluster.view.tasksOfService(web)
    if (found === undefined) throw new Error('no task')
    const task = { ...found, status: { state: 'assigned', atMs: 0, message: '' } } as const
    const machine = new WorkerMachine()
    const lists = { tasks: [], removed: [], files: [], removedFiles: [] }
    const changes = { overlay: noOverlayChange, mesh: noMeshChange }
    const nothing = { isComplete: false, ...lists, ...changes }
    const assign = (assignments: Partial<Assignments>) =>
      machine
        .step({ type: 'assigned', nowMs: 1, assignments: { ...nothing, ...assignments } })
        .filter(({ type }) => type !== 'store' && type !== 'log')
    machine.step({ type: 'listed', nowMs: 0, containers: new Map() })
    const before = assign({ isComplete: true, tasks: [task] })
    t.same(
      before.map((effect) => effect.type),
      ['report'],
    )
    t.match(machine.reports(), [
      { status: { state: /^assigned$/, error: 'waiting for secret pw' } },
    ])
    t.same(assign({}), [], 'the wait is reported only once')
    for (const [isLocked, error] of [
      [true, `waiting for unlock: secret pw ${unlockHint}`],
      [false, 'waiting for secret pw'],
    ] as const) {
      const told = machine.step({ type: 'lockChanged', nowMs: 1, isLocked })
      t.match(told, [{ type: 'log' }, { type: 'report', reports: [{ status: { error } }] }])
    }
    const after = assign({ files: [{ id, data, isOffline: true }] })
    t.match(after, [{ type: 'run', operation: 'prepare' }, { type: 'report' }])
    t.equal(machine.reports()[0]?.status.error, undefined)
  },
)

t.test(
  'a locked manager receives only data that may be stored unencrypted, and keeps what it already has',
  async (t) => {
    const { cluster, id, web } = start(1)
    const [found] = cluster.view.tasksOfService(web)
    if (found === undefined) throw new Error('no task')
    const status = { state: 'assigned', atMs: 0, message: '' } as const
    const container = { ...found.spec.container, env: ['WORD=horse'] }
    const task = { ...found, status, spec: { ...found.spec, container } }
    const changes = { overlay: noOverlayChange, mesh: noMeshChange }
    const files = [{ id, data, isOffline: true }]
    const all = {
      isComplete: true,
      tasks: [task],
      removed: [],
      files,
      removedFiles: [],
      ...changes,
    }
    const told = assignmentsWhenLocked(all)
    t.notMatch(JSON.stringify(told), 'horse')
    const memory = { overlay: emptyOverlay, mesh: noMeshChange }
    for (const [what, known, runs] of [
      ['restarted', { tasks: [task], files }, true],
      ['without power since', { tasks: [], files: [] }, false],
    ] as const) {
      const machine = new WorkerMachine()
      machine.step({ type: 'restored', nowMs: 0, ...memory, ...known })
      machine.step({ type: 'lockChanged', nowMs: 0, isLocked: true })
      machine.step({ type: 'listed', nowMs: 1, containers: new Map() })
      const effects = [
        ...machine.step({ type: 'sessionOpened', nowMs: 1 }),
        ...machine.step({ type: 'assigned', nowMs: 2, assignments: told }),
      ]
      const run = effects.find((effect) => effect.type === 'run')
      t.same(run?.task.spec.container.env, runs ? ['WORD=horse'] : undefined, what)
      const [report] = machine.reports()
      t.equal(
        report?.status.error,
        runs ? undefined : `waiting for unlock: secret pw, environment ${unlockHint}`,
      )
    }
  },
)

t.test('a task that fails before it runs releases its files', async (t) => {
  const { cluster, id, web } = start(1)
  const [found] = cluster.view.tasksOfService(web)
  if (found === undefined) throw new Error('no task')
  const task = { ...found, status: { state: 'assigned', atMs: 0, message: '' } } as const
  const machine = new WorkerMachine()
  machine.step({ type: 'listed', nowMs: 0, containers: new Map() })
  const files = [{ id, data, isOffline: true }]
  const changes = { overlay: noOverlayChange, mesh: noMeshChange }
  const none = { removed: [], removedFiles: [], ...changes }
  const assignments = { isComplete: true, tasks: [task], files, ...none }
  machine.step({ type: 'assigned', nowMs: 1, assignments })
  const result = { type: 'failed', message: 'No such image', isEngineLost: false } as const
  const ended = machine.step({ type: 'operationEnded', nowMs: 2, taskId: task.id, result })
  t.match(
    ended.filter(({ type }) => type === 'release'),
    [{ taskId: task.id }],
  )
  const later = machine.step({ type: 'engineLost', nowMs: 3, reason: 'x' })
  t.same(
    later.filter(({ type }) => type === 'release'),
    [],
    'once',
  )
})

/**
 * Restarts the task's node without a manager. Returns the number of stored files and the resulting
 * task states.
 */
function restart(place: ReturnType<typeof start>): { files: number; states: string[] } {
  const { cluster, id, web } = place
  const [task] = cluster.view.tasksOfService(web)
  if (task?.nodeId === undefined) throw new Error('no task')
  const before = cluster.worker(task.nodeId).memory
  const machine = new WorkerMachine()
  machine.step({ type: 'restored', nowMs: 0, ...before })
  machine.step({ type: 'listed', nowMs: 1, containers: new Map() })
  for (const effect of machine.step({ type: 'ticked', nowMs: 30_000 })) {
    if (effect.type !== 'run' || effect.operation !== 'remove') continue
    const result = { type: 'removed' } as const
    machine.step({ type: 'operationEnded', nowMs: 30_001, taskId: task.id, result })
  }
  t.equal(machine.file(id) !== undefined, before.files.length > 0)
  const states = machine.reports().map(({ status }) => `${status.state} ${status.error ?? ''}`)
  return { files: before.files.length, states }
}

t.test(
  'a node that starts while disconnected has its secrets, unless offline copies are forbidden',
  async (t) => {
    const place = start(1)
    const { cluster, id } = place
    t.same(restart(place), { files: 1, states: ['preparing '] })

    const secret = cluster.view.get('secret', id)
    if (secret === undefined) throw new Error('no secret')
    const { version, spec } = secret
    const labels = { 'skep.offline': 'false' }
    cluster.submit({ type: 'secret.update', id, version, spec: { ...spec, labels } })
    cluster.advance(100)
    t.same(holders(place).length, 1, 'the secret remains in memory')
    t.same(restart(place), { files: 0, states: ['assigned waiting for secret pw'] })
  },
)

t.test('the cluster can forbid offline copies of all secrets and allow them again', async (t) => {
  const place = start(1)
  const { cluster } = place
  for (const [allowed, files] of [
    ['false', 0],
    ['true', 1],
  ] as const) {
    const { id, version, spec } = cluster.view.cluster() ?? {}
    if (id === undefined || version === undefined || spec === undefined) throw new Error('none')
    const labels = { 'skep.offline-secrets': allowed }
    cluster.submit({
      type: 'cluster.update',
      version,
      spec: { ...spec, labels },
      rotate: {},
      freshUnlockKey: new Uint8Array(32),
      isUnlockKeyRotated: false,
    })
    cluster.advance(100)
    t.equal(restart(place).files, files)
  }
})
