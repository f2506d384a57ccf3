// Tests how the nodes of a large cluster learn of tasks that have started, in virtual time.

import t from 'tap'
import { undelayedMax } from '../../../core/dispatch/overlay-batch.ts'
import { isUp } from '../../../core/object/task.ts'
import { checkTold, makeNetwork, makeService, serviceSpec } from './support/network-story.ts'
import { SmallCluster } from './support/small-cluster.ts'

/** Advances until the leader knows that all tasks run. */
function deploy(boxCount: number): {
  readonly cluster: SmallCluster
  readonly boxes: readonly string[]
  /** Counts the endpoints that one box knows, and those that it sends clients to. */
  readonly countSeen: () => { readonly known: number; readonly serving: number }
} {
  const cluster = new SmallCluster()
  const boxes = Array.from({ length: boxCount }, (_, at) => `box${at}`)
  for (const box of boxes) cluster.startWorker(box)
  const net = makeNetwork(cluster, 'shop')
  makeService(cluster, serviceSpec('pos', [net], { replicas: 30 }))
  while (cluster.view.all('task').filter(isUp).length < 30) cluster.advance(10)
  cluster.advance(20)
  return {
    cluster,
    boxes,
    countSeen: () => {
      const all = [...(cluster.worker('box0').overlay.networks.get(net)?.endpoints.values() ?? [])]
      return { known: all.length, serving: all.filter(({ isServing }) => isServing).length }
    },
  }
}

t.test('a small cluster learns of every start immediately', async (t) => {
  t.same(deploy(undelayedMax - 1).countSeen(), { known: 30, serving: 30 })
})

t.test(
  'a large cluster learns of the first starts immediately, and of the rest together',
  async (t) => {
    const { cluster, boxes, countSeen } = deploy(29)
    const { known, serving } = countSeen()
    t.equal(known, 30)
    t.ok(serving >= undelayedMax && serving < 30, `${serving} tasks serve`)
    const counts = Array.from({ length: 350 }, () => {
      cluster.advance(10)
      return countSeen().serving
    })
    t.same([...new Set(counts)], [serving, 30])
    checkTold(t, cluster, boxes)
  },
)

t.test('a task that stops is announced immediately, with the starts before it', async (t) => {
  const { cluster, countSeen } = deploy(29)
  cluster.kill('pos.7', 1)
  cluster.advance(20)
  t.equal(countSeen().serving, 29)
})
