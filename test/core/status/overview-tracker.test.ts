// Tests the rows of the overview tracker, and that applying its changes always gives the same
// result as a fresh overview.

import { deepStrictEqual } from 'node:assert'
import t from 'tap'
import { CodedError } from '../../../core/base/error.ts'
import type { Task } from '../../../core/object/task.ts'
import { suspendedError } from '../../../core/object/volume/reservation.ts'
import { applyChange, type Overview, type OverviewChange } from '../../../core/status/overview.ts'
import { type OverviewInput, OverviewTracker } from '../../../core/status/overview-tracker.ts'
import { ownView } from '../../../core/status/own-view.ts'
import { Store } from '../../../core/store/store.ts'
import { fc } from '../../support/fast-check.ts'
import { labelNode } from '../machine/support/host-story.ts'
import { create, open, setNode, spec, update } from '../machine/support/one-service.ts'
import type { SmallCluster } from '../machine/support/small-cluster.ts'
import {
  berlin,
  cluster,
  manager,
  minutesAgo,
  nowMs,
  service,
  task,
  viewOf,
  worker,
} from './objects.ts'
import { objectsOf } from './small-store.ts'

const sent = (line: OverviewChange): OverviewChange => JSON.parse(JSON.stringify(line))

function fresh(input: OverviewInput): Overview {
  const tracker = new OverviewTracker()
  tracker.look(input, 0)
  return applyChange(undefined, sent(tracker.whole()))
}

t.test('the rows show a failed task during its restart delay, and pending tasks', async (t) => {
  const overview = fresh({
    view: viewOf(berlin()),
    nowMs,
    ownName: 'edge-1',
    leaderId: worker('edge-2').id,
  })
  t.same(overview.Cluster, {
    Name: 'berlin',
    Scope: 'cluster',
    AnsweredBy: 'edge-1',
    UtcOffsetMs: 0,
  })
  t.same(
    overview.Nodes.map(({ Role }) => Role),
    ['manager', 'leader', 'manager', 'worker'],
  )
  t.equal(overview.Nodes[2]?.DownSinceMs, minutesAgo(14))
  t.match(overview.Services, [
    {
      Name: 'iot_collector',
      Running: 0,
      Desired: 1,
      MemoryLimitBytes: 2 ** 27,
      Tasks: [{ State: /^failed$/ }],
    },
    {
      Name: 'shop_report',
      Tasks: [{ State: /^pending$/, NodeID: '', Error: /^no suitable node/ }],
    },
  ])
  t.equal(overview.Services[0]?.Tasks.length, 1)
})

t.test('a task that was stopped for a restore is not shown as failed', async (t) => {
  const database = service('db')
  const stopped = task(database, { state: 'failed', error: suspendedError })
  const next = task(database, { state: 'ready' }, { desiredState: 'ready', startAtMs: nowMs + 1 })
  const statesOf = (...tasks: readonly Task[]): unknown =>
    fresh({
      view: viewOf([cluster(), database, ...tasks]),
      nowMs,
      ownName: 'edge-1',
    }).Services[0]?.Tasks.map(({ State }) => State)
  t.same(statesOf(stopped), ['shutdown'])
  t.same(statesOf(stopped, next), ['ready'])
})

t.test('without a leader, the overview reports how old its state is', async (t) => {
  const input = {
    view: viewOf(berlin()),
    nowMs,
    ownName: 'edge-1',
    leaderlessSinceMs: nowMs - 2_000,
  }
  t.match(fresh(input).Cluster, {
    IsStale: true,
    Notice: 'The cluster has had no leader for 2 s. Showing the last state known to edge-1.',
  })
})

t.test('a disconnected node reconstructs services from its tasks', async (t) => {
  const [web, gone] = [service('web'), service('gone')]
  const tasks = [
    task(web, {}),
    task(web, { state: 'starting' }, { slot: 4 }),
    task(gone, { state: 'shutdown' }),
  ]
  const alone = { type: 'cut-off', sinceMs: minutesAgo(2), addresses: ['10.0.0.1:2377'] } as const
  const overview = fresh({ view: ownView(worker('n4'), tasks), nowMs, ownName: 'n4', alone })
  t.match(overview.Cluster, {
    Name: 'n4',
    Scope: 'node',
    IsStale: true,
    Notice: 'Showing only n4.',
  })
  t.same(
    overview.Services.map(({ Name, Running, Desired }) => [Name, Running, Desired]),
    [['web', 1, 2]],
  )
  t.match(overview.Conditions, [
    { Message: /^n4 cannot reach a leader \(disconnected since 03:10/ },
  ])
})

t.test('an update counts its slots, and old tasks have their image', async (t) => {
  const small = open()
  const three = {
    mode: { type: 'replicated', replicas: 3 },
    update: { parallelism: 1, delayNs: 60e9 },
  } as const
  const id = create(small, spec('good', {}, three))
  small.advance(10_000)
  update(small, id, spec('slow:100', {}, three))
  small.advance(20_000)
  const [row] = fresh({ view: small.view, nowMs: small.nowMs, ownName: 'n1' }).Services
  t.match(row, {
    Image: 'slow:100',
    PreviousImage: 'good',
    PreviousReplicas: 3,
    Update: { State: /^updating$/, Done: 1, Total: 3, Updated: 1 },
  })
  t.same(
    row?.Tasks.map(({ OldImage }) => OldImage),
    [undefined, 'good', 'good'],
  )
})

t.test(
  'conditions are computed at most once a second, and nothing is sent while nothing changes',
  async (t) => {
    const store = new Store()
    store.restore(1, [worker('n1')])
    const tracker = new OverviewTracker()
    const look = (steadyMs: number) =>
      tracker.look({ view: store.committed, nowMs, ownName: 'n1' }, steadyMs)
    look(0)
    tracker.note(store.restore(2, [worker('n1', { version: 2, status: { state: 'down' } })]))
    t.same(Object.keys(look(250) ?? {}), ['NowMs', 'Nodes'])
    t.equal(look(750), undefined)
    t.match(look(1_000), { Conditions: [{ Kind: 'node' }] })
    t.equal(look(60_000), undefined)
  },
)

const name = fc.constantFrom('a', 'b', 'c')
const node = fc.constantFrom('n2', 'n3')
const wanted = fc
  .record({
    name,
    image: fc.constantFrom('good', 'slow:2000', 'broken', 'crash:500', 'done:500'),
    mode: fc.oneof(
      fc.nat(4).map((replicas) => ({ type: 'replicated', replicas }) as const),
      fc.constant({ type: 'global' } as const),
      fc.constant({ type: 'replicated-job', maxConcurrent: 1, totalCompletions: 2 } as const),
    ),
    constraints: fc.constantFrom([], ['node.labels.disk==ssd']),
    order: fc.constantFrom('stop-first' as const, 'start-first' as const),
  })
  .map(({ name, image, mode, constraints, order }) =>
    spec(
      image,
      { placement: { constraints } },
      {
        name,
        mode,
        ...(mode.type === 'replicated-job' ? {} : { update: { parallelism: 1, order } }),
      },
    ),
  )

type Deed = (small: SmallCluster) => unknown
const deed: fc.Arbitrary<Deed> = fc.oneof(
  {
    weight: 4,
    arbitrary: wanted.map(
      (next): Deed =>
        (small) => {
          const known = small.view.named('service', next.name)
          return known === undefined ? create(small, next) : update(small, known.id, next)
        },
    ),
  },
  name.map(
    (each): Deed =>
      (small) => {
        const known = small.view.named('service', each)
        return known && small.submit({ type: 'service.remove', id: known.id })
      },
  ),
  node.map(
    (each): Deed =>
      (small) =>
        small.worker(each).isCut ? small.repair(each) : small.cut(each),
  ),
  fc.tuple(node, fc.constantFrom('active' as const, 'drain' as const)).map(
    ([each, to]): Deed =>
      (small) =>
        setNode(small, each, to),
  ),
  node.map(
    (each): Deed =>
      (small) =>
        labelNode(small, each, { disk: 'ssd' }),
  ),
  fc.constant<Deed>((small) => small.startWorker('n4')),
  fc.constant<Deed>((small) => {
    if (small.view.get('node', 'n4') === undefined) return
    small.leave('n4')
    small.submit({ type: 'node.remove', id: small.worker('n4').id, force: true })
  }),
)

t.test(
  'applying the changes to an overview gives the same result as a fresh overview',
  async (t) => {
    const fields = new Set<string>()
    const story = fc.array(fc.tuple(deed, fc.nat(12)), { minLength: 5, maxLength: 12 })
    fc.assert(
      fc.property(story, (steps) => {
        const small = open('n2', 'n3')
        const store = new Store()
        const tracker = new OverviewTracker()
        let overview: Overview | undefined
        for (const [act, looks] of steps) {
          try {
            act(small)
          } catch (error) {
            // A service cannot change its mode.
            if (!(error instanceof CodedError)) throw error
          }
          for (let look = 0; look <= looks; look++) {
            small.advance(look % 2 === 0 ? 300 : 2_000)
            tracker.note(store.restore(small.entryCount, objectsOf(small)))
            const input = { view: store.committed, nowMs: small.nowMs, ownName: 'n1' }
            // The clock is accelerated, so that the conditions are recomputed on every call.
            const change = tracker.look(input, small.nowMs * 100) ?? { NowMs: small.nowMs }
            if (overview !== undefined) for (const field of Object.keys(change)) fields.add(field)
            overview = applyChange(
              overview,
              sent(overview === undefined ? tracker.whole() : change),
            )
            deepStrictEqual(overview, fresh(input))
          }
        }
      }),
      { numRuns: 60 },
    )
    const all = [
      'Conditions',
      'GoneNodes',
      'GoneServices',
      'GoneTasks',
      'Nodes',
      'Services',
      'Tasks',
      'Texts',
    ]
    t.same(
      all.filter((field) => !fields.has(field)),
      [],
      'every kind of change has occurred',
    )
  },
)

t.test('without a leader, an unreachable manager has a name and is shown as down', async (t) => {
  const { description: _unknown, ...joining } = manager('n3')
  const managers = [manager('n1'), manager('n2'), joining]
  const silentManagers = new Map(managers.slice(1).map(({ id }) => [id, minutesAgo(1)]))
  const input = { view: viewOf(managers), nowMs, ownName: 'n1', silentManagers }
  const { Nodes } = fresh({ ...input, leaderlessSinceMs: minutesAgo(1) })
  t.same(
    Nodes.map(({ Name, State, DownSinceMs }) => [Name, State, DownSinceMs]),
    [
      ['n1', 'ready', undefined],
      ['n2', 'down', minutesAgo(1)],
      ['node at 10.0.0.9', 'down', minutesAgo(1)],
    ],
  )
  t.equal(fresh(input).Nodes[1]?.State, 'ready', 'with a leader, the stored state is shown')
})

t.test('the rows have the standard field names beside the released names', async (t) => {
  const findings = [{ level: 'limit', text: 'no NTP', remedy: 'enable it' }] as const
  const view = viewOf([...berlin(), worker('a', { says: { findings } })])
  const {
    Conditions: [first],
    Nodes,
  } = fresh({ view, nowMs, ownName: 'edge-1' })
  t.match(first, { Follows: [{ Kind: 'task-waits' }, { Kind: 'managers' }], Help: /rejoins/ })
  t.same([first?.Consequences, first?.Advice], [first?.Follows, first?.Help])
  const warnings = [{ Text: 'no NTP', Remedy: 'enable it' }]
  t.has(Nodes[0], { Limits: warnings, Warnings: warnings })
})

t.test('the row of an unhealthy task says so', async (t) => {
  const web = service('web')
  const sick = task(web, { message: 'started (unhealthy)' }, { nodeId: worker('n1').id })
  const { Services } = fresh({ view: viewOf([worker('n1'), web, sick]), nowMs, ownName: 'n1' })
  t.equal(Services[0]?.Tasks[0]?.IsUnhealthy, true)
})
