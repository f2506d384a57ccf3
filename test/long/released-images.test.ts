// Tests that a released agent and this agent copy images to each other.

import t from 'tap'
import { startAgent } from '../support/agent.ts'
import { awaitRunning, loadLayers, randomLayer } from '../support/images/transfers.ts'
import { openLab } from '../support/lab.ts'
import { releasedCommand, releasedCommits } from '../support/released.ts'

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
