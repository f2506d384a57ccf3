// Tests the plans and updates of stacks that run on each node.

import t from 'tap'
import { serviceNeeds } from '../../../core/command/access/needs.ts'
import { formatInitialTarget } from '../../../core/object/initial-files.ts'
import { trafficProfileLabel } from '../../../core/object/traffic-profile.ts'
import { reportedFeatures } from '../../../core/schedule/features.ts'
import { isManager } from '../../../core/store/key-order.ts'
import { networkSpec } from '../command/access/support.ts'
import { everywhere, Fleet } from './support/fleet.ts'
import { type Entry, specOf } from './support/site.ts'

const label = 'io.skep.stack.each-node'

function onEachNode(image: string, more: Entry = {}): Entry {
  return {
    ...everywhere(image),
    labels: { [label]: 'true', 'skep.ingress.scope': 'node' },
    ...more,
  }
}

function openFleet(...boxes: string[]): Fleet {
  const fleet = new Fleet()
  fleet.cluster.plugins = reportedFeatures('docker')
  for (const box of boxes) fleet.join(box)
  return fleet.run(1)
}

const overlay = networkSpec('shop_net')
const local = { ...overlay, driver: { name: 'bridge', options: {} } }

t.test('a running stack can neither get nor lose the key', async (t) => {
  for (const [before, after, reason] of [
    [everywhere('good:1'), onEachNode('good:1'), /cannot be added.*stack rm shop/],
    [onEachNode('good:1'), everywhere('good:1'), /cannot be removed.*stack rm shop/],
    [onEachNode('good:1'), 'good:1', /cannot be removed/],
  ] as const) {
    const fleet = openFleet('w1').settle({ web: before })
    const { version } = fleet.service('web')
    for (const services of [{ web: after }, { renamed: after }]) {
      const proposal = fleet.propose(services)
      t.equal(proposal.plan.refusals.length, 1)
      t.throws(() => fleet.apply(proposal), reason)
      const unchecked = { ...proposal, plan: { ...proposal.plan, refusals: [] } }
      t.throws(() => fleet.apply(unchecked), reason, 'the leader checks again')
    }
    const labels = { [label]: before.labels[label] ? '' : 'true' }
    t.throws(() => fleet.change('web', { labels }), reason)
    t.equal(fleet.service('web').version, version)
  }
})

t.test('the leader refuses replicas with the label', async (t) => {
  t.throws(() => openFleet('w1').deploy({ web: onEachNode('good:1', { rest: {} }) }), /global/)
})

t.test('a leftover overlay becomes local, unless another service uses it', async (t) => {
  const fleet = openFleet('w1')
  const { cluster } = fleet
  const { id: target } = cluster.submit({ type: 'network.create', spec: overlay })
  const spec = { ...specOf('x', { task: { networks: [{ target }] } }), name: 'other', labels: {} }
  const { id } = cluster.submit({ type: 'service.create', spec })
  const deploy = () => fleet.deploy({ web: onEachNode('good:1') }, { networks: [local] })
  t.throws(deploy, /network shop_net connects all nodes/)
  cluster.submit({ type: 'service.remove', id })
  fleet.run(5)
  deploy()
  t.equal(cluster.view.named('network', 'shop_net').spec.driver.name, 'bridge')
})

t.test('a key without grants deploys before the first box has joined', async (t) => {
  const fleet = openFleet()
  const options = { author: fleet.createKey(), networks: [local] }
  const deploy = () => fleet.deploy({ web: onEachNode('good:1') }, options).join()
  t.match(deploy(), 'No node matches node.role==worker yet')
  t.same(fleet.join('w1').run(10).actual(), ['good:1'])
  t.notMatch(deploy(), 'No node matches')
})

t.test('a deployment restarts a service that has ended on all boxes', async (t) => {
  const task = { ...everywhere('').task, restart: { condition: 'none' } }
  const web = onEachNode('crash:300', { task })
  t.has(openFleet('w1').settle({ web }).propose({ web }).plan.steps, [{ isForced: true }])
})

t.test('an update starts on one box, and continues in growing waves', async (t) => {
  const rest = { mode: { type: 'global' }, update: { parallelism: 50 } }
  const boxes = Array.from({ length: 12 }, (_, at) => `w${at + 1}`)
  const fleet = openFleet(...boxes).settle({ web: onEachNode('good:1', { rest }) })
  const updatedCount = () => fleet.actual().filter((image) => image === 'good:2').length
  fleet
    .cut('w1')
    .run(60)
    .deploy({ web: onEachNode('good:2', { rest }) })
  const counts = Array.from({ length: 100 }, () => fleet.run(1) && updatedCount())
  t.same([...new Set(counts)].filter(Boolean), [1, 5, 11])
  fleet.settle({ web: onEachNode('crash:3000', { rest }) })
  t.equal(updatedCount(), 11, 'the boxes that have tried a broken version fall back')
})

t.test('initial files need the grant for their path, even without a mount', async (t) => {
  const root = '/var/lib/skep-projects/shop/data/100%'
  const name = formatInitialTarget({ root, type: 'file', path: '/a' })
  const container = { configs: [{ configId: 'c', configName: 'shop_a', file: { name } }] }
  const scope = { view: openFleet().cluster.view, stack: 'shop' }
  t.same(serviceNeeds(specOf('web', onEachNode('good:1', { container })), scope), [`bind:${root}`])
})

t.test('a box with another architecture is reported, and does not hold up an update', async (t) => {
  const placement = {
    constraints: ['node.role==worker'],
    platforms: [{ os: 'linux', architecture: 'amd64' }],
  }
  const fleet = openFleet('w1', 'w2')
  fleet.cluster.startWorker('a1', {
    reported: { platform: { os: 'linux', architecture: 'aarch64' } },
  })
  for (const image of ['good:1', 'good:2'])
    fleet.settle({ web: onEachNode(image, { task: { placement } }) })
  t.same(fleet.run(600).actual(), ['good:2', 'good:2'])
  t.match(fleet.problems().join(), /a1.*only for linux\/amd64/)
})

t.test('all services try a new version on the same box first', async (t) => {
  const both = (image: string) => ({ db: onEachNode(image), web: onEachNode(image) })
  const fleet = openFleet('w3', 'w2', 'w1').settle(both('good:1'))
  // The restarts displace the oldest task of one slot from the history.
  for (let count = 0; count < 7; count++) {
    fleet.cluster.kill('shop_web.0', 1, 'w3')
    fleet.run(70)
  }
  fleet.deploy(both('good:2'))
  t.same(fleet.run(3).actual('db'), fleet.actual('web'))
  t.same(fleet.actual().toSorted(), ['good:1', 'good:1', 'good:2'])
})

t.test('constraints that would stop the stack on all its nodes are refused', async (t) => {
  const on = (constraint: string) => ({
    web: onEachNode('good:1', { task: { placement: { constraints: [constraint] } } }),
  })
  const fleet = openFleet('a', 'b').settle(on('node.role==worker')).cut('b').run(30)
  t.throws(() => fleet.deploy(on('node.labels.kind==shops')), /would stop on 2 nodes/)
  const db = on('node.role==worker').web
  t.throws(() => fleet.deploy({ db, ...on('node.labels.kind==shops') }), /shop_web would stop/)
  t.match(fleet.deploy(on('node.hostname==a')).join(), 'Stack shop stops on b,')
})

t.test('a new image for a metered fleet names the reason for whole layers', async (t) => {
  const fleet = openFleet('a', 'b').settle({ web: onEachNode('good:1') })
  const { cluster } = fleet
  const warningsOf = (entry: Entry): string => fleet.propose({ web: entry }).plan.warnings.join()
  const setRuntime = (name: string, runtime: 'docker' | 'embedded', isNew = true): void => {
    const node = cluster.view.all('node').find((each) => each.description.hostname === name)
    const plugins = isNew ? reportedFeatures(runtime) : []
    Object.assign(node.description, { runtime, engine: { ...node.description.engine, plugins } })
  }
  const next = onEachNode(`good:2@sha256:${'a'.repeat(64)}`)
  t.notMatch(warningsOf(next), /whole/)
  const { version, spec } = cluster.view.cluster()
  const labels = { [trafficProfileLabel]: 'metered' }
  const keys = { rotate: {}, freshUnlockKey: new Uint8Array(32), isUnlockKeyRotated: false }
  cluster.submit({ type: 'cluster.update', version, spec: { ...spec, labels }, ...keys })
  const manager = cluster.view.all('node').find(isManager).description.hostname
  setRuntime(manager, 'docker')
  t.match(warningsOf(next), /whole, because the manager runs Docker/)
  t.notMatch(warningsOf(onEachNode('good:1')), /whole/)
  t.notMatch(warningsOf(onEachNode(`good:1@sha256:${'a'.repeat(64)}`)), /whole/)
  setRuntime(manager, 'embedded')
  setRuntime('a', 'docker')
  setRuntime('b', 'embedded', false)
  t.match(warningsOf(next), /with Docker download .* \(a\).*with an older agent download .* \(b\)/)
  for (const box of ['a', 'b']) setRuntime(box, 'embedded')
  t.notMatch(warningsOf(next), /whole/)
  t.match(warningsOf(onEachNode('good:2')), /good:2 has no digest and is not on the manager/)
})

t.test('a box with an older agent gets no task, and does not undo the deployment', async (t) => {
  const fleet = openFleet('a').settle({ web: onEachNode('good:1') })
  fleet.cluster.plugins = []
  fleet.join('old').settle({ web: onEachNode('good:2') }, { isGuarded: true, timeoutMs: 30_000 })
  t.same(fleet.run(60).actual(), ['good:2', ''])
})

t.test(
  'a large fleet gets its first tasks in groups, and slow boxes give up their places',
  async (t) => {
    const fleet = openFleet(...Array.from({ length: 24 }, (_, at) => `w${at + 1}`))
    const countTasks = (): number =>
      fleet.cluster.view.tasksOfService(fleet.service('web').id).length
    fleet.deploy({ web: onEachNode('slow:60000') })
    t.same(
      [5, 10, 10].map((seconds) => fleet.run(seconds) && countTasks()),
      [10, 20, 24],
    )
    t.equal(fleet.run(45).history.good, undefined, 'the verdict waits for the last group')
    t.equal(fleet.run(30).history.good, 1)
  },
)

t.test('a box of a large fleet stays ready through a short silence', async (t) => {
  const fleet = openFleet(...'abcdefghijkl')
    .settle({ web: onEachNode('good:1') })
    .cut('a')
  const stateAfter = (seconds: number) =>
    fleet.run(seconds).cluster.view.get('node', 'a')?.status.state
  t.same([stateAfter(10), stateAfter(10)], ['ready', 'down'])
})
