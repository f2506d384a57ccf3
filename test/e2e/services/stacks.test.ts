// Deploys, updates, rolls back and removes six realistic stacks on a real engine, with both the
// agent CLI and the Docker CLI. A single busybox image is tagged with every image name that the
// files use.

import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import type { ProcessResult } from '../../../scripts/process.ts'
import { importImage, standInImage } from '../../support/images/images.ts'
import { waitFor } from '../../support/wait.ts'
import { openOneNode, type TaskJson } from '../support/one-node.ts'
import { normalise, printed } from '../support/transcript.ts'

const directory = join(import.meta.dirname, '../../agent/cli/fixtures/stacks')
/** database.yml requires this environment variable. */
process.env['DB_NAME'] = 'shop'

const images = [
  ...['shop/web:1.0', 'shop/web:2.0', 'redis:7-alpine', 'shop/worker:1.0', 'shop/worker:2.0'],
  ...['traefik:v3.1', 'traefik/whoami:latest', 'prom/prometheus:v2.53.0', 'postgres:16'],
  ...['prom/node-exporter:v1.8.1', 'eclipse-mosquitto:2', 'edge/serial:2.1'],
]

/** The files of each stack, and the number of tasks that the stack has when it is healthy. */
const stacks = {
  web: { files: ['web.yml'], tasks: 5 },
  proxy: { files: ['proxy.yml', 'proxy.lab.yml'], tasks: 3 },
  metrics: { files: ['metrics.yml', 'metrics.lab.yml'], tasks: 2 },
  database: { files: ['database.yml'], tasks: 1 },
  jobs: { files: ['jobs.yml'], tasks: 3 },
  edge: { files: ['edge.yml'], tasks: 2 },
} as const
type Stack = keyof typeof stacks

const node = await openOneNode(t)
const [firstImage = ''] = images
await importImage(node.engine, standInImage('shop/web', '1.0'))
for (const image of images)
  if (image !== firstImage) await node.engineMust('tag', firstImage, image)

type Cli = (...args: readonly string[]) => Promise<ProcessResult>
const agent: Cli = (...args) => node.agent.cli(...args)
const docker: Cli = (...args) => node.docker(...args)

function deploy(cli: Cli, stack: Stack): Promise<ProcessResult> {
  const paths = stacks[stack].files.flatMap((file) => ['-c', join(directory, file)])
  return cli('stack', 'deploy', '--detach=true', '--resolve-image=never', ...paths, stack)
}

/** Waits until all tasks of the stack are running or complete. */
async function awaitTasks(stack: Stack): Promise<void> {
  const { tasks: count } = stacks[stack]
  const filters = JSON.stringify({ label: [`com.docker.stack.namespace=${stack}`] })
  const path = `/tasks?filters=${encodeURIComponent(filters)}`
  const describe = async (): Promise<string> => {
    const ids = (await node.engineMust('network', 'ls', '-q')).split('\n')
    const format = '{{.Name}} {{.IPAM.Config}} {{.Labels}} {{.Containers}}'
    const networks = await node.engineMust('network', 'inspect', '--format', format, ...ids)
    return `${networks}\n${(await docker('stack', 'ps', '--no-trunc', stack)).stdout}`
  }
  await waitFor({ what: `${count} tasks of ${stack}`, timeoutMs: 90_000, describe }, async () => {
    const tasks = (await node.agent.json({ path })) as readonly TaskJson[]
    const done = tasks.filter(
      ({ DesiredState: desired, Status: { State: state } }) =>
        desired === state && (state === 'running' || state === 'complete'),
    )
    return done.length === count
  })
}

for (const [name, cli] of [
  ['agent', agent],
  ['docker', docker],
] as const) {
  t.test(`the ${name} CLI deploys and removes six stacks`, async (t) => {
    const deployed: Stack[] = []
    for (const stack of Object.keys(stacks) as Stack[]) {
      const ended = await deploy(cli, stack)
      if (/not available in this version/.test(ended.stderr)) {
        t.comment(`${stack} is skipped: ${ended.stderr.trim()}`)
        await cli('stack', 'rm', stack)
        continue
      }
      t.equal(ended.code, 0, `${stack}: ${ended.stderr}`)
      deployed.push(stack)
    }
    for (const stack of deployed) await awaitTasks(stack)
    t.match((await cli('stack', 'ls')).stdout, /^NAME +SERVICES\ndatabase +1\nedge +2\n/)
    if (name === 'agent') {
      await sameLists(t)
      await changeWeb(t)
    }
    const removed = await cli('stack', 'rm', '--detach=false', ...deployed)
    t.equal(removed.code, 0, removed.stderr)
    await waitFor({ what: 'removal of all containers', timeoutMs: 60_000 }, async () => {
      const left = await node.engineMust(
        'ps',
        '-aq',
        '--filter',
        'label=com.docker.stack.namespace',
      )
      return left === ''
    })
  })
}

/**
 * Checks that both CLIs print the same lists. The web stack is used because its lists have the most
 * entries.
 */
async function sameLists(t: Test): Promise<void> {
  for (const verb of ['services', 'ps']) {
    const [ours, theirs] = [await agent('stack', verb, 'web'), await docker('stack', verb, 'web')]
    t.equal(normalise(ours.stdout), normalise(theirs.stdout), `stack ${verb}`)
  }
}

/** Deploys a new image for the web service, and then rolls the service back. */
async function changeWeb(t: Test): Promise<void> {
  const image = async (): Promise<string> =>
    await node.must(
      'service',
      'inspect',
      '--format',
      '{{.Spec.TaskTemplate.ContainerSpec.Image}}',
      'web_web',
    )
  process.env['VERSION'] = '2.0'
  try {
    t.match(printed(await deploy(agent, 'web')), 'Updating service web_web (id: <id>)\n')
  } finally {
    delete process.env['VERSION']
  }
  await node.awaitRunning('web_web', { count: 2, image: 'shop/web:2.0' })
  t.equal(await image(), 'shop/web:2.0')
  const back = await agent('service', 'rollback', '--detach', 'web_web')
  t.equal(back.code, 0, back.stderr)
  await node.awaitRunning('web_web', { count: 2, image: 'shop/web:1.0' })
}

t.test(
  'a file with current Compose features runs with the settings that it specifies',
  async (t) => {
    const made = await mkdtemp(join(tmpdir(), 'skep-today-'))
    t.teardown(() => rm(made, { recursive: true, force: true }))
    Object.assign(process.env, { MADE: made, TODAY_TOKEN: 'from outside' })
    const deployed = await agent('stack', 'deploy', '-c', join(directory, 'today.yaml'))
    t.equal(deployed.code, 0, deployed.stderr)
    t.match(deployed.stderr, /Skipping services whose profiles are not enabled: shell \(debug\)/)
    await node.awaitRunning('today_web', { count: 1, image: 'shop/web:1.0' })
    const look = [
      'grep -E "^(Groups|NoNewPrivs|Seccomp):" /proc/1/status',
      'stat -c "%a %u %F" /cache /made /dev/zap',
      'cat /run/secrets/key /motd',
    ]
    const { stdout: seen, stderr } = await agent('exec', 'today_web.1', 'sh', '-c', look.join('; '))
    t.equal(stderr, '')
    t.match(seen, /^Groups:.*\b4242\b/m)
    t.match(seen, /^NoNewPrivs:\s+1$/m)
    t.match(seen, /^Seccomp:\s+0$/m)
    t.match(seen, /^750 5 directory\n\d+ 0 directory\n\d+ 0 character special file$/m)
    t.match(seen, /^from outsidehello today$/m)
    const diff = await agent('stack', 'diff', '-c', join(directory, 'today.yaml'))
    t.equal(diff.stdout, 'Nothing would change in stack today\n')
    t.equal((await agent('stack', 'rm', '--detach=false', 'today')).code, 0)
  },
)
