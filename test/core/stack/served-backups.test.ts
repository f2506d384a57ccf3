// Tests which nodes receive a backup target with SKEP_NODE, and which repositories each box may use.

import t from 'tap'
import { asId } from '../../../core/base/id.ts'
import { encodeText } from '../../../core/base/text.ts'
import { describeHeldCredentials } from '../../../core/machine/held-credentials.ts'
import { OrderFeed } from '../../../core/machine/volume/order-feed.ts'
import { fleetTrustNotes } from '../../../core/status/fleet-trust-notes.ts'
import { checkTarget } from '../../../core/store/backup-targets.ts'
import { levelInUse } from '../../../core/store/level.ts'
import { encode } from '../../../net/wire/codec.ts'
import { everywhere } from './support/fleet.ts'
import { onEachNode, Shops, withLabels } from './support/shops.ts'

const lines =
  'RESTIC_REPOSITORY=s3:host/bucket\nRESTIC_PASSWORD=honey\nAWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=hunter2\n'
const database = { ...onEachNode(everywhere('good:0_1')), data: ['shop_data'] }
const files = { db: withLabels(database, { 'skep.backup.schedule': '0 3 * * *' }) }

function createTarget({ cluster }: Shops, text: string, labels = {}): void {
  cluster.submit({
    type: 'secret.create',
    spec: { name: 'backup', labels, data: encodeText(text) },
  })
}

function open(text: string, labels = {}): Shops {
  const fleet = new Shops('abc')
  fleet.cluster.restart('n1', { isReboot: false })
  createTarget(fleet, text, labels)
  return fleet.settle(files)
}

const hasKey = (value: unknown): boolean => Buffer.from(encode(value ?? {})).includes('hunter2')
const ordersOf = ({ cluster }: Shops, name: string) => cluster.worker(name).storage?.orders
const holders = (fleet: Shops): string[] =>
  ['n1', ...fleet.boxes].filter((name) => hasKey(ordersOf(fleet, name)))

function describe({ cluster }: Shops, name: string, change: object): void {
  const { id, description, status } = cluster.view.get('node', name)
  const changed = { ...description, ...change }
  cluster.submit({ type: 'node.describe', id, address: status.address, description: changed })
}

t.test('only the serving node receives the key of a bucket', async (t) => {
  t.same(holders(open(lines)), ['a', 'b', 'c'])
  t.match(fleetTrustNotes(open(lines).cluster.view), [
    /^Every box can read and delete all backups at the target backup/,
  ])
  for (const server of ['n1', 'b']) {
    const fleet = open(`${lines}SKEP_NODE=${server}`)
    t.same(holders(fleet), [server])
    t.equal(levelInUse(fleet.cluster.view), 6)
    t.match(ordersOf(fleet, server).directories, [
      { path: '/s3:host/bucket', repositories: { a: ['shop_data@a'], c: ['shop_data@c'] } },
    ])
    t.ok(hasKey(fleet.cluster.worker(server).memory.storage))
    t.same(fleet.problems(), [])
    t.same(
      fleetTrustNotes(fleet.cluster.view).map((note) => note.slice(0, 9)),
      server === 'b' ? ['The box b'] : [],
    )
  }
})

t.test('no box receives the key while the target is unusable', async (t) => {
  t.same(holders(open(`${lines}SKEP_NODE=missing`)), [])
  t.same(holders(open(`${lines}SKEP_NODE=n1\nmistake`)), [])
})

t.test('the serving node does not store a key that must stay off its disk', async (t) => {
  const fleet = open(`${lines}SKEP_NODE=b`, { 'skep.offline': 'false' })
  t.same(holders(fleet), ['b'])
  t.notOk(hasKey(fleet.cluster.worker('b').memory.storage))
})

t.test('a removed box loses its repository, and no box gets it by taking its name', async (t) => {
  const fleet = open(`${lines}SKEP_NODE=n1`)
  const { cluster } = fleet
  const held = describeHeldCredentials(cluster.view, cluster.view.get('node', 'a'))
  t.match(held, [/lost or stolen/, /^The password of the backup target backup, which is of no use/])
  cluster.submit({ type: 'node.remove', id: asId('a'), force: true })
  describe(fleet, 'c', { hostname: 'a' })
  const [{ repositories }] = new OrderFeed(cluster.view).complete(asId('n1')).directories
  t.same(repositories, { b: ['shop_data@b'], c: ['shop_data@c'] })
})

t.test('a released manager or serving node cannot have such a target', async (t) => {
  const old = new Shops('abc')
  describe(old, 'n1', { stateLevel: 5 })
  t.throws(
    () => createTarget(old, `${lines}SKEP_NODE=n1`),
    /not all managers support SKEP_NODE for S3/,
  )
  const fleet = open(`${lines}SKEP_NODE=b`)
  describe(fleet, 'b', { stateLevel: 5 })
  t.match(checkTarget(fleet.cluster.view, 'backup'), { reason: /can serve only directories/ })
})

t.test('a box that takes the name of the serving node never gets the key', async (t) => {
  const fleet = open(`${lines}SKEP_NODE=b`)
  describe(fleet, 'c', { hostname: 'b' })
  fleet.cluster.submit({ type: 'node.remove', id: asId('b'), force: true })
  t.notOk(hasKey(new OrderFeed(fleet.cluster.view).complete(asId('c'))))
  t.match(checkTarget(fleet.cluster.view, 'backup'), { reason: /write a node's ID instead/ })
})

t.test('a new box with the name of a removed box does not get its repository', async (t) => {
  const fleet = open(`${lines}SKEP_NODE=n1`)
  fleet.cluster.submit({ type: 'node.remove', id: asId('a'), force: true })
  fleet.cluster.rejoin('a')
  const [{ id }] = fleet.run(60).cluster.view.nodesNamed('a')
  t.same(ordersOf(fleet, 'n1').directories[0].repositories[id], [`shop_data@a-${id}`])
})
