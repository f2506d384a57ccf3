// Counts the bytes that nodes receive when they copy images from a manager.
//
//   n1   manager with the built-in runtime     n3   worker with Docker's classic image store
//   n2   worker with the built-in runtime      n4   worker with Docker's containerd image store

import { statSync } from 'node:fs'
import t from 'tap'
import { engineRoot } from '../../../scripts/lab/engines.ts'
import { startAgent } from '../../support/agent.ts'
import { startEngine } from '../../support/engine.ts'
import { digestOf } from '../../support/images/image-store.ts'
import { awaitRunning, loadLayers, randomLayer, trafficOf } from '../../support/images/transfers.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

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

await t.test('workers pass a layer on without the help of the manager', async (t) => {
  await loadLayers(manager, 'localhost/three:1', [randomLayer(layerBytes)])
  manager.host.throttle({ rate: '2mbit', loss: 0 })
  await create('three', 'node.role==worker')
  const sockets = [
    'ss',
    '--tcp',
    '--numeric',
    '--info',
    'dport',
    ':2377',
    'and',
    'not',
    'dst',
    manager.host.address,
  ]
  await waitFor({ what: '100 kB from another worker', timeoutMs: 120_000 }, async () => {
    const lists = await Promise.all(workers.map(({ host }) => host.run(sockets)))
    return lists.some(({ stdout }) => /bytes_received:\d{6}/.test(stdout))
  })
  manager.host.throttle({ rate: '1gbit', loss: 0 })
  await awaitRunning(manager, 'three', workers.length)
  for (const agent of workers) t.notMatch(agent.log(), 'image.not-from-node')
})

await t.test('a transfer resumes within a layer after the agent was killed', async (t) => {
  const layer = randomLayer(layerBytes)
  await loadLayers(manager, 'localhost/four:1', [layer])
  const [agent] = workers
  const path = `${agent.stateDirectory}/runtime/images/partial/${digestOf(layer).slice(7)}.node`
  manager.host.throttle({ rate: '8mbit', loss: 0 })
  await create('four', `node.hostname==${agent.host.name}`)
  await waitFor({ what: 'half of the layer', timeoutMs: 120_000 }, () => {
    return (statSync(path, { throwIfNoEntry: false })?.size ?? 0) > layerBytes / 2
  })
  await agent.kill()
  manager.host.throttle({ rate: '1gbit', loss: 0 })
  const before = await trafficOf(agent.host)
  await agent.start()
  await awaitRunning(manager, 'four', 1)
  const total = (await trafficOf(agent.host)).received - before.received
  t.ok(total < 0.8 * layerBytes, `the node has received ${total} more bytes`)
})
