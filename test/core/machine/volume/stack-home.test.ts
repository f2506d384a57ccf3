// Tests that the leader keeps the services of a stack together on their home.

import t from 'tap'
import { asId, type NodeId, type ServiceId } from '../../../../core/base/id.ts'
import type { Labels } from '../../../../core/object/meta.ts'
import type { ServiceSpec } from '../../../../core/object/service.ts'
import { isWanted } from '../../../../core/object/task.ts'
import { homeOf } from '../../../../core/spec/project-home.ts'
import { create, running, service, setNode, update } from '../support/one-service.ts'
import { StorageNodes } from '../support/storage-nodes.ts'

interface Given {
  readonly volume?: string
  readonly labels?: Labels
  readonly constraints?: readonly string[]
  readonly replicas?: number
}

function spec(key: string, { volume, labels, constraints = [], replicas = 1 }: Given): ServiceSpec {
  const mounts =
    volume === undefined ? [] : [{ type: 'volume', source: volume, target: '/d' } as const]
  return {
    name: `shop_${key}`,
    labels: {
      'com.docker.stack.namespace': 'shop',
      'io.skep.host-paths': '{"node":"n2","isStackHome":true,"paths":{}}',
      ...labels,
    },
    mode: { type: 'replicated', replicas },
    task: {
      container: { image: 'good', mounts },
      placement: { constraints },
      networks: [],
      forceUpdate: 0,
    },
  }
}

class Site extends StorageNodes {
  readonly ids: readonly ServiceId[]

  constructor(services: Readonly<Record<string, Given>>) {
    super(['n1', 'n2', 'n3', 'n4'])
    this.ids = Object.entries(services).map(([key, given]) =>
      create(this.cluster, spec(key, given)),
    )
  }

  nodes(): readonly string[] {
    return this.ids.map((id) =>
      running(this.cluster, id)
        .map(({ nodeId }) => nodeId)
        .sort()
        .join(),
    )
  }

  settle(): readonly string[] {
    this.advance(30_000)
    return this.nodes()
  }

  waitOf(index: number): string | undefined {
    const tasks = this.cluster.view.tasksOfService(this.ids[index] as ServiceId)
    return tasks.find((task) => isWanted(task) && task.status.state === 'pending')?.status.error
  }
}

const copied = { 'skep.volume.copies': '2', 'skep.volume.interval': '2s' }

for (const loss of ['cut', 'drain'] as const) {
  t.test(`a stack without data moves as a whole and stays there (${loss})`, async (t) => {
    const site = new Site({ a: {}, b: {}, c: {} })
    t.strictSame(site.settle(), ['n2', 'n2', 'n2'])
    if (loss === 'cut') site.cluster.cut('n2')
    else setNode(site.cluster, 'n2', 'drain')
    const moved = site.settle()
    t.match(moved.join(), /^(n[134]),\1,\1$/)
    t.strictSame(
      site.ids.map((id) => homeOf(service(site.cluster, id).spec.labels)),
      moved,
    )
    if (loss === 'cut') site.cluster.repair('n2')
    else setNode(site.cluster, 'n2', 'active')
    t.strictSame(site.settle(), moved)
  })
}

t.test('a stack with data waits for its node, and the reason names no constraint', async (t) => {
  const site = new Site({ web: {}, db: { volume: 'db' } })
  t.strictSame(site.settle(), ['n2', 'n2'])
  site.cluster.cut('n2')
  t.strictSame(site.settle(), ['', ''])
  t.match(site.waitOf(0), /stack shop is kept together on n2.*n2 is down/)
  t.notMatch(site.waitOf(0), /node\.id|not satisfied/)
  site.cluster.repair('n2')
  t.strictSame(site.settle(), ['n2', 'n2'])
})

t.test('a service whose files were on a node that has left asks for a deployment', async (t) => {
  const site = new Site({ web: { constraints: ['node.id==n2'] } })
  site.settle()
  site.cluster.rejoin('n2')
  t.strictSame(site.settle(), [''])
  t.match(site.waitOf(0), /n2 had the files of the service; deploy stack shop again/)
})

t.test('a drain moves all groups and the services without data to one node', async (t) => {
  const site = new Site({
    web: {},
    db: { volume: 'db', labels: copied },
    files: { volume: 'files', labels: copied },
  })
  site.settle()
  const [first, second] = site.cluster.view
    .all('volume-group')
    .map(({ copies }) => copies[0]?.nodeId)
  t.equal(first, second, 'the copies are on one node')
  const [web] = running(site.cluster, site.ids[0] as ServiceId)
  setNode(site.cluster, 'n2', 'drain')
  t.ok(
    isWanted(site.cluster.view.get('task', web?.id ?? '')),
    'web serves while the data is copied',
  )
  t.strictSame(site.settle(), [first, first, first])
})

t.test('the services without data follow a volume that the user moves', async (t) => {
  const site = new Site({ web: {}, db: { volume: 'db' } })
  site.settle()
  const toNodeId = asId<NodeId>('n4')
  site.cluster.submit({ type: 'volume.move', name: 'db', toNodeId, isForced: false })
  t.strictSame(site.settle(), ['n4', 'n4'])
})

t.test('a constraint or more replicas release a deployed service from the home', async (t) => {
  const site = new Site({ a: {}, b: {}, c: {} })
  site.settle()
  const [a, b] = site.ids as [ServiceId, ServiceId]
  update(site.cluster, a, spec('a', { constraints: ['node.id==n3'] }))
  update(site.cluster, b, spec('b', { replicas: 2 }))
  t.match(site.settle(), ['n3', /^(n[134],n2|n2,n[34])$/, 'n2'])
})

t.test('a service whose files and volume are on different nodes names the remedy', async (t) => {
  const site = new Site({
    db: { volume: 'db', labels: { 'io.skep.host-paths': '{}' }, constraints: ['node.id==n3'] },
  })
  site.settle()
  const labels = { 'io.skep.host-paths': '{"node":"n2","paths":{}}' }
  const mounts = [
    { type: 'volume', source: 'db', target: '/d' },
    { type: 'bind', source: '/p/data', target: '/data' },
  ] as const
  const pinned = spec('new', {
    labels: { ...labels, 'skep.volume.pin': '/data' },
    constraints: ['node.id==n2'],
  })
  const container = { image: 'good', mounts }
  const id = create(site.cluster, {
    ...pinned,
    task: { ...pinned.task, container: { ...container, mounts: mounts.slice(1) } },
  })
  site.settle()
  update(site.cluster, id, { ...pinned, task: { ...pinned.task, container } })
  site.advance(2_000)
  const errors = site.cluster.view
    .tasksOfService(id)
    .map(({ status }) => status.error)
    .join()
  t.match(errors, 'its other files are on n2. To bring them together, run "agent volume mv db n2"')
})
