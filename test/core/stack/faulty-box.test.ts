// A box's report is a fact about that box. Whatever one box reports, the others keep their tasks, schedules,
// backups and networks.

import t from 'tap'
import { overlaps, parseCidr } from '../../../core/base/address.ts'
import { asId, type NodeId } from '../../../core/base/id.ts'
import { encodeText } from '../../../core/base/text.ts'
import { hourMs } from '../../../core/base/time.ts'
import { formerNodeOf } from '../../../core/control/replace/former-node.ts'
import { taskStates } from '../../../core/object/task.ts'
import { checkTarget } from '../../../core/store/backup-targets.ts'
import { decode, encode } from '../../../net/wire/codec.ts'
import { readSessionOpen } from '../../../net/wire/session-messages.ts'
import { fc } from '../../support/fast-check.ts'
import { firstSeed as seed } from '../../support/seeds.ts'
import { networkSpec, secretSpec } from '../command/access/support.ts'
import { plainNetwork } from '../machine/support/small-cluster.ts'
import { everywhere } from './support/fleet.ts'
import { onEachNode, Shops, shop, withLabels } from './support/shops.ts'

const faulty = asId<NodeId>('c')
const lan = '10.56.0.0/16'
const privateRanges = ['10.0.0.0/8', '172.16.0.0/12', '192.168.0.0/16']
const routesTo = (all: readonly string[]) =>
  all.map((destination) => ({ destination, interface: 'eth0' }))

function files(version = 1, image = 'good:0') {
  const database = { ...onEachNode(everywhere(`${image}_${version}`)), data: ['shop_data'] }
  return {
    db: withLabels(database, { 'skep.backup.schedule': '0 3 * * *' }),
    cron: withLabels(shop(1).job, { 'skep.schedule': '*/5 * * * *' }),
  }
}

/** The manager n1 serves the backups of the boxes a, b and c. */
function open(prepare: (fleet: Shops) => void = () => {}, boxes = 'abc'): Shops {
  const fleet = new Shops(boxes)
  const { cluster } = fleet
  cluster.restart('n1', { isReboot: false })
  cluster.worker('a').network = { ...plainNetwork, routes: routesTo([lan]) }
  cluster.restart('a', { isReboot: false })
  const data = encodeText('RESTIC_REPOSITORY=/backups\nRESTIC_PASSWORD=honey\nSKEP_NODE=n1\n')
  cluster.submit({ type: 'secret.create', spec: { ...secretSpec('backup'), labels: {}, data } })
  prepare(fleet)
  return fleet.settle(files())
}

/** Returns the boxes that have an order to back up their volume. */
function backedUp({ cluster, boxes }: Shops): string {
  return boxes
    .filter((box) =>
      JSON.stringify(cluster.worker(box).storage?.orders ?? {}).includes('0 3 * * *'),
    )
    .join('')
}

function runsOn(fleet: Shops, box: string): number {
  return fleet.starts.filter((each) => each.startsWith(`${box} cron`)).length
}

function avoidsLan({ cluster }: Shops): boolean {
  const { id } = cluster.submit({
    type: 'network.create',
    spec: networkSpec(`net${cluster.nowMs}`),
  })
  const [{ subnet }] = cluster.view.get('network', id).ipam
  cluster.submit({ type: 'network.remove', id })
  return !overlaps(parseCidr(subnet), parseCidr(lan))
}

t.test(
  'a volume on a file server ends only the backups of its own box, and is reported',
  async (t) => {
    const fleet = open(({ cluster }) => cluster.worker('c').disk.remote.add('shop_data'))
    t.equal(backedUp(fleet), 'ab')
    t.match(fleet.problems(), [
      /volume shop_data on c is not backed up, because it is on a file server/,
    ])
    t.equal(backedUp(fleet.join('d').settle(files(2)).run(60)), 'abd')
    t.match(
      formerNodeOf(fleet.cluster.view, faulty).volumes,
      [{ name: 'shop_data' }],
      'a replacement asks for it',
    )
    fleet.cluster.worker('c').disk.remote.clear()
    fleet.cluster.restart('c', { isReboot: false })
    t.same([backedUp(fleet.run(30)), fleet.problems()], ['abcd', []])
  },
)

t.test('the backups that a released leader has ended begin again', async (t) => {
  const fleet = open()
  const { cluster } = fleet
  cluster.rewrite((object) => {
    if (object.kind === 'volume') return { ...object, places: [], isRemote: true }
    return object.kind === 'task' && object.nodeId === 'a' && object.volumes
      ? { ...object, volumes: [] }
      : object
  })
  t.same([backedUp(fleet.run(30)), fleet.problems()], ['abc', []])
  t.match(fleet.tasksOn('a').length, 1)
  t.match(
    cluster.view.tasksOfNode(asId('a')).find(({ serviceName }) => serviceName === 'shop_db')
      .volumes,
    [{ name: 'shop_data', isNew: false }],
  )
  t.equal(fleet.starts.filter((each) => each.includes('db')).length, 3)
})

t.test(
  'a job that hangs on one box skips only the runs of that box, and is reported',
  async (t) => {
    const fleet = open((fleet) => fleet.fail('c cron 1', 'good'))
    fleet.cluster.advance(hourMs)
    t.same([runsOn(fleet, 'a'), runsOn(fleet, 'c'), fleet.problems()], [12, 1, []])
    fleet.cluster.advance(hourMs / 2)
    t.match(fleet.problems(), [/shop_cron has missed the run .* has not ended on c\.$/])
    fleet.faults.clear()
    fleet.kill('c', 'cron', 0).cluster.advance(hourMs / 4)
    t.same([runsOn(fleet, 'c'), fleet.problems()], [4, []])
  },
)

t.test('the data that one box keeps outside its volume fails only that box', async (t) => {
  const fleet = open(undefined, 'abcdefghijkl')
  const { cluster } = fleet
  fleet.deploy(files(2), { isGuarded: true })
  while (fleet.versions('db').split(' ')[2] !== '2') fleet.run(1)
  const { id, status } = cluster.view
    .tasksOfNode(faulty)
    .findLast(
      ({ serviceName, desiredState }) => serviceName === 'shop_db' && desiredState === 'running',
    )
  const storage = { localBinds: [], anonymous: [{ name: 'f'.repeat(64), target: '/data0/nested' }] }
  cluster.hear({
    type: 'reported',
    nowMs: cluster.nowMs,
    nodeId: faulty,
    reports: [{ id, status: { ...status, storage } }],
  })
  t.equal(fleet.run(120).versions('db'), Array(12).fill(2).join(' '))
  t.match(fleet.problems().join(), /shop on c has failed/)
})

const media = { type: 'volume', source: 'media', target: '/media' } as const
const reader = { ...everywhere('good:0_1'), container: { mounts: [{ ...media, readOnly: true }] } }
const replica = (version: number) => ({
  image: `good:0_${version}`,
  data: ['media'],
  task: { placement: { constraints: ['node.role==worker'] } },
})

function withFileServer(boxes: string): Shops {
  const fleet = new Shops(boxes)
  for (const box of boxes) fleet.cluster.worker(box).disk.remote.add('media')
  fleet.cluster.restart('n1', { isReboot: false })
  return fleet
}

t.test(
  'a replica on a file server fails over, although a global service reads its volume',
  async (t) => {
    const fleet = withFileServer('ab').settle({ app: replica(1), reader })
    t.equal(fleet.versions('app'), '1 -')
    fleet.cluster.switchOff('a')
    t.equal(fleet.run(60).versions('app'), '- 1')
  },
)

t.test("a new node's local volume does not attract a replica from its file server", async (t) => {
  const fleet = withFileServer('ab')
    .settle({ app: replica(1) })
    .settle({ app: replica(1), reader })
  fleet.join('c').run(30).cluster.changeLeader()
  t.equal(
    fleet
      .run(30)
      .settle({ app: replica(2), reader })
      .versions('app'),
    '2 - -',
  )
})

t.test('a schedule on one volume says nothing about a file server beside it', async (t) => {
  const own = {
    type: 'volume',
    source: 'shop_data',
    target: '/data',
    volume: { labels: { 'skep.backup.schedule': '@daily' } },
  }
  const fleet = withFileServer('a').settle({
    app: { ...everywhere('good:0_1'), container: { mounts: [own, media] } },
  })
  t.notMatch(fleet.problems().join(), 'media')
})

const volumeName = fc.constantFrom('shop_data', 'other', '/srv')
const volumeNames = fc.uniqueArray(volumeName, { maxLength: 2 })
const status = fc.record(
  {
    state: fc.constantFrom(...taskStates),
    atMs: fc.nat(),
    message: fc.constantFrom('started', ''),
    storage: fc.constant({
      localBinds: [],
      anonymous: [{ name: 'f'.repeat(64), target: '/data0/nested' }],
    }),
  },
  { requiredKeys: ['state', 'atMs', 'message'] },
)
const halves = Array.from({ length: 16 }, (_, at) => `10.${16 * at}.0.0/12`)
const report = fc.record({
  hostname: fc.constantFrom('c', 'n1', 'a'),
  routes: fc.constantFrom([], privateRanges, [...halves, ...privateRanges.slice(1)]),
  statuses: fc.array(status, { maxLength: 3 }),
  volumes: fc.record({
    names: volumeNames,
    remote: volumeNames,
    present: fc.array(
      fc.record({ name: volumeName, createdAtMs: fc.integer({ min: 1, max: 20 }) }),
      { maxLength: 2 },
    ),
  }),
})

t.test(
  'no valid report of one box changes the tasks, schedules, backups or networks of the others',
  async (t) => {
    const fleet = open()
    const { cluster } = fleet
    const { description } = cluster.view.get('node', faulty)
    cluster.worker('c').isCut = true
    const databases = () =>
      ['a', 'b'].flatMap((box) =>
        fleet
          .tasksOn(box)
          .filter(({ serviceName }) => serviceName === 'shop_db')
          .map(({ id }) => id),
      )
    const expected = { tasks: databases(), backups: 'ab', server: 'n1', avoidsLan: true, runs: 1 }
    for (const [at, reported] of fc.sample(report, { seed, numRuns: 40 }).entries()) {
      const tasks = cluster.view.tasksOfNode(faulty).toReversed()
      const open = {
        session: 's',
        incarnation: 'x',
        address: '10.0.0.9',
        tableIndex: 0,
        sentAtMs: cluster.nowMs,
        description: {
          ...description,
          hostname: reported.hostname,
          network: { ...plainNetwork, routes: routesTo(reported.routes) },
        },
        reports: reported.statuses.flatMap((status, at) =>
          tasks[at] ? { id: tasks[at].id, status } : [],
        ),
        volumes: reported.volumes,
      }
      const before = runsOn(fleet, 'a')
      cluster.hear({
        type: 'sessionOpened',
        nowMs: cluster.nowMs,
        nodeId: faulty,
        isLocal: false,
        ...readSessionOpen(decode(encode(open))),
      })
      for (let left = 150; left > 0; left--) {
        cluster.hear({ type: 'heard', nowMs: cluster.nowMs, nodeId: faulty })
        cluster.advance(2_000)
      }
      const found = {
        tasks: databases(),
        backups: backedUp(fleet).replace('c', ''),
        server: checkTarget(cluster.view, 'backup').nodeId,
        avoidsLan: avoidsLan(fleet),
        runs: runsOn(fleet, 'a') - before,
      }
      if (!t.same(found, expected, `report ${at} of seed ${seed}: ${JSON.stringify(reported)}`))
        return
    }
  },
)
