// Checks that a worker without a manager keeps its tasks running and restarts them, even after a
// reboot. It also checks that a task that requires a lease never runs twice at the same time.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import t from 'tap'
import { openCluster } from '../e2e/support/cluster.ts'
import { shell } from '../e2e/support/one-node.ts'
import { readAllFiles } from '../support/stolen-disk.ts'
import { waitFor } from '../support/wait.ts'

const cluster = await openCluster(t, { managers: 1, workers: 3 })
/**
 * The indexes of the host that runs the pinned services and of the host on which leases are tested.
 */
const [home, field] = [1, 2]
const homeHost = cluster.lab.host(home)
const password = 'correct horse battery staple'

async function idsOf(service: string): Promise<readonly string[]> {
  return (await cluster.copies(service)).map(({ container }) => container).sort()
}

function awaitStatus(place: number, status: string): Promise<unknown> {
  const { name } = cluster.lab.host(place)
  return cluster.awaitNodes((lines) =>
    lines.some((line) => line.hostname === name && line.status === status),
  )
}

async function awaitCopies(service: string, count: number): Promise<readonly string[]> {
  await waitFor({ what: `${count} containers of ${service}`, timeoutMs: 60_000 }, async () => {
    return (await cluster.copies(service)).length === count
  })
  return idsOf(service)
}

/** Returns the PID of a container's process on its host. */
async function pidOf(container: string): Promise<number> {
  const json = await cluster.engines[home]?.json({ path: `/containers/${container}/json` })
  return (json as { State: { Pid: number } }).State.Pid
}

/** Returns the agent's log from the offset `mark` onward. */
function logSince(mark: number): string {
  return cluster.agent(home).log().slice(mark)
}

const patient = ['sh', '-c', 'trap "exit 0" TERM; while :; do sleep 1 & wait $!; done']
const pinned = [
  '--constraint',
  `node.hostname==${homeHost.name}`,
  '--detach',
  '--stop-grace-period',
  '2s',
]

t.before(async () => {
  const file = join(cluster.lab.directory, 'pw')
  writeFileSync(file, password)
  await cluster.must(0, 'secret', 'create', 'kept', file)
  await cluster.must(0, 'secret', 'create', '--label', 'skep.offline=false', 'shy', file)
  const create = (name: string, ...flags: readonly string[]): Promise<string> =>
    cluster.must(0, 'service', 'create', ...pinned, '--name', name, ...flags, shell, ...patient)
  await create('local', '--replicas', '2')
  await create('keeper', '--secret', 'kept')
  await create('waiter', '--secret', 'shy')
  await awaitCopies('local', 2)
  await awaitCopies('keeper', 1)
  await awaitCopies('waiter', 1)
})

t.test(
  'a disconnected worker restarts a crashed container, and reconnecting restarts nothing',
  async (t) => {
    const before = await idsOf('local')
    homeHost.cut()
    await awaitStatus(home, 'Down')
    const [victim = ''] = before
    await homeHost.run(['kill', '-9', String(await pidOf(victim))])
    await waitFor({ what: 'another container', timeoutMs: 30_000 }, async () => {
      const now = await idsOf('local')
      return now.length === 2 && !now.includes(victim)
    })
    const alone = await idsOf('local')
    homeHost.repair()
    await awaitStatus(home, 'Ready')
    await cluster.awaitRunning('local', 2)
    t.same(await idsOf('local'), alone)
    t.equal(alone.filter((id) => before.includes(id)).length, 1)
  },
)

t.test('a worker that reboots while disconnected starts its stored tasks', async (t) => {
  const agent = cluster.agent(home)
  const unit = await agent.mustCli(
    ...['service-unit', '--state-dir', agent.stateDirectory, '--socket', agent.socket],
    ...['--docker-host', cluster.engines[home]?.url ?? ''],
    ...['--listen-addr', `${homeHost.address}:2377`, '--advertise-addr', homeHost.address],
  )
  const command = /^ExecStart=(.*)$/m.exec(unit)?.[1] ?? ''
  for (const { path, bytes } of readAllFiles(agent.stateDirectory))
    t.notOk(bytes.includes(password), path)
  homeHost.cut()
  await awaitStatus(home, 'Down')
  await homeHost.powerOff()
  await homeHost.powerOn()
  const mark = agent.log().length
  await cluster.engines[home]?.start()
  homeHost.start('agent', command.split(' '))
  await awaitCopies('local', 2)
  const [keeper = ''] = await awaitCopies('keeper', 1)
  const exec = ['docker', '-H', cluster.engines[home]?.url ?? '', 'exec', keeper]
  const read = await homeHost.run([...exec, 'cat', '/run/secrets/kept'])
  t.equal(read.stdout, password)
  await waitFor({ what: 'log line of the waiting task', timeoutMs: 20_000 }, () =>
    /task\.waiting.*secret shy/.test(logSince(mark)),
  )
  t.same(await idsOf('waiter'), [], 'a task whose secret may not be stored waits for a manager')
  const alone = [await idsOf('local'), await idsOf('keeper')]
  homeHost.repair()
  await awaitStatus(home, 'Ready')
  await awaitCopies('waiter', 1)
  for (const [name, count] of [
    ['local', 2],
    ['keeper', 1],
    ['waiter', 1],
  ] as const) {
    await cluster.awaitRunning(name, count)
  }
  t.same([await idsOf('local'), await idsOf('keeper')], alone, 'reconnecting restarted nothing')
})

t.test('a task that requires a lease never has two running containers', async (t) => {
  const stubborn = ['sh', '-c', 'trap : TERM; while :; do sleep 1 & wait $!; done']
  await cluster.must(
    ...([0, 'service', 'create', '--detach', '--name', 'one', '--replicas', '3'] as const),
    ...[
      '--label',
      'skep.on-disconnect=stop',
      '--stop-grace-period',
      '2s',
      '--update-parallelism',
      '0',
    ],
    ...['--constraint', 'node.role==worker', shell, ...stubborn],
  )
  await awaitCopies('one', 3)
  let isWatching = true
  t.teardown(() => {
    isWatching = false
  })
  let scene = ''
  const twice: string[] = []
  let looks = 0
  const watch = (async () => {
    while (isWatching) {
      const slots = (await cluster.copies('one')).map(({ slot, place }) => ({ slot, place }))
      looks++
      await sleep(30)
      for (const { slot } of slots) {
        const same = slots.filter((other) => other.slot === slot)
        if (same.length > 1) twice.push(`${scene}: ${JSON.stringify(same)}`)
      }
    }
  })()
  const host = cluster.lab.host(field)
  /**
   * Starts a scenario. It ensures that the `field` host runs a task and waits until the service is
   * stable.
   */
  const begin = async (name: string): Promise<void> => {
    scene = `${name}, before`
    await awaitStatus(field, 'Ready')
    await cluster.awaitRunning('one', 3)
    if (!(await cluster.copies('one')).some(({ place }) => place === field)) {
      await cluster.must(0, 'service', 'scale', '--detach', 'one=0')
      await awaitCopies('one', 0)
      await cluster.must(0, 'service', 'scale', '--detach', 'one=3')
      await waitFor({ what: 'a container on the host under test', timeoutMs: 60_000 }, async () => {
        const list = await cluster.copies('one')
        return list.length === 3 && list.some(({ place }) => place === field)
      })
      await cluster.awaitRunning('one', 3)
    }
    scene = name
  }
  // Each dropout doubles the node's grace period, up to a minute. The leader then waits another 15 seconds,
  // because the other replicas still serve.
  const replaced = (): Promise<unknown> =>
    waitFor({ what: `replacement in the scene "${scene}"`, timeoutMs: 120_000 }, async () => {
      const list = await cluster.copies('one')
      return list.length === 3 && list.every(({ place }) => place !== field)
    })

  await begin('cut')
  host.cut()
  await replaced()
  host.repair()

  for (const way of ['in', 'out'] as const) {
    await begin(`nothing gets ${way}`)
    host.block(way)
    await replaced()
    host.unblock(way)
  }

  await begin('agent stands still')
  cluster.agent(field).pause()
  const until = Date.now() + 4_000
  await waitFor({ what: 'end of the pause', timeoutMs: 10_000 }, () => Date.now() > until)
  cluster.agent(field).resume()

  await begin('agent restarts')
  await cluster.agent(field).restart('kill')

  await begin('reboot')
  host.cut()
  await host.powerOff()
  await host.powerOn()
  await cluster.engines[field]?.start()
  await cluster.agent(field).start()
  await replaced()
  t.notOk((await cluster.copies('one')).some(({ place }) => place === field))
  host.repair()
  await awaitStatus(field, 'Ready')
  await cluster.awaitRunning('one', 3)
  isWatching = false
  await watch
  t.same(twice, [])
  t.comment(`checked ${looks} times`)
  t.ok(looks > 100)
})
