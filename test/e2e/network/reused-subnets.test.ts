// A node keeps the bridge of a removed network for a moment. A new network can get the same subnet
// meanwhile, as after "stack rm" and "stack deploy". The old route must then be gone before a task
// starts, because the node would otherwise send the task's traffic to the old bridge.

import t from 'tap'
import { waitFor } from '../../support/wait.ts'
import { openBareNode, openOneNode, shell } from '../support/one-node.ts'

const subnet = '10.60.0.0/24'
const withDocker = await openOneNode(t)
const builtIn = await openBareNode(withDocker.lab, withDocker.client)
await builtIn.must('swarm', 'init')

for (const [runtime, node] of Object.entries({ Docker: withDocker, 'built-in': builtIn })) {
  await t.test(`a new network takes over a subnet (${runtime})`, async (t) => {
    // The API is used, because the CLI would often be slower than the removal of the old bridge.
    const call = (method: string, path: string, body?: unknown) =>
      node.agent.json({ method, path, body })
    const wait = { timeoutMs: 60_000, everyMs: 10, describe: () => node.agent.log() }
    for (const name of ['first', 'second', 'third']) {
      const network = { Name: name, Driver: 'overlay', IPAM: { Config: [{ Subnet: subnet }] } }
      const { Id } = Object(
        await waitFor({ what: 'free subnet', ...wait }, () =>
          call('POST', '/networks/create', network),
        ),
      )
      await call('POST', '/services/create', {
        Name: name,
        TaskTemplate: { ContainerSpec: { Image: shell }, Networks: [{ Target: name }] },
      })
      const tasks = await waitFor({ what: 'running task', ...wait }, async () => {
        const found = await node.tasks(name)
        return found.some(({ Status }) => Status.State === 'running') && found
      })
      const { stdout } = await node.host.run(['ip', 'route', 'show', subnet])
      t.same(stdout.match(/sk-\w+/g), [`sk-${Id.slice(0, 10)}`], `only ${name} has a route`)
      t.equal(tasks.length, 1, 'no task was rejected')
      await call('DELETE', `/services/${name}`)
      await waitFor({ what: 'removal of the network', ...wait }, async () => {
        await call('DELETE', `/networks/${name}`)
        return true
      })
    }
  })
}
