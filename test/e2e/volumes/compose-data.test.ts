// Tests that the data of Compose projects is kept, backed up and moved. The site begins and ends on a
// release. In `make soak`, that release neither names anonymous volumes nor sends a project's files.
// n1 is a manager with the built-in runtime, and n2 is a worker with Docker.

import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { type Agent, agentCommand, startAgent } from '../../support/agent.ts'
import { mustDocker } from '../../support/docker-cli.ts'
import { startEngine } from '../../support/engine.ts'
import { createRepository } from '../../support/git-server.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import {
  isAtLeast,
  releasedExecutable,
  releasedSkipReason,
  selectOlderOrLast,
} from '../../support/released.ts'
import { selectVariants } from '../../support/variants.ts'
import { CounterSite, n1, n2 } from './counter-site.ts'

const release = selectOlderOrLast('2ebe45ec')
const skipReason = await releasedSkipReason(release)
if (skipReason !== undefined) {
  t.plan(0, skipReason)
  process.exit(0)
}
const parts = selectVariants(['deployed', 'docker', 'followed', 'power cut'], ['deployed'])
const released = [await releasedExecutable(release)]
const lab = await openLab({ hosts: 2 })
t.teardown(() => lab.close())
const disk = join(lab.directory, 'srv')

/** The hosts share a file system, so each gets its own directories for projects. */
async function mountDisks(place: number): Promise<void> {
  const host = lab.host(place)
  for (const [name, point] of Object.entries({ disk, lib: '/var/lib' })) {
    mkdirSync(join(host.directory, name), { recursive: true })
    const { code, stderr } = await host.run([
      'mount',
      '--mkdir',
      '--bind',
      join(host.directory, name),
      point,
    ])
    if (code !== 0) throw new Error(stderr)
  }
}

for (const place of [n1, n2]) await mountDisks(place)
const engine = await startEngine(lab.host(n2))
const agents: Agent[] = []
const site = new CounterSite({ lab, agents, engines: [engine] })

async function startAgents(command: readonly string[]): Promise<void> {
  for (const place of [n1, n2]) {
    await agents[place]?.stop()
    const options = { command, startTimeoutMs: 120_000, ...(place === n2 && { engine }) }
    agents[place] = await startAgent(lab.host(place), options)
  }
}

/** Returns a service that appends a word to /data/log at each start, and crashes on SIGUSR1. */
function service(image: string, word: string, more: object = {}): object {
  const script = `trap 'exit 0' TERM; trap 'exit 1' USR1; echo -n " ${word}" >>/data/log; sleep 9999 & wait`
  return { image, command: ['sh', '-c', script], restart: 'always', pull_policy: 'never', ...more }
}

/** Returns a service with a VOLUME for each node. Only that node has the service's image. */
function databases(word: string): object {
  const on = (node: string): object =>
    service(`db-${node}:1`, word, {
      deploy: {
        placement: { constraints: [`node.hostname==${node}`] },
        restart_policy: { condition: 'any', delay: '100ms' },
      },
    })
  return { 'x-skep-rules': 'compose', services: { n1: on('n1'), n2: on('n2') } }
}

const fileOf = (stack: string): string => join(disk, stack, 'compose.yaml')

function deploy(stack: string, file: object): Promise<string> {
  const directory = join(lab.host(n1).directory, 'disk', stack)
  mkdirSync(join(directory, 'conf'), { recursive: true })
  for (const name of ['motd', 'conf/a']) writeFileSync(join(directory, name), name)
  writeFileSync(join(directory, 'compose.yaml'), JSON.stringify(file))
  return site.must(n1, 'stack', 'deploy', '--resolve-image=never', '-c', fileOf(stack), stack)
}

async function awaitLog(wanted: string, ...names: readonly string[]): Promise<void> {
  for (const name of names) {
    await site.until(`"${wanted}" in the log of ${name}`, async () => {
      const found = await site.must(n1, 'exec', `${name}.1`, 'cat', '/data/log')
      if (found.trim() === wanted) return true
      throw new Error(`the log is "${found}"`)
    })
  }
}

const nodeOf = (name: string): Promise<string> =>
  site.must(n1, 'service', 'ps', '-f', 'desired-state=running', '--format', '{{.Node}}', name)
const taskIds = async (stack: string): Promise<readonly string[]> =>
  (await site.must(n1, 'stack', 'ps', '-q', stack)).split('\n').sort()

await startAgents(released)
for (const [node, runtime] of Object.entries({ n1: site.agent(n1), n2: engine })) {
  const files = [{ path: 'data/log', mode: 0o644, content: 'image' }]
  await importImage(runtime, { ...shellImage(`db-${node}`), volumes: ['/data'], files })
  await importImage(runtime, shellImage('plain'))
}
await site.must(n1, 'swarm', 'init')
await site.must(n2, 'join', await site.must(n1, 'token', 'worker', '-q'))
await site.awaitNodes((lines) => lines.filter(({ status }) => status === 'Ready').length === 2)
const target = join(lab.directory, 'target')
mkdirSync(target)
const secret = `RESTIC_REPOSITORY=${target}\nRESTIC_PASSWORD=x\nSKEP_NODE=n1\n`
await site.agent(n1).cliWith(secret, 'secret', 'create', 'backup', '-')
const notes = {
  services: { app: service('plain:1', 'a', { volumes: ['./data:/data', './motd:/motd:ro'] }) },
}
await deploy('notes', notes)
for (const stack of ['old', 'gone']) await deploy(stack, databases('a'))
await awaitLog('image a', 'old_n1', 'old_n2', 'gone_n1', 'gone_n2')
await awaitLog('a', 'notes_app')

await t.test('an upgrade replaces no task, and anonymous volumes are adopted', async (t) => {
  const before = await taskIds('old')
  await startAgents(agentCommand())
  await awaitLog('image a', 'old_n1', 'old_n2')
  t.match(await deploy('old', databases('a')), 'Unchanged services: old_n1, old_n2')
  t.match(await site.must(n1, 'stack', 'diff', '-c', fileOf('old'), 'old'), 'Nothing would change')
  t.strictSame(await taskIds('old'), before)
  await deploy('old', databases('b'))
  await site.must(n1, 'stack', 'rm', '--detach=false', 'gone')
  await awaitLog('image a b', 'old_n1', 'old_n2')
  for (const place of [n1, n2]) {
    const read = (): Promise<string> => site.inVolume(place, `gone_n${place + 1}.data.1`, 'cat log')
    t.equal(await site.until('the data of the removed stack', read), 'image a')
  }
})

await t.test("an image's VOLUME survives a crash and an update, and has backups", async (t) => {
  const names = ['new_n1', 'new_n2']
  await deploy('new', databases('a'))
  await awaitLog('image a', ...names)
  t.match(await site.must(n1, 'volume', 'backup', 'new_n2.data.1'), 'Created backup')
  for (const name of names) await site.cli(n1, 'exec', `${name}.1`, 'kill', '-USR1', '1')
  await awaitLog('image a a', ...names)
  await deploy('new', databases('b'))
  await awaitLog('image a a b', ...names)
})

if (!isAtLeast(release, '72a6e077')) {
  await t.test("a release's project moves, and the next deployment leaves it there", async (t) => {
    const move = () => site.cli(n1, 'volume', 'mv', join(disk, 'notes/data'), 'n2')
    t.match(await move(), { code: 1, stderr: /also needs \S+motd/ })
    await site.inVolume(n2, disk, 'mkdir notes; echo motd >notes/motd')
    // A deployment makes the nodes check their paths again.
    await deploy('notes', notes)
    await site.until('the move', async () => (await move()).code === 0)
    await awaitLog('a a', 'notes_app')
    // This deployment sends ./motd, which replaces the task.
    await deploy('notes', notes)
    await awaitLog('a a a', 'notes_app')
    t.equal(await nodeOf('notes_app'), 'n2')
  })
}

const [schedule, copies] = [
  { 'skep.backup.schedule': '0 3 1 1 *' },
  { 'skep.volume.copies': '2', 'skep.volume.interval': '2s' },
]
const volumes = ['./data:/data', './motd:/motd:ro', './conf:/conf:ro']
const shop = {
  services: {
    app: service('plain:1', 'a', { volumes, labels: schedule, deploy: { labels: copies } }),
  },
}

await t.test('./data is restored, copied and moved beside read-only files', async (t) => {
  const data = join(disk, 'shop/data')
  await deploy('shop', shop)
  await awaitLog('a', 'shop_app')
  await site.must(n1, 'volume', 'backup', data)
  await site.inVolume(n1, data, 'echo damaged >log')
  await site.must(n1, 'volume', 'restore', data)
  await awaitLog('a a', 'shop_app')
  await site.must(n1, 'volume', 'mv', data, 'n2')
  await awaitLog('a a a', 'shop_app')
  await site.awaitCopy(n1, data)
  t.equal(await site.must(n1, 'exec', 'shop_app.1', 'cat', '/motd', '/conf/a'), 'motdconf/a')
  t.match(await deploy('shop', shop), 'Unchanged services: shop_app')
  t.match(
    await site.must(n1, 'stack', 'diff', '-c', fileOf('shop'), 'shop'),
    'Nothing would change',
  )
  t.equal(await nodeOf('shop_app'), 'n2')
})

if (parts.includes('docker')) {
  await t.test("the schedule on a volume takes effect with Docker's CLI", async (t) => {
    const path = join(lab.directory, 'stack.json')
    const app = {
      image: 'plain:1',
      entrypoint: ['sh', '-c', 'echo page >/a/page; exec sleep 1d'],
      volumes: ['pages:/a', 'cache:/b'],
      deploy: { labels: { 'skep.pull': 'never' } },
    }
    const pages = { labels: { 'skep.backup.schedule': '* * * * *' } }
    writeFileSync(
      path,
      JSON.stringify({ version: '3.8', services: { app }, volumes: { pages, cache: {} } }),
    )
    await mustDocker(
      { host: site.agent(n1).url },
      'stack',
      'deploy',
      '--resolve-image=never',
      '-c',
      path,
      'wiki',
    )
    const listed = await site.until('a scheduled backup', async () => {
      const text = await site.must(n1, 'volume', 'ls')
      return / wiki_pages .*backup .* ago/.test(text) && text
    })
    t.notMatch(listed, / wiki_cache .*backup/)
  })
}

if (parts.includes('followed')) {
  await t.test('./data of a followed stack is backed up, copied and moved', async (t) => {
    const directory = join(lab.directory, 'git')
    createRepository(directory, 'blog').commit({
      'compose.yaml': JSON.stringify(shop),
      motd: 'a',
      'conf/a': 'a',
    })
    const program = join(import.meta.dirname, '../../support/programs/git-server.program.ts')
    const server = lab.host(n1).start('git', [process.execPath, program, directory, '3000'])
    await site.until('the git server', async () => server.log().includes('listening'))
    await site.must(
      n1,
      'stack',
      'follow',
      '--yes',
      '--allow-host-access',
      'blog',
      'http://127.0.0.1:3000/blog',
    )
    await awaitLog('a', 'blog_app')
    const data = '/var/lib/skep-projects/blog/data/data'
    const format = '{{index .Spec.Labels "skep.backup.schedule"}}'
    t.equal(await site.must(n1, 'service', 'inspect', '-f', format, 'blog_app'), '0 3 1 1 *')
    await site.awaitCopy(n2, data)
    t.match(await site.must(n1, 'volume', 'backup', data), 'Created backup')
    await site.must(n1, 'volume', 'mv', data, 'n2')
    await awaitLog('a a', 'blog_app')
  })
}

await t.test('the release updates these services with their data after a rollback', async () => {
  await startAgents(released)
  await awaitLog('image a b', 'old_n1', 'old_n2')
  for (const name of ['old_n1', 'old_n2', 'shop_app']) {
    await site.must(n1, 'service', 'update', '-d', '--force', '--no-resolve-image', name)
  }
  await awaitLog('image a b b', 'old_n1', 'old_n2')
  await awaitLog('a a a a', 'shop_app')
})

if (parts.includes('power cut')) {
  await t.test('named and anonymous volumes survive a power cut after an upgrade', async () => {
    await deploy('cut', databases('a'))
    await awaitLog('image a', 'cut_n1', 'cut_n2')
    await startAgents(agentCommand())
    await awaitLog('image a', 'cut_n1', 'cut_n2')
    for (const host of lab.hosts) await host.powerOff()
    for (const place of [n1, n2]) {
      await lab.host(place).powerOn()
      await mountDisks(place)
    }
    await engine.start()
    await startAgents(agentCommand())
    await awaitLog('image a a', 'cut_n1', 'cut_n2')
    await awaitLog('image a a b b', 'new_n1', 'new_n2')
  })
}
