// Tests elections that need the vote of a manager whose member table is out of date.

import t from 'tap'
import { realDisk } from '../../../agent/storage/disk.ts'
import { loadNodeKeys, saveNodeKeys } from '../../../agent/storage/keystore.ts'
import { waitFor } from '../../support/wait.ts'
import { openCluster } from '../support/cluster.ts'

const cluster = await openCluster(t, { managers: 3, workers: 0, spares: 1 })
const yearMs = 365 * 24 * 3_600_000

/** Waits until the manager can list the nodes, and returns the leader's host name. */
async function awaitLeader(index: number): Promise<string | undefined> {
  const lines = await cluster.awaitNodes(() => true, { index, timeoutMs: 90_000 })
  return lines.find(({ manager }) => manager === 'Leader')?.hostname
}

/**
 * Waits until a write succeeds through each of these managers, which shows that they have quorum
 * and are up to date.
 */
async function commitAt(...places: readonly number[]): Promise<void> {
  for (const index of places) {
    await waitFor({ what: `a write through n${index + 1}`, timeoutMs: 90_000 }, () =>
      cluster.must(index, 'node', 'update', '--label-add', `at=${performance.now()}`, 'n1'),
    )
  }
}

t.test(
  'a returning manager votes for a manager that rotated its keys in the meantime',
  async (t) => {
    const changing = cluster.agent(1)
    await cluster.agent(2).stop()
    await changing.stop()
    const place = { disk: realDisk, directory: changing.stateDirectory }
    const ring = await loadNodeKeys(place)
    if (ring === undefined) throw new Error('n2 has no keys')
    await saveNodeKeys(place, { ...ring, madeAtMs: Date.now() - yearMs })
    await changing.start()
    await waitFor({ what: 'key rotation on n2', timeoutMs: 90_000 }, () =>
      changing.log().includes('key.rotated'),
    )
    await cluster.agent(0).kill()
    await cluster.agent(2).start()
    await commitAt(2)
    t.equal(await awaitLeader(2), 'n2')
  },
)

t.test('a returning manager votes for a manager that joined in the meantime', async (t) => {
  await cluster.agent(0).start()
  await commitAt(0)
  await cluster.agent(2).stop()
  await commitAt(0)
  await cluster.must(3, 'join', await cluster.must(0, 'token', 'manager', '-q'))
  await cluster.awaitNodes((lines) =>
    lines.some(({ hostname, manager }) => hostname === 'n4' && manager === 'Reachable'),
  )
  await cluster.must(0, 'node', 'demote', 'n2')
  await waitFor({ what: 'demotion of n2', timeoutMs: 90_000 }, () =>
    cluster.agent(1).log().includes('manager.closed'),
  )
  await commitAt(0, 3)
  await cluster.agent(0).kill()
  await cluster.agent(2).start()
  await commitAt(2)
  t.equal(await awaitLeader(2), 'n4')
})
