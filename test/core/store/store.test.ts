// Compares the store with a simple model that has one map for the committed state and one for the
// newest state.

import t from 'tap'
import { asId, type NodeId, type ServiceId, type TaskId } from '../../../core/base/id.ts'
import type { ClusterObject } from '../../../core/object/object.ts'
import type { Service } from '../../../core/object/service.ts'
import type { Task, TaskState } from '../../../core/object/task.ts'
import type { Change } from '../../../core/store/change.ts'
import { Store } from '../../../core/store/store.ts'
import { fc } from '../../support/fast-check.ts'

const meta = { version: 0, createdAtMs: 0, updatedAtMs: 0 }

function service(id: string, name: string): Service {
  return {
    ...meta,
    kind: 'service',
    id: asId<ServiceId>(id),
    spec: {
      name,
      labels: {},
      mode: { type: 'global' },
      task: { container: { image: 'i' }, networks: [], forceUpdate: 0 },
    },
    specVersion: 0,
    endpoint: { ports: [], virtualIps: [] },
  }
}

function task(id: string, serviceId: string, nodeId: string | undefined): Task {
  return {
    ...meta,
    kind: 'task',
    id: asId<TaskId>(id),
    serviceId: asId<ServiceId>(serviceId),
    serviceName: serviceId,
    serviceLabels: {},
    slot: 1,
    ...(nodeId === undefined ? {} : { nodeId: asId<NodeId>(nodeId) }),
    spec: { container: { image: 'i' }, networks: [], forceUpdate: 0 },
    specVersion: 0,
    ports: [],
    networks: [],
    status: {
      state: nodeId === undefined ? 'pending' : nodeId === 'n1' ? 'ready' : 'running',
      atMs: 0,
      message: '',
    },
    desiredState: 'running',
    hold: { next: 'running', isAgain: false },
  }
}

const ids = ['a', 'b', 'c']
const changeOf = fc.oneof(
  fc
    .record({ id: fc.constantFrom(...ids), name: fc.constantFrom('x', 'y', 'z') })
    .map(({ id, name }): Change => ({ type: 'put', object: service(id, `${name}-${id}`) })),
  fc
    .record({
      id: fc.constantFrom('t1', 't2', 't3', 't4'),
      serviceId: fc.constantFrom(...ids),
      nodeId: fc.constantFrom('n1', 'n2', undefined),
    })
    .map(
      ({ id, serviceId, nodeId }): Change => ({ type: 'put', object: task(id, serviceId, nodeId) }),
    ),
  fc.constantFrom(...ids).map((id): Change => ({ type: 'remove', kind: 'service', id })),
  fc
    .constantFrom('t1', 't2', 't3', 't4')
    .map((id): Change => ({ type: 'remove', kind: 'task', id })),
)
const step = fc.oneof(
  fc
    .array(changeOf, { minLength: 1, maxLength: 4 })
    .map((changes) => ({ type: 'propose' as const, changes })),
  fc.constant({ type: 'commit' as const }),
  fc.constant({ type: 'drop' as const }),
)

type Model = Map<string, ClusterObject>

function lay(model: Model, changes: readonly Change[]): void {
  for (const change of changes) {
    if (change.type === 'put') model.set(`${change.object.kind}/${change.object.id}`, change.object)
    else model.delete(`${change.kind}/${change.id}`)
  }
}

/**
 * Keeps only the last change for each object, because a real draft never both writes and removes
 * the same ID.
 */
function lastWords(changes: readonly Change[]): readonly Change[] {
  const words = new Map<string, Change>()
  for (const change of changes) {
    const key =
      change.type === 'put'
        ? `${change.object.kind}/${change.object.id}`
        : `${change.kind}/${change.id}`
    words.set(key, change)
  }
  return [...words.values()]
}

function sameIds(objects: readonly { readonly id: string }[]): string[] {
  return objects.map((object) => object.id).sort()
}

t.test('the committed and newest views match the model', async (t) => {
  fc.assert(
    fc.property(fc.array(step, { maxLength: 30 }), (steps) => {
      const store = new Store()
      let committed: Model = new Map()
      let flight: { index: number; changes: readonly Change[] }[] = []
      let index = 0
      for (const each of steps) {
        if (each.type === 'propose') {
          const changes = lastWords(each.changes)
          index++
          store.propose(index, changes)
          flight.push({ index, changes })
        } else if (each.type === 'commit') {
          const first = flight.shift()
          if (first === undefined) continue
          store.apply(first.index, first.changes)
          lay(committed, first.changes)
        } else {
          store.dropProposed()
          flight = []
        }
        const newest = new Map(committed)
        for (const entry of flight) lay(newest, entry.changes)
        for (const [view, model] of [
          [store.committed, committed],
          [store.newest, newest],
        ] as const) {
          const tasks = [...model.values()].filter((object) => object.kind === 'task')
          t.same(sameIds(view.all('task')), sameIds(tasks))
          t.equal(view.count('task'), tasks.length)
          for (const id of ids) {
            const wanted = tasks.filter((object) => object.serviceId === id)
            t.same(sameIds(view.tasksOfService(asId<ServiceId>(id))), sameIds(wanted))
            const there = model.get(`service/${id}`)
            t.equal(view.get('service', id), there)
            for (const name of ['x', 'y', 'z']) {
              const found = view.named('service', `${name}-${id}`)
              const isNamed = there?.kind === 'service' && there.spec.name === `${name}-${id}`
              t.equal(found, isNamed ? there : undefined)
            }
          }
          const inState = (state: TaskState) => tasks.filter(({ status }) => status.state === state)
          t.same(sameIds(view.pendingTasks()), sameIds(inState('pending')))
          const servicesIn = (state: TaskState) =>
            [...new Set(inState(state).map(({ serviceId }) => serviceId))].sort()
          t.same(view.waitingServices('dependency').toSorted(), servicesIn('ready'))
          t.same(view.waitingServices('pending').toSorted(), servicesIn('pending'))
          const onFirst = tasks.filter((object) => object.nodeId === 'n1')
          t.same(sameIds(view.tasksOfNode(asId<NodeId>('n1'))), sameIds(onFirst))
        }
      }
      committed = new Map()
    }),
    { numRuns: 60 },
  )
})

t.test("a node's cache token changes exactly when its tasks change", async (t) => {
  const store = new Store()
  const node = asId<NodeId>('n1')
  const put = (id: string, nodeId: string): Change => ({
    type: 'put',
    object: task(id, 'a', nodeId),
  })
  const remove = (id: string): Change => ({ type: 'remove', kind: 'task', id })
  let index = 0
  const propose = (...changes: Change[]): void => store.propose(++index, changes)
  const apply = (...changes: Change[]): void => {
    store.apply(++index, changes)
  }
  const acts: readonly (readonly [name: string, act: () => void, isOther: boolean])[] = [
    ['a task comes', () => propose(put('t', 'n1')), true],
    ['it is committed', () => store.apply(index, [put('t', 'n1')]), true],
    ['another node gets one', () => propose(put('u', 'n2')), false],
    ['its removal is proposed', () => propose(remove('t')), true],
    ['the proposal is dropped', () => store.dropProposed(), true],
    ['it is to move away', () => propose(put('t', 'n2')), true],
    ['the move is dropped', () => store.dropProposed(), true],
    ['a service comes', () => apply({ type: 'put', object: service('s', 's') }), false],
    ['it is gone', () => apply(remove('t')), true],
  ]
  for (const [name, act, isOther] of acts) {
    const before = store.newest.turnOfNode(node)
    act()
    const after = store.newest.turnOfNode(node)
    t.equal(!after.every((token, at) => token === before[at]), isOther, name)
  }
  const turn = store.newest.turnOfNode(node)
  const draft = store.draft({ index: 99, nowMs: 0 })
  t.same(draft.turnOfNode(node).slice(1), turn)
  apply(put('t', 'n1'))
  draft.remove('task', 't')
  t.ok(draft.turnOfNode(node)[0], 'a removal in a draft changes the token')
})

t.test('restoring a dump reproduces the store, regardless of insertion order', async (t) => {
  const one = new Store()
  one.apply(1, [{ type: 'put', object: service('b', 'b') }])
  one.apply(2, [{ type: 'put', object: service('a', 'a') }])
  one.apply(3, [{ type: 'put', object: task('t', 'a', 'n1') }])
  const other = new Store()
  other.apply(1, [{ type: 'put', object: service('gone', 'gone') }])
  other.restore(3, one.dump())
  t.same(other.dump(), one.dump())
  t.equal(other.appliedIndex, 3)
  t.equal(other.committed.named('service', 'gone'), undefined)
  t.same(sameIds(other.committed.tasksOfNode(asId<NodeId>('n1'))), ['t'])
})

t.test('an entry that was applied is not applied again', async (t) => {
  const store = new Store()
  store.apply(5, [{ type: 'put', object: service('a', 'a') }])
  t.same(store.apply(5, [{ type: 'remove', kind: 'service', id: 'a' }]), [])
  t.ok(store.committed.get('service', 'a'))
})

t.test('a draft sets versions and timestamps, and shows its own writes', async (t) => {
  const store = new Store()
  const first = store.draft({ index: 7, nowMs: 1_000 })
  const made = first.put<Service>(service('a', 'a'))
  t.match(made, { version: 7, createdAtMs: 1_000, updatedAtMs: 1_000 })
  store.propose(7, first.changes())
  const second = store.draft({ index: 8, nowMs: 2_000 })
  t.match(second.put<Service>(made), { version: 8, createdAtMs: 1_000, updatedAtMs: 2_000 })
  second.remove('service', 'a')
  t.equal(second.get('service', 'a'), undefined)
  t.same(second.changes(), [{ type: 'remove', kind: 'service', id: 'a' }])
  t.ok(store.newest.get('service', 'a'), 'a draft that is not proposed changes nothing')
})

t.test('a list is the same array until one of its objects changes', async (t) => {
  const store = new Store()
  const [n1, n2] = [asId<NodeId>('n1'), asId<NodeId>('n2')]
  const objects = [service('a', 'a'), task('t', 'a', n1), task('u', 'a', n2)]
  store.restore(1, objects)
  const [services, onFirst] = [store.committed.all('service'), store.committed.tasksOfNode(n1)]
  const draft = store.draft({ index: 2, nowMs: 0 })
  draft.put<Task>(task('v', 'a', n2))
  t.equal(draft.all('service'), services)
  t.equal(draft.tasksOfNode(n1), onFirst, 'another node has a new task')
  const moveAndFail = (): void => {
    draft.put<Task>(task('t', 'a', n2))
    t.same([draft.tasksOfNode(n1), sameIds(draft.tasksOfNode(n2))], [[], ['t', 'u', 'v']])
    throw new Error('a fault of the test')
  }
  t.throws(() => draft.atomically(moveAndFail), /a fault of the test/)
  t.equal(draft.tasksOfNode(n1), onFirst, 'the move is undone')
  t.same(sameIds(draft.tasksOfNode(n2)), ['u', 'v'])
})
