// Measures the simultaneous backups of a fleet through the node of SKEP_NODE, which is the manager in a cgroup
// of 512 MB. Each box has random data, which does not compress. The baseline is the same bucket without
// SKEP_NODE. Memory is anonymous memory plus files in memory.
//
//   BOXES=20 MB=50 node test/bench/volumes/served-backups.bench.ts

import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { s3Credentials } from '../../support/backups/s3-server.ts'
import { waitFor } from '../../support/wait.ts'
import { awaitRunning, containerOf, withFleet } from '../support/fleet-lab.ts'
import { printMeasurements } from '../support/measurements.ts'
import { usageDuring } from '../support/small-node.ts'

const [boxCount, sizeMb] = [Number(process.env['BOXES'] ?? 20), Number(process.env['MB'] ?? 50)]
const timeoutMs = 1_800_000

await withFleet({ boxCount }, async ({ lab, manager, managerCap, boxes }) => {
  const create =
    'service create -d --no-resolve-image --name pos --mode global --constraint node.role==worker'
  await manager.mustCli(
    ...create.split(' '),
    '--mount',
    'src=data,dst=/data',
    'nigelpoulton/ddd-web:1.0',
  )
  await awaitRunning(manager, boxCount)
  const ids: string[] = []
  for (const box of boxes) {
    const fill = `head -c ${sizeMb * 1e6} /dev/urandom >/data/rows`
    await box.mustCli('container', 'exec', await containerOf(box), 'sh', '-c', fill)
    ids.push((await box.json({ path: '/info' })).Swarm.NodeID)
  }
  const program = join(import.meta.dirname, '../../support/programs/s3-server.program.ts')
  const server = lab.startOnSwitch('s3', [process.execPath, program, '10.99.0.1'])
  const origin = await waitFor({ what: 'S3', timeoutMs }, () => /http:\S+/.exec(server.log())?.[0])
  mkdirSync(join(lab.directory, 'backups'))
  const measure = async (name: string, lines: string) => {
    await manager.cliWith(`${lines}\nRESTIC_PASSWORD=pw\n`, 'secret', 'create', name, '-')
    const backUp = async (node: string): Promise<void> => {
      const path = `/skep/volumes/data/backup?node=${node}&target=${name}`
      const { body } = await manager.request({ method: 'POST', path, timeoutMs })
      if (!String(body).includes('Created backup')) throw new Error(`a backup has failed: ${body}`)
    }
    const startMs = performance.now()
    const [usage] = await usageDuring([managerCap], () => Promise.all(ids.map(backUp)))
    return { ...usage, seconds: (performance.now() - startMs) / 1e3 }
  }
  const bucket = (path: string) => `${s3Credentials}RESTIC_REPOSITORY=s3:${origin}/bucket/${path}`
  const direct = await measure('direct', bucket('direct'))
  for (const [name, lines] of Object.entries({
    s3: bucket('served'),
    directory: `RESTIC_REPOSITORY=${join(lab.directory, 'backups')}`,
  })) {
    const served = await measure(name, `${lines}\nSKEP_NODE=n1`)
    const row = (what: string, key: keyof typeof served, unit: 's' | 'MB') =>
      ({ what, value: served[key], unit, beside: { name: 'direct', value: direct[key] } }) as const
    printMeasurements(`${boxCount} boxes with ${sizeMb} MB each, through the manager to ${name}`, [
      row('duration', 'seconds', 's'),
      row("the manager's CPU time", 'cpuSeconds', 's'),
      { ...row("the manager's peak of memory", 'peakMb', 'MB'), budget: { of: 'value', max: 300 } },
    ])
  }
})
