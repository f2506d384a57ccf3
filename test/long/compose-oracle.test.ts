// Applies the same random edits and commands to Docker Compose and to Skep. After each step, it compares
// which containers were replaced, their images, their environment and their data. Compose runs on n1.
// Skep runs on n2 with the built-in runtime, and for every fourth seed on n3 with Docker, which is slower.
//
//   SEEDS=20          runs this many seeds instead of 200
//   SEED=7 SHRINK=1   runs one seed, and shortens its story if it fails
//   RELEASE=0.4.0     tests that release instead of the checkout

import { copyFileSync, mkdirSync } from 'node:fs'
import { basename, join } from 'node:path'
import t from 'tap'
import { present } from '../../core/base/assert.ts'
import { newestComposeProgram } from '../../scripts/lab/conda-programs.ts'
import { composeRoot } from '../../scripts/lab/engines.ts'
import { mapConcurrently } from '../../scripts/process.ts'
import { agentCommand, startAgent } from '../support/agent.ts'
import type { Site } from '../support/compose-oracle/checkout.ts'
import { type Failure, play } from '../support/compose-oracle/play.ts'
import { describeStory, drawStory, shrink } from '../support/compose-oracle/stories.ts'
import { type Engine, startEngine } from '../support/engine.ts'
import { type Host, openLab } from '../support/lab.ts'
import { releasedCommits, releasedExecutable, releases } from '../support/released.ts'
import { seeds } from '../support/seeds.ts'
import { waitFor } from '../support/wait.ts'

/** A story spends most of its time waiting for the monitoring period of Skep's updates. */
const storiesInFlight = 6
const release = process.env['RELEASE'] ?? ''

const lab = await openLab({ hosts: 3, root: await composeRoot() })
t.teardown(() => lab.close())
const registry = join(lab.directory, 'registry')
const agentProgram = share(await chooseAgent())
await Promise.all(lab.hosts.map(serveRegistry))
const compose: Site = {
  type: 'compose',
  name: 'Docker Compose',
  // The containers send no traffic, and firewall rules would take much of the engine's time.
  daemon: await startEngine(lab.host(0), { flags: ['--iptables=false'] }),
  program: share(await newestComposeProgram()),
}
const builtIn = await startSkep('Skep on the built-in runtime', lab.host(1))
const onDocker = await startSkep('Skep on Docker', lab.host(2), await startEngine(lab.host(2)))

async function chooseAgent(): Promise<string> {
  if (release === '') return present(agentCommand()[0], 'the executable')
  const commit = releasedCommits.findLast((each) => releases[each].version === release)
  if (commit === undefined) throw new Error(`RELEASE=${release} is not a released version`)
  return releasedExecutable(commit)
}

/** Copies a program to a directory that the hosts can see. */
function share(program: string): string {
  const copy = join(lab.directory, basename(program))
  copyFileSync(program, copy)
  return copy
}

async function serveRegistry(host: Host): Promise<void> {
  const program = join(import.meta.dirname, '../support/programs/directory-registry.program.ts')
  const server = host.start('registry', [process.execPath, program, registry])
  const describe = (): string => server.log()
  await waitFor({ what: 'registry', timeoutMs: 30_000, describe }, () =>
    server.log().includes('ready'),
  )
}

async function startSkep(name: string, host: Host, engine?: Engine): Promise<Site> {
  const agent = await startAgent(host, { command: [agentProgram], ...(engine && { engine }) })
  await agent.mustCli('init', '--acme', 'off')
  const target = join(host.directory, 'backups')
  mkdirSync(target)
  const secret = `RESTIC_REPOSITORY=${target}\nRESTIC_PASSWORD=x\nSKEP_NODE=${host.name}\n`
  const created = await agent.cliWith(secret, 'secret', 'create', 'backup', '-')
  if (created.code !== 0) throw new Error(created.stderr)
  return { type: 'skep', name, daemon: agent, program: agentProgram }
}

/** Returns a report if the seed fails. */
async function trySeed(seed: number): Promise<string | undefined> {
  const stage = { compose, skep: seed % 4 === 1 ? onDocker : builtIn, registry }
  const first = await play(stage, `seed${seed}`, drawStory(seed))
  if (first === undefined) return undefined
  let [failure, attempts]: [Failure, number] = [first, 0]
  const subjectOf = (line = ''): string | undefined => line.split(':')[0]
  if (process.env['SHRINK'] === '1') {
    await shrink(first.story, async (story) => {
      attempts += 1
      const next = await play(stage, `seed${seed}-${attempts}`, story)
      // A story that fails in another way would lead away from the original fault.
      if (!next?.differences.map(subjectOf).includes(subjectOf(first.differences[0]))) return false
      failure = next
      return true
    })
  }
  const settings = `${release && `RELEASE=${release} `}SEED=${seed} SHRINK=1`
  return [
    `Seed ${seed} fails on ${stage.skep.name} after these steps:`,
    describeStory(failure.story),
    ...failure.differences,
    `Skep's last command printed:\n${failure.output}`,
    `To repeat and shorten it, run: sudo ${settings} make test FILES=test/long/compose-oracle.test.ts`,
  ].join('\n')
}

t.test('Skep differs from Compose only as the manual says', async (t) => {
  await mapConcurrently(
    seeds(Number(process.env['SEEDS'] ?? 200)),
    storiesInFlight,
    async (seed) => {
      const report = await trySeed(seed)
      for (const line of report?.split('\n') ?? []) t.comment(line)
      t.ok(report === undefined, `seed ${seed}`, { diagnostic: false })
    },
  )
})
