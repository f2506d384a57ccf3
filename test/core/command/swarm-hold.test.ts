// Tests how the wait for Docker Swarm starts, passes to other services and ends.

import t from 'tap'
import { followHold, releaseService, withoutHoldLabel } from '../../../core/command/swarm-hold.ts'
import type { Service } from '../../../core/object/service.ts'
import { formatSwarmHold, type SwarmHold, swarmHoldLabel } from '../../../core/object/swarm-hold.ts'
import { draftOf, sharing, writer } from '../spec/writer-objects.ts'
import { cluster } from '../status/objects.ts'

const holdOf = (swarmId: string): SwarmHold => ({ swarmId, services: [{ name: 'db', id: 'abc' }] })
const [a, b, c] = [holdOf('a'), holdOf('b'), holdOf('c')]
const heldData = [
  { name: 'data', hold: a },
  { name: 'log', hold: b },
]
const labelled = (text: string) => ({ labels: { [swarmHoldLabel]: text } })
const unchanged = ['data a', 'log b']

/** The last columns are the Swarm for which the service waits afterwards, and the held data. */
const cases: readonly (readonly [
  string,
  Service,
  Service | undefined,
  string | undefined,
  readonly string[],
])[] = [
  [
    'a new service inherits the hold of its data',
    writer('db', { data: ['log'] }),
    undefined,
    'b',
    unchanged,
  ],
  [
    'the label that allows sharing does not avoid a hold',
    writer('db', sharing),
    undefined,
    'a',
    unchanged,
  ],
  [
    'an update that adds held data starts the wait',
    writer('db'),
    writer('db', { data: [] }),
    'a',
    unchanged,
  ],
  [
    'an update that keeps its data starts no wait',
    writer('db'),
    writer('db'),
    undefined,
    unchanged,
  ],
  ['a service keeps its own hold', writer('db', { swarmHold: c }), undefined, 'c', unchanged],
  [
    "a label replaces the hold of only the service's data",
    writer('db', labelled(formatSwarmHold(c))),
    undefined,
    'c',
    ['log b', 'data c'],
  ],
  [
    "the value false frees only the data of the service's hold",
    writer('db', { ...labelled('false'), swarmHold: a }),
    undefined,
    undefined,
    ['log b'],
  ],
]

for (const [name, service, before, swarmId, held] of cases) {
  t.test(name, async (t) => {
    const draft = draftOf([cluster({ heldData }), service])
    followHold(draft, service.id, { asked: service.spec, before: before?.spec })
    t.equal(draft.get('service', service.id)?.swarmHold?.swarmId, swarmId)
    t.strictSame(
      draft.cluster()?.heldData?.map(({ name, hold }) => `${name} ${hold.swarmId}`),
      held,
    )
  })
}

t.test('the release of the last hold leaves no trace in the cluster', async (t) => {
  const { id } = writer('db')
  const draft = draftOf([
    cluster({ heldData: heldData.slice(0, 1) }),
    writer('db', { swarmHold: a }),
  ])
  releaseService(draft, { type: 'service.release', id })
  t.notOk(Object.hasOwn(draft.cluster() ?? {}, 'heldData'))
})

t.test('a release writes only the objects that it changes', async (t) => {
  for (const [services, want] of [
    [[], []],
    [[writer('db')], []],
    [[writer('db', { swarmHold: c })], ['service']],
  ] as const) {
    const draft = draftOf([cluster({ heldData }), ...services])
    releaseService(draft, { type: 'service.release', id: writer('db').id })
    t.strictSame(
      draft.changes().map((change) => change.type === 'put' && change.object.kind),
      want,
    )
  }
})

t.test('ending a wait that does not exist writes nothing', async (t) => {
  const draft = draftOf([cluster({ heldData }), writer('db')])
  followHold(draft, writer('db').id, { asked: writer('db', labelled('false')).spec })
  t.strictSame(draft.changes(), [])
})

t.test('the label is not stored, and a spec without it stays the same object', async (t) => {
  const { spec } = writer('db')
  t.strictSame(withoutHoldLabel(writer('db', labelled('false')).spec), spec)
  t.equal(withoutHoldLabel(spec), spec)
})
