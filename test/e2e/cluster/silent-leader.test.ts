// Tests a leader that loses power. Unlike a killed process, such a machine closes no connections, so
// the other nodes must not wait for it.

import { setTimeout as sleep } from 'node:timers/promises'
import t from 'tap'
import { type Agent, startAgent } from '../../support/agent.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { Cluster } from '../support/cluster.ts'

t.test('only the leader is marked down when it loses power', async (t) => {
  const lab = await openLab({ hosts: 5 })
  t.teardown(() => lab.close())
  const agents: Agent[] = []
  for (const host of lab.hosts) agents.push(await startAgent(host, { startTimeoutMs: 120_000 }))
  const cluster = new Cluster({ lab, agents, engines: [] })
  // The longer heartbeat period keeps a busy test machine from making living nodes look silent.
  await cluster.must(0, 'init', '--dispatcher-heartbeat', '2s')
  for (const index of [1, 2, 3, 4]) {
    const token = await cluster.must(0, 'token', index < 3 ? 'manager' : 'worker', '-q')
    await cluster.must(index, 'join', token)
  }
  let observer = 0
  for (let round = 0; round < 2; round++) {
    await cluster.awaitNodes(
      (lines) =>
        lines.filter(({ status }) => status === 'Ready').length === 5 &&
        lines.every(({ manager }) => manager !== 'Unreachable'),
      { index: observer },
    )
    const leader = await cluster.leader(observer)
    observer = (leader + 1) % 3
    const states = new Set<string>()
    lab.host(leader).cut()
    // A command that follows the leader's last response too closely is sent without a check.
    await sleep(100)
    const body = { Name: `round-${round}`, Data: 'YQ==' }
    const write = cluster.agent(observer).request({ method: 'POST', path: '/configs/create', body })
    await waitFor({ what: 'a node that is down', timeoutMs: 60_000 }, async () => {
      const listed = await cluster.cli(observer, 'node', 'ls', '--format', '{{.Status}}')
      const lines = listed.stdout.split('\n').filter((line) => line !== '')
      states.add(lines.sort().join(' '))
      return lines.includes('Down')
    })
    for (const usual of ['', 'Ready Ready Ready Ready Ready']) states.delete(usual)
    t.same([...states], ['Down Ready Ready Ready Ready'], 'no node was ever Unknown')
    t.not((await write).status, 504, 'a write during the failover is not lost with the leader')
    lab.host(leader).repair()
  }
})
