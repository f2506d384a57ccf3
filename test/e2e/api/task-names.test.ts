// Tests the names that commands share on a manager and a worker, their listings, the start of the
// audit trail, and `agent start`.

import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { waitFor } from '../../support/wait.ts'
import { openCluster } from '../support/cluster.ts'
import { shell } from '../support/one-node.ts'

const timeoutMs = 120_000
const cluster = await openCluster(t, { managers: 1, workers: 1 })
const [manager, worker] = [cluster.agent(0), cluster.agent(1)]

t.test('an empty audit trail names the command that starts it', async (t) => {
  t.match(await manager.cli('audit'), { code: 0, stderr: /run "agent audit --start"/ })
  t.match(await manager.cli('audit', '--start'), { code: 0, stderr: /^$/ })
  t.equal((await manager.cli('audit', '--start')).stderr, '')
  await manager.mustCli(
    ...['service', 'create', '-d', '--name', 'shop_web', '--replicas', '2'],
    ...['--label', 'com.docker.stack.namespace=shop', '--label', 'skep.ingress.idle-timeout=1d'],
    ...[
      '--constraint',
      'node.role==worker',
      '--env',
      'SLOT={{.Task.Slot}}',
      '--stop-grace-period=0s',
    ],
    ...[shell, 'sh', '-c', 'echo slot $SLOT | tee /slot; exec sleep 1000'],
  )
  const flags = ['--since', '1d', '--filter', 'kind=service', '--format', '{{.Action}} {{.Name}}']
  t.equal(await manager.mustCli('audit', ...flags), 'created shop_web')
  await waitFor({ what: 'two tasks', timeoutMs }, async () => {
    const { stdout } = await manager.cli('logs', 'shop_web')
    const replicas = await manager.mustCli('service', 'ls', '--format', '{{.Replicas}}')
    return stdout.match(/slot/g)?.length === 2 && replicas === '2/2'
  })
})

t.test('inspect finds stacks, keys, tokens and tasks', async (t) => {
  await manager.mustCli('key', 'create', '--role', 'read', 'viewer')
  await manager.mustCli('token', 'create', 'berlin')
  const names = ['shop', 'viewer', 'berlin', 'shop_web.2', 'shop_web']
  t.match(JSON.parse(await manager.mustCli('inspect', ...names)), [
    { Name: 'shop', Services: ['shop_web'] },
    { Role: 'read' },
    { Role: 'worker' },
    { Slot: 2 },
    { Spec: { Labels: { 'skep.ingress.idle-timeout': '24h' } } },
  ])
  t.match(await manager.cli('inspect', 'no such/thing'), { code: 1, stderr: /^No such object/ })
  t.equal(await manager.mustCli('__complete', '--', '-H', manager.url, 'key', 'rm', ''), 'viewer')
})

t.test('a task can be named on a manager and on its own worker', async (t) => {
  for (const [at, agent] of [manager, worker].entries()) {
    const path = join(cluster.lab.directory, `slot-${at}`)
    await agent.mustCli('cp', 'shop_web.2:/slot', path)
    t.equal(readFileSync(path, 'utf8'), 'slot 2\n')
    t.equal(await agent.mustCli('container', 'logs', 'shop_web.1'), 'slot 1')
    t.equal(await agent.mustCli('exec', 'shop_web.2', 'cat', '/slot'), 'slot 2')
    t.match(await agent.mustCli('logs', 'shop_web.1'), /^shop_web\.1\.\w{12}@\S+ +\| slot 1$/)
    t.match(await agent.cli('exec', 'shop_web', 'true'), { code: 1, stderr: /has 2 tasks/ })
  }
  t.match(await worker.cli('logs', 'shop_web'), { stdout: /slot 1\n.*slot 2\n$/, stderr: /only/ })
  t.match(await manager.cli('container', 'stop', 'shop_web.1'), {
    code: 1,
    stderr: /not on this node/,
  })
})

t.test('backups, differences and findings can be listed with --format', async (t) => {
  const at = (name: string): string => join(cluster.lab.directory, name)
  mkdirSync(at('backups'))
  writeFileSync(at('target'), `RESTIC_REPOSITORY=${at('backups')}\nRESTIC_PASSWORD=honey\n`)
  await manager.mustCli('secret', 'create', 'backup', at('target'))
  const made = await manager.mustCli('backup', '--schedule', '@yearly', '--keep', '6mo')
  t.match(made, 'These backups are kept: 6 monthly.')
  t.equal(await manager.mustCli('backup', 'inspect', '--format', '{{.Keep}}'), '6m')
  const id = /as backup (\w+)/.exec(made)?.[1]
  for (const words of [
    ['backup', 'ls'],
    ['restore', 'ls', '--target', at('target')],
  ]) {
    t.match(JSON.parse(await manager.mustCli(...words, '--format', 'json')), {
      ID: id,
      Time: /^\d+-.*T.*Z$/,
    })
  }
  writeFileSync(at('stack.yml'), `services:\n  db:\n    image: ${shell}\n`)
  const diff = ['stack', 'diff', '-c', at('stack.yml'), '--resolve-image', 'never', 'shop']
  const changes = await manager.mustCli(...diff, '--format', '{{.Action}} {{.Name}} {{.Orphan}}')
  t.match(changes, /^create shop_db false\nremove shop_web true$/m)
  const doctor = await manager.cli(
    'doctor',
    '--state-dir',
    manager.stateDirectory,
    '--format',
    'table',
  )
  t.match(doctor.stdout, /^LEVEL +MESSAGE +ADVICE/)
})

t.test('a worker names a manager for everything else', async (t) => {
  const address = await manager.mustCli('info', '--format', '{{.Swarm.NodeAddr}}')
  for (const line of ['service ls', 'exec other.1 true', 'logs other', 'inspect other']) {
    t.match(
      await worker.cli(...line.split(' ')),
      { code: 1, stderr: `on a manager (${address})` },
      line,
    )
  }
})

t.test('start runs a stopped agent again with its flags', async (t) => {
  const where = ['--state-dir', worker.stateDirectory]
  t.match(await worker.mustCli('stop', ...where), 'run: agent start --state-dir')
  t.match(await worker.cli('service', 'ls'), { code: 1, stderr: /check --host.*agent start/ })
  try {
    t.match(await worker.mustCli('start', ...where), 'Started the agent in the background')
    t.equal(await worker.mustCli('start', ...where), 'The agent is already running.')
    await waitFor({ what: 'a new task', timeoutMs }, async () => {
      return (await worker.cli('exec', 'shop_web.1', 'true')).code === 0
    })
  } finally {
    await worker.cli('stop', ...where)
  }
})
