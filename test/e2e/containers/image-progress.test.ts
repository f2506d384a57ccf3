// Tests that slow image downloads show their bytes, rate and source, with Docker and with the
// built-in runtime. Each test lifts its rate limit as soon as it has seen the progress.

import { randomBytes } from 'node:crypto'
import { cpSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { agentCommand, startAgent } from '../../support/agent.ts'
import { mustDocker } from '../../support/docker-cli.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { startRegistry } from '../../support/images/registry.ts'
import { type Host, openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 3 })
t.teardown(() => lab.close())
const engine = await startEngine(lab.host(1))
const [manager, ...workers] = await Promise.all([
  startAgent(lab.host(0)),
  startAgent(lab.host(1), { engine }),
  startAgent(lab.host(2)),
])
await manager.mustCli('init')
const token = await manager.mustCli('token', 'worker', '-q')
for (const worker of workers) await worker.mustCli('join', token)

const large = (name: string) => ({
  ...shellImage(name),
  files: [{ path: 'data', content: randomBytes(20_000_000) }],
})
const onWorkers = ['--mode', 'global', '--constraint', 'node.role==worker', '--no-resolve-image']

async function limit(host: Host, device: string, rate: string): Promise<void> {
  const queue = ['root', 'tbf', 'rate', rate, 'burst', '128kb', 'latency', '100ms']
  const { code, stderr } = await host.run(['tc', 'qdisc', 'replace', 'dev', device, ...queue])
  if (code !== 0) throw new Error(stderr)
}

/** Waits until `count` lines of a command's output match the pattern. */
async function awaitLines(words: readonly string[], pattern: RegExp, count: number): Promise<void> {
  let text = ''
  await waitFor({ what: `${pattern}`, timeoutMs: 90_000, describe: () => text }, async () => {
    text = (await manager.cli(...words)).stdout
    return text.split('\n').filter((line) => pattern.test(line)).length === count
  })
}

/** Returns the workers' tasks as a deploy key of the stack sees them. */
async function listTasksWithKey(stack: string): Promise<string> {
  const role = ['--role', 'deploy', '--stack', stack]
  const key = await manager.mustCli('key', 'create', '-q', stack, ...role)
  const list = ['env', `AGENT_KEY=${key}`, ...agentCommand(), 'node', 'ps', 'n2', 'n3']
  const { code, stdout, stderr } = await lab.host(0).run(list)
  if (code !== 0) throw new Error(stderr)
  return stdout
}

await t.test('a transfer between nodes shows its progress', async (t) => {
  await importImage(manager, large('localhost/copied'))
  await limit(lab.host(0), 'eth0', '2mbit')
  const label = ['--label', 'com.docker.stack.namespace=shop', '--update-monitor', '1ms']
  const creating = manager.cli(
    'service',
    'create',
    '--name',
    'shop_web',
    ...onWorkers,
    ...label,
    'localhost/copied:1',
  )
  const progress = String.raw`\(downloading [\d.]+ [kM]B( of 2\d MB)? from node n\d at [1-9][\d.]* [kM]B/s\)`
  await awaitLines(['service', 'ps', 'shop_web'], new RegExp(`Preparing .* ago ${progress}`), 2)
  await awaitLines(['stack', 'ps', 'shop'], new RegExp(progress), 2)
  await awaitLines(
    ['status'],
    new RegExp(`shop_web on n[23] is waiting for its image ${progress}`),
    1,
  )
  const formatted = await manager.mustCli('service', 'ps', '--format', '{{json .}}', 'shop_web')
  t.match(formatted, /"CurrentState":"Preparing [^("]+ ago"/)
  t.notMatch(formatted, /downloading/)
  const download = { Source: /^n\d$/, SourceType: 'node', DoneBytes: Number, Stalled: false }
  t.match(await manager.json({ path: '/tasks' }), [
    { Status: { State: /^preparing$/, Message: 'preparing', ImageDownload: download } },
  ])
  t.match(await listTasksWithKey('shop'), /downloading/)
  t.notMatch(await listTasksWithKey('other'), /downloading|copied/)
  await limit(lab.host(0), 'eth0', '1gbit')
  const { code, stdout } = await creating
  t.equal(code, 0)
  t.match(stdout, new RegExp(`: preparing ${progress}`))
  t.notMatch(JSON.stringify(await manager.json({ path: '/tasks' })), /ImageDownload/)
})

await t.test('a pull from a registry shows its progress', async (t) => {
  const image = '127.0.0.1:5000/pulled:1'
  await startRegistry(lab.host(1))
  await importImage(engine, large('127.0.0.1:5000/pulled'))
  await mustDocker({ host: workers[0].url }, 'push', image)
  await mustDocker({ host: workers[0].url }, 'rmi', image)
  const dataOf = (host: Host): string => join(host.directory, 'registry', 'data')
  for (const host of [lab.host(0), lab.host(2)]) {
    cpSync(dataOf(lab.host(1)), dataOf(host), { recursive: true })
    await startRegistry(host)
  }
  for (const host of lab.hosts) await limit(host, 'lo', '2mbit')
  const pull = lab
    .host(0)
    .start('pull', [...agentCommand(), '--host', manager.url, 'image', 'pull', image])
  await manager.mustCli('service', 'create', '--detach', '--name', 'pulled', ...onWorkers, image)
  const progress = String.raw`[\d.]+ [kM]B of 2\d MB from 127.0.0.1:5000 at [1-9][\d.]* [kM]B/s`
  await awaitLines(['service', 'ps', 'pulled'], new RegExp(`downloading ${progress}`), 2)
  const total = new RegExp(`^total: ${progress}$`, 'm')
  await waitFor(
    { what: 'the total of the pull', timeoutMs: 90_000, describe: () => pull.log() },
    async () => total.test(pull.log()),
  )
  for (const host of lab.hosts) await limit(host, 'lo', '1gbit')
  await awaitLines(['service', 'ps', 'pulled'], /Running +Running [^(]+$/, 2)
  t.pass('both runtimes have started their tasks')
})
