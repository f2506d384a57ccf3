// Follows Skep's advice for a service of which each node has a separate volume of the same name.

import t from 'tap'
import { conditionsOf } from '../../../../core/status/conditions.ts'
import { create, service, setNode, spec } from '../support/one-service.ts'
import { StorageNodes } from '../support/storage-nodes.ts'

const container = { image: 'good', mounts: [{ type: 'volume', source: 'files', target: '/f' }] }
const replicas = (count: number) => ({ mode: { type: 'replicated', replicas: count } })

function open() {
  const nodes = new StorageNodes(['n1', 'a'])
  const { cluster } = nodes
  const first = create(
    cluster,
    spec('good', { container }, { name: 'g', mode: { type: 'global' } }),
  )
  nodes.advance(3_000)
  cluster.submit({ type: 'service.remove', id: first })
  nodes.advance(5_000)
  const id = create(cluster, spec('good', { container }, replicas(2)))
  nodes.advance(10_000)
  const update = (next): readonly string[] => {
    const { version } = service(cluster, id)
    const { warnings } = cluster.submit({
      type: 'service.update',
      id,
      version,
      spec: next,
      rollback: false,
    })
    nodes.advance(60_000)
    return warnings
  }
  const problems = () =>
    conditionsOf(cluster.view, { nowMs: cluster.nowMs }).conditions.map(({ message }) => message)
  return { nodes, update, problems }
}

t.test(
  'the advice against two writers also lowers the replicas to the number of volumes',
  async (t) => {
    const { update, problems } = open()
    t.match(update(spec('good', { container }, replicas(3))), [
      '--replicas-max-per-node 1 --replicas 2 web',
    ])
    update(spec('good', { container, placement: { maxReplicas: 1 } }, replicas(2)))
    t.same(problems(), [])
  },
)

t.test('the advice to move the volume of a drained node names that node', async (t) => {
  const { nodes, problems } = open()
  setNode(nodes.cluster, 'a', 'drain')
  nodes.advance(60_000)
  t.match(problems(), ['"agent volume mv --from a files NODE"'])
})
