// Measures a stack that follows a repository: the requests that fail at 200 a second while a broken
// commit reaches a start-first service, the alerts, the daemon's memory, and an empty poll.

import type { Socket } from 'node:net'
import { join } from 'node:path'
import { systemClock } from '../../agent/base/clock.ts'
import { registryOptions } from '../../agent/outbound/docker-settings.ts'
import { readRef } from '../../agent/stack-source/git/read-ref.ts'
import { present } from '../../core/base/assert.ts'
import {
  composeFile,
  crash,
  openGitSite,
  timeoutMs,
  webService,
} from '../e2e/stack-source/git-site.ts'
import { startTraffic } from '../e2e/support/traffic.ts'
import { startGitServer } from '../support/git-server.ts'
import { openLab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'
import { type Measurement, printMeasurements } from './support/measurements.ts'
import { memoryOf } from './support/process-usage.ts'

const ratePerSecond = 200
/** The daemon returns unused memory to the system after it has been idle for a while. */
const idleMs = Number(process.env['IDLE_SECONDS'] || 60) * 1_000

/** Polls as the leader does, over plain HTTP, and counts the bytes with their headers. */
async function measurePoll(directory: string): Promise<readonly Measurement[]> {
  const sockets = new Set<Socket>()
  const server = await startGitServer(directory, {
    intercept: ({ socket }) => !sockets.add(socket),
  })
  const settings = registryOptions({ insecure: [], mirrors: [] }, { env: {}, log: () => undefined })
  const context = { settings, clock: systemClock, signal: AbortSignal.timeout(timeoutMs) }
  const source = { url: server.url('sites.git'), ref: 'main', files: ['shop/compose.yml'] }
  await readRef(source, undefined, context).finally(server.close)
  const bytes = [...sockets].reduce((sum, each) => sum + each.bytesRead + each.bytesWritten, 0)
  const budget = { of: 'value', max: 2 } as const
  return [
    { what: 'empty poll, requests', value: server.requests.length, unit: '', budget },
    { what: 'empty poll, HTTP in both directions', value: bytes / 1_000, unit: 'kB' },
  ]
}

const lab = await openLab({ hosts: 1 })
try {
  const site = await openGitSite(lab)
  const { cluster, repository } = site
  const idleMemory = async (): Promise<number> => {
    await systemClock.sleep(idleMs)
    return memoryOf(present(cluster.agent(0).pid, 'a running agent')).anonymousBytes / 1e6
  }
  const ports = ['8000:8080']
  const files = composeFile({ web: webService('1.0', { ports }) })
  const good = repository.commit(files)
  await cluster
    .agent(0)
    .cliWith(Object.values(files).join(), 'stack', 'deploy', '--detach=false', '-c', '-', 'shop')
  const beside = { name: 'deployed by hand', value: await idleMemory() }
  const flags = ['-c', 'shop/compose.yml', '--auth-secret', 'git-token', '--every', '10s', '--yes']
  await cluster.must(0, 'stack', 'follow', 'shop', site.url, ...flags)
  await site.awaitSource(({ Good, Deploying }) => Good === good && Deploying === null)
  const followedMB = await idleMemory()

  const url = `http://${lab.host(0).address}:8000/`
  const client = await startTraffic(lab.host(0), { url, ratePerSecond, kind: 'fresh' })
  const broken = repository.commit(composeFile({ web: webService('2.0', { ports, ...crash }) }))
  await site.awaitSource(({ Summary, Deploying }) => Summary.includes('failed') && !Deploying)
  await waitFor({ what: 'the alert', timeoutMs }, async () => site.alertsAbout(broken)[0])
  // A second alert, or a second attempt, would follow within two more polls.
  await systemClock.sleep(25_000)
  const { sent, lost } = await client.stop()
  printMeasurements('A stack that follows a repository', [
    {
      what: `broken commit, failed of ${sent} requests`,
      value: lost.length,
      unit: '',
      budget: { of: 'value', max: 0 },
    },
    {
      what: 'broken commit, alerts',
      value: site.alertCount(),
      unit: '',
      budget: { of: 'value', min: 1, max: 1 },
    },
    { what: 'idle daemon, anonymous memory', value: followedMB, unit: 'MB', beside },
    ...(await measurePoll(join(lab.directory, 'git'))),
  ])
} finally {
  await lab.close()
}
