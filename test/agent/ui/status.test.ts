// Tests the tone and label of services, tasks and nodes, and how URLs and commands refer to a node.

import t from 'tap'
import { type Plan, statusesFor } from './overviews.ts'

const Update = { State: 'updating', Done: 0, Total: 2, OnFailure: 'pause', Message: '' } as const

const services: readonly (Plan & { name: string; want: string })[] = [
  { name: 'what runs has no word', want: 'well ' },
  { name: 'nor has a job that is done', tasks: [{ State: 'complete' }], want: 'well ' },
  { name: 'a task on its way moves', tasks: [{}, { State: 'preparing' }], want: 'move starting' },
  { name: 'an update moves', service: { Update }, want: 'move updating' },
  {
    name: 'a task with a reason waits',
    tasks: [{ State: 'pending', NodeID: '', Error: 'x' }],
    want: 'wait waits for a node',
  },
  {
    name: 'the worst task gives the tone',
    service: { Update },
    tasks: [{ State: 'starting' }, { State: 'failed' }],
    want: 'bad has failed',
  },
  {
    name: 'a task on a dead node does not run',
    nodes: [{ State: 'down' }],
    want: 'bad on a node that is down',
  },
  {
    name: 'between two failures it is not well',
    conditions: [{ ServiceID: 'id-web' }],
    want: 'bad keeps failing',
  },
  {
    name: "another's failures are not its own",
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

t.test("a node goes by its id where its name is another's too, or no plain word", async (t) => {
  const references = ['n1', 'n2', '--help', 'a b', ''].map(
    (Name) => statusesFor({ nodes: [{ Name }] }).nodes.get('id-n1')?.reference,
  )
  t.same(references, ['n1', 'id-n1', 'id-n1', 'id-n1', 'id-n1'])
})

t.test('a task that keeps failing is red also while it waits for its next try', async (t) => {
  const tasks = [{ State: 'ready', Error: 'starts again in 3 s' }] as const
  const toneWith = (conditions: NonNullable<Plan['conditions']>): string | undefined =>
    statusesFor({ tasks, conditions }).nodes.get('id-n1')?.tasks[0]?.tone
  t.same([toneWith([]), toneWith([{ ServiceID: 'id-web' }])], ['wait', 'bad'])
})
