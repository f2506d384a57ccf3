// Sends requests past the limits, and the largest requests within them, to a manager with 512 MB. It
// measures the longest wait for /_ping and the peak of anonymous memory. The manager is drained, so no
// container starts. ONLY=PATTERN selects cases.

import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { type Agent, agentCommand, startAgent } from '../support/agent.ts'
import { openLab } from '../support/lab.ts'
import { largeStacks, serviceJson, times } from '../support/large-stacks.ts'
import { request } from '../support/unix-http.ts'
import { waitFor } from '../support/wait.ts'
import { type Measurement, printMeasurements } from './support/measurements.ts'
import { openMemoryCap } from './support/memory-cap.ts'

const only = new RegExp(process.env['ONLY'] ?? '')
const relay = join(import.meta.dirname, '../support/programs/key-relay.program.ts')

type Measure = (what: string, work: () => Promise<unknown>) => Promise<void>

async function withManager(
  title: string,
  run: (agent: Agent, measure: Measure) => Promise<void>,
): Promise<void> {
  if (!only.test(title)) return
  const lab = await openLab({ hosts: 1 })
  const cap = openMemoryCap(512 * 2 ** 20)
  const rows: Measurement[] = []
  try {
    const agent = await startAgent(lab.host(0), { command: cap.wrap(agentCommand()) })
    await agent.mustCli('init', '--acme', 'off', '--availability', 'drain')
    await run(agent, async (name, work) => {
      let [isDone, stallMs, peakBytes] = [false, 0, 0]
      const sampler = setInterval(() => {
        peakBytes = Math.max(peakBytes, cap.anonymousBytes())
      }, 5)
      const pings = (async () => {
        for (; !isDone; await sleep(10)) {
          const sentMs = performance.now()
          await agent.request({ path: '/_ping' }).catch(() => undefined)
          stallMs = Math.max(stallMs, performance.now() - sentMs)
        }
      })()
      const startMs = performance.now()
      const what = `${name} (${await work().catch(String)})`
      const seconds = (performance.now() - startMs) / 1000
      // The controllers may still be working. They create many replicas over several seconds.
      await sleep(title.startsWith('replicas') ? 6_000 : 1_000)
      isDone = true
      await pings
      clearInterval(sampler)
      rows.push(
        { what: `${what}, time`, value: seconds, unit: 's' },
        {
          what: '  longest stall',
          value: stallMs,
          unit: 'ms',
          budget: { of: 'value', max: 1_000 },
        },
        { what: '  peak memory', value: peakBytes / 1e6, unit: 'MB' },
      )
    })
  } finally {
    await lab.close()
    cap.close()
  }
  printMeasurements(title, rows)
}

/** Returns a socket on which the API has the rights of a new key. */
async function openKey(agent: Agent, role: 'read' | 'deploy'): Promise<string> {
  const flags = role === 'read' ? [] : ['--stack', 'shop']
  const printed = await agent.mustCli('key', 'create', '--role', role, ...flags, role)
  const socket = join(agent.host.directory, `${role}.sock`)
  const key = /SKEPKEY-\S+/.exec(printed)?.[0] ?? ''
  const program = agent.host.start(role, [process.execPath, relay, key, socket])
  await waitFor({ what: 'the relay', timeoutMs: 30_000 }, () => program.log().includes('ready'))
  return socket
}

/** Encodes the body in advance, so that the measurement does not include that work. */
function sender(socket: string, action: string, json: string): () => Promise<number> {
  const [path, body] = [`/skep/stacks/shop/${action}`, Buffer.from(json)]
  const headers = { 'Content-Type': 'application/json' }
  return async () =>
    (await request({ socket, method: 'POST', path, body, headers, timeoutMs: 300_000 })).status
}

await withManager('requests of keys', async (agent, measure) => {
  const [read, deploy] = [await openKey(agent, 'read'), await openKey(agent, 'deploy')]
  for (const count of [30_000, 300_000, 1_300_000, 15_000_000]) {
    const json = `{"Files":[${'{},'.repeat(count - 1)}{}]}`
    await measure(`${count} empty files`, sender(count > 2e6 ? deploy : read, 'plan', json))
  }
  const largest = largeStacks['services with large variables']
  const send = sender(read, 'plan', JSON.stringify(largest?.build(largest.countMax, 1)))
  await measure('10 plans of 8 MB concurrently', async () => [
    ...new Set(await Promise.all(times(10, send))),
  ])
})

await withManager('a full history of the largest revisions', async (agent, measure) => {
  for (let version = 1; version <= 12; version++) {
    const Services = times(100, (at) =>
      serviceJson(at, { container: { Env: [`A=${version} ${at} ${'x'.repeat(83_000)}`] } }),
    )
    await measure(
      `revision ${version}`,
      sender(agent.socket, 'deploy', JSON.stringify({ Services })),
    )
    await agent.request({ path: '/services' }).catch(() => undefined)
  }
})

for (const [name, { countMax, build }] of Object.entries(largeStacks)) {
  // These files have not been uploaded, so they cannot be deployed.
  if (name === 'files') continue
  await withManager(`${name}: ${countMax}`, async (agent, measure) => {
    const json = (version: number) => JSON.stringify({ ...build(countMax, version), Prune: true })
    await measure('create', sender(agent.socket, 'deploy', json(1)))
    await measure('update', sender(agent.socket, 'deploy', json(2)))
    await measure('roll back', sender(agent.socket, 'rollback', '{"Revision":1}'))
    await measure('read', async () => {
      const paths = [
        '/services',
        '/tasks',
        '/skep/overview',
        '/skep/stacks/shop/history?differences=1',
      ]
      const statuses = new Set<number>()
      for (const path of paths) statuses.add((await agent.request({ path })).status)
      return [...statuses]
    })
  })
}
