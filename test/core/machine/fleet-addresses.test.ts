// Checks in virtual time that one /24 is enough for the local network of a large fleet. The real
// commands and controllers run on a store, and all present boxes obey at the same moment.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import { asId, type NetworkId } from '../../../core/base/id.ts'
import { numberedRandom } from '../../../core/base/random.ts'
import type { Command } from '../../../core/command/command.ts'
import { runCommand } from '../../../core/command/run.ts'
import { runControllers } from '../../../core/control/pipeline.ts'
import { OverlayTable } from '../../../core/dispatch/overlay-table.ts'
import type { Node } from '../../../core/object/node.ts'
import type { ServiceSpec } from '../../../core/object/service.ts'
import { isEnded, type Task } from '../../../core/object/task.ts'
import { reportedFeatures } from '../../../core/schedule/features.ts'
import { Store } from '../../../core/store/store.ts'
import { networkSpec, serviceSpec, subnets } from './support/network-story.ts'
import { SmallCluster } from './support/small-cluster.ts'

const store = new Store()
let draft = store.draft({ index: 1, nowMs: 2_000_000 })
const random = numberedRandom(1)

function submit(command: Command): string {
  return runCommand(draft, command, { random, hasQuorumWithout: () => true }).id
}

/** Runs the controllers until the tasks of all ready nodes are in their desired states. */
function converge(): void {
  const services = draft.all('service').map(({ id }) => id)
  runControllers(draft, { services, random, wake: () => undefined })
  const behind = draft.all('task').filter(({ nodeId = '', status: { state }, desiredState }) => {
    const canChange = state === 'orphaned' || (state !== 'pending' && !isEnded(state))
    return (
      canChange && state !== desiredState && draft.get('node', nodeId)?.status.state === 'ready'
    )
  })
  for (const task of behind) {
    const state = task.desiredState === 'remove' ? 'shutdown' : task.desiredState
    draft.put<Task>({ ...task, status: { ...task.status, state, atMs: draft.nowMs } })
  }
  const applied = store.apply(draft.index, draft.changes())
  draft = store.draft({ index: draft.index + 1, nowMs: draft.nowMs + 10_000 })
  if (applied.length > 0) converge()
}

function addBoxes(count: number): readonly Node[] {
  const model = new SmallCluster()
  model.plugins = reportedFeatures('docker')
  for (const name of ['n1', 'box']) model.startWorker(name)
  model.advance(100)
  draft.put(present(model.view.cluster(), 'the cluster'))
  draft.put(present(model.view.get('node', 'n1'), 'the manager'))
  const box = present(model.view.get('node', 'box'), 'the box')
  return Array.from({ length: count }, (_, at) => draft.put<Node>({ ...box, id: asId(`box${at}`) }))
}

t.test('1,000 boxes run ten services and a job through an update and an absence', async (t) => {
  const boxes = addBoxes(1_000)
  const driver = { name: 'bridge', options: {} }
  const spec = networkSpec('shop', { driver, ...subnets('10.9.0.0/24') })
  const net = asId<NetworkId>(submit({ type: 'network.create', spec }))
  const specOf = (name: string, image = 'old'): ServiceSpec =>
    serviceSpec(name, [net], {
      image,
      mode: { type: 'global' },
      update: { parallelism: 0, order: 'start-first' },
    })
  for (let at = 0; at < 9; at++) submit({ type: 'service.create', spec: specOf(`part${at}`) })
  submit({
    type: 'service.create',
    spec: serviceSpec('job', [net], { mode: { type: 'global-job' } }),
  })
  converge()
  const absent = boxes.slice(0, 300)
  for (const box of absent) draft.put<Node>({ ...box, status: { ...box.status, state: 'down' } })
  const { id, version } = present(draft.named('service', 'part0'), 'the service')
  submit({ type: 'service.update', id, version, spec: specOf('part0', 'new'), rollback: false })
  submit({ type: 'service.create', spec: specOf('late') })
  converge()
  for (const box of absent) draft.put<Node>(box)
  converge()
  const table = new OverlayTable(draft)
  const summaries = boxes.map((box) => {
    const { endpoints = [], services = [] } = table.open(box.id).networks[0] ?? {}
    const all = [
      ...endpoints.flatMap(({ addresses }) => addresses),
      ...services.flatMap(({ vips }) => vips),
    ]
    const updated = endpoints.filter(
      (each) => draft.get('task', each.id)?.spec.container.image === 'new',
    )
    return `${endpoints.length} tasks, ${updated.length} updated, ${new Set(all).size} addresses`
  })
  t.same([...new Set(summaries)], ['10 tasks, 1 updated, 21 addresses'])
  t.equal(draft.pendingTasks().length, 0)
})
