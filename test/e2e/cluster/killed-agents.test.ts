// Kills the agent and fills its disk. Every acknowledged change must survive, containers must keep
// running in the meantime, and no container may be started twice.

import { join } from 'node:path'
import t from 'tap'
import { startAgent } from '../../support/agent.ts'
import { waitFor } from '../../support/wait.ts'
import { OneNode, openOneNode, shell, web1 } from '../support/one-node.ts'

const node = await openOneNode(t)
const url = `http://${node.host.address}:8080/`

/**
 * Returns the names of the containers that the engine has started since the given time, in order.
 */
async function starts(sinceSeconds: number): Promise<readonly string[]> {
  const until = Math.floor(Date.now() / 1000) + 1
  const text = await node.engineMust(
    ...['events', '--since', String(sinceSeconds), '--until', String(until)],
    ...['--filter', 'event=start', '--format', '{{.Actor.Attributes.name}}'],
  )
  return text === '' ? [] : text.split('\n')
}

/** Returns the spec of a service with no replicas. A label makes each spec unique. */
function tinySpec(name: string, ballastBytes = 0): object {
  const TaskTemplate = { ContainerSpec: { Image: shell, Env: ['A='.padEnd(ballastBytes, 'x')] } }
  return { Name: name, Labels: { at: name }, TaskTemplate, Mode: { Replicated: { Replicas: 0 } } }
}

t.test('scaling completes after kill -9, and no container starts twice', async (t) => {
  const sinceSeconds = Math.floor(Date.now() / 1000)
  await node.create('web', '--replicas', '2', '-p', '8080:8080', web1)
  await node.awaitRunning('web', { count: 2 })
  let replicas = 2
  // The agent is killed immediately, after the first containers are created, after they start, and
  // near the end.
  for (const seen of [0, 1, 3, 5]) {
    const before = (await node.containers('web')).length
    replicas += 6
    await node.must('service', 'scale', '--detach', `web=${replicas}`)
    await waitFor({ what: `${seen} new containers`, timeoutMs: 20_000, everyMs: 5 }, async () => {
      return (await node.containers('web')).length >= before + seen
    })
    await node.agent.kill()
    t.match(
      await node.engineMust('ps', '--quiet'),
      /\w/,
      'containers keep running without the agent',
    )
    await node.agent.start()
    await node.awaitRunning('web', { count: replicas, timeoutMs: 60_000 })
  }
  const names = await starts(sinceSeconds)
  t.equal(new Set(names).size, names.length, 'no container was started twice')
  t.equal(names.length, replicas, 'no extra container was started')
  t.equal((await node.engineMust('ps', '-a', '--quiet')).split('\n').length, replicas)
  await waitFor({ what: 'page', timeoutMs: 10_000 }, () => node.client.fetch(url))
})

t.test(
  'containers and their tasks are adopted after a crash and after a graceful stop',
  async (t) => {
    await node.must('service', 'scale', '--detach', 'web=3')
    const before = await node.awaitRunning('web', { count: 3 })
    const ids = (tasks: typeof before): readonly string[] =>
      tasks.map((task) => `${task.ID} ${task.Status.ContainerStatus?.ContainerID}`)
    await waitFor({ what: 'three containers', timeoutMs: 30_000 }, async () => {
      return (await node.containers('web')).length === 3
    })
    const sinceSeconds = Math.floor(Date.now() / 1000) + 1
    await waitFor({ what: 'another second', timeoutMs: 30_000 }, () => {
      return Date.now() / 1000 >= sinceSeconds
    })

    const end = await node.agent.stop()
    t.same(end, { code: 0, signal: null }, 'SIGTERM stops the agent gracefully')
    t.match(node.agent.log(), 'agent.stopped')
    const listed = await node.engineMust('ps', '--quiet')
    t.equal(listed.split('\n').length, 3, 'containers keep running')
    await t.rejects(node.client.fetch(url), 'the port is closed while the agent is stopped')
    await node.agent.start()
    t.same(ids(await node.awaitRunning('web', { count: 3 })), ids(before))
    await waitFor({ what: 'page', timeoutMs: 10_000 }, () => node.client.fetch(url))

    await node.agent.restart('kill')
    t.same(ids(await node.awaitRunning('web', { count: 3 })), ids(before))
    await waitFor({ what: 'page', timeoutMs: 10_000 }, () => node.client.fetch(url))
    t.same(await starts(sinceSeconds), [], 'no container was started')

    await node.agent.stop()
    const [victim] = (await node.engineMust('ps', '--quiet')).split('\n')
    await node.engineMust('kill', victim ?? '')
    await node.agent.start()
    await node.awaitRunning('web', { count: 3 })
    t.pass('a container that died while the agent was stopped is replaced')
    await node.remove('web')
  },
)

t.test('every acknowledged service survives kill -9', async (t) => {
  const answered = new Map<string, string>()
  let count = 0
  for (let round = 0; round < 4; round += 1) {
    let isDown = false
    const target = answered.size + 25
    const create = async (): Promise<void> => {
      while (!isDown) {
        count += 1
        const name = `s${count}`
        const ask = { method: 'POST', path: '/services/create', body: tinySpec(name) }
        const answer = await node.agent.request(ask).catch(() => undefined)
        if (answer?.status === 201)
          answered.set(name, (JSON.parse(answer.body) as { ID: string }).ID)
      }
    }
    const clients = [create(), create(), create(), create()]
    await waitFor({ what: `${target} responses`, timeoutMs: 30_000, everyMs: 1 }, () => {
      return answered.size >= target
    })
    await node.agent.kill()
    isDown = true
    await Promise.all(clients)
    await node.agent.start()
  }
  t.ok(answered.size >= 100, `${answered.size} services were acknowledged`)
  const services = (await node.agent.json({ path: '/services' })) as {
    readonly ID: string
    readonly Spec: { readonly Name: string; readonly Labels: Record<string, string> }
  }[]
  const found = new Map(services.map((service) => [service.Spec.Name, service]))
  const missing = [...answered].filter(([name, id]) => found.get(name)?.ID !== id)
  t.same(missing, [], 'no acknowledged service is lost')
  t.same(
    [...found.values()].filter(({ Spec }) => Spec.Labels['at'] !== Spec.Name),
    [],
  )
  t.equal(new Set(services.map((service) => service.ID)).size, services.length)
  for (const { ID } of services)
    await node.agent.json({ method: 'DELETE', path: `/services/${ID}` })
})

t.test(
  'the daemon exits with a message if a flag is invalid or its socket is in use',
  async (t) => {
    const daemon = (...flags: string[]) => node.agent.cli('daemon', ...flags)
    const bogus = await daemon('--bogus')
    t.equal(bogus.code, 125)
    t.match(bogus.stderr, '--bogus')
    const taken = await daemon(
      ...['--state-dir', join(node.host.directory, 'other'), '--socket', node.agent.socket],
      ...['--docker-host', node.engine.url],
    )
    t.equal(taken.code, 1)
    t.match(taken.stderr, node.agent.socket)
    const same = await daemon(
      ...[
        '--state-dir',
        node.agent.stateDirectory,
        '--socket',
        join(node.host.directory, 'other.sock'),
      ],
      ...['--docker-host', node.engine.url],
    )
    t.equal(same.code, 1, 'two daemons cannot share a state directory')
    t.match(same.stderr, node.agent.stateDirectory)
    t.match(await node.must('node', 'ls'), 'Leader', 'the first daemon is unaffected')
  },
)

t.test(
  'a full or read-only state directory is reported, and no acknowledged change is lost',
  async (t) => {
    await node.must('swarm', 'leave', '--force')
    await node.agent.stop()
    const mount = async (options: string): Promise<void> => {
      const state = node.agent.stateDirectory
      const done = await node.host.run(['mount', ...options.split(' '), state])
      if (done.code !== 0) throw new Error(done.stderr)
    }
    const remount = (mode: 'ro' | 'rw'): Promise<void> => mount(`-o remount,${mode}`)
    await mount('-t tmpfs -o size=16m tmpfs')
    const small = await startAgent(node.host, { engine: node.engine, startTimeoutMs: 10_000 })
    t.teardown(() => small.kill())
    const full = new OneNode({ lab: node.lab, engine: node.engine, agent: small })
    await full.must('swarm', 'init')
    await full.create('kept', web1)
    await full.awaitRunning('kept', { count: 1 })

    // The file must be written inside the daemon's mount namespace.
    const ballast = join(small.stateDirectory, 'ballast')
    const fill = ['sh', '-c', `busybox cat /dev/zero > ${ballast}; true`]
    const answered = new Map<string, string>()
    const create = async (name: string): Promise<{ status: number; body: string }> => {
      // The specs are large because the Raft log has a few MiB of space in reserve.
      const ask = { method: 'POST', path: '/services/create', body: tinySpec(name, 50_000) }
      const answer = await small.request(ask)
      if (answer.status === 201) answered.set(name, (JSON.parse(answer.body) as { ID: string }).ID)
      return answer
    }
    for (let index = 0; index < 10; index += 1) await create(`early${index}`)
    await full.host.run(fill)
    let refused = ''
    for (let index = 0; index < 300 && refused === ''; index += 1) {
      const answer = await create(`full${index}`)
      if (answer.status !== 201) refused = `${answer.status} ${answer.body}`
    }
    t.match(refused, /^5\d\d .*(disk|space)/i, 'the client gets the error')
    t.match(small.log(), /(WARN|ERROR) .*(full|space|ENOSPC)/i, 'the error is logged')
    t.not(small.pid, undefined, 'the daemon keeps running')
    t.match(await full.must('service', 'ls', '--filter', 'name=kept'), ' 1/1 ', 'reads still work')

    const idsNow = async (): Promise<ReadonlyMap<string, string>> => {
      const services = (await small.json({ path: '/services' })) as {
        readonly ID: string
        readonly Spec: { readonly Name: string }
      }[]
      return new Map(services.map((service) => [service.Spec.Name, service.ID]))
    }
    const lost = async (): Promise<readonly string[]> => {
      const now = await idsNow()
      return [...answered].filter(([name, id]) => now.get(name) !== id).map(([name]) => name)
    }
    await full.host.run(['rm', ballast])
    await waitFor(
      { what: 'successful write after space is freed', timeoutMs: 30_000 },
      async () => {
        return (await create(`late${answered.size}`)).status === 201
      },
    )
    t.same(await lost(), [], 'every acknowledged service exists')
    await full.host.run(fill)
    await small.kill()
    await full.host.run(['rm', ballast])
    await small.start()
    t.same(await lost(), [], 'after kill -9 too')
    await full.awaitRunning('kept', { count: 1 })

    await small.kill()
    await remount('ro')
    await small.start()
    t.match((await create('refused')).body, /read-only/, 'the client gets the reason')
    await remount('rw')
    await waitFor({ what: 'successful write after the repair', timeoutMs: 60_000 }, async () => {
      const answer = await create(`late${answered.size}`).catch(() => undefined)
      return answer?.status === 201
    })
    t.same(await lost(), [])
    await full.awaitRunning('kept', { count: 1 })
  },
)
