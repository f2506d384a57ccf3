// Tests that the API and the commands count only the managers that vote.

import t, { type Test } from 'tap'
import { ApiClient } from '../../../agent/cli/api.ts'
import { findQuorumWarning } from '../../../agent/local/manager-advice.ts'
import { cluster, manager, viewOf } from '../../core/status/objects.ts'
import { run } from '../cli/support/memory-io.ts'
import { startCluster } from './api.ts'

/** Starts the API of n1, one of three reachable managers. */
async function open(t: Test, nonVoters: readonly string[]) {
  const api = await startCluster()
  const client = new ApiClient(`unix://${api.socket}`)
  t.teardown(() => {
    client.close()
    return api.close()
  })
  const ownId = api.backend.state().nodeId ?? ''
  const own = (await api.backend.read()).cluster() ?? cluster()
  const view = viewOf([
    own,
    manager(ownId, { says: { hostname: 'n1' } }),
    manager('n2'),
    manager('n3'),
  ])
  const nonVoterIds = nonVoters.map((name) => (name === 'n1' ? ownId : name))
  Object.assign(api.backend, {
    read: async () => view,
    stale: () => ({ view, ageMs: 0 }),
    voting: () => ({ nonVoterIds }),
    managerStatus: (id: string) => ({
      isVoter: !nonVoterIds.includes(id),
      reachability: 'reachable',
    }),
  })
  return { api, client }
}

t.test('leave and stop warn about the quorum of the voters', async (t) => {
  const cases = [
    [[], /manager\. The only way/, undefined],
    [['n3'], /leaves 1 managers out of 2/, '1 of 2'],
    [['n2', 'n3'], /Removing the last manager/, '0 of 1'],
    [['n1'], /manager\. The only way/, undefined],
  ] as const
  for (const [nonVoters, leave, stop] of cases) {
    const { api, client } = await open(t, nonVoters)
    t.match((await api.ask('POST', '/swarm/leave')).body, leave)
    t.equal((await findQuorumWarning(client))?.match(/\d of \d/)?.[0], stop)
  }
})

t.test(
  'a manager without a vote is not listed as reachable, and does not count in info',
  async (t) => {
    const { api, client } = await open(t, ['n3'])
    const { ManagerStatus } = await api.json('GET', '/nodes/n3')
    t.same(ManagerStatus, { Reachability: 'unknown', IsNonVoter: true })
    const { out } = await run(['-H', client.host, 'node', 'ls', '--format', '{{.ManagerStatus}}'])
    t.equal(out, 'Reachable\nReachable\nPromoting\n')
    t.match((await api.json('GET', '/info')).Warnings.join(), /two managers/)
  },
)
