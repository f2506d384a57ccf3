// Tests which starts count as those of a replica that has been healthy before.

import t from 'tap'
import type { ServiceId } from '../../../core/base/id.ts'
import type { ContainerSpec, Mount, ServiceSpec } from '../../../core/object/service.ts'
import { compareInSlot } from '../../../core/object/task.ts'
import { create, setNode, spec, update } from './support/one-service.ts'
import { StorageNodes } from './support/storage-nodes.ts'

const data: Mount = { type: 'volume', source: 'data', target: '/data' }
const placement = { constraints: ['node.hostname!=n1'] }
type Given = Partial<ContainerSpec>

/** A cluster whose service has started on n2. */
class Site extends StorageNodes {
  readonly id: ServiceId
  readonly #specOf: (change: Given) => ServiceSpec

  constructor(given: Given = {}, rest: Partial<ServiceSpec> = {}) {
    super(['n1', 'n2', 'n3'])
    let forceUpdate = 0
    this.#specOf = (change) => {
      const container = { image: 'well:500', mounts: [data], ...given, ...change }
      return spec('', { container, placement, forceUpdate: forceUpdate++ }, rest)
    }
    this.id = create(this.cluster, this.#specOf({}))
    this.advance(8_000)
  }

  update(change: Given = {}): void {
    update(this.cluster, this.id, this.#specOf(change))
    this.advance(20_000)
  }

  /** Describes how the newest running container was started. */
  get start(): string {
    const newest = ['n2', 'n3']
      .flatMap((name) => [...this.cluster.worker(name).containers.values()])
      .filter(({ state }) => state === 'running')
      .sort((a, b) => compareInSlot(a.task, b.task))
      .at(-1)
    return newest ? `${newest.wasHealthy ? 'early' : 'first'} on ${newest.task.nodeId}` : 'none'
  }
}

const updates: readonly (readonly [string, 'early' | 'first', Given, Given?])[] = [
  ['another image and variable', 'early', {}, { image: 'well:400', env: ['LOG=/log'] }],
  ['no mounts', 'early', { mounts: [] }],
  ['a tmpfs for temporary files', 'early', { mounts: [data, { type: 'tmpfs', target: '/tmp' }] }],
  ['a tmpfs for data', 'first', { mounts: [{ type: 'tmpfs', target: '/data' }] }],
  ['an anonymous volume', 'first', { mounts: [{ type: 'volume', target: '/data' }] }],
  ['a renamed volume', 'first', {}, { mounts: [{ ...data, source: 'other' }] }],
  ['a removed volume', 'first', {}, { mounts: [] }],
  ['another directory in the volume', 'first', {}, { env: ['PGDATA=/data/18'] }],
  ['a predecessor that never passed', 'first', { image: 'well:999999' }, { image: 'well:500' }],
  ['a predecessor without a check', 'first', { image: 'good' }, { image: 'well:500' }],
]
for (const [what, expected, given, change] of updates) {
  t.test(`the start after an update with ${what} is ${expected}`, async (t) => {
    for (const mode of ['enforce', 'report']) {
      const site = new Site(given, { labels: { 'skep.health': mode } })
      t.equal(site.start, 'first on n2')
      site.update(change)
      t.match(site.start, expected, mode)
    }
  })
}

t.test('each replica of a global service has its own history', async (t) => {
  const site = new Site({}, { mode: { type: 'global' } })
  site.update()
  t.match(site.start, 'early')
  site.cluster.startWorker('n4')
  site.advance(5_000)
  t.match([...site.cluster.worker('n4').containers.values()], [{ wasHealthy: false }])
})

t.test('the history outlasts a version that fails more often than tasks are kept', async (t) => {
  const site = new Site()
  site.update({ image: 'sick' })
  site.cluster.advance(600_000)
  site.update()
  t.equal(site.start, 'early on n2')
})

t.test('a return to the earlier volume is checked early', async (t) => {
  const site = new Site()
  site.update({ image: 'well:999999', mounts: [{ ...data, source: 'other' }] })
  site.update()
  t.equal(site.start, 'early on n2')
})

for (const isOffline of [false, true]) {
  for (const fault of ['crash', 'reboot']) {
    t.test(`a ${fault} ${isOffline ? 'without' : 'with'} managers keeps the history`, async (t) => {
      const site = new Site()
      if (isOffline) site.cluster.cut('n2')
      if (fault === 'crash') site.cluster.kill('web.1', 1)
      else site.cluster.restart('n2', { isReboot: true })
      site.advance(30_000)
      t.equal(site.start, 'early on n2')
    })
  }
}

t.test('on another node, only data that has moved counts', async (t) => {
  const moved = new Site()
  moved.cluster.submit({ type: 'volume.move', name: 'data', toNodeId: 'n3', isForced: false })
  moved.advance(30_000)
  t.equal(moved.start, 'early on n3')
  const bound = new Site({ mounts: [{ type: 'bind', source: '/srv/db', target: '/data' }] })
  setNode(bound.cluster, 'n2', 'drain')
  bound.advance(30_000)
  t.equal(bound.start, 'first on n3')
})

t.test('a released agent does not receive the new field', async (t) => {
  const site = new Site()
  site.cluster.plugins = site.cluster.plugins.filter(({ name }) => name !== 'early-checks')
  site.cluster.restart('n2', { isReboot: false })
  site.update()
  t.equal(site.start, 'first on n2')
})
