// Follows a new daemon through `init`, changes to the swarm's settings and `leave`, and checks what
// remains afterwards.

import { existsSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { agentCommand, agentCommandForAll } from '../../support/agent.ts'
import { waitFor } from '../../support/wait.ts'
import { openOneNode, shell, web1 } from '../support/one-node.ts'
import { normalise, printed } from '../support/transcript.ts'

const notManager =
  'Error response from daemon: This node is not a swarm manager. Use "docker swarm init" or "docker swarm join" to connect this node to swarm and try again.\n(exit status 1)\n'
const notPart = 'Error response from daemon: This node is not part of a swarm\n(exit status 1)\n'
const lastManager =
  'Error response from daemon: You are attempting to leave the swarm on a node that is participating as a manager. Removing the last manager erases all current state of the swarm. Use `--force` to ignore this message.\n(exit status 1)\n'

const node = await openOneNode(t, { isFresh: true })

t.test(
  'a daemon outside a swarm rejects swarm commands and still serves the engine API',
  async (t) => {
    for (const words of [
      'node ls',
      'service ls',
      `service create ${shell}`,
      'swarm join-token worker',
    ]) {
      t.equal(printed(await node.docker(...words.split(' '))), notManager, words)
    }
    for (const words of ['node ls', 'service ls']) {
      const wanted = notManager.replaceAll(/"docker swarm (init|join)"/g, '"agent $1"')
      t.equal(printed(await node.agent.cli(...words.split(' '))), wanted, `agent ${words}`)
    }
    t.equal(printed(await node.docker('swarm', 'leave')), notPart)
    t.equal(printed(await node.docker('swarm', 'leave', '--force')), notPart)
    const state = await node.must('info', '--format', '{{.Swarm.LocalNodeState}} {{.Swarm.NodeID}}')
    t.equal(state, 'inactive')
    const ping = await node.agent.request({ path: '/_ping' })
    t.equal(ping.headers['swarm'], 'inactive')
    t.equal(await node.must('run', '--rm', shell, 'echo', 'hello'), 'hello')
  },
)

t.test('init names an invalid flag and does not create a cluster', async (t) => {
  const refused: readonly (readonly [string, RegExp])[] = [
    ['--advertise-addr bogus', /advertise address must be a non-zero IP address .*: bogus/],
    ['--advertise-addr 0.0.0.0', /advertise address must be a non-zero IP address/],
    ['--advertise-addr 10.99.0.11:99999', /99999/],
    ['--listen-addr 10.99.0.11:bogus', /bogus/],
    ['--availability bogus', /bogus/],
    ['--default-addr-pool 10.0.0.0/99', /10\.0\.0\.0\/99/],
    ['--default-addr-pool-mask-length 99', /99/],
    ['--task-history-limit x', /--task-history-limit/],
    ['--external-ca protocol=cfssl,url=https://ca.example', /external/i],
    ['--data-path-port 99', /data path port|99/i],
  ]
  for (const [flags, want] of refused) {
    const ended = await node.docker('swarm', 'init', ...flags.split(' '))
    t.not(ended.code, 0, flags)
    t.match(ended.stderr, want, flags)
  }
  t.equal(await node.must('info', '--format', '{{.Swarm.LocalNodeState}}'), 'inactive')
})

t.test(
  'an agent that is killed during init has either a complete cluster or no cluster',
  async (t) => {
    for (const file of ['node.key', 'node.state', 'raft']) {
      const asked = node.agent.cli('init')
      const path = join(node.agent.stateDirectory, file)
      await waitFor({ what: path, timeoutMs: 10_000, everyMs: 1 }, () => existsSync(path))
      await node.agent.kill()
      await asked
      await node.agent.start()
      const state = await node.must('info', '--format', '{{.Swarm.LocalNodeState}}')
      if (state === 'inactive') continue
      t.match(await node.must('node', 'ls'), / Ready /, file)
      await node.must('swarm', 'leave', '--force')
    }
  },
)

t.test('init applies its settings and prints the join command', async (t) => {
  const flags = ['--task-history-limit', '3', '--dispatcher-heartbeat', '2s']
  const pool = ['--default-addr-pool', '10.20.0.0/16', '--default-addr-pool-mask-length', '26']
  const ended = await node.docker('swarm', 'init', '--availability', 'pause', ...flags, ...pool)
  const token = /SWMTKN-1-[0-9a-z]{50}-[0-9a-z]{25}-\S+/.exec(ended.stdout)?.[0] ?? ''
  t.equal(
    normalise(`${ended.stdout.replace(token, 'TOKEN').trimEnd()}\n`),
    normalise(`Swarm initialized: current node (<id>) is now a manager.

To add a worker to this swarm, run the following command:

    docker swarm join --token TOKEN ${node.host.address}:2377

To add a manager to this swarm, run 'docker swarm join-token manager' and follow the instructions.
`),
  )
  t.equal(await node.must('swarm', 'join-token', '-q', 'worker'), token)
  t.not(await node.must('swarm', 'join-token', '-q', 'manager'), token)
  t.match(await node.agent.json({ path: '/swarm' }), {
    Spec: {
      Orchestration: { TaskHistoryRetentionLimit: 3 },
      Dispatcher: { HeartbeatPeriod: 2_000_000_000 },
    },
    DefaultAddrPool: ['10.20.0.0/16'],
    SubnetSize: 26,
  })
  t.match(
    normalise(await node.must('node', 'ls')).replaceAll(/ +/g, ' '),
    /<id> \* n1 Ready Pause Leader 20\.10/,
  )
  t.match((await node.docker('swarm', 'init')).stderr, 'This node is already part of a swarm')
})

t.test('a paused node gets no new tasks, and a drained node stops its tasks', async (t) => {
  const update = (availability: string): Promise<string> =>
    node.must('node', 'update', '--availability', availability, 'n1')
  await node.create('web', '--replicas', '2', web1)
  await node.awaitPs('web', /Pending .*"no suitable node \(1 node not available for new tasks\)/)
  t.equal(await update('active'), 'n1')
  await node.awaitRunning('web', { count: 2 })

  await update('pause')
  await node.must('service', 'scale', '--detach', 'web=3')
  await node.awaitPs('web', /Pending .*"no suitable node/)
  t.equal((await node.running('web')).length, 2, 'pausing stops no task')

  await update('drain')
  await waitFor({ what: 'empty node', timeoutMs: 30_000 }, async () => {
    return (await node.engineMust('ps', '--quiet')) === ''
  })
  t.match(await node.must('node', 'ls'), / Drain /)
  await update('active')
  await node.awaitRunning('web', { count: 3 })

  await node.must('node', 'update', '--label-add', 'zone=a', '--label-add', 'disk', 'n1')
  t.match(await node.must('node', 'inspect', '--pretty', 'self'), ' - disk\n - zone=a\n')
  await node.must('node', 'update', '--label-rm', 'disk', 'n1')
  t.equal(
    await node.must('node', 'inspect', '--format', '{{json .Spec.Labels}}', 'n1'),
    '{"zone":"a"}',
  )
})

t.test('swarm settings can be changed while the swarm runs', async (t) => {
  t.equal(await node.must('swarm', 'update', '--task-history-limit', '1'), 'Swarm updated.')
  t.match(await node.must('info'), 'Task History Retention Limit: 1')
  const token = await node.must('swarm', 'join-token', '-q', 'worker')
  await node.must('swarm', 'join-token', '--rotate', 'worker')
  t.not(await node.must('swarm', 'join-token', '-q', 'worker'), token)
  t.match((await node.docker('swarm', 'update', '--task-history-limit', '-1')).code, 0)

  await node.agent.restart('kill')
  t.match(await node.must('info'), 'Task History Retention Limit: ', 'settings survive a crash')
})

t.test('leave removes the containers of tasks and no other containers', async (t) => {
  const own = await node.must('run', '--detach', '--name', 'mine', shell)
  t.equal(printed(await node.docker('swarm', 'leave')), lastManager)
  t.equal(printed(await node.agent.cli('swarm', 'leave')), lastManager)
  t.equal((await node.running('web')).length, 3, 'the rejected leave changed nothing')
  t.equal(await node.must('swarm', 'leave', '--force'), 'Node left the swarm.')
  const left = await node.engineMust('ps', '-a', '--quiet', '--no-trunc')
  t.equal(left, own, 'only the standalone container remains')
  t.equal(printed(await node.docker('service', 'ls')), notManager)
  await node.agent.restart('kill')
  t.equal(printed(await node.docker('service', 'ls')), notManager, 'after a restart too')

  t.match(await node.must('swarm', 'init'), 'Swarm initialized')
  t.equal(
    await node.must('service', 'ls', '--quiet'),
    '',
    'a new swarm has no services from the old swarm',
  )
  t.equal(await node.engineMust('ps', '-a', '--quiet', '--no-trunc'), own)
  await node.must('rm', '--force', 'mine')
})

t.test('init starts the agent if none is running, and only if its flags are valid', async (t) => {
  const host = node.lab.host(1)
  const [socket, state] = [join(host.directory, 'own.sock'), join(host.directory, 'own-state')]
  const where = ['--socket', socket, '--state-dir', state]
  const type = (...words: readonly string[]) => host.run([...agentCommand(), ...words])
  t.teardown(() => type('uninstall', '--force', ...where))
  const init = ['init', '--no-service', '--runtime', 'embedded', ...where]
  const joining = ['join', ...init.slice(1)]
  const taker = host.start('taker', ['busybox', 'httpd', '-f', '-p', '2399', '-h', host.directory])
  t.teardown(() => taker.kill())
  await waitFor({ what: 'listener on 2399', timeoutMs: 10_000 }, async () =>
    (await host.run(['ss', '-ltn'])).stdout.includes(':2399'),
  )
  const mistyped: readonly (readonly [readonly string[], RegExp])[] = [
    [[...init, '--advertise-addr', 'bogus'], /bogus/],
    [[...init, '--listen-addr', 'bogus'], /bogus/],
    [[...init, '--listen-addr', ':2399'], /:2399: the address is in use by busybox/],
    [[...init, '--data-path-addr', 'bogus'], /^data path address must be .*: bogus$/m],
    [[...init, '--availability', 'bogus'], /^invalid availability "bogus"/],
    [[...init, '--default-addr-pool', 'bogus'], /bogus/],
    [[...init, '--log-level', 'loud'], /--log-level/],
    [[...joining, 'SWMTKN-1-bogus'], /invalid join token/],
    [joining, /a join token is required/],
    [[...joining, '--availability', 'bogus', 'SWMTKN-1-bogus'], /^invalid availability/],
    [['restore', ...init.slice(1), '/bogus'], /\/bogus/],
  ]
  for (const [words, refusal] of mistyped) {
    const refused = await type(...words)
    t.match(refused.stderr, refusal)
    t.notMatch(refused.stderr, 'Started the agent', words.join(' '))
    t.not(refused.code, 0)
  }
  t.notOk(existsSync(state), 'nothing was written')
  const unknown = `SWMTKN-1-${'1'.repeat(50)}-${'1'.repeat(25)}`
  const refused = await type(...joining, unknown)
  t.match(
    refused.stderr,
    /Stopped the agent that this command started\.\n.*does not contain a manager address/,
  )
  const elsewhere = await type(...init, '--listen-addr', '192.0.2.1:2377')
  t.match(elsewhere.stderr, '192.0.2.1:2377: this machine has no such address')
  t.match((await type('info', '--host', `unix://${socket}`)).stderr, 'Cannot connect')
  const right = await type(
    ...[...init, '--default-addr-pool', '10.31.0.0/16', '--listen-addr', ':2377'],
  )
  t.match(right.stdout, 'Swarm initialized', right.stderr)
  const cli = (...words: readonly string[]) => type('--host', `unix://${socket}`, ...words)
  writeFileSync(join(host.directory, 'word'), 'planted-secret')
  await cli('secret', 'create', 'word', join(host.directory, 'word'))
  const service = ['service', 'create', '--detach', '--name', 'db', '--secret', 'word']
  await cli(...service, '--env', 'WORD=planted-variable', 'localhost/db', 'db', 'planted-argument')
  const taskId = await waitFor({ what: 'a task of db', timeoutMs: 60_000 }, async () => {
    return (await cli('service', 'ps', '--quiet', 'db')).stdout.split('\n')[0] || undefined
  })
  const report = join(host.directory, 'report.tar.gz')
  const doctor = await type('doctor', '--save', report, '--socket', socket, '--state-dir', state)
  t.match(doctor.stderr, `Saved ${report}`)
  const again = await type('doctor', '--save', report, '--socket', socket, '--state-dir', state)
  t.match(again, {
    code: 1,
    stderr: `create ${report}: file already exists; choose another name\n`,
  })
  const others = ['--socket', socket, '--state-dir', join(host.directory, 'other-state')]
  for (const words of [['stop'], ['uninstall', '--force']]) {
    const refused = await type(...words, ...others)
    t.match(
      refused,
      {
        code: 1,
        stderr: /^the agent at .* uses .*, not .*other-state: name its directory with --state-dir/,
      },
      words[0],
    )
  }
  const command = await agentCommandForAll(host)
  const nobody = ['setpriv', '--reuid=65534', '--regid=65534', '--clear-groups', ...command]
  for (const word of ['stop', 'daemon']) {
    const denied = await host.run([...nobody, word, ...where])
    t.match(denied, { code: 1, stderr: /permission denied.*run the (command|agent) as root/ }, word)
  }
  const saved = await host.run(['tar', '-xzOf', report, 'skep-report/profile.json'])
  const profile = { nodes: [{ callFrame: Object }] }
  t.match(JSON.parse(saved.stdout), { profile, memory: { heapUsed: Number } })
  const { stdout: whole } = await host.run(['tar', '-xzOf', report])
  t.ok(whole.includes(taskId), 'the report contains task states')
  t.same(whole.match(/planted-\w+|SWMTKN-\S+/g), null, 'the report contains no secrets')
})
