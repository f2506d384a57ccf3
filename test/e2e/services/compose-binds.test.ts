// Deploys projects with bind mounts under Compose's rules, from a manager and over SSH.

import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import t from 'tap'
import { run } from '../../../scripts/process.ts'
import { agentCommand, startAgent } from '../../support/agent.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { hasSsh, prepareSsh } from '../../support/ssh.ts'
import { waitFor } from '../../support/wait.ts'
import { Cluster } from '../support/cluster.ts'

t.setTimeout(300_000)

const lab = await openLab({ hosts: 2 })
t.teardown(() => lab.close())

/** Each host has its own disk at this path. This process, the laptop, sees a third one. */
const disk = join(lab.directory, 'srv')
mkdirSync(disk)
const agents = await Promise.all(
  lab.hosts.map(async (host) => {
    for (const [name, point] of Object.entries({ disk, lib: '/var/lib' })) {
      mkdirSync(join(host.directory, name))
      const { code, stderr } = await host.run([
        'mount',
        '--bind',
        join(host.directory, name),
        point,
      ])
      if (code !== 0) throw new Error(stderr)
    }
    const agent = await startAgent(host)
    await importImage(agent, shellImage('plain'))
    return agent
  }),
)
const cluster = new Cluster({ lab, agents, engines: [] })
await cluster.must(0, 'swarm', 'init')
await cluster.must(1, 'join', await cluster.must(0, 'token', 'worker', '-q'))
await cluster.awaitNodes((nodes) => nodes.filter(({ status }) => status === 'Ready').length === 2)

function write(directory: string, files: Readonly<Record<string, string>>, mode = 0o644): void {
  for (const [name, text] of Object.entries(files)) {
    mkdirSync(dirname(join(directory, name)), { recursive: true })
    writeFileSync(join(directory, name), text, { mode })
  }
}

function composeFile(script: string, volumes: readonly string[]): string {
  const command = ['sh', '-c', `trap 'exit 0' TERM; ${script}; sleep 1000 & wait`]
  return JSON.stringify({ services: { app: { image: 'plain:1', command, volumes } } }, null, 1)
}

function deployWords(stack: string): readonly string[] {
  const file = join(disk, stack, 'compose.yaml')
  return ['stack', 'deploy', '--rules', 'compose', '--resolve-image', 'never', '-c', file, stack]
}

/** Waits until a file below the directory of a host has the text. */
async function awaitText(index: number, path: string, wanted: string): Promise<void> {
  await waitFor({ what: `${path} to contain ${wanted}`, timeoutMs: 60_000 }, async () => {
    const file = join(lab.host(index).directory, path)
    const text = existsSync(file) ? readFileSync(file, 'utf8') : ''
    if (text === wanted) return true
    throw new Error(`it contains "${text}"\n${(await cluster.cli(0, 'status')).stdout}`)
  })
}

await t.test(
  'a project on the manager is mounted in place, and gets its directories',
  async (t) => {
    const volumes = ['./data:/data', './motd:/motd:ro', '/var/run/docker.sock:/api', '/cache']
    const script = 'test -S /api && cat /motd >>/cache/seen; cat /cache/seen >/data/out'
    const files = { 'compose.yaml': composeFile(script, volumes), motd: 'hi ' }
    write(join(lab.host(0).directory, 'disk/here'), files)
    const { code, stderr } = await cluster.cli(0, ...deployWords('here'))
    t.equal(code, 0, stderr)
    t.match(stderr, /^Kept on \S+: \.\/data \(new\), \.\/motd\.$/m)
    t.match(stderr, /the agent's socket \S+ is mounted instead/)
    await awaitText(0, 'disk/here/data/out', 'hi ')
    t.match(await cluster.must(0, ...deployWords('here')), /Unchanged services: here_app/)
    await cluster.must(0, 'service', 'update', '-d', '--force', '--no-resolve-image', 'here_app')
    await awaitText(0, 'disk/here/data/out', 'hi hi ')
  },
)

await t.test('a project on a laptop is sent over SSH', { skip: !hasSsh }, async (t) => {
  const host = cluster.agent(0).url.replace('unix://', prepareSsh(t).url)
  const [program = '', ...rest] = agentCommand()
  const deploy = () =>
    run(program, [...rest, '--host', host, ...deployWords('far')], { timeoutMs: 90_000 })
  const volumes = ['./data:/data', './tools:/tools:ro', './conf:/conf']
  const project = join(disk, 'far')
  write(project, { 'compose.yaml': composeFile('/tools/start >>/data/out', volumes) })
  write(project, { 'tools/empty': '', 'conf/word': 'one' })
  write(project, { 'tools/deep/key': 'key' }, 0o600)
  const start = `#!/bin/sh
cat /tools/empty /tools/deep/key /conf/word
touch /tools/new || echo -n ' read-only'
touch /conf/new && echo ' writable'`
  write(project, { 'tools/start': start }, 0o755)
  const first = await deploy()
  t.equal(first.code, 0, first.stderr)
  t.match(first.stderr, /Sent as read-only copies: \.\/conf, \.\/tools\./)
  const out = 'lib/skep-projects/far/data/data/out'
  await awaitText(0, out, 'keyone read-only writable\n')

  write(project, { 'conf/word': 'two' })
  t.equal((await deploy()).code, 0)
  await awaitText(0, out, 'keyone read-only writable\nkeytwo read-only writable\n')

  write(project, { 'conf/shop.sqlite': 'rows' })
  const refused = await deploy()
  t.equal(refused.code, 1)
  t.match(refused.stderr, /compose\.yaml:\d+.*\.\/conf is not on .* holds a database .*"tar -C /s)
})
