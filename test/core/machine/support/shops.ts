// Boxes that run a migration and a database with scheduled backups, each on its own volume.

import { encodeText } from '../../../../core/base/text.ts'
import { reportedFeatures } from '../../../../core/schedule/features.ts'
import { targetText } from './backup-site.ts'
import { create, spec } from './one-service.ts'
import { SmallCluster } from './small-cluster.ts'

export class Shops extends SmallCluster {
  constructor(boxes: readonly string[], source = 'data') {
    super()
    this.plugins = reportedFeatures('docker')
    this.restart('n1', { isReboot: false })
    const data = encodeText(targetText({ node: 'n1' }))
    this.submit({ type: 'secret.create', spec: { name: 'backup', labels: {}, data } })
    const placement = { constraints: ['node.labels.kind==shop'] }
    const container = {
      image: 'good',
      mounts: [{ type: 'volume', source, target: '/data' } as const],
    }
    const labels = { 'skep.backup.schedule': '@daily', 'skep.depends-on': 'migrate:completed' }
    create(
      this,
      spec('done:1000', { placement }, { name: 'migrate', mode: { type: 'global-job' } }),
    )
    create(
      this,
      spec('good', { placement, container }, { name: 'db', labels, mode: { type: 'global' } }),
    )
    for (const box of boxes) this.add(box, { site: box })
  }

  /** A box without a site gets no labels. */
  add(id: string, { site = '', hostname = id } = {}): void {
    this.startWorker(hostname, { id })
    this.advance(500)
    if (site !== '') this.change(id, { labels: { kind: 'shop', site } })
    this.advance(5_000)
  }

  change(id: string, fields: object): void {
    const node = this.view.get('node', id)
    this.submit({
      type: 'node.update',
      id,
      version: node.version,
      spec: { ...node.spec, ...fields },
    })
  }

  lose(hostname: string): void {
    this.cut(hostname)
    this.advance(30_000)
  }

  running(id: string): readonly string[] {
    return this.view
      .tasksOfNode(id)
      .flatMap(({ status, serviceName }) => (status.state === 'running' ? serviceName : []))
  }
}
