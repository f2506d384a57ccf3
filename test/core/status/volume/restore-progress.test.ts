// Tests when a restore is complete, and when it warns about passwords.

import t from 'tap'
import { featurePluginType } from '../../../../core/object/node.ts'
import {
  isRestoreKnown,
  judgeCopies,
  passwordWarning,
} from '../../../../core/status/volume/restore-progress.ts'
import { Site } from '../../stack/support/site.ts'
import { downFor, viewOf, worker } from '../objects.ts'

const old = { id: 'data', epoch: 1, nodeId: 'n1' }
const next = { ...old, epoch: 2 }
const says = { engine: { plugins: [{ type: featurePluginType, name: 'data-identity' }] } }
const restore = {
  name: 'db',
  nodeId: 'n1',
  before: { identity: old, group: { copies: [{ nodeId: 'n2', cutAtMs: 1 }] } },
  restored: { identity: next },
}

function viewWith({ primary = next, identity = old, copy = {}, node = {} }) {
  const copies = [{ nodeId: 'n2', cutAtMs: 2, ...copy }]
  return viewOf([
    worker('n1', { says, data: [{ name: 'db', identity: primary }] }),
    worker('n2', { says, data: [{ name: 'db', identity }], ...node }),
    { kind: 'volume-group', setAside: [], id: 'g', names: ['db'], primaryId: 'n1', copies },
  ])
}

t.test('a copy is awaited until it has the data, is down, keeps failing or stalls', async (t) => {
  const copy = { error: 'the disk is full' }
  const cases = [
    ['a round with the restored data', { identity: next }, {}, 'current'],
    ['a late report of an earlier round', {}, {}, 'awaited'],
    ['the data of an earlier primary', { identity: { ...old, nodeId: 'n2' } }, {}, 'awaited'],
    ['an unfinished round', { identity: next, copy: { cutAtMs: 1 } }, {}, 'awaited'],
    ['a node that is down', { node: downFor(1) }, {}, 'behind'],
    ['a long round after an error', { copy }, { stalledMs: 60_000 }, 'awaited'],
    ['failing rounds', { copy }, { idleMs: 15_000 }, 'behind'],
    ['a round that hangs', {}, { stalledMs: 300_000 }, 'behind'],
  ] as const
  for (const [name, state, waited, type] of cases) {
    const [verdict] = judgeCopies(viewWith(state), restore, { idleMs: 0, stalledMs: 0, ...waited })
    t.equal(verdict?.type, type, name)
  }
})

t.test('the managers must know the new identity, also that of a released agent', async (t) => {
  for (const each of [restore, { ...restore, restored: undefined }]) {
    t.same(
      [old, next].map((primary) => isRestoreKnown(viewWith({ primary }), each)),
      [false, true],
    )
  }
})

t.test("only a backup that is older than a writer's secret causes a warning", async (t) => {
  const services = { db: { data: ['shop_db'], hasSecret: true }, web: { data: ['shop_web'] } }
  const { view, nowMs } = new Site().settle(services, { secret: 1 }).cluster
  t.match(
    passwordWarning(view, ['shop_db'], nowMs - 60_000),
    /older than secret shop_users.1. Passwords/,
  )
  t.equal(passwordWarning(view, ['shop_db'], nowMs), undefined)
  t.equal(passwordWarning(view, ['shop_web'], nowMs - 60_000), undefined)
})

t.test('a newer secret with the contents of an older one causes no warning', async (t) => {
  const { cluster } = new Site().settle(
    { db: { data: ['shop_db'], hasSecret: true } },
    { secret: 1 },
  )
  const [{ spec }] = cluster.view.all('service')
  const backupAtMs = cluster.nowMs
  cluster.advance(1_000)
  const warningWith = (name: string, data: Uint8Array) => {
    const { id } = cluster.submit({ type: 'secret.create', spec: { name, labels: {}, data } })
    const secrets = [{ ...spec.task.container.secrets[0], secretId: id, secretName: name }]
    const mounts = [{ type: 'volume', source: name, target: '/data' }]
    const task = { ...spec.task, networks: [], container: { image: 'good:1', secrets, mounts } }
    cluster.submit({ type: 'service.create', spec: { name, labels: {}, mode: spec.mode, task } })
    cluster.advance(2_000)
    return passwordWarning(cluster.view, [name, 'shop_db'], backupAtMs)
  }
  t.equal(warningWith('same', cluster.view.all('secret')[0].spec.data), undefined)
  t.match(warningWith('other', Uint8Array.of(1)), /older than secret other/)
})
