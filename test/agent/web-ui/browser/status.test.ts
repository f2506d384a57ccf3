// Tests the tone and label of services, tasks and nodes, and how URLs and commands refer to a node.

import t from 'tap'
import { problemsOf, statusesOf } from '../../../../agent/web-ui/browser/status.ts'
import { overviewFor, type Plan, statusesFor } from './overviews.ts'

const Update = { State: 'updating', Done: 0, Total: 2, OnFailure: 'pause', Message: '' } as const

const services: readonly (Plan & { name: string; want: string })[] = [
  { name: 'a running service has no label', want: 'well ' },
  {
    name: 'an offline node of a fleet does not mark its service',
    nodes: [{ State: 'down', Fleets: [{ Stack: 'shop', State: 'offline' }] }],
    tasks: [{ Slot: 0 }],
    want: 'well ',
  },
  { name: 'a completed job has no label', tasks: [{ State: 'complete' }], want: 'well ' },
  {
    name: 'a service with a preparing task is starting',
    tasks: [{}, { State: 'preparing' }],
    want: 'move starting',
  },
  {
    name: 'a service with an update in progress is updating',
    service: { Update },
    want: 'move updating',
  },
  {
    name: 'a service with an unschedulable task is waiting',
    tasks: [{ State: 'pending', NodeID: '', Error: 'x' }],
    want: 'wait waiting for a node',
  },
  {
    name: 'the most severe task determines the tone of its service',
    service: { Update },
    tasks: [{ State: 'starting' }, { State: 'failed' }],
    want: 'bad failed',
  },
  {
    name: 'a task on a node that is down counts as failed',
    nodes: [{ State: 'down' }],
    want: 'bad on a node that is down',
  },
  {
    name: 'a service in a crash loop stays red between failures',
    conditions: [{ ServiceID: 'id-web' }],
    want: 'bad keeps failing',
  },
  {
    name: 'the failures of another service do not affect a service',
    conditions: [{ ServiceID: 'other' }],
    want: 'well ',
  },
]

for (const { name, want, ...plan } of services) {
  t.test(name, async (t) => {
    const service = statusesFor(plan).services.get('id-web')
    t.equal(`${service?.tone} ${service?.word}`, want)
  })
}

t.test('a node that is down is red unless it was drained or has left', async (t) => {
  const plans = [{}, { Availability: 'drain' }, { HasLeft: true }] as const
  const tones = plans.map(
    (node) => statusesFor({ nodes: [{ State: 'down', ...node }] }).nodes.get('id-n1')?.tone,
  )
  t.same(tones, ['bad', 'well', 'well'])
})

t.test(
  'a node is referred to by ID if its name is ambiguous or has unusual characters',
  async (t) => {
    const references = ['n1', 'n2', '--help', 'a b', ''].map(
      (Name) => statusesFor({ nodes: [{ Name }] }).nodes.get('id-n1')?.reference,
    )
    t.same(references, ['n1', 'id-n1', 'id-n1', 'id-n1', 'id-n1'])
  },
)

t.test('a task in a crash loop stays red while it waits to restart', async (t) => {
  const tasks = [{ State: 'ready', Error: 'starts again in 3 s' }] as const
  const toneWith = (conditions: NonNullable<Plan['conditions']>): string | undefined =>
    statusesFor({ tasks, conditions }).nodes.get('id-n1')?.tasks[0]?.tone
  t.same([toneWith([]), toneWith([{ ServiceID: 'id-web' }])], ['wait', 'bad'])
})

t.test('a task in a crash loop is labelled "restarting" instead of "ready"', async (t) => {
  const tasks = [{ State: 'ready', Error: 'starts again in 3 s' }] as const
  const { services } = statusesFor({ tasks, conditions: [{ ServiceID: 'id-web' }] })
  t.match(services.get('id-web')?.tasks[0], { tone: 'bad', word: 'restarting' })
})

t.test('without a leader, a manager that does not respond is marked as failed', async (t) => {
  const nodes = [{ Role: 'manager' }, { Role: 'manager' }] as const
  const cluster = { IsStale: true } as const
  const conditions = [{ Kind: 'managers', NodeID: 'id-n2', Urgent: false }] as const
  const usage = { Missed: [{ ID: 'id-n2', Name: 'n2', Reason: 'timeout' }] }
  const tones = (plan: Plan, missed?: typeof usage): readonly string[] =>
    [...statusesOf(overviewFor(plan), missed).nodes.values()].map(({ tone }) => tone)
  t.same(tones({ nodes, cluster, conditions }), ['well', 'bad'])
  t.same(tones({ nodes, cluster }, usage), ['well', 'bad'])
  t.same(tones({ nodes, cluster }), ['well', 'well'], 'a manager that responds is not marked')
  t.same(
    tones({ nodes, conditions }, usage),
    ['well', 'warn'],
    'with a leader it is only a warning',
  )
  t.same(tones({ cluster }, usage), ['well', 'well'], 'a worker is not marked')
})

t.test(
  'a node shows its own part of a combined problem, and a service shows the whole',
  async (t) => {
    const conditions = ['n1', 'n2'].map((ID) => ({ ID, NodeID: `id-${ID}`, ServiceID: 'id-web' }))
    const overview = overviewFor({
      conditions: [{ ID: 'all', Members: overviewFor({ conditions }).Conditions }],
    })
    const statuses = statusesOf(overview)
    const shown = (type: 'node' | 'service', name: string) =>
      problemsOf(overview, statuses, { place: { type, name }, members: [] }).map(({ ID }) => ID)
    t.same([shown('node', 'n2'), shown('service', 'web')], [['n2'], ['all']])
    t.equal(statuses.nodes.get('id-n2')?.tone, 'bad')
  },
)

t.test('an unhealthy task does not look like a healthy one on its node', async (t) => {
  const tasks = statusesFor({ tasks: [{ IsUnhealthy: true }, {}] }).nodes.get('id-n1')?.tasks
  t.strictSame(
    tasks?.map(({ tone, word }) => `${tone} ${word}`),
    ['warn unhealthy', 'well running'],
  )
})
