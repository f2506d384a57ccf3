// Follows the manual upgrade in docs/upgrading.md and CHANGELOG.md from each release, with agents
// that are slow to return.

import { setTimeout as sleep } from 'node:timers/promises'
import t from 'tap'
import { releasedCommits, releasedSkipReason } from '../../support/released.ts'
import { selectVariants } from '../../support/variants.ts'
import { waitFor } from '../../support/wait.ts'
import { openBareCluster } from '../support/bare-cluster.ts'
import { web1 } from '../support/one-node.ts'

/** This is longer than the usual grace period of three heartbeats. */
const awayMs = 5_000

for (const release of selectVariants(releasedCommits, releasedCommits.slice(-1))) {
  const skip = (await releasedSkipReason(release)) ?? false
  t.test(`the upgrade from ${release} leaves every task with its data`, { skip }, async (t) => {
    const cluster = await openBareCluster(t, { managers: 3, workers: 1, release })
    const create = ['service', 'create', '--detach', '--name']
    const volume = 'type=volume,source=data{{.Task.Slot}},target=/data'
    await cluster.must(0, ...create, 'db', '--replicas', '4', '--mount', volume, web1)
    const socket = `type=bind,source=${cluster.agent(3).socket},target=/docker.sock`
    const onWorker = ['--constraint', 'node.role==worker']
    const tasks = await cluster.awaitRunning('db', 4)
    t.equal(new Set(tasks.map(({ NodeID }) => NodeID)).size, 4, 'every node stores a volume')
    await cluster.must(0, ...create, 'watcher', ...onWorker, '--mount', socket, web1)
    await cluster.awaitRunning('watcher', 1)
    const before = await cluster.tasks()

    await cluster.must(0, 'swarm', 'update', '--dispatcher-heartbeat', '1m')
    for (const place of [0, 1, 2, 3]) {
      await cluster.agent(place).stop()
      // The first manager is away under an old leader, and the worker under a new leader.
      if (place === 0 || place === 3) await sleep(awayMs)
      await cluster.start(place)
      await waitFor({ what: 'session of the new agent', timeoutMs: 60_000 }, () =>
        /session\.open/.test(cluster.agent(place).log().split('agent.stopped').at(-1) ?? ''),
      )
      await cluster.awaitAllReady(place % 3)
    }
    // The nodes have now been silent for longer than the grace period that is about to apply.
    await cluster.must(0, 'swarm', 'update', '--dispatcher-heartbeat', '1s')
    await cluster.awaitAllReady()

    t.same(await cluster.tasks(), before, 'no task was replaced')
    const volumes = await cluster.must(0, 'volume', 'ls', '--format', '{{.Name}}')
    t.same(volumes.split('\n').sort(), ['data1', 'data2', 'data3', 'data4'])
    t.equal(await cluster.pingFrom(3, 'watcher', '/docker.sock'), 'OK')
    t.notMatch(await cluster.cli(0, 'status'), { stdout: /exists on both/ })
  })
}
