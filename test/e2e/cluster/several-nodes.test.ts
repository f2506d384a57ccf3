// Checks that several nodes join with a token, run a service together and survive the loss of the
// leader.

import t from 'tap'
import { openCluster } from '../support/cluster.ts'
import { web1 } from '../support/one-node.ts'

const cluster = await openCluster(t, { managers: 3, workers: 1 })

t.test('all managers list the same nodes', async (t) => {
  for (const index of [0, 1, 2]) {
    // A node is ready before it is a Raft member, and a manager that stalls is briefly unreachable.
    const lines = await cluster.awaitNodes(
      (all) =>
        all
          .flatMap(({ manager }) => manager || [])
          .sort()
          .join() === 'Leader,Reachable,Reachable',
      { index },
    )
    t.same(lines.map(({ hostname }) => hostname).sort(), ['n1', 'n2', 'n3', 'n4'])
  }
})

t.test('a service that is created through a follower spreads over all nodes', async (t) => {
  await cluster.must(1, 'service', 'create', '--detach', '--name', 'web', '--replicas', '8', web1)
  const tasks = await cluster.awaitRunning('web', 8, { index: 2 })
  t.equal(new Set(tasks.map((task) => task.NodeID)).size, 4)
})

t.test('a new leader takes over when the leader dies', async (t) => {
  const leader = await cluster.leader()
  const other = [0, 1, 2].find((index) => index !== leader) ?? 0
  await cluster.agent(leader).kill()
  await cluster.must(other, 'service', 'scale', '--detach', 'web=4')
  await cluster.awaitRunning('web', 4, { index: other })
  await cluster.agent(leader).start()
  await cluster.awaitNodes((lines) => lines.every(({ status }) => status === 'Ready'), {
    index: other,
  })
  t.pass('the former leader has rejoined')
})
