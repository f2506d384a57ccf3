// Measures the time from an edit of a project's source to the first response of the new code, with
// `agent stack deploy --build` on each runtime. The baseline is `docker compose up --build --detach`.
// Each host builds with its own Docker engine. ROUNDS sets the number of edits.

import { mkdirSync, writeFileSync } from 'node:fs'
import { loadavg } from 'node:os'
import { join } from 'node:path'
import { composeRoot } from '../../scripts/lab/engines.ts'
import { agentCommand, startAgent } from '../support/agent.ts'
import { startEngine } from '../support/engine.ts'
import { importImage, webImage } from '../support/images/images.ts'
import { openLab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'
import { median, printMeasurements } from './support/measurements.ts'

const rounds = Number(process.env['ROUNDS'] || 5)
const names = ['compose', 'on Docker', 'on the built-in runtime'] as const

const lab = await openLab({ hosts: names.length, root: await composeRoot() })

/** Prepares a host, and returns a function that deploys a version and returns the time. */
async function openSite(name: (typeof names)[number], index: number) {
  const host = lab.host(index)
  const engine = await startEngine(host)
  await importImage(engine, webImage('1', 'base'))
  let command = ['docker', 'compose', 'up', '--build', '--detach']
  if (name !== 'compose') {
    const agent = await startAgent(host, name === 'on Docker' ? { engine } : {})
    await agent.mustCli('init', '--acme', 'off')
    command = [...agentCommand(), '--host', agent.url, 'stack', 'deploy', '--build']
  }
  const directory = join(host.directory, 'shop')
  mkdirSync(directory)
  writeFileSync(join(directory, 'Dockerfile'), 'FROM base:1\nCOPY version /version\n')
  writeFileSync(join(directory, 'compose.yaml'), 'services: {web: {build: ., ports: [8080:8080]}}')
  return async (version: string): Promise<number> => {
    const startedMs = performance.now()
    writeFileSync(join(directory, 'version'), version)
    const env = ['env', '-C', directory, 'PATH=/usr/sbin:/usr/bin', `DOCKER_HOST=${engine.url}`]
    const ended = await host.run([...env, ...command], 120_000)
    if (ended.code !== 0) throw new Error(`${name} cannot deploy: ${ended.stderr}`)
    await waitFor(
      { what: `version ${version} ${name}`, timeoutMs: 60_000, everyMs: 10 },
      async () => (await host.fetch(`http://${host.address}:8080`)).includes(`version ${version} `),
    )
    return performance.now() - startedMs
  }
}

try {
  const sites = await Promise.all(names.map(openSite))
  for (const deploy of sites) await deploy('first')
  const times = sites.map((): number[] => [])
  for (let round = 0; round < rounds; round++) {
    for (const [index, deploy] of sites.entries()) times[index]?.push(await deploy(`v${round}`))
  }
  const [baseline = 0, ...ours] = times.map(median)
  printMeasurements(
    `from an edit to the first response, at a load average of ${loadavg()[0]?.toFixed(1)}`,
    ours.map((value, index) => ({
      what: `stack deploy --build ${names[index + 1]}`,
      value,
      unit: 'ms',
      beside: { name: 'compose up --build', value: baseline },
      budget: { of: 'ratio', max: 1.5 },
    })),
  )
} finally {
  lab.close()
}
