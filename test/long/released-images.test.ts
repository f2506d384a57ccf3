// Tests that a released agent and this agent copy images to each other, including those that the
// released agent has pulled from a registry.

import { readdirSync } from 'node:fs'
import t from 'tap'
import { startAgent } from '../support/agent.ts'
import {
  idleCommand,
  limitedAccess,
  limitedHost,
  startLimitedRegistry,
} from '../support/images/limited-registry.ts'
import { awaitRunning, loadLayers, randomLayer } from '../support/images/transfers.ts'
import { openLab } from '../support/lab.ts'
import { releasedCommand, releasedCommits } from '../support/released.ts'
import { waitFor } from '../support/wait.ts'

for (const commit of releasedCommits) {
  await t.test(`release ${commit} sends and receives images`, async (t) => {
    const lab = await openLab({ hosts: 2 })
    t.teardown(() => lab.close())
    const command = await releasedCommand(`${lab.directory}/released`, commit)
    const [current, released] = await Promise.all([
      startAgent(lab.host(0)),
      startAgent(lab.host(1), { command, startTimeoutMs: 120_000 }),
    ])
    await current.mustCli('init')
    await released.mustCli('join', await current.mustCli('token', 'worker', '-q'))
    for (const [name, from, to] of [
      ['new', current, released],
      ['old', released, current],
    ] as const) {
      const image = `localhost/${name}:1`
      await loadLayers(from, image, [randomLayer(3_000_000)])
      const { Id } = (await from.json({ path: `/images/${image}/json` })) as { Id: string }
      const create = ['service', 'create', '-d', '--no-resolve-image', '--mode', 'global']
      await current.mustCli(...create, '--name', name, `${image}@${Id}`)
      await awaitRunning(current, name, 2)
      t.match(to.log(), new RegExp(`image.from-node image=localhost/${name}`))
    }
  })
}

await t.test(
  'an image that 0.3.0 has pulled without its manifests moves while its registry is down',
  async (t) => {
    const lab = await openLab({ hosts: 3 })
    t.teardown(() => lab.close())
    const command = await releasedCommand(`${lab.directory}/released`, '72a6e077')
    const [registry, manager, source, destination] = await Promise.all([
      startLimitedRegistry(lab, ['web']),
      startAgent(lab.host(0), limitedAccess),
      startAgent(lab.host(1), { ...limitedAccess, command, startTimeoutMs: 120_000 }),
      startAgent(lab.host(2), limitedAccess),
    ])
    await manager.mustCli('init')
    const token = await manager.mustCli('token', 'worker', '-q')
    await source.mustCli('join', token)
    const create = ['service', 'create', '-d', '--name', 'web', '--constraint', 'node.role==worker']
    await manager.mustCli(...create, `${limitedHost}/web:1`, ...idleCommand)
    await awaitRunning(manager, 'web', 1)
    const count = registry.manifestRequests('GET').length
    await destination.mustCli('join', token)
    await waitFor({ what: 'the index and the manifest on the manager', timeoutMs: 150_000 }, () => {
      const names = readdirSync(`${manager.stateDirectory}/runtime/images/manifests`)
      return names.filter((name) => /^[a-f0-9]{64}$/.test(name)).length === 2
    })
    t.equal(registry.manifestRequests('GET').length, count + 1, 'only the manifest was missing')
    await registry.stop()
    await manager.mustCli('node', 'update', '--availability', 'drain', source.host.name)
    await waitFor({ what: 'the moved task', timeoutMs: 90_000 }, async () => {
      const tasks = await manager.mustCli(
        'service',
        'ps',
        '--format',
        '{{.Node}} {{.CurrentState}}',
        'web',
      )
      return tasks.includes(`${destination.host.name} Running`)
    })
    t.match(destination.log(), 'image.from-node')
  },
)
