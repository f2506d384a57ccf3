// Counts the bytes that nodes receive when they copy images from a manager.
//
//   n1   manager with the built-in runtime     n3   worker with Docker's classic image store
//   n2   worker with the built-in runtime      n4   worker with Docker's containerd image store

import t from 'tap'
import { engineRoot } from '../../../scripts/lab/engines.ts'
import { startAgent } from '../../support/agent.ts'
import { startEngine } from '../../support/engine.ts'
import { awaitRunning, loadLayers, randomLayer, trafficOf } from '../../support/images/transfers.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

t.setTimeout(600_000)

const layerBytes = 8_000_000
const lab = await openLab({ hosts: 4, root: await engineRoot('trixie') })
t.teardown(() => lab.close())
const withDocker = async (place: number, config: Record<string, unknown>) =>
  startAgent(lab.host(place), { engine: await startEngine(lab.host(place), { config }) })
const [manager, ...workers] = await Promise.all([
  startAgent(lab.host(0)),
  startAgent(lab.host(1)),
  withDocker(2, {}),
  withDocker(3, { features: { 'containerd-snapshotter': true } }),
])
await manager.mustCli('init')
const token = await manager.mustCli('token', 'worker', '-q')
await Promise.all(workers.map((agent) => agent.mustCli('join', token)))

function create(name: string, constraint: string): Promise<string> {
  const place = ['--mode', 'global', '--constraint', constraint]
  return manager.mustCli('service', 'create', '-d', '--name', name, ...place, `localhost/${name}:1`)
}

await t.test('each kind of node receives a layer that two images share once', async (t) => {
  const base = randomLayer(layerBytes)
  const names = ['one', 'two']
  for (const name of names) await loadLayers(manager, `localhost/${name}:1`, [base, randomLayer(9)])
  await Promise.all(names.map((name) => create(name, 'node.role==worker')))
  for (const name of names) await awaitRunning(manager, name, workers.length)
  for (const agent of workers) {
    const { received } = await trafficOf(agent.host)
    t.ok(received < 1.7 * layerBytes, `${agent.host.name} has received ${received} bytes`)
    t.notMatch(agent.log(), 'image.not-from-node')
  }
})

await t.test('a transfer resumes within a layer after the agent was killed', async (t) => {
  await loadLayers(manager, 'localhost/three:1', [randomLayer(layerBytes)])
  const [agent] = workers
  const { received: before } = await trafficOf(agent.host)
  const received = async (): Promise<number> => (await trafficOf(agent.host)).received - before
  agent.host.throttle({ rate: '16mbit', loss: 0 })
  await create('three', `node.hostname==${agent.host.name}`)
  const half = { what: 'half of the layer', timeoutMs: 120_000 }
  await waitFor(half, async () => (await received()) > 0.6 * layerBytes)
  await agent.restart('kill')
  await awaitRunning(manager, 'three', 1)
  const total = await received()
  t.ok(total < 1.5 * layerBytes, `the node has received ${total} bytes`)
})
