// Tests moves, copies, failover and the orders for backups on the small cluster.

import t from 'tap'
import { present } from '../../../../core/base/assert.ts'
import { asId, type NodeId, type ServiceId } from '../../../../core/base/id.ts'
import { dayMs } from '../../../../core/base/time.ts'
import { followSchedules } from '../../../../core/control/volume/backup-statuses.ts'
import { backupOrderOf } from '../../../../core/machine/volume/order-feed.ts'
import type { Mount, ServiceSpec } from '../../../../core/object/service.ts'
import { compareInSlot, type Task } from '../../../../core/object/task.ts'
import { exchangedIdentity } from '../../../../core/object/volume/restored-identity.ts'
import type { GroupReport } from '../../../../core/object/volume/storage-order.ts'
import type { VolumeGroup } from '../../../../core/object/volume/volume-group.ts'
import { formatTask } from '../../../../core/spec/task-json.ts'
import { findDataConditions } from '../../../../core/status/volume/data-conditions.ts'
import { findGroupConditions } from '../../../../core/status/volume/group-conditions.ts'
import { moveJson, protectionOf, storageJson } from '../../../../core/status/volume/volume-json.ts'
import { storesData } from '../../../../core/store/volume-copies.ts'
import { predatesRestore } from '../../../../core/store/volume-data.ts'
import { StorageNodes } from '../support/storage-nodes.ts'

interface Given {
  readonly name?: string
  readonly sources?: readonly string[]
  readonly labels?: Readonly<Record<string, string>>
  readonly task?: Partial<ServiceSpec['task']>
  readonly mode?: ServiceSpec['mode']
  readonly image?: string
}

const copies = { 'skep.volume.copies': '2', 'skep.volume.interval': '5s' }
const failover = { ...copies, 'skep.volume.failover': '30s' }
const schedule = { 'skep.backup.schedule': '0 3 * * *' }
const node = (name: string): NodeId => asId<NodeId>(name)

function spec(given: Given): ServiceSpec {
  const { name = 'pg', sources = ['data'], labels = {}, image = 'good' } = given
  const mounts = sources.map(
    (source, at): Mount => ({
      type: source.startsWith('/') ? 'bind' : 'volume',
      source,
      target: `/${at}`,
    }),
  )
  const placement = { constraints: ['node.hostname!=n1'] }
  return {
    name,
    labels,
    mode: given.mode ?? { type: 'replicated', replicas: 1 },
    task: { container: { image, mounts }, placement, networks: [], forceUpdate: 0, ...given.task },
  }
}

/** A cluster whose service pg has started on n2. The constraints exclude the manager n1. */
class Site extends StorageNodes {
  readonly id: ServiceId

  constructor(given: Given = {}) {
    super(['n1', 'n2', 'n3', 'n4'])
    this.id = this.create(given)
    this.cluster.worker('n2').disk.content('data')?.set('pg.1', 1)
    this.advance(8_000)
  }

  get group(): VolumeGroup {
    return present(
      this.cluster.view.all('volume-group').find(({ isRetired }) => !isRetired),
      'a group',
    )
  }

  get task(): Task {
    return present(
      this.cluster.view.tasksOfService(this.id).toSorted(compareInSlot).at(-1),
      'a task',
    )
  }

  /** The node and state of the newest task, or the reason why the task waits. */
  get state(): string {
    const { nodeId, status } = this.task
    return status.error ?? `${nodeId} ${status.state}`
  }

  /** The nodes that have a complete copy. */
  get complete(): readonly string[] {
    return this.group.copies
      .filter(({ cutAtMs }) => cutAtMs !== undefined)
      .map(({ nodeId }) => nodeId)
      .sort()
  }

  create(given: Given): ServiceId {
    const { id } = this.cluster.submit({ type: 'service.create', spec: spec(given) })
    this.advance(1_000)
    return asId<ServiceId>(id)
  }

  update(given: Given): void {
    const { version } = present(this.cluster.view.get('service', this.id), 'the service')
    this.cluster.submit({
      type: 'service.update',
      id: this.id,
      version,
      spec: spec(given),
      rollback: false,
    })
  }

  move(to: string, { isForced = false, name = 'data' } = {}): readonly string[] {
    return this.cluster.submit({ type: 'volume.move', name, toNodeId: node(to), isForced }).warnings
  }

  setNode(name: string, availability: 'active' | 'drain'): void {
    const { id, version, spec } = present(this.cluster.view.get('node', name), 'the node')
    this.cluster.submit({ type: 'node.update', id, version, spec: { ...spec, availability } })
  }

  until(isMet: () => boolean): void {
    for (let ms = 0; !isMet(); ms += 100) {
      if (ms > 120_000) throw new Error(`the condition was not met: ${isMet}`)
      this.advance(100)
    }
  }

  holders(name = 'data'): readonly string[] {
    return ['n1', 'n2', 'n3', 'n4'].filter(
      (each) => this.cluster.worker(each).disk.content(name) !== undefined,
    )
  }

  /** Reports a successful backup of every volume. */
  backUp(): void {
    for (const { id, epoch, names, primaryId } of this.cluster.view.all('volume-group')) {
      const reports = names.map(
        (name) => ({ type: 'backed-up', id, epoch, name, ageMs: 0 }) as const,
      )
      this.cluster.submit({ type: 'storage.report', nodeId: primaryId, reports })
    }
  }

  get messages(): string {
    const { view, nowMs } = this.cluster
    return findGroupConditions(view, { nowMs })
      .map(({ message }) => message)
      .join('\n')
  }

  protection(name = 'data'): readonly string[] {
    return protectionOf(this.cluster.view, { name, nodeId: this.group.primaryId })
  }

  get notes(): readonly string[] {
    const { view, nowMs } = this.cluster
    return findGroupConditions(view, { nowMs }).flatMap((each) => (each.isNote ? each.message : []))
  }

  addTarget(text: string, labels = {}): string {
    const data = new TextEncoder().encode(text)
    return this.cluster.submit({ type: 'secret.create', spec: { name: 'backup', labels, data } }).id
  }
}

t.test('a service without storage labels causes no group and no order', async (t) => {
  const { cluster } = new Site()
  t.same(cluster.view.all('volume-group'), [])
  t.equal(cluster.worker('n2').storage, undefined)
})

t.test(
  'a move takes the task along whatever its restart policy, and leaves nothing behind',
  async (t) => {
    const site = new Site({ sources: ['data', 'log'], task: { restart: { condition: 'none' } } })
    t.match(site.move('n4'), [/move too.*: log/])
    t.doesNotThrow(() => site.move('n4'), 'the same request joins the move')
    const states = new Set<string>()
    site.advance(5_000, () => states.add(site.state))
    const wait = 'waits for volume data to move to n4:'
    t.same(
      [...states].filter((each) => each.startsWith(wait) || each.endsWith('running')),
      [
        'n2 running',
        `${wait} the old tasks are stopping`,
        `${wait} the last changes are being sent`,
        `${wait} the copy is being checked`,
        'n4 running',
      ],
    )
    t.equal(site.task.restarts, undefined, 'the move counts as no restart')
    t.same([site.holders(), site.holders('log')], [['n4'], ['n4']])
    site.advance(70_000)
    t.same(site.cluster.view.all('volume-group'), [])
    t.match(site.cluster.view.get('volume', 'data')?.places, [
      { nodeId: 'n4', slots: ['pg.1'], createdAtMs: Number },
    ])
  },
)

t.test('a backup order names the location of the last backup, also after a move', async (t) => {
  const site = new Site({ labels: schedule })
  site.addTarget('RESTIC_REPOSITORY=/b\nRESTIC_PASSWORD=pw\nSKEP_NODE=n1')
  const storedAt = () =>
    backupOrderOf(site.cluster.view, { name: 'data', task: site.task }).storedAt
  const report = (more = {}): void => {
    const { id, epoch, primaryId: nodeId } = site.group
    const reports = [{ type: 'backed-up', id, epoch, name: 'data', ageMs: 0, ...more } as const]
    site.cluster.submit({ type: 'storage.report', nodeId, reports })
  }
  t.equal(storedAt(), undefined)
  report()
  site.move('n4')
  site.until(() => site.state === 'n4 running')
  t.equal(storedAt(), 'n1:/b/data', 'a released agent reports no location')
  report({ survey: { location: 'n1:/other/data', others: [] } })
  report({ error: 'the disk is not mounted' })
  t.equal(storedAt(), 'n1:/other/data')
})

t.test('the source keeps its data until the task has run on the destination', async (t) => {
  const site = new Site({ image: 'well:4000' })
  site.move('n3')
  site.until(() => site.state === 'n3 starting')
  site.advance(3_000)
  t.same(site.holders(), ['n2', 'n3'])
  site.advance(3_000)
  t.same(site.holders(), ['n3'])
})

t.test('the volumes of a service without tasks move together', async (t) => {
  const given = { sources: ['data', 'log'] }
  const site = new Site(given)
  site.update({ ...given, mode: { type: 'replicated', replicas: 0 } })
  site.advance(1_000)
  site.move('n3')
  site.advance(6_000)
  t.same([site.holders(), site.holders('log')], [['n3'], ['n3']])
})

t.test('a command that conflicts with a move says how to cancel the move', async (t) => {
  const site = new Site({ labels: copies })
  const fromCopy = { fromNodeId: node(site.complete[0]), toNodeId: node('n4'), isForced: false }
  t.throws(
    () => site.cluster.submit({ type: 'volume.move', name: 'data', ...fromCopy }),
    /has only a copy/,
  )
  site.move('n3')
  const advice = /being moved to n3; .*mv --cancel data/
  for (const to of ['n2', 'n4']) t.throws(() => site.move(to), advice)
  t.throws(
    () => site.cluster.submit({ type: 'volume.restored', name: 'data', nodeId: node('n2') }),
    advice,
  )
})

t.test('a move that has caught up no longer shows an earlier error', async (t) => {
  const site = new Site()
  site.move('n3')
  const phaseAfter = (report: object): string => {
    const { id, epoch } = site.group
    site.cluster.submit({
      type: 'storage.report',
      nodeId: node('n2'),
      reports: [{ id, epoch, ...report }],
    })
    return moveJson(site.cluster.view, 'data', node('n3')).Phase
  }
  t.match(
    phaseAfter({ type: 'copy-failed', nodeId: 'n3', error: 'no route', isRefused: false }),
    'no route',
  )
  const sending = { ReadBytes: 1, TotalBytes: 9, SentBytes: 1 }
  t.notMatch(moveJson(site.cluster.view, 'data', node('n3'), sending).Phase, 'retrying')
  t.equal(phaseAfter({ type: 'caught-up' }), 'stopping the tasks')
})

t.test('a finished move or cancellation can be repeated, and changes nothing', async (t) => {
  const site = new Site()
  const cancel = () => site.cluster.submit({ type: 'volume.move-cancel', name: 'data' }).warnings
  site.move('n4')
  cancel()
  site.advance(5_000)
  t.match(cancel(), [/already cancelled/])
  site.move('n3')
  site.until(() => site.state === 'n3 running')
  const { id } = site.task
  for (const flags of [{}, { isForced: true }, { fromNodeId: node('n2') }]) {
    const move = {
      type: 'volume.move',
      name: 'data',
      toNodeId: node('n3'),
      isForced: false,
    } as const
    t.match(site.cluster.submit({ ...move, ...flags }).warnings, [/was already on n3/])
    t.equal(moveJson(site.cluster.view, 'data', node('n3')).State, 'done')
    site.advance(60_000)
  }
  t.equal(site.task.id, id)
  t.throws(cancel, /is not being moved/, 'it is too late to cancel')
})

t.test('a move is refused if the destination cannot take the data or the tasks', async (t) => {
  const resources = { reservations: { memoryBytes: 5 * 2 ** 30 } }
  const site = new Site({ task: { resources } })
  site.create({ name: 'big', sources: [], task: { resources } })
  t.throws(() => site.move('n3'), /pg cannot run on n3: it reserves 5 GiB/)
  t.throws(() => site.move('n1'), /constraints \(node.hostname!=n1\) exclude/)
  t.throws(() => site.move('n4', { name: 'other' }), /volume other not found/)
  t.throws(() => site.move('n4', { isForced: true }), /needs a complete copy/)
  site.setNode('n4', 'drain')
  t.throws(() => site.move('n4'), /n4 is drained/)
  site.setNode('n4', 'active')
  site.cluster.plugins = []
  site.cluster.restart('n4', { isReboot: false })
  t.throws(() => site.move('n4'), /agent of n4 is too old/)
  t.same(site.cluster.view.all('volume-group'), [])
})

t.test(
  'a move follows constraints that exclude the source, even if the update has paused',
  async (t) => {
    const site = new Site()
    site.update({ task: { placement: { constraints: ['node.hostname==n2'] } } })
    site.update({ task: { placement: { constraints: ['node.hostname==n3'] } } })
    site.advance(60_000)
    site.move('n3')
    site.advance(8_000)
    t.equal(site.state, 'n3 running')
  },
)

t.test('foreign data on the destination ends the move and is left alone', async (t) => {
  const site = new Site()
  const { disk } = site.cluster.worker('n3')
  disk.make(['data'])
  disk.content('data')?.set('other', 7)
  site.cluster.lookAtDisk('n3')
  site.move('n3')
  site.advance(5_000)
  t.match(site.group.lastMove?.error, /already has other data/)
  t.equal(site.state, 'n2 running')
  t.equal(disk.content('data')?.get('other'), 7)
})

for (const phase of ['copying', 'stopping', 'flushing', 'promoting']) {
  t.test(`the task returns to its source if a move ends while ${phase}`, async (t) => {
    for (const isCancelled of [true, undefined]) {
      const site = new Site()
      site.move('n3')
      site.until(() => site.group.move?.phase === phase)
      if (isCancelled) site.cluster.submit({ type: 'volume.move-cancel', name: 'data' })
      else site.cluster.leave('n3')
      site.advance(phase === 'copying' && !isCancelled ? 310_000 : 5_000)
      t.equal(site.group.lastMove?.isCancelled, isCancelled)
      t.equal(site.state, 'n2 running')
      t.equal(site.cluster.worker('n2').disk.content('data')?.get('pg.1'), 1)
    }
  })
}

t.test('reports of an older epoch or from the wrong node change nothing', async (t) => {
  const site = new Site({ labels: copies })
  site.move('n3')
  site.until(() => site.group.move?.phase === 'flushing')
  const before = site.group
  const { id, epoch } = before
  const reports: readonly (readonly [string, GroupReport])[] = [
    ['n2', { type: 'flushed', id, epoch: epoch - 1 }],
    ['n3', { type: 'flushed', id, epoch }],
    ['n3', { type: 'sealed', id, epoch }],
    ['n4', { type: 'copied', id, epoch, nodeId: node('n4'), ageMs: 0 }],
    ['n4', { type: 'set-aside', id, epoch, names: ['data_x'] }],
  ]
  for (const [from, report] of reports)
    site.cluster.submit({ type: 'storage.report', nodeId: node(from), reports: [report] })
  t.equal(site.group, before)
})

t.test('a copy is no location of the volume, and a waiting task suggests the copy', async (t) => {
  const site = new Site({ labels: copies })
  t.same(site.complete, ['n3'])
  t.same(
    site.cluster.view.get('volume', 'data')?.places.map(({ nodeId }) => nodeId),
    ['n2'],
  )
  t.throws(() => site.move('n3', { isForced: true }), /tasks are running on n2/)
  site.cluster.cut('n2')
  site.advance(120_000)
  t.match(site.state, /WITHOUT THE CHANGES.*"agent volume mv --force data n3"/)
  t.throws(() => site.move('n3'), /n2 has the data and is down/)
  t.throws(
    () => site.cluster.submit({ type: 'volume.remove', name: 'data' }),
    /n3 has a complete copy/,
  )
  t.throws(
    () => site.cluster.submit({ type: 'volume.restored', name: 'data', nodeId: node('n4') }),
    /mv --force data n3/,
  )
  site.move('n3', { isForced: true })
  site.advance(3_000)
  t.equal(site.state, 'n3 running')
})

t.test('an unsuitable copy is dropped only when its replacement is complete', async (t) => {
  const causes: Readonly<Record<string, (site: Site) => void>> = {
    full: (site) => site.full.add('n3'),
    drained: (site) => {
      site.setNode('n3', 'drain')
      site.advance(590_000)
      t.same(site.holders(), ['n2', 'n3'], 'a short drain causes no new copy')
    },
    'long gone': (site) => {
      site.cluster.cut('n3')
      site.advance(590_000)
      t.equal(site.group.copies.length, 1, 'a short absence causes no new copy')
    },
  }
  for (const [name, cause] of Object.entries(causes)) {
    const site = new Site({ labels: copies })
    cause(site)
    let fewest = 1
    site.advance(30_000, () => {
      fewest = Math.min(fewest, site.complete.length)
    })
    t.same([site.complete, fewest], [['n4'], 1], name)
    site.cluster.repair('n3')
    site.advance(2_000)
    t.same(site.holders(), ['n2', 'n4'], name)
  }
})

t.test(
  'a drain moves a volume with copies, and the task runs until the move stops it',
  async (t) => {
    const site = new Site({ labels: copies })
    site.setNode('n2', 'drain')
    t.same(
      [site.group.move?.cause, site.state, site.task.desiredState],
      ['drain', 'n2 running', 'running'],
    )
    t.throws(
      () => site.cluster.submit({ type: 'volume.move-cancel', name: 'data' }),
      /availability active n2/,
    )
    site.advance(10_000)
    t.same([site.state, site.holders()], ['n3 running', ['n2', 'n3']])
  },
)

t.test('a drain stops the task if its move fails, and tries again later', async (t) => {
  const site = new Site({ labels: copies })
  site.full.add('n3').add('n4')
  site.setNode('n2', 'drain')
  site.advance(10_000)
  t.match(site.state, /^waits for n2 \(drain\)/)
  site.full.clear()
  site.advance(70_000)
  t.match(site.state, /^n[34] running/)
})

t.test(
  'a failover waits for the label, uses the newest copy and sets the rest aside',
  async (t) => {
    const site = new Site({ labels: { ...failover, 'skep.volume.copies': '3' } })
    site.cluster.cut('n3')
    site.advance(20_000)
    site.cluster.worker('n2').disk.content('data')?.set('pg.1', 2)
    site.cluster.cut('n2')
    site.cluster.repair('n3')
    site.advance(32_000)
    t.match(site.state, /starts from a copy after the time in the label/)
    site.advance(5_000)
    t.equal(site.state, 'n4 running')
    t.match(formatTask(site.task), {
      Status: { Err: /^started from a copy that was \d seconds old$/ },
    })
    site.cluster.repair('n2')
    site.advance(8_000)
    const name = site.group.setAside[0]?.name ?? ''
    t.equal(site.cluster.worker('n2').disk.content(name)?.get('pg.1'), 2)
    t.same(site.complete, ['n2', 'n3'])
    site.cluster.worker('n2').disk.remove(name)
    site.cluster.lookAtDisk('n2')
    site.advance(500)
    t.same(site.group.setAside, [])
  },
)

t.test('a failover waits until the lease of the task has ended', async (t) => {
  const site = new Site({ labels: { ...failover, 'skep.volume.failover': '1s' } })
  site.cluster.cut('n2')
  site.advance(12_000)
  t.same([site.group.primaryId, site.group.move], ['n2', undefined])
  site.advance(6_000)
  t.equal(site.state, 'n3 running')
})

t.test(
  'a failover needs the label on every writer, and the primary must know the label',
  async (t) => {
    const cases: Readonly<Record<string, (site: Site) => void>> = {
      n2: (site) => {
        site.cluster.cut('n2')
        site.update({ labels: failover })
      },
      'n2 with a second writer': (site) => {
        site.update({ labels: failover })
        site.create({ name: 'other' })
      },
      n3: (site) => {
        const { id } = site.task
        site.update({ labels: failover })
        site.advance(3_000)
        t.equal(site.task.id, id, 'the label restarts nothing')
        t.ok(site.cluster.worker('n2').machine.isLeasing)
      },
    }
    for (const [name, prepare] of Object.entries(cases)) {
      const site = new Site({ labels: copies })
      prepare(site)
      site.advance(6_000)
      site.cluster.cut('n2')
      site.advance(90_000)
      t.equal(site.group.primaryId, name.slice(0, 2), name)
    }
  },
)

t.test('after a power cut, the primary gets the whole duration to return', async (t) => {
  for (const isManagerHit of [true, false]) {
    const site = new Site({ labels: failover })
    site.cluster.cut('n2')
    if (!isManagerHit) site.cluster.cut('n3')
    site.advance(isManagerHit ? 25_000 : 120_000)
    if (isManagerHit) site.cluster.changeLeader()
    else site.cluster.repair('n3')
    site.advance(25_000)
    site.cluster.repair('n2')
    site.advance(40_000)
    t.same([site.state, site.group.lastMove], ['n2 running', undefined])
  }
})

t.test(
  'a primary that was removed by force is replaced only after any lease has ended',
  async (t) => {
    const site = new Site({ labels: { ...failover, 'skep.volume.failover': '1s' } })
    site.cluster.cut('n2')
    site.cluster.submit({ type: 'node.remove', id: node('n2'), force: true })
    site.advance(60_000)
    t.equal(site.group.primaryId, 'n2')
    site.advance(20_000)
    t.same([site.state, site.complete], ['n3 running', ['n4']])
  },
)

t.test('a group follows a machine that joins again', async (t) => {
  const site = new Site({ labels: copies })
  site.cluster.rejoin('n2')
  site.advance(10_000)
  const { id } = site.cluster.worker('n2')
  t.same([site.state, site.group.primaryId, site.complete], [`${id} running`, id, ['n3']])
})

t.test('a new volume does not inherit the files of a removed copy', async (t) => {
  const site = new Site({ labels: copies })
  site.cluster.submit({ type: 'service.remove', id: site.id })
  site.advance(1_000)
  site.cluster.worker('n2').disk.remove('data')
  site.cluster.submit({ type: 'volume.remove', name: 'data' })
  const task = { placement: { constraints: ['node.hostname==n3'] } }
  site.cluster.submit({
    type: 'service.create',
    spec: spec({ name: 'next', labels: copies, task }),
  })
  site.cluster.worker('n3').disk.content('data')?.set('old', 1)
  site.cluster.lookAtDisk('n3')
  t.equal(site.cluster.view.get('volume', 'data'), undefined, 'the copy is not claimed')
  site.advance(10_000)
  t.has(site.cluster.view.all('task'), [{ nodeId: 'n3', status: { state: 'running' } }])
  t.equal(site.cluster.worker('n3').disk.content('data')?.has('old'), false)
})

t.test('the copies outlive their service, until the volume or the label is removed', async (t) => {
  const site = new Site({ labels: copies })
  const other = site.create({ name: 'other' })
  site.cluster.submit({ type: 'service.remove', id: site.id })
  site.advance(120_000)
  t.same(site.holders(), ['n2', 'n3'])
  site.cluster.submit({ type: 'service.remove', id: other })
  site.advance(1_000)
  site.cluster.worker('n2').disk.remove('data')
  site.cluster.submit({ type: 'volume.remove', name: 'data' })
  site.cluster.lookAtDisk('n2')
  site.advance(70_000)
  t.same([site.holders(), site.cluster.view.all('volume-group')], [[], []])
  const relabelled = new Site({ labels: copies })
  relabelled.update({})
  relabelled.advance(2_000)
  t.same(relabelled.holders(), ['n2'])
})

/** Returns a site whose primary n2 is lost, and whose copy on n3 lacks the added volume uploads. */
function withGap(labels: Given['labels'], beforeLoss: (site: Site) => void = () => {}): Site {
  const site = new Site({ labels })
  site.cluster.cut('n3')
  site.update({ labels, sources: ['data', 'uploads'] })
  site.advance(30_000)
  beforeLoss(site)
  site.cluster.cut('n2')
  site.cluster.repair('n3')
  site.advance(110_000)
  return site
}

t.test('a copy that lacks an added volume takes over only by force', async (t) => {
  const site = withGap(failover)
  t.same([site.protection(), site.protection('uploads')], [['copy'], []])
  const { view, nowMs } = site.cluster
  const noteOf = (name: string) => storageJson(view, { name, nodeId: 'n3', nowMs }).Notes?.[0]?.Text
  t.match([noteOf('data'), noteOf('uploads')], [/old\)/, /incomplete/])
  t.match(site.messages, /cannot fail over .* complete copy of uploads/)
  t.throws(() => site.move('n3', { isForced: true, name: 'uploads' }), /needs a complete copy/)
  t.match(site.move('n3', { isForced: true }), [/does not include uploads, .* STARTS EMPTY/])
  site.until(() => site.state === 'n3 running')
  t.equal(site.cluster.worker('n3').disk.content('data')?.get('pg.1'), 1)
})

t.test('an added volume that its lost primary had not recorded is set aside', async (t) => {
  for (const absentMs of [0, 60_000]) {
    const site = new Site({ labels: copies })
    site.update({ labels: copies, sources: ['data', 'uploads'] })
    // The tasks proceed, but no node carries out its storage orders.
    site.cluster.advance(20_000)
    site.cluster.worker('n2').disk.content('uploads')?.set('pg.1', 7)
    site.cluster.cut('n2')
    site.cluster.advance(110_000)
    site.cluster.restart('n2', { isReboot: true })
    site.move('n3', { isForced: true })
    site.until(() => site.state === 'n3 running')
    site.advance(absentMs)
    site.cluster.repair('n2')
    site.advance(60_000)
    const aside = site.group.setAside.find(({ name }) => name.startsWith('uploads_diverged'))
    t.equal(
      site.cluster
        .worker('n2')
        .disk.content(aside?.name ?? '')
        ?.get('pg.1'),
      7,
    )
  }
})

t.test('an offline copy of lost data survives the removal of its replacement', async (t) => {
  for (const isFilled of [true, false]) {
    const site = new Site({ labels: copies })
    const { cluster } = site
    const { disk } = cluster.worker('n2')
    const lookAndWait = (): void => {
      cluster.lookAtDisk('n2')
      site.advance(70_000)
    }
    cluster.cut('n3')
    disk.remove('data')
    lookAndWait()
    disk.accept('data')
    if (isFilled) disk.content('data')?.set('pg.2', 1)
    lookAndWait()
    cluster.submit({ type: 'service.remove', id: site.id })
    lookAndWait()
    disk.remove('data')
    cluster.submit({ type: 'volume.remove', name: 'data' })
    cluster.repair('n3')
    lookAndWait()
    const contents = cluster.worker('n3').disk.everything()
    t.same(
      contents.map((each) => [...each]),
      [[['pg.1', 1]]],
    )
  }
})

t.test('an added volume that has a backup never starts empty', async (t) => {
  const site = withGap({ ...copies, ...schedule }, (each) => {
    each.addTarget('RESTIC_REPOSITORY=sftp:nas:/backups\nRESTIC_PASSWORD=secret')
    each.advance(1_000)
    each.backUp()
  })
  t.match(site.move('n3', { isForced: true }), [/"agent volume restore --node n3 uploads"/])
  site.advance(10_000)
  t.match(site.state, /n2 rejoins, and run "agent volume mv uploads n3".*restore --node n3 uploads/)
  t.same([site.notes, moveJson(site.cluster.view, 'data', node('n3')).State], [[], 'done'])
  t.notOk(site.cluster.worker('n3').disk.reserved.has('uploads'), 'the restore has room')
  site.cluster.worker('n3').disk.make(['uploads'])
  site.cluster.lookAtDisk('n3')
  site.cluster.submit({ type: 'volume.restored', name: 'uploads', nodeId: node('n3') })
  site.until(() => site.state === 'n3 running')
})

t.test('a failover does not need a volume that is no longer mounted', async (t) => {
  const site = withGap(failover, (each) => {
    each.update({ labels: failover })
    each.advance(5_000)
  })
  t.equal(site.state, 'n3 running')
  t.match(site.cluster.view.get('volume', 'uploads')?.places, [{ nodeId: 'n2' }])
})

t.test('the removal or loss of an old volume does not affect the others', async (t) => {
  const labels = { ...copies, ...schedule }
  for (const isRemoved of [true, false]) {
    const site = new Site({ labels, sources: ['data', 'old'] })
    const [primary, copy] = ['n2', 'n3'].map((each) => site.cluster.worker(each).disk)
    primary.content('old')?.set('pg.1', 1)
    site.backUp()
    site.update({ labels })
    site.advance(10_000)
    const files = copy.content('data')
    if (isRemoved) site.cluster.submit({ type: 'volume.remove', name: 'old' })
    primary[isRemoved ? 'remove' : 'replace']('old')
    site.cluster.lookAtDisk('n2')
    primary.content('data')?.set('pg.1', 2)
    site.advance(10_000)
    t.equal(files?.get('pg.1'), 2, 'the same copy is still updated')
    t.equal(copy.content('old')?.get('pg.1'), isRemoved ? undefined : 1)
    t.match(site.group, { names: ['data'], backups: [{ backup: { succeededAtMs: Number } }] })
    if (isRemoved) continue
    t.match(findDataConditions(site.cluster.view, site.cluster), [{ subject: 'old', isNote: true }])
    site.cluster.submit({ type: 'volume.remove', name: 'old' })
    site.advance(5_000)
    t.match(copy.listed().names.join(), /old_before/, 'the last copy is set aside')
  }
})

t.test('an older agent is not trusted to keep its copy when the group changes', async (t) => {
  const site = new Site({ labels: copies })
  site.cluster.plugins = site.cluster.plugins.filter(({ name }) => name !== 'volume-regrouping')
  site.cluster.restart('n3', { isReboot: false })
  site.advance(2_000)
  site.cluster.cut('n3')
  site.update({ labels: copies, sources: ['data', 'uploads'] })
  site.until(() => site.group.names.length === 2)
  t.strictSame(site.group.copies, [{ nodeId: 'n3' }])
})

t.test('a failover does not undo a restore', async (t) => {
  const site = new Site({ labels: failover })
  site.cluster.cut('n3')
  const { data } = site.cluster.worker('n2').disk
  const { identity, ...record } = data.get('data')
  data.set('data', { ...record, identity: { ...identity, epoch: identity.epoch + 1 } })
  site.cluster.lookAtDisk('n2')
  site.advance(1_000)
  site.cluster.cut('n2')
  site.cluster.repair('n3')
  site.advance(110_000)
  t.equal(site.group.primaryId, 'n2')
  t.match(site.messages, /cannot fail over .* predates a restore/)
  t.same(site.protection(), [])
  t.match(site.state, /mv --force data n3". That copy predates a restore/)
  t.throws(
    () => site.cluster.submit({ type: 'volume.restored', name: 'data', nodeId: node('n4') }),
    /n3 has a complete copy, which predates a restore/,
  )
})

t.test('lowering the number of copies keeps the copy with the latest changes', async (t) => {
  const causes: Readonly<Record<string, (site: Site, fresh: string) => void>> = {
    'is sound': () => {},
    'is rebooting': (site, fresh) => site.cluster.cut(fresh),
    'has a full disk': (site, fresh) => site.full.add(fresh),
  }
  for (const [name, cause] of Object.entries(causes)) {
    for (const [stale, fresh] of [
      ['n3', 'n4'],
      ['n4', 'n3'],
    ]) {
      const site = new Site({ labels: { ...copies, 'skep.volume.copies': '3' } })
      site.unreachable.add(stale)
      site.advance(20_000)
      cause(site, fresh)
      site.advance(40_000)
      site.update({ labels: copies })
      site.advance(2_000)
      const expected = name === 'has a full disk' ? ['n3', 'n4'] : [fresh]
      t.same(site.complete, expected, `${fresh} ${name}`)
    }
  }
})

t.test('a copy that is empty, or has missed a move, can predate a restore too', async (t) => {
  for (const name of ['data', 'empty']) {
    const site = new Site({ labels: { ...copies, 'skep.volume.copies': '3' }, sources: [name] })
    const isOutdated = () => predatesRestore(site.cluster.view, site.group, node('n4'))
    site.cluster.cut('n4')
    site.move('n3', { name })
    site.advance(10_000)
    t.notOk(isOutdated(), 'a move is not a restore')
    const { disk } = site.cluster.worker('n3')
    const { identity: current, ...record } = disk.data.get(name)
    const sizes = { incomingBytes: 1, currentBytes: 1 }
    const identity = exchangedIdentity({ data: current, current, ...sizes, nodeId: 'n3' })
    disk.content(name)?.set('pg.1', 2)
    disk.data.set(name, { ...record, identity })
    site.cluster.lookAtDisk('n3')
    site.advance(1_000)
    t.ok(isOutdated(), name)
    site.cluster.repair('n4')
    site.advance(10_000)
    t.notOk(isOutdated())
  }
})

t.test('a failover is lossless only if the last round directly preceded the stop', async (t) => {
  for (const isDirect of [true, false]) {
    const site = new Site({ labels: failover })
    const { id, epoch } = site.group
    const report = { type: 'copied', id, epoch, nodeId: 'n3', ageMs: 0, isFinal: true }
    site.cluster.cut('n2')
    site.advance(1_000)
    site.cluster.submit({ type: 'storage.report', nodeId: 'n2', reports: [report] })
    site.advance(isDirect ? 0 : 11_000)
    site.cluster.submit({ type: 'node.state', id: 'n2', state: 'down', message: '' })
    site.until(() => site.state === 'n3 running')
    t.match(site.messages, isDirect ? /Nothing was lost/ : /changes of that period are missing/)
    site.cluster.repair('n2')
    site.advance(2_000)
    t.equal(site.notes.length, isDirect ? 1 : 0, 'only a loss remains a problem')
    t.match(findDataConditions(site.cluster.view, site.cluster), [{ isNote: isDirect }])
  }
})

t.test('a copy on a node that has left is not a protection', async (t) => {
  const site = new Site({ labels: copies })
  t.same(site.protection(), ['copy'])
  site.cluster.leave('n3')
  site.advance(100)
  t.same(site.protection(), [])
})

t.test('a deleted copy is made again without a wait for the next round', async (t) => {
  const site = new Site({ labels: copies })
  site.update({ labels: { ...copies, 'skep.volume.interval': '1h' } })
  site.advance(5_000)
  site.cluster.worker('n3').disk.replace('data')
  site.cluster.lookAtDisk('n3')
  site.advance(5_000)
  t.equal(site.cluster.worker('n3').disk.content('data')?.get('pg.1'), 1)
})

t.test('two groups merge when a service uses the volumes of both', async (t) => {
  const site = new Site({ labels: copies })
  site.create({ name: 'logs', sources: ['log'], labels: copies })
  site.move('n2', { name: 'log' })
  site.advance(10_000)
  site.create({ name: 'both', sources: ['data', 'log'] })
  site.advance(80_000)
  t.match(site.cluster.view.all('volume-group'), { length: 1, 0: { names: ['data', 'log'] } })
  t.same(
    [site.holders(), site.holders('log')],
    [
      ['n2', ...site.complete],
      ['n2', ...site.complete],
    ],
  )
  t.equal(site.complete.length, 1)
})

t.test(
  'a restored backup gets the slots of a lost node, but not those of a working node',
  async (t) => {
    const site = new Site()
    const restored = { type: 'volume.restored', name: 'data', nodeId: node('n4') } as const
    t.throws(() => site.cluster.submit(restored), /its tasks use the data on n2/)
    site.cluster.leave('n2')
    site.cluster.worker('n4').disk.make(['data'])
    site.cluster.lookAtDisk('n4')
    site.cluster.submit(restored)
    site.advance(2_000)
    t.equal(site.state, 'n4 running')
    t.match(site.task.volumes, [{ name: 'data', isNew: false }])
  },
)

t.test('a released agent gets neither a copy nor a task that asks for copies', async (t) => {
  const site = new Site()
  site.cluster.plugins = []
  site.cluster.restart('n3', { isReboot: false })
  site.update({ labels: copies })
  const id = site.create({
    name: 'new',
    sources: ['new'],
    labels: copies,
    task: { placement: { constraints: ['node.hostname==n3'] } },
  })
  site.advance(3_000)
  t.same(site.complete, ['n4'])
  t.match(
    site.cluster.view.tasksOfService(id)[0]?.status.error,
    /copies and backups of volumes.*too old/,
  )
})

t.test(
  'only the primary gets the backup target, and stores it only if that is allowed',
  async (t) => {
    const site = new Site({
      labels: { ...copies, ...schedule, 'skep.backup.command': 'dump -p hunter2' },
    })
    const { cluster } = site
    const id = site.addTarget('RESTIC_REPOSITORY=/b\nRESTIC_PASSWORD=p\nSKEP_NODE=n4', {
      'skep.offline': 'false',
    })
    const backup = { name: 'data', repository: 'data', target: Uint8Array, targetNodeId: 'n4' }
    t.match(cluster.worker('n2').storage?.orders.groups, [{ backups: [backup] }])
    t.same(cluster.worker('n4').storage?.orders, {
      groups: [],
      directories: [{ path: '/b', nodeIds: ['n2'], repositories: { n2: ['data'] } }],
    })
    t.match(JSON.stringify(cluster.worker('n2').memory.storage), /"repository"/)
    t.notMatch(JSON.stringify(cluster.worker('n2').memory.storage), /"target":\{/)
    for (const name of ['n2', 'n3']) {
      cluster.locked.add(name)
      cluster.repair(name)
      t.notMatch(JSON.stringify(cluster.worker(name).storage), /"target":\{|hunter2/)
    }
    t.throws(
      () => cluster.submit({ type: 'secret.remove', id: asId(id) }),
      /in use by the following service: pg .*label skep.backup.target/,
    )
  },
)

t.test('backups that have ended are noted until they resume', async (t) => {
  const site = new Site({ labels: schedule })
  site.backUp()
  const { backup } = present(site.group.backups[0], 'a status')
  const { id, epoch } = site.group
  const failure = { type: 'backed-up', id, epoch, name: 'data', ageMs: 0, error: 'corrected later' }
  site.cluster.submit({ type: 'storage.report', nodeId: 'n2', reports: [failure] })
  site.update({})
  site.cluster.changeLeader()
  site.advance(130_000)
  t.match(site.notes, [/^data on n2 is no longer backed up.* last successful backup was 2 m/])
  const { view, nowMs } = site.cluster
  t.match(storageJson(view, { name: 'data', nodeId: node('n2'), nowMs }).Notes, [
    { Text: 'scheduled backups ended 2 minutes ago' },
  ])
  site.update({ labels: schedule })
  site.advance(1_000)
  t.same(site.notes, [])
  t.same(site.group.backups[0]?.backup, backup)
})

t.test('the note about ended backups ends after a week, or with its volume', async (t) => {
  const site = new Site({ labels: schedule })
  site.cluster.submit({ type: 'service.remove', id: site.id })
  site.advance(5_000)
  t.equal(site.notes.length, 1)
  const wakes: number[] = []
  const at = (nowMs: number): VolumeGroup =>
    followSchedules({ draft: { nowMs }, wake: (ms) => wakes.push(ms) }, site.group, { backups: [] })
  const endMs = present(site.group.endedBackups?.[0], 'a status').sinceMs + 7 * dayMs
  t.same([at(endMs - 1), wakes], [site.group, [endMs]])
  t.equal(at(endMs).endedBackups, undefined)
  site.cluster.submit({ type: 'volume.remove', name: 'data' })
  site.advance(1_000)
  t.same(site.notes, [])
})

const labels = { ...failover, ...schedule }
for (const [kind, given] of Object.entries<Given>({
  'a volume': { labels },
  'a directory': { labels: { ...labels, 'skep.volume.pin': 'true' }, sources: ['/srv/pg'] },
  'a volume per replica': {
    labels,
    sources: ['data{{.Task.Slot}}'],
    mode: { type: 'replicated', replicas: 2 },
  },
  'a volume per node': { labels: schedule, mode: { type: 'global' } },
})) {
  t.test(`a renamed service with ${kind} keeps its copies and backups`, async (t) => {
    const site = new Site(given)
    const { cluster } = site
    site.addTarget('RESTIC_REPOSITORY=/backups\nRESTIC_PASSWORD=p')
    site.backUp()
    const protections = () =>
      cluster.view.all('volume-group').map(({ id, primaryId, lease, copies, backups }) => ({
        group: [id, primaryId, lease],
        copies: copies.map(({ nodeId, cutAtMs }) => [nodeId, cutAtMs !== undefined]),
        history: backups.map(({ backup }) => backup),
        orders: cluster
          .worker(primaryId)
          .storage?.orders.groups.flatMap(({ backups = [] }) =>
            backups.map(({ repository, policy }) => [repository, policy.schedule]),
          ),
      }))
    site.advance(1_000)
    const before = protections()
    t.match(before, [{ history: [{ succeededAtMs: Number }], orders: [[String, '0 3 * * *']] }])
    cluster.submitAtOnce([
      { type: 'service.remove', id: site.id },
      { type: 'service.create', spec: spec({ ...given, name: 'postgres' }) },
    ])
    site.advance(10_000)
    t.same(protections(), before)
    t.same(site.notes, [])
    t.same(
      cluster.view
        .all('task')
        .map(({ serviceName, nodeId, status }) => `${serviceName} ${nodeId} ${status.state}`)
        .sort(),
      before.map(({ group }) => `postgres ${group[1]} running`).sort(),
    )
  })
}

t.test('a failed backup keeps the time of the last success', async (t) => {
  const site = new Site({ labels: schedule })
  const report = {
    type: 'backed-up',
    id: site.group.id,
    epoch: 1,
    name: 'data',
    ageMs: 500,
  } as const
  const reports = [
    { ...report, sizeBytes: 9 },
    { ...report, error: 'no space' },
  ]
  site.cluster.submit({ type: 'storage.report', nodeId: node('n2'), reports })
  t.match(site.group.backups, [
    { backup: { succeededAtMs: site.cluster.nowMs - 500, error: 'no space' }, sizeBytes: 9 },
  ])
})

t.test(
  'each node of a global service has its own repository, and its volume cannot move',
  async (t) => {
    const site = new Site({ labels: schedule, mode: { type: 'global' } })
    t.match(site.cluster.worker('n3').storage?.orders.groups, [
      { backups: [{ repository: 'data@n3' }] },
    ])
    t.throws(() => site.move('n1'), /choose one with --from/)
    const command = {
      type: 'volume.move',
      name: 'data',
      fromNodeId: node('n2'),
      toNodeId: node('n1'),
      isForced: false,
    } as const
    t.throws(() => site.cluster.submit(command), /global service pg/)
  },
)

t.test(
  'the copy of a volume that is missing from a working node can be used, but not removed',
  async (t) => {
    const site = new Site({ labels: { ...copies, 'skep.volume.interval': '1h' } })
    site.cluster.worker('n2').disk.unmount()
    site.cluster.restart('n2', { isReboot: true })
    site.advance(3_000)
    t.throws(
      () => site.cluster.submit({ type: 'volume.remove', name: 'data' }),
      /n3 has a complete copy/,
    )
    site.move('n3', { isForced: true })
    site.advance(3_000)
    t.equal(site.state, 'n3 running')
  },
)

t.test('a pinned directory moves like a volume', async (t) => {
  const site = new Site({ sources: ['/srv/db'], labels: { 'skep.volume.pin': 'true' } })
  t.equal(site.state, 'n2 running')
  site.cluster.worker('n2').disk.make(['/srv/db'])
  site.move('n4', { name: '/srv/db' })
  site.advance(6_000)
  t.equal(site.state, 'n4 running')
  t.same(site.task.directories, [{ name: '/srv/db', isNew: false }])
})

t.test('the volumes of tasks that share a network move together', async (t) => {
  const site = new Site()
  const id = site.create({
    name: 'guest',
    sources: ['log'],
    labels: { 'skep.network-of': 'pg' },
    task: { networks: [{ target: 'none' }] },
  })
  t.match(site.move('n4'), [/move too.*: log/])
  site.advance(8_000)
  const running = site.cluster.view
    .tasksOfService(id)
    .filter(({ status }) => status.state === 'running')
  t.same(
    running.map(({ nodeId }) => nodeId),
    ['n4'],
  )
})

t.test('a late report of a cancelled move does not complete the next move', async (t) => {
  const site = new Site({ labels: copies })
  site.move('n3')
  site.until(() => site.group.move?.phase === 'flushing')
  const late = { type: 'flushed', id: site.group.id, epoch: site.group.epoch } as const
  site.cluster.submit({ type: 'volume.move-cancel', name: 'data' })
  site.advance(3_000)
  site.move('n3')
  site.until(() => site.group.move?.phase === 'flushing')
  site.cluster.submit({ type: 'storage.report', nodeId: node('n2'), reports: [late] })
  t.equal(site.group.move?.phase, 'flushing')
})

t.test(
  'after a failover, another node gets a copy without waiting for the lost primary',
  async (t) => {
    const site = new Site({ labels: failover })
    site.cluster.worker('n2').disk.content('data')?.set('pg.1', 2)
    site.cluster.cut('n2')
    site.advance(45_000)
    t.same([site.state, site.complete], ['n3 running', ['n4']])
    site.cluster.repair('n2')
    site.advance(5_000)
    const name = site.group.setAside[0]?.name ?? ''
    t.same(
      [site.holders(), site.cluster.worker('n2').disk.content(name)?.get('pg.1')],
      [['n3', 'n4'], 2],
    )
  },
)

t.test('the last copy of a lost primary keeps its node from automatic removal', async (t) => {
  const site = new Site({ labels: copies })
  const [holder = ''] = site.complete
  for (const name of ['n2', holder]) site.cluster.cut(name)
  site.advance(3_600_000)
  t.strictSame(
    ['n1', 'n2', 'n3', 'n4'].filter((name) => storesData(site.cluster.view, node(name))),
    ['n2', holder],
  )
})

t.test('after a restore of the state, a forced move finds the writer of a copy', async (t) => {
  const site = new Site({ labels: copies })
  const restoreState = site.cluster.backUpState()
  const unlisted = ['n3', 'n4'].find((name) => !site.complete.includes(name)) ?? ''
  site.move(unlisted)
  site.until(() => site.state === `${unlisted} running`)
  site.cluster.worker(unlisted).disk.content('data')?.set('pg.1', 2)
  site.advance(15_000)
  restoreState()
  site.advance(15_000)
  site.move(unlisted, { isForced: true })
  site.advance(30_000)
  t.equal(site.state, `${unlisted} running`)
  t.equal(site.cluster.worker(unlisted).disk.content('data')?.get('pg.1'), 2)
})

t.test('a forced move does not return to a node that is giving up its data', async (t) => {
  for (const isForced of [true, false]) {
    const site = new Site({ labels: copies })
    const labels = isForced ? copies : schedule
    const [to = ''] = site.complete
    site.update({ labels, mode: { type: 'replicated', replicas: 0 } })
    site.advance(8_000)
    site.move(to, { isForced })
    site.until(() => site.group.primaryId === to)
    // Neither node has reported the change yet.
    t.throws(() => site.move('n2', { isForced: true }), /needs a complete copy/)
    site.update({ labels })
    site.advance(30_000)
    t.equal(site.state, `${to} running`)
    t.equal(site.cluster.worker(to).disk.content('data')?.get('pg.1'), 1)
  }
})

t.test('a volume whose name no engine accepts causes a warning', async (t) => {
  const { cluster } = new StorageNodes(['n1'])
  const create = (name: string) =>
    cluster.submit({ type: 'service.create', spec: spec({ name, sources: [name] }) }).warnings
  t.match(create('a').join(), /volume a is too short/)
  t.notMatch(create('ab').join(), /too short/)
})
