// Measures UDP requests through a published port. Like DNS clients, the clients send 1 or 32
// requests at a time, either from one source port or from a new port for each request. The baseline
// sends the same requests directly to the task. Both cases use the same server and clients, on one
// machine.

import { join } from 'node:path'
import { mustDocker } from '../support/docker-cli.ts'
import { openLab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'
import { pageImage, startOurs } from './support/contenders.ts'
import { type Measurement, median, printMeasurements } from './support/measurements.ts'
import { cpuMsDuring } from './support/process-usage.ts'

const rounds = 3
const loadMs = 1_000
const port = 5_353
const loads = [
  { kind: 'udp', name: 'one source port' },
  { kind: 'udp-fresh', name: 'a new source port for each request' },
] as const
const command = [
  ...[process.execPath, '--disable-warning=ExperimentalWarning'],
  join(import.meta.dirname, 'support/ingress-load.program.ts'),
]

interface Load {
  readonly perSecond: number
  readonly cpuUs: number
}

const lab = await openLab({ hosts: 1 })
try {
  const host = lab.host(0)
  const { agent, client, engine } = await startOurs(host)
  const publish = ['-p', `${port}:${port}/udp`]
  await agent.mustCli('service', 'create', '--detach', '--name', 'dns', ...publish, pageImage)
  const [task] = await client.untilRunning({ name: 'dns', image: pageImage, replicas: 1 })
  if (task === undefined || agent.pid === undefined) throw new Error('nothing to measure')
  const format = '{{.State.Pid}} {{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}'
  const inspect = ['inspect', '--format', format, task.containerId]
  const [pid, address = ''] = (await mustDocker({ host: engine.url }, ...inspect)).split(' ')
  host.start('echo', ['nsenter', `--net=/proc/${pid}/ns/net`, '--', ...command, 'echo', `${port}`])

  const agentPid = agent.pid
  const ask = async (to: string, kind: string, atOnce: number, ms = loadMs): Promise<Load> => {
    let seen = { answers: 0, lost: 0 }
    const cpuMs = await cpuMsDuring([agentPid], async () => {
      const words = [kind, to, port, ms, atOnce].map(String)
      seen = JSON.parse((await host.run([...command, ...words], 30_000)).stdout)
    })
    return { perSecond: (1000 * seen.answers) / ms, cpuUs: (1000 * cpuMs) / seen.answers }
  }
  for (const to of [address, host.address]) {
    await waitFor({ what: `answers of ${to}`, timeoutMs: 20_000 }, async () => {
      return (await ask(to, 'udp', 1, 200)).perSecond > 0
    })
  }
  const measurements: Measurement[] = []
  for (const { kind, name } of loads) {
    for (const atOnce of [1, 32]) {
      const [ours, direct]: [Load[], Load[]] = [[], []]
      for (let round = 0; round < rounds; round++) {
        direct.push(await ask(address, kind, atOnce))
        ours.push(await ask(host.address, kind, atOnce))
      }
      const of = (list: readonly Load[], key: keyof Load): number =>
        median(list.map((load) => load[key]))
      const beside = { name: 'direct', value: of(direct, 'perSecond') }
      const what = `${name}, ${atOnce} at once`
      measurements.push({ what, unit: '/s', value: of(ours, 'perSecond'), beside })
      measurements.push({ what: 'CPU of an answer', unit: 'us', value: of(ours, 'cpuUs') })
    }
  }
  printMeasurements('datagrams answered through a published port', measurements)
  client.close()
} finally {
  lab.close()
}
