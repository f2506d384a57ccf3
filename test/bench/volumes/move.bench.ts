// Measures how long PostgreSQL is unavailable while `agent volume mv` moves it to another node.
// pgbench updates random rows of the whole database at 200 transactions per second, and another
// client opens a new connection for each commit. The downtime is the longest time between two
// commits of the second client. The baseline is the downtime of a restart on the same node.
//
// MOVE_MEGABYTES sets the size of the database. The default of 5,000 needs 15 GB of free space.
// MOVE_ROUNDS sets the number of moves.

import { formVolumeCluster, startDatabase } from '../../e2e/volumes/support.ts'
import { openLab } from '../../support/lab.ts'
import { builtAgent } from '../support/contenders.ts'
import { median, printMeasurements } from '../support/measurements.ts'

const megabytes = Number(process.env['MOVE_MEGABYTES'] ?? 5_000)
/** One unit of pgbench's scale is 100,000 rows with their index. */
const megabytesPerScale = 15.7
const rounds = Number(process.env['MOVE_ROUNDS'] ?? 3)
const timeoutMs = 3_600_000

process.env['AGENT_BIN'] ??= builtAgent()
const lab = await openLab({ hosts: 3 })
try {
  const cluster = await formVolumeCluster(lab, ['embedded', 'embedded', 'embedded'])
  const flags = ['--stop-grace-period', '5m']
  const database = await startDatabase(cluster, { kind: 'postgres', place: 1, flags })
  const scale = String(Math.ceil(megabytes / megabytesPerScale))
  const filled = await lab.runOnSwitch(database.pgbench('-i', '-I', 'dtGp', '-s', scale), timeoutMs)
  if (filled.code !== 0) throw new Error(`pgbench failed: ${filled.stderr}`)
  await database.query('CHECKPOINT;', timeoutMs)
  const loop = ['sh', '-c', 'while :; do "$@"; sleep 0.2; done', 'sh']
  lab.startOnSwitch('pgbench', [...loop, ...database.pgbench('-nN', '-c4', '-R200', '-T86400')])

  const measure = async (...args: string[]): Promise<{ downtime: number; total: number }> => {
    await database.awaitWrites(100)
    const sinceMs = Date.now()
    const { host, url } = cluster.agent(0)
    const { code, stderr } = await host.run([builtAgent(), '--host', url, ...args], timeoutMs)
    if (code !== 0) throw new Error(`agent ${args.join(' ')} failed: ${stderr}`)
    const total = (Date.now() - sinceMs) / 1_000
    await database.awaitWrites()
    const downtime = database.longestGapMs(sinceMs) / 1_000
    console.log(`${args.join(' ')}: ${total.toFixed(1)} s, downtime of ${downtime.toFixed(2)} s`)
    return { downtime, total }
  }
  const [moves, restarts] = [[], []] as [{ downtime: number; total: number }[], number[]]
  for (let round = 0; round < rounds; round++) {
    restarts.push(
      (await measure('service', 'update', '--quiet', '--force', database.name)).downtime,
    )
    moves.push(await measure('volume', 'mv', database.source, lab.host(2 - (round % 2)).name))
  }

  const expected = database.acknowledged()
  const { fault, ids } = await database.contents()
  const lost = expected.filter(({ id }) => !ids.has(id))
  if (fault !== '' || lost.length > 0) throw new Error(`${lost.length} writes were lost; ${fault}`)
  const size = await database.query("SELECT pg_size_pretty(pg_database_size('postgres'));")
  printMeasurements(`Move of a PostgreSQL database of ${size} under load, median of ${rounds}`, [
    {
      what: 'downtime',
      value: median(moves.map(({ downtime }) => downtime)),
      unit: 's',
      beside: { name: 'restart in place', value: median(restarts) },
      budget: { of: 'value', max: 5 },
    },
    { what: 'whole move', value: median(moves.map(({ total }) => total)), unit: 's' },
  ])
} finally {
  lab.close()
}
