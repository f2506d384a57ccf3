// With `--link metered`, the election timeout is 5 s. Busy managers stretch theirs to the same length.

import t from 'tap'
import { openCluster } from '../e2e/support/cluster.ts'

t.test('commands outlast a slow election, and status still reports a lost quorum', async (t) => {
  const initFlags = ['--link', 'metered']
  const cluster = await openCluster(t, { managers: 3, workers: 0, initFlags })
  const killLeader = async (): Promise<number> => {
    await cluster.awaitNodes((all) => all.every(({ manager }) => /Leader|Reachable/.test(manager)))
    const leader = await cluster.leader()
    await cluster.agent(leader).kill()
    return leader
  }

  for (const round of [1, 2, 3]) {
    const killed = await killLeader()
    const answer = await cluster.agent((killed + 1) % 3).request({
      method: 'POST',
      path: '/configs/create',
      body: { Name: `round-${round}`, Data: btoa('text') },
    })
    t.match(answer, { status: 201 }, `the command waits for election ${round}`)
    await cluster.agent(killed).start()
  }

  const killed = await killLeader()
  await cluster.agent((killed + 1) % 3).kill()
  t.match(await cluster.cli((killed + 2) % 3, 'status'), { code: 1, stdout: /no leader/ })
})
