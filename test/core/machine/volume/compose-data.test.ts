// Tests the leader's part in protecting a Compose project: lifted labels, homes and replica volumes.

import t from 'tap'
import { asId, type NodeId, type ServiceId } from '../../../../core/base/id.ts'
import { groupPolicyOf } from '../../../../core/control/volume/group-policy.ts'
import type { Labels } from '../../../../core/object/meta.ts'
import type { Mount, ServiceSpec } from '../../../../core/object/service.ts'
import { backupPolicyOf } from '../../../../core/object/volume/storage-labels.ts'
import { protectionWarnings } from '../../../../core/spec/protections.ts'
import { isSameService } from '../../../../core/spec/same-service.ts'
import { conditionsOf } from '../../../../core/status/conditions.ts'
import { by, keyAuthor, keyCommand, socket } from '../../command/access/support.ts'
import { create, running, service, setNode, update } from '../support/one-service.ts'
import { StorageNodes } from '../support/storage-nodes.ts'

const [schedule, keep, copies] = ['skep.backup.schedule', 'skep.backup.keep', 'skep.volume.copies']

interface Given {
  readonly name?: string
  readonly image?: string
  readonly labels?: Labels
  readonly ofContainer?: Labels
  readonly mounts?: readonly Mount[]
  readonly constraints?: readonly string[]
}

function spec({
  name = 'shop_db',
  image = 'good',
  labels,
  ofContainer = {},
  mounts = [],
  constraints = [],
}: Given): ServiceSpec {
  return {
    name,
    labels: { 'io.skep.stack.rules': 'compose', 'com.docker.stack.namespace': 'shop', ...labels },
    mode: { type: 'replicated', replicas: 1 },
    task: {
      container: { image, labels: ofContainer, mounts },
      placement: { constraints: ['node.hostname!=n1', ...constraints] },
      networks: [],
      forceUpdate: 0,
    },
  }
}

function volume(source: string, labels: Labels = {}): Mount {
  return { type: 'volume', source, target: `/${source[0]}`, volume: { labels } }
}

class Site extends StorageNodes {
  readonly id: ServiceId
  readonly warnings: readonly string[]

  constructor(given: Given) {
    super(['n1', 'n2', 'n3'])
    const { id, warnings } = this.cluster.submit({ type: 'service.create', spec: spec(given) })
    this.id = asId<ServiceId>(id)
    this.warnings = warnings
    this.advance(8_000)
  }

  get stored(): ServiceSpec {
    return service(this.cluster, this.id).spec
  }

  /** Lets the cluster settle, and returns the nodes on which a service runs. */
  settle(id = this.id): string {
    this.advance(30_000)
    return running(this.cluster, id)
      .map(({ nodeId }) => nodeId)
      .join()
  }

  backups(): readonly string[] {
    const { view } = this.cluster
    return view
      .all('volume-group')
      .flatMap((group) => groupPolicyOf(view, group).backups)
      .map(({ name, use }) => {
        const policy = backupPolicyOf(use.task.serviceLabels)
        return `${name} ${policy.schedule} ${policy.keep.daily}d`
      })
  }

  status(): string {
    const { view, nowMs } = this.cluster
    return conditionsOf(view, { nowMs })
      .conditions.map(({ message }) => message)
      .join('\n')
  }

  move(name: string): void {
    this.cluster.submit({
      type: 'volume.move',
      name,
      toNodeId: asId<NodeId>('n3'),
      isForced: false,
    })
  }
}

t.test('each volume has its own schedule, and copies cover all volumes', async (t) => {
  const mounts = [
    volume('a', { [schedule]: '@hourly', [keep]: '2d', [copies]: '2' }),
    volume('b-{{.Task.Slot}}', { [schedule]: '@weekly' }),
    volume('c'),
  ]
  const site = new Site({ mounts })
  t.strictSame(site.backups(), ['a @hourly 2d', 'b-1 @weekly 7d'])
  t.match(site.cluster.view.all('volume-group'), [
    { names: ['a', 'b-1', 'c'], copies: [{ nodeId: 'n3' }] },
  ])
  t.match(site.warnings, ['applies skep.volume.copies of volume a also to the data in /b, /c'])
  update(site.cluster, site.id, spec({ mounts, ofContainer: { [schedule]: '@daily' } }))
  t.strictSame(site.backups(), ['a @hourly 2d', 'b-1 @weekly 7d', 'c @daily 7d'])
})

t.test('a lifted label follows its source when a client sends the stored spec back', async (t) => {
  const mounts = [volume('a')]
  const site = new Site({ mounts, ofContainer: { [schedule]: '@daily' } })
  update(
    site.cluster,
    site.id,
    spec({ mounts, labels: site.stored.labels, ofContainer: { [schedule]: '@weekly' } }),
  )
  t.strictSame(site.backups(), ['a @weekly 7d'])
  update(site.cluster, site.id, spec({ mounts, labels: site.stored.labels }))
  t.strictSame(site.stored.labels, spec({}).labels)
})

t.test('a conflicting or invalid label is reported and not refused', async (t) => {
  const site = new Site({
    labels: { [copies]: '2' },
    ofContainer: { [copies]: '3' },
    mounts: [volume('a', { [schedule]: 'often' })],
  })
  t.match(site.warnings, [
    'skep.volume.copies=3 on the container of service shop_db is ignored: it conflicts with the value "2"',
    'skep.backup.schedule=often on volume a of service shop_db is ignored',
  ])
  t.equal(site.stored.labels[copies], '2')
  t.match(site.status(), /skep.backup.schedule .* is not in effect/)
})

/** Returns a service as `stack deploy` creates it for a project on n2. */
function homed({ labels, mounts = [], constraints = [], ...given }: Given = {}): Given {
  return {
    ...given,
    labels: {
      'io.skep.host-paths': '{"node":"n2","paths":{}}',
      'skep.volume.pin': '/data',
      ...labels,
    },
    mounts: [{ type: 'bind', source: '/p/data', target: '/data' }, ...mounts],
    constraints: [...constraints, 'node.id==n2'],
  }
}

t.test('a project follows a backup that is restored on another node', async (t) => {
  const site = new Site(homed({ labels: { [schedule]: '@daily' } }))
  const { disk } = site.cluster.worker('n2')
  disk.accept('/p/data')
  disk.content('/p/data')?.set('row', 1)
  site.cluster.cut('n2')
  site.settle()
  site.cluster.submit({ type: 'volume.restored', name: '/p/data', nodeId: asId<NodeId>('n3') })
  t.equal(site.settle(), 'n3')
  site.cluster.repair('n2')
  t.equal(site.settle(), 'n3')
  t.match(site.status(), /data_diverged\S+ on n2 was set aside/)
})

t.test('a service may ask for backups before its image is known', async (t) => {
  const site = new Site({ ofContainer: { [schedule]: '@daily' } })
  t.equal(site.stored.labels[schedule], '@daily')
  t.match(site.status(), /its image has no VOLUME/)
})

t.test('a project follows a drain and a failover, with a service that only reads', async (t) => {
  const labels = { [copies]: '2', 'skep.volume.interval': '2s', 'skep.volume.failover': '1s' }
  const site = new Site(homed({ labels }))
  site.cluster.worker('n2').disk.accept('/p/data')
  const mounts = [{ type: 'bind', source: '/p/data/www', target: '/www', readOnly: true }] as const
  const reader = create(
    site.cluster,
    spec({ ...homed({ name: 'shop_web', labels: { 'skep.volume.pin': '' } }), mounts }),
  )
  t.equal(site.settle(reader), 'n2')
  setNode(site.cluster, 'n2', 'drain')
  t.strictSame([site.settle(), site.settle(reader)], ['n3', 'n3'])
  setNode(site.cluster, 'n2', 'active')
  site.settle()
  site.cluster.cut('n3')
  site.advance(120_000)
  t.strictSame([site.settle(), site.settle(reader)], ['n2', 'n2'])
})

t.test('a constraint that the user wrote still prevents a move', async (t) => {
  t.throws(
    () => new Site(homed({ constraints: ['node.id==n2'] })).move('/p/data'),
    /its constraints/,
  )
})

t.test('a task stays with the data in the VOLUME of its image', async (t) => {
  const site = new Site({ image: 'volume' })
  t.equal(site.cluster.view.tasksOfService(site.id).length, 1)
  setNode(site.cluster, 'n2', 'drain')
  t.equal(site.settle(), '')
  setNode(site.cluster, 'n2', 'active')
  t.equal(site.settle(), 'n2')
  site.cluster.submit({ type: 'service.remove', id: site.id })
  site.settle()
  setNode(site.cluster, 'n2', 'drain')
  t.equal(site.settle(create(site.cluster, spec({ image: 'volume' }))), '', 'also after stack rm')
})

t.test("under Swarm's rules, a VOLUME holds no task", async (t) => {
  const site = new Site({ image: 'volume', labels: { 'io.skep.stack.rules': 'swarm:2' } })
  setNode(site.cluster, 'n2', 'drain')
  t.equal(site.settle(), 'n3')
})

t.test('a group moves only after its anonymous volume was adopted', async (t) => {
  const site = new Site({ image: 'volume', labels: { [copies]: '2' }, mounts: [volume('a')] })
  t.match(site.status(), 'still keeps /var/my-db in an anonymous volume')
  t.throws(() => site.move('a'), /would stay behind/)
  site.cluster.kill('shop_db.1', 1)
  site.settle()
  site.move('a')
  t.equal(site.settle(), 'n3')
  t.match(site.cluster.view.all('volume-group'), [{ names: ['a', 'shop_db.var.my-2ddb.1'] }])
  t.notMatch(site.status(), 'anonymous')
})

t.test('a task with an anonymous volume returns after a reboot', async (t) => {
  const site = new Site({ image: 'volume' })
  site.cluster.restart('n2', { isReboot: true })
  t.equal(site.settle(), 'n2')
})

t.test('a label is lifted only within the grants of a stack with a deploy key', async (t) => {
  const site = new Site({ mounts: [volume('shop_a')] })
  const { cluster, id } = site
  const key = cluster.submit(by(socket, keyCommand('ci', { role: 'deploy', stack: 'shop' })))
  const wanted = spec({ mounts: [volume('shop_a', { [schedule]: '@daily' })] })
  const deploy = (): readonly string[] => {
    const { version } = service(cluster, id)
    const command = { type: 'service.update', id, version, spec: wanted, rollback: false } as const
    return cluster.submit(by(keyAuthor(key.id), command)).warnings
  }
  t.match(deploy(), ['agent stack allow shop backup:backup'])
  t.equal(site.stored.labels[schedule], undefined)
  cluster.submit(by(socket, { type: 'stack.allow', stack: 'shop', grants: ['backup:backup'] }))
  t.notMatch(deploy().join(), 'agent stack allow')
  t.equal(site.stored.labels[schedule], '@daily')
})

t.test("a change says whether a database's anonymous volume passes on its data", async (t) => {
  const base = { image: 'volume:mysql', labels: { 'io.skep.stack.rules': 'swarm:2' } }
  const named: Mount = { type: 'volume', source: 'data', target: '/var/lib/mysql' }
  const lost = /anonymous volume \w+ on n2, and the new task .* WITHOUT THAT DATA/
  const cases: readonly (readonly [Given, RegExp, string?])[] = [
    [{ mounts: [named] }, /moves into the new volume data/, 'n2'],
    [{ mounts: [named], constraints: ['node.id==n3'] }, lost, 'n3'],
    [{ mounts: [{ ...named, source: 'used' }] }, lost],
    [{ mounts: [{ ...named, type: 'bind', source: '/srv/db' }] }, lost],
    [{ ofContainer: { a: 'b' } }, lost],
    [{ ofContainer: { a: 'b' }, labels: {} }, /^$/],
    [{}, /^$/],
  ]
  for (const [change, expected, node] of cases) {
    const site = new Site(base)
    const { cluster, id } = site
    // This service makes n3 the scheduler's first choice.
    const other = { name: 'other', mounts: [volume('used')], constraints: ['node.id==n2'] }
    site.settle(create(cluster, spec(other)))
    const { warnings } = cluster.submit({
      type: 'service.update',
      id,
      version: service(cluster, id).version,
      spec: spec({ ...base, ...change }),
      rollback: false,
    })
    t.match(warnings.join(), expected)
    if (node !== undefined) t.equal(site.settle(), node)
  }
})

t.test('an edited backup secret takes effect without a new task', async (t) => {
  for (const place of [
    (labels: Labels): Given => ({ mounts: [volume('a')], ofContainer: labels }),
    (labels: Labels): Given => ({ mounts: [volume('a', labels)] }),
  ]) {
    const given = (name: string) => place({ [schedule]: '@daily', 'skep.backup.target': name })
    const site = new Site(given('b'))
    const { cluster, id } = site
    const [task] = running(cluster, id)
    const edited = spec(given('b.0123456789'))
    t.notOk(isSameService(spec(given('b')), edited), 'a deployment sends the change')
    t.match(protectionWarnings(site.stored, edited), ['changed contents of secret b.'])
    update(cluster, id, edited)
    site.settle()
    t.equal(running(cluster, id)[0]?.id, task?.id)
    const targets = cluster.view
      .all('volume-group')
      .flatMap((group) => groupPolicyOf(cluster.view, group).backups)
      .map(({ use }) => backupPolicyOf(use.task.serviceLabels).targetName)
    t.strictSame(targets, ['b.0123456789'])
  }
})
