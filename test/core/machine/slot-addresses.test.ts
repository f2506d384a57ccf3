// Tests in virtual time that a slot keeps its overlay address, that an address never leads to two
// containers, and that nodes receive the names of tasks.

import t from 'tap'
import { asId, type NetworkId, type ServiceId } from '../../../core/base/id.ts'
import { below, numberedRandom } from '../../../core/base/random.ts'
import type { OverlayEndpoint } from '../../../core/dispatch/overlay.ts'
import type { ServiceSpec } from '../../../core/object/service.ts'
import { isUp, slotKey, type Task } from '../../../core/object/task.ts'
import { SmallCluster } from './support/small-cluster.ts'

const nodes = ['n1', 'n2', 'n3']

class Site {
  readonly cluster = new SmallCluster()
  readonly network: NetworkId

  constructor(subnet = '10.9.0.0/24') {
    this.cluster.stateLevel = 4
    for (const name of nodes) this.cluster.startWorker(name)
    const { id } = this.cluster.submit({
      type: 'network.create',
      spec: {
        name: 'net',
        labels: {},
        driver: { name: 'overlay', options: {} },
        ipv6: true,
        internal: false,
        attachable: false,
        ingress: false,
        ipam: { driver: { name: 'default', options: {} }, configs: [{ subnet }] },
      },
    })
    this.network = asId<NetworkId>(id)
  }

  create(name: string, more: Partial<ServiceSpec> = {}, hostname?: string): ServiceId {
    const container = { image: 'good', ...(hostname === undefined ? {} : { hostname }) }
    const task = { container, networks: [{ target: this.network }], forceUpdate: 0 }
    const mode = { type: 'replicated', replicas: 3 } as const
    const spec = { name, labels: {}, mode, task, ...more }
    const { id } = this.cluster.submit({ type: 'service.create', spec })
    this.pass(2_000)
    return asId<ServiceId>(id)
  }

  /** Replaces all tasks of the service. */
  update(id: ServiceId, more: Partial<ServiceSpec['task']> = {}): void {
    const service = this.cluster.view.get('service', id)
    if (service === undefined) throw new Error('no service')
    const { version, spec } = service
    const task = { ...spec.task, forceUpdate: spec.task.forceUpdate + 1, ...more }
    const command = { id, version, spec: { ...spec, task }, rollback: false }
    this.cluster.submit({ type: 'service.update', ...command })
  }

  up(id: ServiceId): readonly Task[] {
    return this.cluster.view.tasksOfService(id).filter(isUp)
  }

  /** Returns "slot addresses" for each running task. */
  addresses(id: ServiceId): readonly string[] {
    return this.up(id)
      .map((task) => `${slotKey(task)} ${task.networks[0]?.addresses}`)
      .sort()
  }

  endpoints(node: string): readonly OverlayEndpoint[] {
    const network = this.cluster.worker(node).overlay.networks.get(this.network)
    return [...(network?.endpoints.values() ?? [])]
  }

  containers(node: string): readonly Task[] {
    const all = [...this.cluster.worker(node).containers.values()]
    return all.filter(({ state }) => state === 'running').map(({ task }) => task)
  }

  /** Advances time, and throws if a node has two endpoints or two containers with one address. */
  pass(ms: number): void {
    for (let passedMs = 0; passedMs < ms; passedMs += 20) {
      this.cluster.advance(20)
      for (const node of nodes) {
        const known = this.endpoints(node).flatMap(({ addresses, mac }) => [...addresses, mac])
        const used = this.containers(node).flatMap(({ networks }) => networks[0]?.addresses ?? [])
        for (const list of [known, used]) {
          if (new Set(list).size < list.length) throw new Error(`${node} has duplicates: ${list}`)
        }
      }
    }
  }

  /** Returns the running containers that some node with containers does not have an endpoint for. */
  unreachable(): readonly string[] {
    const busy = nodes.filter((node) => this.containers(node).length > 0)
    return busy
      .flatMap((node) => this.containers(node).map(({ id }) => id))
      .filter((id) => !busy.every((node) => this.endpoints(node).some((each) => each.id === id)))
  }
}

function setHistoryLimit({ cluster }: Site, taskHistoryLimit: number): void {
  const found = cluster.view.cluster()
  if (found === undefined) throw new Error('no cluster')
  const { id, version, spec } = found
  const orchestration = { ...spec.orchestration, taskHistoryLimit }
  cluster.submit({ type: 'cluster.update', id, version, spec: { ...spec, orchestration } })
}

const replacements: Readonly<Record<string, (site: Site, id: ServiceId) => void>> = {
  'a crash': (site, id) => {
    for (const task of site.up(id)) site.cluster.kill(task.id, 1)
  },
  'an update': (site, id) => site.update(id),
  'two quick updates': (site, id) => {
    site.update(id)
    site.pass(20)
    site.update(id)
  },
  'a power cut of the site': (site) => {
    site.cluster.cutPower()
    for (const node of nodes) {
      site.cluster.restart(node, { isReboot: true })
      site.cluster.repair(node)
      site.pass(10_000)
    }
  },
}

const services: Readonly<Record<string, Partial<ServiceSpec>>> = {
  replicated: {},
  global: { mode: { type: 'global' } },
  'all-at-once': { update: { parallelism: 0, monitorNs: 0 } },
}

for (const [cause, replace] of Object.entries(replacements)) {
  for (const [kind, spec] of Object.entries(services)) {
    t.test(`the slots of a ${kind} service keep their addresses after ${cause}`, async (t) => {
      const site = new Site()
      setHistoryLimit(site, 0)
      const id = site.create('db', spec)
      const [before, tasks] = [site.addresses(id), site.up(id).map((task) => task.id)]
      t.equal(before.length, 3)
      replace(site, id)
      site.pass(60_000)
      t.notOk(site.up(id).some((task) => tasks.includes(task.id)))
      t.same(site.addresses(id), before)
      t.same(site.unreachable(), [])
    })
  }
}

t.test('a predecessor keeps its endpoint while its replacement waits', async (t) => {
  const site = new Site()
  const id = site.create('db')
  const before = site.up(id).map((task) => task.id)
  site.update(id)
  for (let step = 0; step < 1_000; step++) {
    site.pass(20)
    if (site.unreachable().length > 0) throw new Error(`unreachable: ${site.unreachable()}`)
  }
  t.strictSame(
    site.up(id).map((task) => before.includes(task.id)),
    [false, false, false],
    'all three tasks were replaced',
  )
})

t.test('a start-first replacement gets another address', async (t) => {
  const site = new Site()
  const id = site.create('web', { update: { order: 'start-first', parallelism: 0, monitorNs: 0 } })
  const before = site.addresses(id)
  site.update(id)
  site.pass(20_000)
  t.equal(new Set([...before, ...site.addresses(id)]).size, 6)
})

t.test('an address moves away from a lost node, whose task stops when it returns', async (t) => {
  const site = new Site()
  const id = site.create('db')
  const before = site.addresses(id)
  const [lost] = site.containers('n2')
  site.cluster.cut('n2')
  site.pass(20_000)
  t.same(site.addresses(id), before)
  t.same(site.containers('n2'), [lost], 'the lost task is still running')
  site.cluster.repair('n2')
  for (let step = 0; step < 100; step++) {
    site.pass(20)
    if (site.endpoints('n1').some((each) => each.id === lost?.id)) t.fail('it has the address')
  }
  t.notOk(site.containers('n2').some((task) => task.id === lost?.id))
  t.same(site.addresses(id), before)
})

for (const image of ['well:30000', 'slow:30000']) {
  t.test(`a healthy task that returns displaces its starting replacement (${image})`, async (t) => {
    const site = new Site()
    const task = { container: { image }, networks: [{ target: site.network }], forceUpdate: 0 }
    const id = site.create('db', { task })
    site.pass(35_000)
    const before = site.up(id).map((each) => each.id)
    site.cluster.cut('n2')
    site.pass(25_000)
    t.equal(site.cluster.view.tasksOfService(id).length, 4)
    site.cluster.repair('n2')
    site.pass(1_000)
    t.same(site.unreachable(), [])
    site.pass(60_000)
    t.same(
      site
        .up(id)
        .map((each) => each.id)
        .sort(),
      before.sort(),
    )
  })
}

t.test('a slot that waits for a node keeps its address in a full subnet', async (t) => {
  const site = new Site('10.9.0.0/29')
  const placement = { constraints: ['node.hostname==n2'] }
  const task = { container: { image: 'good' }, networks: [{ target: site.network }] }
  const mode = { type: 'replicated', replicas: 1 } as const
  const id = site.create('db', { mode, task: { ...task, placement, forceUpdate: 0 } })
  const before = site.addresses(id)
  const setAvailability = (availability: 'active' | 'drain'): void => {
    const node = site.cluster.view.get('node', 'n2')
    if (node === undefined) throw new Error('no node')
    const spec = { ...node.spec, availability }
    site.cluster.submit({ type: 'node.update', id: node.id, version: node.version, spec })
    site.pass(5_000)
  }
  setAvailability('drain')
  t.same(site.addresses(id), [])
  t.equal(site.up(site.create('other')).length, 2)
  setAvailability('active')
  t.same(site.addresses(id), before)
})

t.test('with an older manager, only the address of an ended task is inherited', async (t) => {
  const site = new Site()
  site.cluster.hasSlotAddresses = false
  site.cluster.startWorker('n1')
  const id = site.create('db')
  const before = site.addresses(id)
  site.cluster.kill('db.1', 1)
  site.pass(5_000)
  t.same(site.addresses(id), before)
  site.update(id)
  site.pass(30_000)
  t.equal(new Set([...before, ...site.addresses(id)]).size, 6)
})

t.test('no address leads to two containers under random faults', async (t) => {
  for (let seed = 1; seed <= 12; seed++) {
    const random = numberedRandom(seed)
    const site = new Site('10.9.0.0/27')
    const image = (): string =>
      ['good', 'well:3000', 'slow:3000', 'busy:3000'][below(random, 4)] ?? ''
    const ids = [
      site.create('db'),
      site.create('all', { mode: { type: 'global' } }),
      site.create('web', { update: { order: 'start-first', parallelism: 0, monitorNs: 0 } }),
    ] as const
    for (let round = 0; round < 40; round++) {
      const id = ids[below(random, ids.length)] ?? ids[0]
      const node = nodes[1 + below(random, 2)] ?? ''
      const faults = [
        () => site.update(id, { container: { image: image() } }),
        () => site.cluster.kill(site.up(id)[below(random, 3)]?.id ?? '', 1),
        () => site.cluster.cut(node),
        () => site.cluster.repair(node),
        () => site.cluster.restart(node, { isReboot: below(random, 2) === 0 }),
        () => site.cluster.changeLeader(),
      ]
      faults[below(random, faults.length)]?.()
      site.pass([20, 100, 1_000, 7_000][below(random, 4)] ?? 0)
    }
    for (const node of nodes.slice(1)) site.cluster.repair(node)
    site.cluster.advance(180_000)
    t.same(site.unreachable(), [], `seed ${seed}: every container is reachable`)
    const counts = ids.map((id) => site.up(id).length)
    t.same(counts, [3, 3, 3], `seed ${seed}: every slot has one task`)
  }
})

t.test('nodes receive the slot, the expanded hostname and the stack of a task', async (t) => {
  const site = new Site()
  const labels = { 'com.docker.stack.namespace': 'live' }
  const id = site.create('db', { labels }, 'member{{.Task.Slot}}.example.')
  const names = site.endpoints('n2').map(({ slot, hostname }) => `${slot} ${hostname}`)
  t.same(names.sort(), ['1 member1.example', '2 member2.example', '3 member3.example'])
  const network = site.cluster.worker('n2').overlay.networks.get(site.network)
  t.equal(network?.services.get(id)?.stack, 'live')
})

t.test('a node cannot give its task a name on the internet', async (t) => {
  const site = new Site()
  site.cluster.startWorker('bank.example', { id: 'n4' })
  site.create('monitor', { mode: { type: 'global' } }, '{{.Node.Hostname}}')
  const names = site.endpoints('n1').map((each) => `${each.hostname} ${each.isNamedByNode}`)
  t.same(names.sort(), ['n1 true', 'n2 true', 'n3 true', 'undefined undefined'])
})

function fixed(address: string, more: Partial<ServiceSpec> = {}): Partial<ServiceSpec> {
  return { labels: { 'skep.address': address }, mode: { type: 'replicated', replicas: 1 }, ...more }
}

function relabel({ cluster }: Site, id: ServiceId, labels: ServiceSpec['labels']): void {
  const service = cluster.view.get('service', id)
  if (service === undefined) throw new Error('no service')
  const { version, spec } = service
  cluster.submit({
    type: 'service.update',
    id,
    version,
    spec: { ...spec, labels },
    rollback: false,
  })
}

const firstAddresses = (site: Site, id: ServiceId) =>
  site.up(id).map(({ networks }) => networks[0]?.addresses[0])

for (const [cause, replace] of Object.entries(replacements)) {
  t.test(`a task keeps its fixed address after ${cause}, even with start-first`, async (t) => {
    const site = new Site()
    const update = { parallelism: 1, order: 'start-first' } as const
    const id = site.create('dns', fixed('10.9.0.254', { update }))
    const [before] = site.up(id)
    replace(site, id)
    site.pass(30_000)
    t.same(firstAddresses(site, id), ['10.9.0.254/24'])
    t.not(site.up(id)[0]?.id, before?.id)
    t.same(site.cluster.view.get('service', id)?.endpoint.virtualIps, [])
  })
}

t.test('a fixed address is kept free while its service has no task', async (t) => {
  const site = new Site()
  site.create('dns', fixed('10.9.0.3', { mode: { type: 'replicated', replicas: 0 } }))
  const addresses = firstAddresses(site, site.create('web'))
  t.equal(addresses.length, 3)
  t.notOk(addresses.includes('10.9.0.3/24'))
})

t.test('a fixed address can be changed, and then given to another service', async (t) => {
  const site = new Site()
  const id = site.create('old', fixed('10.9.0.50'))
  relabel(site, id, { 'skep.address': '10.9.0.51' })
  site.pass(20_000)
  t.same(firstAddresses(site, id), ['10.9.0.51/24'])
  relabel(site, id, {})
  site.pass(20_000)
  t.same(firstAddresses(site, site.create('new', fixed('10.9.0.51'))), ['10.9.0.51/24'])
  t.equal(site.up(id).length, 1)
})

t.test('a fixed address that cannot be used is rejected with the reason', async (t) => {
  const site = new Site()
  site.create('web')
  site.create('dns', fixed('10.9.0.254'))
  for (const [spec, reason] of [
    [fixed('10.9.0.254'), /in use by service dns/],
    [fixed('10.9.0.2'), /in use by service web/],
    [fixed('10.9.0.3'), /in use by service web/],
    [fixed('10.9.0.1'), /in use by the gateway/],
    [fixed('10.9.0.255'), /not a host address/],
    [fixed('10.8.0.5'), /use an address in 10\.9\.0\.0\/24 of net/],
    [fixed('10.9.0.60,10.9.0.61'), /only one address in/],
    [fixed('10.9.0.60/24'), /is not an IP address/],
    [fixed('10.9.0.60', { mode: { type: 'replicated', replicas: 2 } }), /run one replica/],
    [fixed('10.9.0.60', { mode: { type: 'global' } }), /run one replica/],
  ] as const)
    t.throws(() => site.create('other', spec), reason)
})
