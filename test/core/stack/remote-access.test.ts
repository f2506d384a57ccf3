// Tests the decisions that keep a box reachable from the managers, and keep it from misdirecting their commands.

import t from 'tap'
import { isTrusted } from '../../../core/spec/constraint.ts'
import { commandOnNode, nodeWord } from '../../../core/store/node-commands.ts'
import { findNode } from '../../../core/store/query.ts'
import { cluster, manager, viewOf, worker } from '../status/objects.ts'
import { TimedShops } from './support/windows.ts'

const domain = 'fleet.example.com'

function withSettings(labels: Record<string, string>, fleet = new TimedShops('a')): TimedShops {
  const { version, spec } = fleet.repair('n1').run(10).cluster.view.cluster()
  fleet.cluster.submit({
    type: 'cluster.update',
    version,
    spec: { ...spec, labels: { ...spec.labels, ...labels } },
    rotate: {},
    freshUnlockKey: new Uint8Array(32),
    isUnlockKeyRotated: false,
  })
  return fleet
}

t.test('a service may share the domain for nodes, but cannot close it', async (t) => {
  const web = (labels: object) => ({
    web: { image: 'good:0_1', labels: { 'skep.host': `${domain}:80`, ...labels } },
  })
  t.same(withSettings({ 'skep.node-domain': domain }).settle(web({})).problems(), [])
  for (const labels of [{ 'skep.host.nodes': 'node.role==worker' }, { 'skep.host.https': 'off' }]) {
    const fleet = withSettings({ 'skep.node-domain': domain })
    t.throws(() => fleet.deploy(web(labels)), /would disconnect them/)
    const earlier = withSettings(
      { 'skep.node-domain': domain },
      withSettings({}).settle(web(labels)),
    )
    t.match(earlier.run(60).problems().join(), /nodes cannot connect through/)
    t.doesNotThrow(() => earlier.deploy(web({ ...labels, other: 'label' })))
  }
})

t.test('a re-admitted node never becomes trusted by an omission', async (t) => {
  const fleet = withSettings({ 'skep.trusted-nodes': 'node.labels.kind!=shop' })
  const restored = { epoch: 2, backup: { epoch: 1, index: 1 }, nodeIds: ['a'] }
  fleet.cluster.rewrite((each) => ({ ...each, restored }), ['cluster'])
  const readmit = (id: string, labels: object) =>
    fleet.cluster.submit({ type: 'node.readmit', id, key: new Uint8Array(32), rotation: 0, labels })
  fleet.run(30)
  t.throws(() => readmit('c', {}), /without labels/)
  t.match(readmit('c', { site: 'ulm' }).warnings, [/satisfies --trusted-nodes/])
  t.same(readmit('d', { kind: 'shop' }).warnings, [])
  t.notOk(isTrusted(fleet.cluster.view.get('node', 'd')))
})

t.test('advice about a box names that box, whatever its host name', async (t) => {
  const [headId, boxId] = ['m'.repeat(25), 'b'.repeat(25)]
  for (const hostname of ['self', 'head', headId, 'mmmm', 'm', 'localhost', '-t', '', 'shop']) {
    const box = worker(boxId, { trustedNodes: 'node.role==manager', says: { hostname } })
    const view = viewOf([cluster(), manager(headId, { says: { hostname: 'head' } }), box])
    const word = nodeWord(view, box)
    t.ok(word !== 'self' && findNode(view, word).id === boxId, hostname)
    t.equal(commandOnNode(view, box, 'ls'), `agent node exec ${word} ls`)
  }
})
