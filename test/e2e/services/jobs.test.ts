// Runs jobs on a real engine and checks that both CLIs report them as a real Swarm does.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { waitFor } from '../../support/wait.ts'
import { openOneNode, shell } from '../support/one-node.ts'
import { normalise } from '../support/transcript.ts'

const node = await openOneNode(t)
const create = ['service', 'create', '--no-resolve-image', '--name'] as const

/** Returns the MODE and REPLICAS columns of `service ls`. */
function replicas(name: string): Promise<string> {
  const format = ['--filter', `name=${name}`, '--format', '{{.Mode}} {{.Replicas}}']
  return node.must('service', 'ls', ...format)
}

t.test('create waits until all tasks of a job have completed, one at a time', async (t) => {
  const args = ['--mode', 'replicated-job', '--replicas', '3', '--max-concurrent', '1'] as const
  const created = await node.docker(...create, 'j1', ...args, shell, 'sleep', '0.2')
  t.equal(created.code, 0, created.stderr)
  const lines = created.stdout.trim().split('\n')
  t.equal(lines[1], 'active tasks: 0 out of 1 tasks')
  t.same(lines.slice(-2), ['active tasks: 0 out of 0 tasks', 'job complete'])
  t.equal(await replicas('j1'), 'replicated job 0/1 (3/3 completed)')
  const ps = await node.must('service', 'ps', '--format', '{{.Name}} {{.DesiredState}}', 'j1')
  // As in Swarm, the task in the first slot is named after its node.
  const rows = ps.split('\n').sort((a, b) => a.length - b.length || a.localeCompare(b))
  t.match(rows, ['j1.1 Complete', 'j1.2 Complete', /^j1\.\w{25} Complete$/])
  const { stdout } = await node.agent.cli(...create, 'j2', ...args, shell, 'true')
  t.match(stdout, /^\w{25}\nactive tasks: 0 out of 1 tasks\n[\s\S]*job complete\n$/)
})

t.test('--force, --replicas and scale run a job again', async (t) => {
  await node.must('service', 'update', '--force', 'j1')
  t.equal(await replicas('j1'), 'replicated job 0/1 (3/3 completed)')
  const status = await node.must('service', 'inspect', 'j1', '--format', '{{json .JobStatus}}')
  t.match(JSON.parse(status), { JobIteration: { Index: 1 } })
  t.equal(
    (await node.containers('j1')).length,
    6,
    'the containers of the first run are kept as history',
  )
  await node.agent.mustCli('service', 'update', '--replicas', '2', '--max-concurrent', '2', 'j1')
  t.equal(await replicas('j1'), 'replicated job 0/2 (2/2 completed)')
  await node.must('service', 'scale', 'j1=1')
  t.equal(await replicas('j1'), 'replicated job 0/2 (1/1 completed)')
})

t.test('a global job runs on each node', async (t) => {
  const created = await node.docker(...create, 'g1', '--mode', 'global-job', shell, 'true')
  t.match(created.stdout, /job complete\n$/)
  t.equal(await replicas('g1'), 'global job 0/0 (1/1 completed)')
})

t.test('a job that uses up its restart attempts is reported as failed', async (t) => {
  const retry = ['--restart-max-attempts', '1', '--restart-delay', '0s']
  const run = ['--mode', 'replicated-job', ...retry, shell, 'sh', '-c', 'exit 3']
  const ended = await node.agent.cli(...create, 'f1', ...run)
  t.equal(ended.code, 1)
  t.equal(
    ended.stderr,
    'f1 has failed: non-zero exit (3)\njob failed: 1 of 1 tasks did not complete\nJob f1 failed (task: non-zero exit (3)). Run "agent service logs f1" to see its output.\n',
  )
  t.equal(await replicas('f1'), 'replicated job 0/1 (0/1 completed)')
  const ps = normalise(await node.must('service', 'ps', 'f1'))
  t.equal(ps.match(/Shutdown +Failed .*"task: non-zero exit \(3\)"/g)?.length, 2, ps)
})

t.test('options that jobs do not support are rejected as in Swarm', async (t) => {
  const rows: readonly (readonly [args: readonly string[], message: string | RegExp])[] = [
    [
      ['service', 'update', '--update-parallelism', '2', 'j1'],
      /Jobs may not have an update config/,
    ],
    [
      [...create, 'x', '--mode', 'replicated-job', '--update-delay', '2s', shell],
      /update and rollback configuration is not supported for jobs/,
    ],
    [
      [...create, 'x', '--mode', 'global-job', '--replicas', '2', shell],
      /replicas can only be used with replicated or replicated-job mode/,
    ],
    [
      [...create, 'x', '--label', 'skep.schedule=0 3 * *', '--mode', 'global-job', shell],
      /label skep.schedule: "0 3 \* \*" is not a cron expression/,
    ],
  ]
  for (const [args, message] of rows) {
    const [docker, agent] = [await node.docker(...args), await node.agent.cli(...args)]
    t.match(docker.stderr, message)
    // Skep's CLI omits the daemon's prefix from the errors about Skep's own labels.
    t.equal(agent.stderr, docker.stderr.replace(/^Error response .* desc = (?=label skep\.)/, ''))
  }
})

t.test(
  'a scheduled job is not run immediately, and the CLI prints the time of its run',
  async (t) => {
    const hour = (new Date().getUTCHours() + 12) % 24
    const schedule = ['--label', `skep.schedule=0 ${hour} * * *`, '--mode', 'replicated-job']
    const created = await node.agent.cli(...create, 's1', ...schedule, shell, 'true')
    t.match(created.stderr, /Service s1 has a schedule and first runs at \d{4}-.*:00Z/)
    t.match(created.stdout, /job is scheduled; its next run is at \d{4}-.*:00Z\n$/)
    t.match(await node.agent.mustCli('service', 'inspect', '--pretty', 's1'), /Next run:\t\d{4}-/)
    t.same(await node.tasks('s1'), [])
  },
)

t.test(
  'a service waits for its migration job, and keeps its old task if the job fails',
  async (t) => {
    const path = join(node.lab.directory, 'shop.yml')
    const deploy = (version: number, migration: string): ReturnType<typeof node.agent.cli> => {
      writeFileSync(
        path,
        `services:
  api:
    image: ${shell}
    command: [sleep, "${version}000"]
    stop_signal: SIGKILL
    deploy: { update_config: { monitor: 1s } }
    depends_on:
      db: { condition: service_healthy }
      migrate: { condition: service_completed_successfully, required: true }
  db:
    image: ${shell}
    command: [sh, -c, "sleep 1; touch /tmp/up; sleep 1000"]
    healthcheck: { test: test -e /tmp/up, interval: 500ms, retries: 20 }
    deploy: { update_config: { monitor: 1s } }
  migrate:
    image: ${shell}
    command: [sh, -c, "${migration}"]
`,
      )
      const flags = ['--detach=false', '--resolve-image=never']
      return node.agent.cli('stack', 'deploy', ...flags, '-c', path, 'shop')
    }
    const running = (): Promise<string> => {
      const filter = 'label=com.docker.swarm.service.name=shop_api'
      return node.engineMust('ps', '--filter', filter, '--format', '{{.Command}}')
    }
    const first = await deploy(1, 'sleep 1')
    t.equal(first.code, 0, first.stderr)
    t.match(await running(), /^"sleep 1000"$/)
    const second = await deploy(2, 'exit 3')
    const why = 'waits for shop_migrate to complete, which has stopped: task: non-zero exit (3)'
    t.equal(second.code, 1)
    t.match(second.stderr, `service update paused: update paused because it ${why}`)
    t.match(await node.must('service', 'ps', '--no-trunc', 'shop_api'), why)
    t.match(await running(), /^"sleep 1000"$/)
    const third = await deploy(3, 'true')
    t.equal(third.code, 0, third.stderr)
    t.match(await running(), /^"sleep 3000"$/)
    // Kill both containers, as a power cut would. They must restart in dependency order.
    for (const name of ['shop_db', 'shop_api']) {
      const [task] = await node.running(name)
      await node.engineMust('kill', task?.Status.ContainerStatus?.ContainerID ?? '')
    }
    const sinceMs = (name: string): Promise<number> => {
      const describe = (): Promise<string> => node.explain(name)
      return waitFor(
        { what: `another start of ${name}`, timeoutMs: 60_000, describe },
        async () => {
          const all = (await node.tasks(name)).map(({ Status: status }) => status)
          const again = all.find(({ State: state }) => state === 'running')
          const hasFailed = all.some(({ State: state }) => state === 'failed')
          return hasFailed && again !== undefined && Date.parse(again.Timestamp)
        },
      )
    }
    t.ok((await sinceMs('shop_db')) < (await sinceMs('shop_api')))
  },
)
