// Measures the time and the number of log entries from `docker stack deploy` until all 20 services
// of a stack are running on one network. The baseline is a single-node Swarm.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { mustDocker } from '../support/docker-cli.ts'
import { waitFor } from '../support/wait.ts'
import { type Contender, pageImage, withContenders } from './support/contenders.ts'
import { median, printMeasurements } from './support/measurements.ts'

const services = 20
const rounds = Number(process.env['ROUNDS'] || 3)
const stack = 'bench'

/**
 * Returns the index of the newest log entry by creating a config, whose version is the index of the
 * entry that created it.
 */
async function newestEntry({ client }: Contender, name: string): Promise<number> {
  await client.json('POST', '/configs/create', { Name: name, Data: 'eA==' })
  const config = (await client.json('GET', `/configs/${name}`)) as { Version: { Index: number } }
  await client.json('DELETE', `/configs/${name}`)
  return config.Version.Index
}

async function deploy(
  contender: Contender,
  file: string,
): Promise<{ ms: number; entries: number }> {
  const { client, socket } = contender
  const host = `unix://${socket}`
  const filters = JSON.stringify({ label: [`com.docker.stack.namespace=${stack}`] })
  const path = `/tasks?filters=${encodeURIComponent(filters)}`
  const states = async (): Promise<readonly string[]> => {
    const tasks = (await client.json('GET', path)) as readonly { Status: { State: string } }[]
    return tasks.map(({ Status }) => Status.State)
  }
  const limit = { timeoutMs: 120_000, everyMs: 20 }
  const before = await newestEntry(contender, 'before')
  const started = performance.now()
  const flags = ['--detach=true', '--resolve-image=never', '--compose-file', file]
  await mustDocker({ host }, 'stack', 'deploy', ...flags, stack)
  await waitFor({ ...limit, what: `${services} running services` }, async () => {
    const running = (await states()).filter((state) => state === 'running')
    return running.length === services
  })
  const ms = performance.now() - started
  const entries = (await newestEntry(contender, 'after')) - before
  await mustDocker({ host }, 'stack', 'rm', stack)
  await waitFor({ ...limit, what: 'end of the stack' }, async () => (await states()).length === 0)
  return { ms, entries }
}

await withContenders(async ({ lab, ours, swarm }) => {
  const file = join(lab.directory, 'stack.yml')
  const names = Array.from({ length: services }, (_, index) => `s${index}`)
  const lines = names.map((name) => `  ${name}: {image: "${pageImage}"}`)
  writeFileSync(file, `version: "3.8"\nservices:\n${lines.join('\n')}\n`)
  const results = { ours: [], swarm: [] } as Record<
    Contender['name'],
    Awaited<ReturnType<typeof deploy>>[]
  >
  for (let round = 0; round < rounds; round++) {
    for (const contender of [ours, swarm]) {
      results[contender.name].push(await deploy(contender, file))
    }
  }
  const typical = (name: Contender['name'], key: 'ms' | 'entries'): number =>
    median(results[name].map((each) => each[key]))
  printMeasurements(`stack deploy of ${services} services`, [
    {
      what: 'until all run',
      value: typical('ours', 'ms') / 1_000,
      unit: 's',
      beside: { name: 'swarm', value: typical('swarm', 'ms') / 1_000 },
      budget: { of: 'ratio', max: 1 },
    },
    {
      what: 'log entries',
      value: typical('ours', 'entries'),
      unit: '',
      beside: { name: 'swarm', value: typical('swarm', 'entries') },
      budget: { of: 'ratio', max: 1 },
    },
  ])
})
