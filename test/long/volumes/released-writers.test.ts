// Upgrades a cluster in which 0.3.0 has let a renamed project become a second writer. The manager n1 has
// Docker, and the manager n2 has the built-in runtime.

import { mkdirSync, renameSync, writeFileSync } from 'node:fs'
import t from 'tap'
import { composeRoot } from '../../../scripts/lab/engines.ts'
import { Site } from '../../e2e/support/compose-sites.ts'
import { type Agent, startAgent } from '../../support/agent.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { releasedCommand } from '../../support/released.ts'
import { waitFor } from '../../support/wait.ts'

const timeoutMs = 120_000
const lab = await openLab({ hosts: 2, root: await composeRoot() })
t.teardown(() => lab.close())
const engine = await startEngine(lab.host(0))

function startBoth(options: object): Promise<readonly [Agent, Agent]> {
  return Promise.all([
    startAgent(lab.host(0), { engine, ...options }),
    startAgent(lab.host(1), options),
  ])
}

function writerOf(agent: Agent, project: string): Promise<string> {
  return waitFor({ what: `a writer of ${project}`, timeoutMs }, async () => {
    const [first] = await new Site('Skep', [agent]).containers(
      `${project}-${agent.host.name}`,
      'db',
    )
    return first?.id
  })
}

function awaitStatus(agent: Agent, text: string): Promise<unknown> {
  return waitFor({ what: `the status "${text}"`, timeoutMs }, async () => {
    const { stdout } = await agent.cli('status')
    if (!stdout.replaceAll(/\s+/g, ' ').includes(text)) throw new Error(stdout)
    return true
  })
}

async function deployTwice(agent: Agent): Promise<string> {
  const { host } = agent
  const pathOf = (project: string): string => host.pathOf(`/srv/${project}-${host.name}`)
  const db = {
    image: 'localhost/shell:1',
    command: ['sh', '-c', 'trap exit TERM; sleep 1d & wait'],
    restart: 'always',
    volumes: ['./pg:/pg'],
  }
  await importImage(agent, shellImage('localhost/shell'))
  mkdirSync(`${pathOf('books')}/pg`, { recursive: true })
  writeFileSync(`${pathOf('books')}/compose.yaml`, JSON.stringify({ services: { db } }))
  await new Site('Skep', [agent]).deploy(`books-${host.name}`, [])
  await writerOf(agent, 'books')
  renameSync(pathOf('books'), pathOf('ledger'))
  await new Site('Skep', [agent]).deploy(`ledger-${host.name}`, [])
  return await writerOf(agent, 'ledger')
}

t.test('existing second writers are reported, and wait only at their next start', async (t) => {
  const command = await releasedCommand(`${lab.directory}/released`, '72a6e077')
  const old = await startBoth({ command, startTimeoutMs: timeoutMs })
  await old[0].mustCli('init', '--acme', 'off')
  await old[1].mustCli('join', await old[0].mustCli('token', 'manager', '-q'))
  await waitFor({ what: 'two ready managers', timeoutMs }, async () => {
    return (await old[1].mustCli('node', 'ls', '--format', '{{.Status}}')) === 'Ready\nReady'
  })
  const ids = await Promise.all(old.map(deployTwice))
  await Promise.all(old.map((agent) => agent.stop()))
  for (const [at, agent] of (await startBoth({})).entries()) {
    const { name } = agent.host
    await awaitStatus(agent, `second writer on ${name}`)
    t.equal(await writerOf(agent, 'ledger'), ids[at])
    await agent.request({ method: 'POST', path: `/containers/${ids[at]}/kill` })
    await awaitStatus(agent, `books-${name}_db to be removed`)
    await agent.mustCli('stack', 'rm', `books-${name}`)
    t.not(await writerOf(agent, 'ledger'), ids[at])
  }
})
