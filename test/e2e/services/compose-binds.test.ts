// Deploys projects with bind mounts under Compose's rules, from a manager and over SSH. The manager
// has the built-in runtime, and the worker has Docker.

import {
  chownSync,
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  symlinkSync,
  truncateSync,
  writeFileSync,
} from 'node:fs'
import { dirname, join } from 'node:path'
import t from 'tap'
import { run } from '../../../scripts/process.ts'
import { agentCommand, startAgent } from '../../support/agent.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { hasSsh, prepareSsh } from '../../support/ssh.ts'
import { waitFor } from '../../support/wait.ts'
import { Cluster } from '../support/cluster.ts'

const lab = await openLab({ hosts: 2 })
t.teardown(() => lab.close())

/** Each host has its own disk at this path. This process, the laptop, sees a third one. */
const disk = join(lab.directory, 'srv')
mkdirSync(disk)
const agents = await Promise.all(
  lab.hosts.map(async (host, index) => {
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
    const engine = index === 0 ? undefined : await startEngine(host)
    const agent = await startAgent(host, engine && { engine })
    await importImage(engine ?? agent, shellImage('plain'))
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

function composeFile(script: string, volumes: readonly string[], more = {}): string {
  const command = ['sh', '-c', `trap 'exit 0' TERM; ${script}; sleep 1000 & wait`]
  return JSON.stringify(
    { services: { app: { image: 'plain:1', command, volumes, ...more } } },
    null,
    1,
  )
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
    t.match(stderr, /Kept on \S+: \.\/data \(new\), \.\/motd\.$/m)
    t.match(stderr, /the agent's socket \S+ is mounted instead/)
    await awaitText(0, 'disk/here/data/out', 'hi ')
    t.match(await cluster.must(0, ...deployWords('here')), /Unchanged services: here_app/)
    await cluster.must(0, 'service', 'update', '-d', '--force', '--no-resolve-image', 'here_app')
    await awaitText(0, 'disk/here/data/out', 'hi hi ')
  },
)

await t.test(
  '--service plans for the whole project, and leaves other services alone',
  async (t) => {
    const deploy = (flags: string, { internal = false, image = 'plain:1' } = {}) => {
      const command = ['sh', '-c', "trap 'exit 0' TERM; sleep 1000 & wait"]
      const app = { image: 'plain:1', command, volumes: ['./data:/data'] }
      const far = { ...app, image, deploy: { placement: { constraints: ['node.role==worker'] } } }
      const file = { services: { app, far }, networks: { default: { internal } } }
      write(join(lab.host(0).directory, 'disk/part'), { 'compose.yaml': JSON.stringify(file) })
      return cluster.cli(0, ...deployWords('part'), ...flags.split(' '))
    }
    const tasks = () => cluster.must(0, 'stack', 'ps', '-q', 'part')
    t.match(await deploy('--service app --wait'), { code: 0, stdout: /^(?!.*part_far)/s })
    t.match(await deploy('-d'), {
      stdout: /Creating service part_far\n.*Unchanged services: part_app/s,
    })
    const before = await tasks()
    t.match(await deploy('--service app --prune', { internal: true }), {
      code: 0,
      stderr: /Network part_default is not changed .* would restart far/,
    })
    t.equal(await tasks(), before)
    await waitFor({ what: 'a good revision', timeoutMs: 60_000 }, async () =>
      (await cluster.must(0, 'stack', 'history', 'part')).includes('good'),
    )
    await deploy('--pull never --service far', { image: 'localhost/none:1' })
    t.match(await deploy('--service app --wait'), { code: 0 })
    t.match(await deploy('--service app --rollback-on-failure'), {
      code: 1,
      stderr: 'would also return far',
    })
    await cluster.must(0, 'stack', 'rm', 'part')
  },
)

await t.test('a project on a laptop is sent over SSH', { skip: !hasSsh }, async (t) => {
  const host = cluster.agent(0).url.replace('unix://', prepareSsh(t).url)
  const [program = '', ...rest] = agentCommand()
  const deploy = () =>
    run(program, [...rest, '--host', host, ...deployWords('far')], { timeoutMs: 90_000 })
  const volumes = ['./data:/data', './tools:/tools:ro', './conf:/conf:ro']
  const project = join(disk, 'far')
  write(project, { 'compose.yaml': composeFile('/tools/start >>/data/out', volumes) })
  write(project, { 'tools/empty': '', 'conf/word': 'one' })
  write(project, { 'tools/deep/key': 'key' }, 0o600)
  const start = `#!/bin/sh
cat /tools/empty /tools/deep/key /conf/word
touch /tools/new || echo ' read-only'`
  write(project, { 'tools/start': start }, 0o755)
  const first = await deploy()
  t.equal(first.code, 0, first.stderr)
  t.match(first.stderr, /Sent as read-only files: \.\/conf, \.\/tools\./)
  const out = 'lib/skep-projects/far/data/data/out'
  await awaitText(0, out, 'keyone read-only\n')

  write(project, { 'conf/word': 'two' })
  t.equal((await deploy()).code, 0)
  await awaitText(0, out, 'keyone read-only\nkeytwo read-only\n')
})

/** This process sees other files than the manager, so a deployment from here is a remote one. */
function deployRemotely(stack: string) {
  const [program = '', ...rest] = agentCommand()
  const words = [...rest, '--host', cluster.agent(0).url, ...deployWords(stack)]
  return run(program, words, { timeoutMs: 90_000 })
}

for (const [index, role] of ['manager', 'worker'].entries()) {
  await t.test(`writable files are copied to the ${role} once, with their owners`, async (t) => {
    const project = join(disk, role)
    const script = [
      'sed -i s/one/changed/ /conf/deep/word',
      'echo -n + >>/settings',
      '{ stat -c "%u:%g %a" /data /conf/deep/word /settings; cat /conf/link /settings /run/secrets/mail /page; } >/data/out',
    ].join(' && ')
    const service = {
      user: '1000:1000',
      secrets: ['mail'],
      configs: ['page'],
      deploy: { placement: { constraints: [`node.role==${role}`] } },
    }
    const file = JSON.parse(
      composeFile(script, ['./data:/data', './conf:/conf', './settings:/settings'], service),
    )
    write(project, {
      'compose.yaml': JSON.stringify({
        ...file,
        secrets: { mail: { file: 'mail' } },
        configs: { page: { content: '{{secret "mail"}}', template_driver: 'golang' } },
      }),
      mail: '',
    })
    write(project, { 'conf/deep/word': 'one', settings: 'a' }, 0o600)
    symlinkSync('deep/word', join(project, 'conf/link'))
    mkdirSync(join(project, 'data'), 0o700)
    for (const path of ['data', 'conf/deep', 'conf/deep/word', 'settings']) {
      chownSync(join(project, path), 1000, 1000)
    }
    const first = await deployRemotely(role)
    t.equal(first.code, 0, first.stderr)
    t.notMatch(first.stderr, 'WARNING')
    const data = `lib/skep-projects/${role}/data`
    const owners = '1000:1000 700\n1000:1000 600\n1000:1000 600\n'
    await awaitText(index, `${data}/data/out`, `${owners}changeda+`)

    write(project, { 'conf/deep/word': 'two', settings: 'a+' })
    const second = await deployRemotely(role)
    t.match(second.stdout, `Unchanged services: ${role}_app`, second.stderr)
    t.match(second.stderr, /\.\/conf\/link \(and 1 more\) differs from the file on .*"rsync -a /)
    t.notMatch(second.stderr, /settings (differs|is not sent)/)
    await awaitText(index, `${data}/conf/deep/word`, 'changed')

    await cluster.must(0, 'stack', 'rm', '--detach=false', role)
    const third = await deployRemotely(role)
    t.notMatch(third.stdout, 'Copying', third.stderr)
    await awaitText(index, `${data}/data/out`, `${owners}changeda++`)
  })
}

await t.test('a node creates only new paths inside the data of the stack', async (t) => {
  const root = '/var/lib/skep-projects/manager'
  const archive = ['-C', join(disk, 'manager'), '--transform', 's/.*/copy/', 'mail']
  await run('tar', ['-cf', join(disk, 'copy.tar'), ...archive], { timeoutMs: 30_000 })
  const body = readFileSync(join(disk, 'copy.tar'))
  const send = (path: string) =>
    cluster
      .agent(0)
      .request({ method: 'POST', path: `/skep/stacks/manager/files?path=${path}`, body })
  const onHost = join(lab.host(0).directory, 'lib/skep-projects/manager')
  symlinkSync('..', join(onHost, 'data/up'))
  t.match(await send(`${root}/data/settings`), { status: 200, body: '"Copied":false' })
  t.equal(readFileSync(join(onHost, 'data/settings'), 'utf8'), 'a++')
  for (const path of ['beside', 'data/../beside', 'data/up/beside']) {
    t.equal((await send(`${root}/${path}`)).status, 400, path)
  }
  t.strictSame(readdirSync(onHost).sort(), ['data', 'incoming'])
  t.strictSame(readdirSync(join(onHost, 'incoming')), [])
})

await t.test('a directory that is too large to copy is refused with a remedy', async (t) => {
  write(join(disk, 'large'), {
    'compose.yaml': composeFile('true', ['./films:/films']),
    'films/a': '',
  })
  truncateSync(join(disk, 'large/films/a'), 2 ** 30)
  const { code, stderr } = await deployRemotely('large')
  t.equal(code, 1)
  t.match(stderr, /compose\.yaml:\d+.*\.\/films is not on .* larger than 256 MiB: .*"tar -C /s)
})

await t.test('with x-skep-each-node, each node has its own copy of a writable file', async (t) => {
  const file = JSON.parse(composeFile('echo -n changed >>/state', ['./state:/state']))
  write(join(lab.host(0).directory, 'disk/each'), {
    'compose.yaml': JSON.stringify({ ...file, 'x-skep-each-node': true }),
    state: 'initial ',
  })
  await cluster.must(0, ...deployWords('each'), '--detach')
  for (const index of [0, 1])
    await awaitText(index, 'lib/skep-projects/each/data/state', 'initial changed')
  t.match(await cluster.cli(0, 'service', 'run', 'each_app', 'true'), { code: 1, stderr: '--slot' })
})
