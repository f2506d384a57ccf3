// Tests how the managers check, distribute and report floating addresses.

import t from 'tap'
import { present } from '../../../../core/base/assert.ts'
import { asId, type NodeId } from '../../../../core/base/id.ts'
import { completeAssignments } from '../../../../core/dispatch/assignments.ts'
import { floatingChanges } from '../../../../core/dispatch/floating.ts'
import { noOverlayChange } from '../../../../core/dispatch/overlay.ts'
import type { FloatingReport } from '../../../../core/object/floating-address.ts'
import type { NodeDescription } from '../../../../core/object/node.ts'
import { conditionsOf } from '../../../../core/status/conditions.ts'
import { notesOf } from '../../../../core/status/notes.ts'
import { nodeRow } from '../../../../core/status/overview-rows.ts'
import { ownView } from '../../../../core/status/own-view.ts'
import type { Applied } from '../../../../core/store/change.ts'
import type { View } from '../../../../core/store/view.ts'
import { open, setNode } from '../support/one-service.ts'
import type { SmallCluster } from '../support/small-cluster.ts'

const address = '192.168.0.50'
const nodeOf = (cluster: SmallCluster, name: string) =>
  present(cluster.view.get('node', name), 'the node')

function describe(cluster: SmallCluster, name: string, more: Partial<NodeDescription>): void {
  const description = { ...present(nodeOf(cluster, name).description, 'a description'), ...more }
  cluster.submit({ type: 'node.describe', id: asId(name), address: '10.0.0.2', description })
}

function report(cluster: SmallCluster, name: string, part: Omit<FloatingReport, 'address'>): void {
  describe(cluster, name, { floating: [{ address, ...part }] })
}

/** Opens a cluster in which n1 and n2 support floating addresses, and `old` does not. */
function openSite(): SmallCluster {
  const cluster = open('n2', 'old')
  for (const name of ['n1', 'n2']) describe(cluster, name, { floating: [], stateLevel: 4 })
  return cluster
}

function add(cluster: SmallCluster, text = address, ...constraints: readonly string[]) {
  return cluster.submit({ type: 'address.add', address: text, constraints })
}

function problems(cluster: SmallCluster, laterMs = 0): readonly string[] {
  const { conditions } = conditionsOf(cluster.view, { nowMs: cluster.nowMs + laterMs })
  return conditions.filter(({ kind }) => kind === 'address').map(({ message }) => message)
}

t.test('bad input is rejected with its reason, and nothing is stored', async (t) => {
  const cluster = openSite()
  const cases: readonly (readonly [RegExp, string, ...string[]])[] = [
    [/is not an IP address/, 'shop.lan'],
    [/has a prefix length/, `${address}/24`],
    [/loopback/, '127.0.0.2'],
    [/loopback/, '::1'],
    [/multicast/, '224.0.0.18'],
    [/multicast/, 'ff02::1'],
    [/broadcast/, '255.255.255.255'],
    [/link-local/, '169.254.1.1'],
    [/link-local/, 'fe80::50'],
    [/reserved/, '0.0.0.0'],
    [/in use by the node/, '192.168.0.1'],
    [/outside the subnet of every node/, '192.168.9.50'],
    [/invalid constraint "site"/, address, 'site'],
    [/not a node attribute/, address, 'site==berlin'],
    [/no node in the subnet .* satisfies/, address, 'node.labels.site==berlin'],
    [/until their agents are upgraded: old/, address, 'node.hostname==old'],
  ]
  for (const [reason, ...words] of cases) t.throws(() => add(cluster, ...words), reason)
  t.equal(cluster.view.cluster()?.floatingAddresses, undefined)
  t.throws(() => cluster.submit({ type: 'address.remove', address }), { code: 'not-found' })
})

t.test('status notes a node that advertises a floating address', async (t) => {
  const cluster = openSite()
  const notes = (): string => notesOf(cluster.view, { nowMs: cluster.nowMs }).join()
  add(cluster)
  t.notMatch(notes(), 'advertises')
  const description = present(nodeOf(cluster, 'n2').description, 'a description')
  cluster.submit({ type: 'node.describe', id: asId('n2'), address, description })
  t.match(notes(), `n2 advertises the floating address ${address}`)
})

t.test('an address is added once, and a cluster has at most 16', async (t) => {
  const cluster = openSite()
  t.match(add(cluster).warnings, [/upgraded: old\.$/])
  t.equal(cluster.view.cluster()?.stateLevel, 4)
  const { id: address, warnings } = add(cluster)
  t.match(warnings, [/was already/])
  const other = { type: 'address.add', address, constraints: ['node.role==worker'] } as const
  t.throws(() => cluster.submit(other), { code: 'already-exists' })
  for (let last = 51; last < 66; last++) add(cluster, `192.168.0.${last}`)
  t.throws(() => add(cluster, '192.168.0.66'), /16 floating addresses, which is the limit/)
})

t.test('a manager with a released agent prevents the first address', async (t) => {
  const cluster = openSite()
  describe(cluster, 'n1', { stateLevel: 3 })
  t.throws(() => add(cluster), /upgrade the agent of n1/)
})

t.test('a node is told exactly when its list of addresses changes', async (t) => {
  const cluster = openSite()
  const changesOf = (act: () => unknown): unknown => {
    const objects = () => [cluster.view.cluster(), ...cluster.view.all('node')]
    const before = objects()
    act()
    const applied = objects().map((after, at) => ({ before: before[at], after })) as Applied[]
    return Object.fromEntries(floatingChanges(cluster.view, applied))
  }
  const added = changesOf(() => add(cluster, address, 'node.hostname==n2'))
  t.same(added, { n2: [address] })
  const parts = { overlay: noOverlayChange, sites: undefined }
  const complete = (id: string) => completeAssignments(cluster.view, asId<NodeId>(id), parts)
  t.same([complete('n1').floating, complete('n2').floating], [undefined, [address]])
  const steps = [
    () => report(cluster, 'n2', { state: 'holding' }),
    () => setNode(cluster, 'n2', 'drain'),
    () => setNode(cluster, 'n2', 'active'),
    () => cluster.submit({ type: 'address.remove', address }),
  ]
  t.strictSame(steps.map(changesOf), [{}, { n2: [] }, { n2: [address] }, { n2: [] }])
})

t.test('status names the holder and every problem of an address', async (t) => {
  const cluster = openSite()
  add(cluster)
  report(cluster, 'n1', { state: 'unable', detail: 'it is locked' })
  t.match(problems(cluster), [/no node can hold.* n1 cannot .* locked\. old cannot .* too old/])
  report(cluster, 'n2', { state: 'standby' })
  t.strictSame(problems(cluster), [], 'an election is not a problem')
  t.match(problems(cluster, 20_000), [/is not held by any reachable node/])
  report(cluster, 'n2', { state: 'conflict', detail: '02:00:00:00:00:99' })
  t.match(problems(cluster), [/in use by a machine with the MAC address 02:00:00:00:00:99/])
  report(cluster, 'n2', { state: 'holding' })
  const context = { nowMs: cluster.nowMs }
  t.strictSame(problems(cluster, 90_000), [])
  t.match(notesOf(cluster.view, context), [/is held by n2\.$/, /^old cannot hold/])
  t.same(nodeRow(nodeOf(cluster, 'n2'), context).FloatingAddresses, [address])
  report(cluster, 'n1', { state: 'holding' })
  t.match(problems(cluster, 90_000), [/is held by n1 and n2/])
})

t.test('the last report of a holder that may have lost power is not a broken link', async (t) => {
  const cluster = openSite()
  add(cluster)
  for (const name of ['n1', 'n2']) report(cluster, name, { state: 'holding' })
  const { view, nowMs } = cluster
  const early = conditionsOf(view, { nowMs }).transitions.find(({ kind }) => kind === 'address')
  t.match(early, { message: /is changing its holder/, help: undefined })
  const nodeId = asId<NodeId>('n2')
  const order = { step: 'hold', file: {} }
  const upgrade = { files: [], results: {}, replacements: {}, serial: 1, turn: { nodeId, order } }
  const get = (kind: 'upgrade', id: string) => (kind === 'upgrade' ? upgrade : view.get(kind, id))
  for (const [seen, more] of [
    [{ ...view, get } as View, {}],
    [view, { silentManagers: new Map([[nodeId, nowMs]]) }],
    [view, { leaderReport: { type: 'report', awaitedIds: [nodeId], learnerIds: [] } }],
  ] as const) {
    const context = { nowMs: nowMs + 90_000, ...more }
    t.notOk(conditionsOf(seen, context).conditions.some(({ kind }) => kind === 'address'))
    t.match(notesOf(seen, context).join('\n'), /is held by n1\.$/m)
  }
})

t.test('a locked manager reports its own part in the election', async (t) => {
  const cluster = openSite()
  const context = { nowMs: 0, alone: { type: 'locked', sinceMs: 0 } } as const
  for (const [state, note] of [
    ['holding', `holds the floating address ${address}, but cannot serve HTTPS`],
    ['standby', `takes the floating address ${address} if no other node holds it`],
  ] as const) {
    report(cluster, 'n1', { state })
    t.match(notesOf(ownView(nodeOf(cluster, 'n1'), []), context), [note])
  }
})
