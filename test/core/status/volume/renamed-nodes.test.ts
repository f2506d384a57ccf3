// Tests the report of a volume whose name contains a former hostname.

import t from 'tap'
import { findRenameConditions } from '../../../../core/status/volume/renamed-nodes.ts'
import { Store } from '../../../../core/store/store.ts'
import { StorageNodes } from '../../machine/support/storage-nodes.ts'

t.test('a rename is reported until the volume with the former hostname is removed', async (t) => {
  const nodes = new StorageNodes(['n1', 'n2'])
  const mounts = ['data-{{.Node.Hostname}}', 'plain'].map((source, at) => ({
    type: 'volume',
    source,
    target: `/${at}`,
  }))
  const task = { container: { image: 'good', mounts }, networks: [], forceUpdate: 0 }
  nodes.cluster.submit({
    type: 'service.create',
    spec: { name: 'db', labels: {}, mode: { type: 'global' }, task },
  })
  nodes.advance(8_000)
  const { view, nowMs } = nodes.cluster
  const messages = (hostname: string, volumes = view.all('volume')): readonly string[] => {
    const node = view.get('node', 'n2')
    const renamed = { ...node, description: { ...node.description, hostname } }
    const store = new Store()
    store.restore(1, [renamed, ...volumes, ...view.all('service'), ...view.all('task')])
    return findRenameConditions(store.committed, { nowMs }).map(({ message }) => message)
  }
  t.same(messages('n2'), [])
  t.same(messages('edge'), [
    'New tasks of db start without the data in volume data-n2, because its node was renamed to edge.',
  ])
  t.same(messages('edge', []), [])
})
