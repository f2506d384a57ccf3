// Tests in virtual time that an imported service has no task until its wait for Docker Swarm ends.

import t from 'tap'
import type { ServiceSpec } from '../../../core/object/service.ts'
import { create, open, places, service, spec, update } from './support/one-service.ts'

const awaiting = (value: string, image = 'good'): ServiceSpec =>
  spec(image, {}, { labels: { 'skep.await-swarm': value } })

t.test(
  'updates, rollbacks and a new leader keep the wait, and a release ends it for good',
  async (t) => {
    const cluster = open()
    const id = create(cluster, awaiting('swarm1,shop_db=abc'))
    t.strictSame(service(cluster, id).spec.labels, {})
    const rollBack = (): void => {
      const { version, spec } = service(cluster, id)
      cluster.submit({ type: 'service.update', id, version, spec, rollback: true })
    }
    for (const act of [
      () => update(cluster, id, spec('good:2')),
      rollBack,
      () => cluster.changeLeader(),
    ]) {
      act()
      cluster.advance(120_000)
      t.strictSame(places(cluster, id), [])
    }
    t.match(
      cluster.view.pendingTasks().at(-1)?.status.error,
      /^waits for Docker Swarm to remove shop_db;/,
    )
    cluster.submit({ type: 'service.release', id })
    cluster.advance(20_000)
    t.strictSame(places(cluster, id), ['good@n1'])
    rollBack()
    cluster.advance(20_000)
    t.strictSame(places(cluster, id), ['good:2@n1'])
  },
)

t.test('the value false ends the wait, and another value is refused', async (t) => {
  const cluster = open()
  const id = create(cluster, awaiting('swarm1,shop_db=abc'))
  t.throws(() => update(cluster, id, awaiting('no')), { code: 'invalid-argument' })
  update(cluster, id, awaiting('false'))
  cluster.advance(20_000)
  t.strictSame(places(cluster, id), ['good@n1'])
  t.strictSame(service(cluster, id).spec.labels, {})
})
