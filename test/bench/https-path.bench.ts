// Measures the traffic and the memory of an idle worker on port 2377, on port 443, and behind a Squid that
// inspects TLS. The cluster is metered, and each worker runs a task, as a box of a fleet does. It takes seven minutes.

import { setTimeout as sleep } from 'node:timers/promises'
import { daemonEnvironment } from '../../agent/daemon/service-unit.ts'
import { present } from '../../core/base/assert.ts'
import { dayMs } from '../../core/base/time.ts'
import { type Agent, startAgent } from '../support/agent.ts'
import { createService, withLab } from '../support/bad-links.ts'
import {
  allowOnly,
  nodeDomain,
  proxyPorts,
  proxyUrl,
  resolveDomain,
  startSquid,
} from '../support/https-only.ts'
import { importImage, shellImage } from '../support/images/images.ts'
import { builtAgent } from './support/contenders.ts'
import { type Measurement, printMeasurements } from './support/measurements.ts'
import { memoryOf } from './support/process-usage.ts'

/** After this time, the connections that the deployment has opened are closed. */
const settleMs = 75_000
const idleMs = 300_000
const paths = ['port 2377', 'port 443', 'Squid with inspection']

/** Returns the bytes of all Ethernet frames on a host's link. */
async function bytesOf({ host }: Agent): Promise<number> {
  const files = ['rx', 'tx'].map((way) => `/sys/class/net/eth0/statistics/${way}_bytes`)
  const { stdout } = await host.run(['cat', ...files])
  return stdout.split('\n').reduce((sum, line) => sum + Number(line), 0)
}

const measurements = await withLab(4, async (lab): Promise<readonly Measurement[]> => {
  await startSquid(lab)
  const options = { command: [builtAgent()], env: daemonEnvironment }
  const agents = await Promise.all(lab.hosts.map((host) => startAgent(host, options)))
  const [manager, workers] = [present(agents[0], 'the manager'), agents.slice(1)]
  resolveDomain(lab.host(2))
  await allowOnly(lab.host(2), 443)
  await allowOnly(lab.host(3), proxyPorts.inspecting)
  await manager.mustCli('init', '--acme=off', '--link=metered', '--node-domain', nodeDomain)
  const token = await manager.mustCli('token', 'worker', '-q')
  const flags = [[], [], ['--proxy', proxyUrl(proxyPorts.inspecting)]]
  await Promise.all(workers.map((each, at) => each.mustCli('join', ...(flags[at] ?? []), token)))
  await importImage(manager, shellImage())
  await createService(manager, { name: 'idle', count: 4 }, 'skep/shell:1')
  await sleep(settleMs)
  const before = await Promise.all(workers.map(bytesOf))
  await sleep(idleMs)
  const after = await Promise.all(workers.map(bytesOf))
  const memories = workers.map(({ pid }) => memoryOf(present(pid, 'the agent')))
  return paths.flatMap((path, at): readonly Measurement[] => [
    {
      what: `${path}: traffic per day`,
      value: (((after[at] ?? 0) - (before[at] ?? 0)) * dayMs) / idleMs / 1e6,
      unit: 'MB',
      budget: { of: 'value', max: 8 },
    },
    {
      what: `${path}: anonymous memory`,
      value: (memories[at]?.anonymousBytes ?? 0) / 1e6,
      unit: 'MB',
    },
  ])
})
printMeasurements('Idle workers', measurements)
