// Moves PostgreSQL and SQLite under write load, and starts them from their copies after a power cut.

import t from 'tap'
import { openVolumeCluster, startDatabase } from '../../e2e/volumes/support.ts'
import { waitFor } from '../../support/wait.ts'

const cluster = await openVolumeCluster(t, ['embedded', 'docker', 'embedded'])
await cluster.must(0, 'swarm', 'update', '--dispatcher-heartbeat', '2s')
const flags = ['--constraint', 'node.role==worker', '--stop-grace-period', '3s']
const databases = [
  await startDatabase(cluster, { kind: 'postgres', place: 1, flags }),
  await startDatabase(cluster, { kind: 'sqlite', place: 1, flags }),
]

t.test('a move loses no acknowledged write', async (t) => {
  await Promise.all(databases.map(({ source }) => cluster.must(0, 'volume', 'mv', source, 'n3')))
  for (const database of databases) {
    await database.awaitPlace(2)
    await database.check(t, await database.awaitWrites())
  }
})

t.test(
  'a failover starts a consistent database with the writes before the last round',
  async (t) => {
    const labels = ['copies=2', 'interval=1s', 'pause=10s', 'failover=1s']
    const update = labels.flatMap((label) => ['--label-add', `skep.volume.${label}`])
    const copied = databases.map((database) => database.acknowledged())
    for (const { name } of databases)
      await cluster.must(0, 'service', 'update', '--detach', ...update, name)
    const list = (): Promise<string> => cluster.must(0, 'volume', 'ls')
    await waitFor(
      { what: 'copies', timeoutMs: 120_000, everyMs: 500, describe: list },
      async () => {
        const { stdout } = await cluster.cli(0, 'status')
        return (
          (await list()).match(/copy on n2 \([^)]* old\)/gi)?.length === 2 &&
          !/fail over/.test(stdout)
        )
      },
    )
    await cluster.lab.host(2).powerOff()
    for (const [index, database] of databases.entries()) {
      await database.awaitPlace(1)
      await database.awaitWrites()
      await database.check(t, copied[index])
    }
  },
)
