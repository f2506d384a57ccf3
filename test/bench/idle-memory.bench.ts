// Measures the anonymous memory of an idle leader and an idle worker that have no services, with the
// built-in runtime and with Docker. Run it on an idle machine, because an agent on an overloaded
// machine does not shrink its heap (agent/base/memory.ts).

import { setTimeout as sleep } from 'node:timers/promises'
import { daemonEnvironment } from '../../agent/daemon/service-unit.ts'
import { present } from '../../core/base/assert.ts'
import { type Agent, startAgent } from '../support/agent.ts'
import { mustDocker } from '../support/docker-cli.ts'
import { startEngine } from '../support/engine.ts'
import { type Host, openLab } from '../support/lab.ts'
import { builtAgent } from './support/contenders.ts'
import { type Measurement, printMeasurements } from './support/measurements.ts'
import { memoryOf } from './support/process-usage.ts'

/** An agent releases memory in the first ten idle seconds after work. */
const settleMs = 25_000

async function measure(hosts: readonly Host[], hasDocker: boolean): Promise<Measurement[]> {
  const start = async (host: Host): Promise<Agent> =>
    startAgent(host, {
      command: [builtAgent()],
      env: daemonEnvironment,
      ...(hasDocker ? { engine: await startEngine(host) } : {}),
    })
  const leader = await start(present(hosts[0], 'a host for the leader'))
  const worker = await start(present(hosts[1], 'a host for the worker'))
  await mustDocker({ host: leader.url }, 'swarm', 'init')
  const token = await mustDocker({ host: leader.url }, 'swarm', 'join-token', '-q', 'worker')
  const address = `${leader.host.address}:2377`
  await mustDocker({ host: worker.url }, 'swarm', 'join', '--token', token, address)
  await sleep(settleMs)
  const row = (role: string, agent: Agent, max: number): Measurement => ({
    what: `${role}, ${hasDocker ? 'Docker' : 'built-in runtime'}`,
    value: memoryOf(present(agent.pid, 'a running agent')).anonymousBytes / 1e6,
    unit: 'MB',
    budget: { of: 'value', max },
  })
  return [row('leader', leader, 28), row('worker', worker, 24)]
}

const lab = await openLab({ hosts: 4 })
try {
  printMeasurements('anonymous memory of an idle agent', [
    ...(await measure(lab.hosts.slice(0, 2), false)),
    ...(await measure(lab.hosts.slice(2), true)),
  ])
} finally {
  lab.close()
}
