// Measures how long an image of one manager takes to run on ten workers, compared with one worker.
// Every link is limited in both directions. For a shorter or lighter run, set MEGABYTES (200) and
// MBIT (100).

import { cpus } from 'node:os'
import { startAgent } from '../../support/agent.ts'
import { awaitRunning, loadLayers, randomLayer, trafficOf } from '../../support/images/transfers.ts'
import { openLab } from '../../support/lab.ts'
import { printMeasurements } from '../support/measurements.ts'

const megabytes = Number(process.env['MEGABYTES'] ?? 200)
const mbit = Number(process.env['MBIT'] ?? 100)
const workers = 10

/** Returns the average time for which each core of the machine has been idle. */
function idleSeconds(): number {
  return cpus().reduce((sum, { times }) => sum + times.idle, 0) / cpus().length / 1000
}

const lab = await openLab({ hosts: workers + 1 })
try {
  const manager = await startAgent(lab.host(0))
  await manager.mustCli('init')
  const token = await manager.mustCli('token', 'worker', '-q')
  for (const host of lab.hosts.slice(1)) await (await startAgent(host)).mustCli('join', token)
  for (const host of lab.hosts) host.throttle({ rate: `${mbit}mbit`, loss: 0 })

  const deploy = async (name: string, constraint: string, count: number) => {
    const layers = [0.5, 0.3, 0.16, 0.04].map((share) => randomLayer(share * megabytes * 1e6))
    await loadLayers(manager, `localhost/${name}:1`, layers)
    const before = await trafficOf(manager.host)
    const [startMs, idleBefore] = [performance.now(), idleSeconds()]
    const place = ['--mode', 'global', '--constraint', constraint]
    await manager.mustCli(
      'service',
      'create',
      '-d',
      '--name',
      name,
      ...place,
      `localhost/${name}:1`,
    )
    await awaitRunning(manager, name, count)
    const seconds = (performance.now() - startMs) / 1000
    const sentMegabytes = ((await trafficOf(manager.host)).sent - before.sent) / 1e6
    return { seconds, sentMegabytes, busySeconds: seconds - (idleSeconds() - idleBefore) }
  }
  const one = await deploy('one', `node.hostname==${lab.host(1).name}`, 1)
  const all = await deploy('all', 'node.role==worker', workers)
  printMeasurements(`an image of ${megabytes} MB on links of ${mbit} Mbit/s`, [
    {
      what: `time until ${workers} nodes run it`,
      value: all.seconds,
      unit: 's',
      beside: { name: 'one node', value: one.seconds },
      budget: { of: 'ratio', max: 3 },
    },
    {
      what: 'time for which the cores were busy',
      value: all.busySeconds,
      unit: 's',
      beside: { name: 'one node', value: one.busySeconds },
    },
    {
      what: 'sent by the node with the image',
      value: all.sentMegabytes,
      unit: 'MB',
      beside: { name: 'one node', value: one.sentMegabytes },
    },
  ])
} finally {
  lab.close()
}
