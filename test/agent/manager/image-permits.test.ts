// Tests that a node may copy an image from another node only if a manager confirms that one of its
// tasks needs the image.

import t from 'tap'
import { createImagePermits } from '../../../agent/manager/image-permits.ts'
import type { ImagePermits } from '../../../agent/peers/node-images.ts'
import { CodedError, type ErrorCode } from '../../../core/base/error.ts'
import { asId, type NodeId } from '../../../core/base/id.ts'
import type { Task, TaskState } from '../../../core/object/task.ts'
import { Store } from '../../../core/store/store.ts'
import type { View } from '../../../core/store/view.ts'
import type { MemberPeer } from '../../../net/cluster/connection.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'

const [manager, holder, asker, other] = [1, 2, 3, 4].map(nodeIdOf) as [
  NodeId,
  NodeId,
  NodeId,
  NodeId,
]
const id = `sha256:${'a'.repeat(64)}`
const digest = `sha256:${'b'.repeat(64)}`

function viewOf(image: string, state: TaskState = 'preparing', isWanted = true): View {
  const draft = new Store().draft({ index: 1, nowMs: 1 })
  draft.put<Task>({
    kind: 'task',
    id: asId('t'),
    serviceId: asId('web'),
    serviceName: 'web',
    slot: 1,
    serviceLabels: {},
    nodeId: asker,
    specVersion: 1,
    ports: [],
    networks: [],
    imageId: id,
    spec: { container: { image }, networks: [], forceUpdate: 0 },
    status: { state, atMs: 1, message: '' },
    desiredState: isWanted ? 'running' : 'shutdown',
  })
  return draft
}

/** Creates the permits of a manager with this view of the cluster. */
function deskOf(view: View, read = async () => view): ImagePermits {
  return createImagePermits({
    ownId: manager,
    managers: () => [manager],
    peers: { peer: () => undefined, request: () => Promise.reject(new Error('it asks itself')) },
    leaderClient: () => ({ stale: () => ({ view, ageMs: 0 }), read }),
  })
}

t.test('a node may receive only the images that its tasks use', async (t) => {
  const view = viewOf('registry.example/team/web:2')
  for (const [nodeId, image, want] of [
    [asker, 'registry.example/team/web:2', true],
    [asker, `registry.example/team/web@${id}`, true],
    [other, 'registry.example/team/web:2', false],
    [asker, 'registry.example/team/web:1', false],
    [asker, 'registry.example/team/secret:2', false],
    [asker, `registry.example/team/web@${digest}`, false],
    [asker, `registry.example/team/secret@${id}`, false],
    [asker, 'team/web:2', false],
    [asker, '..', false],
  ] as const) {
    t.equal(await deskOf(view).mayHave(nodeId, image), want, `${nodeId} ${image}`)
  }
  t.ok(await deskOf(viewOf(`web@${digest}`)).mayHave(asker, `web@${digest}`))
  t.ok(
    await deskOf(viewOf('web', 'failed')).mayHave(asker, 'web:latest'),
    'a failed task may be restarted',
  )
  t.notOk(
    await deskOf(viewOf('web', 'shutdown', false)).mayHave(asker, 'web'),
    'the task has been shut down',
  )
  const news = deskOf(new Store().committed, async () => viewOf('web'))
  t.ok(await news.mayHave(asker, 'web'), 'the task was assigned a moment ago')
})

t.test(
  'a worker asks the managers, and serves the image if they are too old to decide',
  async (t) => {
    const desk = deskOf(viewOf('web'))
    const answers: Record<NodeId, ErrorCode | 'answers'> = {}
    const worker = createImagePermits({
      ownId: holder,
      managers: () => [other, manager],
      leaderClient: () => undefined,
      peers: {
        peer: (nodeId) => ({ nodeId }) as MemberPeer,
        request: async (nodeId, kind, body) => {
          const answer = answers[nodeId] ?? 'unavailable'
          if (answer !== 'answers') throw new CodedError(answer, 'no')
          const row = desk.managerHandlers.requests[kind]
          return await row?.handle({ nodeId: holder } as MemberPeer, body, new AbortController())
        },
      },
    })
    answers[manager] = 'answers'
    t.ok(await worker.mayHave(asker, 'web'))
    t.notOk(await worker.mayHave(other, 'web'))
    answers[manager] = 'unavailable'
    t.notOk(await worker.mayHave(asker, 'web'), 'no manager is reachable')
    answers[manager] = 'unimplemented'
    t.ok(await worker.mayHave(other, 'web'), 'an older manager')
  },
)

t.test('a manager without a leader does not claim that the node has no such task', async (t) => {
  const read = () => Promise.reject(new CodedError('no-leader', 'an election is in progress'))
  await t.rejects(deskOf(new Store().committed, read).mayHave(asker, 'web'), { code: 'no-leader' })
})
