// Tests a cluster of two machines without Docker and one machine with Docker. Services run on all
// nodes and share a network, with DNS names and published ports. During the test, an agent is
// killed and a machine loses power.

import { mkdirSync, readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { openImageStore } from '../../../agent/containers/images/image-store.ts'
import { realDisk } from '../../../agent/storage/disk.ts'
import { type Agent, startAgent } from '../../support/agent.ts'
import { startEngine } from '../../support/engine.ts'
import {
  type ImagePlan,
  imageArchive,
  importImage,
  shellImage,
  webImage,
} from '../../support/images/images.ts'
import { type Host, openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 3 })
t.teardown(() => lab.close())
const bare = lab.hosts.slice(0, 2)
for (const host of bare) await putImages(host, [shellImage(), webImage('1.0')])
const engine = await startEngine(lab.host(2))
for (const plan of [shellImage(), webImage('1.0')]) await importImage(engine, plan)
// The agents start sequentially, because each start is slow on a busy machine.
const agents: Agent[] = []
for (const host of lab.hosts) {
  const options = host === lab.host(2) ? { engine } : {}
  agents.push(await startAgent(host, { ...options, startTimeoutMs: 120_000 }))
}
const [one, two, docker] = agents
if (one === undefined || two === undefined || docker === undefined) throw new Error('three hosts')
await one.mustCli('swarm', 'init')
const token = await one.mustCli('token', 'worker', '-q')
for (const agent of [two, docker]) await agent.mustCli('join', token)
await waitFor({ what: 'three nodes that are ready', timeoutMs: 60_000 }, async () => {
  const states = await one.mustCli('node', 'ls', '--format', '{{.Status}}')
  return states.split('\n').filter((state) => state === 'Ready').length === 3
})

/** Imports the images into the agent's image store before the agent starts. */
async function putImages(host: Host, plans: readonly ImagePlan[]): Promise<void> {
  const directory = join(host.directory, 'state/runtime/images')
  mkdirSync(directory, { recursive: true })
  const log = (): void => undefined
  const store = await openImageStore({ directory, disk: realDisk, clock: systemClock, log })
  const signal = AbortSignal.timeout(60_000)
  for (const plan of plans) {
    const archive = (async function* () {
      yield imageArchive(plan)
    })()
    const config = { Cmd: plan.command }
    await store.import(archive, { signal, config, reference: `${plan.name}:${plan.tag}` })
  }
  await store.close()
}

async function awaitRunning(name: string, count: number): Promise<readonly string[]> {
  const format = '{{.Name}} {{.Node}} {{.CurrentState}} {{.Error}}'
  const list = async (): Promise<readonly string[]> =>
    (
      await one?.mustCli(
        'service',
        'ps',
        name,
        '--filter',
        'desired-state=running',
        '--format',
        format,
      )
    )?.split('\n') ?? []
  const describe = async (): Promise<string> =>
    `${(await list()).join('\n')}\n${one?.log().split('\n').slice(-15).join('\n')}`
  return await waitFor(
    { what: `${count} tasks of ${name}`, timeoutMs: 60_000, describe },
    async () => {
      const running = (await list()).filter((line) => line.includes(' Running '))
      return running.length === count ? running : undefined
    },
  )
}

/** Returns the IDs of the agent's containers whose configuration contains the word. */
function pidsOf(agent: Agent, word: string): readonly string[] {
  const directory = join(agent.stateDirectory, 'runtime/containers')
  return readdirSync(directory).filter((id) => {
    const text = readFileSync(join(directory, id, 'config.json'), 'utf8')
    return text.includes(word)
  })
}

t.test('a node reports its container runtime and platform', async (t) => {
  const format = '{{.Description.Engine.EngineVersion}} {{.Description.Platform.OS}}'
  t.match(await one.mustCli('node', 'inspect', 'self', '--format', format), /linux/)
})

t.test(
  'a service runs on all nodes and is reachable by name, VIP and published port',
  async (t) => {
    await one.mustCli('network', 'create', '--driver', 'overlay', '--attachable', 'comb')
    await one.mustCli(
      ...['service', 'create', '--detach', '--name', 'web', '--network', 'comb', '--replicas', '3'],
      ...['--publish', '8080:8080', 'nigelpoulton/ddd-web:1.0'],
    )
    const places = await awaitRunning('web', 3)
    t.same(new Set(places.map((line) => line.split(' ')[1])).size, 3, 'each node runs one task')
    for (const host of lab.hosts) {
      const page = await waitFor({ what: `page on ${host.name}`, timeoutMs: 20_000 }, () =>
        host.fetch(`http://${host.address}:8080/`),
      )
      t.match(page, 'ddd-web version 1.0')
    }
    const asks = "trap 'exit 0' TERM; while :; do wget -qO- http://web:8080/; sleep 0.5; done"
    await one.mustCli(
      ...['service', 'create', '--detach', '--name', 'asker', '--network', 'comb'],
      ...['skep/shell:1', 'sh', '-c', asks],
    )
    // A node learns of each task separately, so the first requests may reach only some tasks.
    await waitFor(
      {
        what: 'a page from each of the three tasks',
        timeoutMs: 60_000,
        describe: async () => (await one.cli('service', 'logs', 'asker')).stdout,
      },
      async () => {
        const logs = await one.mustCli('service', 'logs', 'asker')
        return new Set(logs.match(/(?<=version 1\.0 on )\S+(?=<)/g)).size === 3
      },
    )
  },
)

t.test(
  'containers keep running when the agent is killed, and the next agent adopts them',
  async (t) => {
    const before = pidsOf(one, '"web.')
    await one.kill()
    t.match(await lab.host(1).fetch(`http://${lab.host(1).address}:8080/`), 'ddd-web')
    await one.start()
    await awaitRunning('web', 3)
    t.same(pidsOf(one, '"web.'), before, 'the containers were not replaced')
    t.match(await one.mustCli('service', 'logs', 'web'), /listening on :8080/)
  },
)

t.test('tasks run again after their machine loses power', async (t) => {
  const before = pidsOf(two, '"web.')
  await two.host.powerOff()
  await two.host.powerOn()
  await two.start()
  await waitFor({ what: 'page after the power cut', timeoutMs: 60_000 }, () =>
    two.host.fetch(`http://${two.host.address}:8080/`),
  )
  await awaitRunning('web', 3)
  t.equal(before.length, 1)
})

t.test('a host-mode port reaches the task on that node', async (t) => {
  await one.mustCli(
    ...['service', 'create', '--detach', '--name', 'door', '--mode', 'global'],
    ...['--publish', 'mode=host,published=9090,target=8080', 'nigelpoulton/ddd-web:1.0'],
  )
  await awaitRunning('door', 3)
  for (const host of lab.hosts) {
    t.match(await lab.host(0).fetch(`http://${host.address}:9090/`), 'ddd-web')
  }
  t.match(
    await lab.host(0).fetch('http://127.0.0.1:9090/'),
    'ddd-web',
    'the port also works on loopback',
  )
})

t.test('a service that is scaled and removed leaves no containers or links behind', async (t) => {
  await one.mustCli('service', 'scale', '--detach', 'web=5')
  await awaitRunning('web', 5)
  await one.mustCli('service', 'rm', 'web', 'asker', 'door')
  for (const agent of [one, two]) {
    await waitFor({ what: 'no container', timeoutMs: 60_000 }, () => pidsOf(agent, '').length === 0)
    // The kernel removes a veth asynchronously after its namespace is destroyed.
    const gone = waitFor({ what: 'no veth', timeoutMs: 30_000 }, async () => {
      return !/\bsv[0-9a-f]{11}/.test((await agent.host.run(['ip', '-o', 'link'])).stdout)
    })
    await t.resolves(gone)
  }
  await one.mustCli('network', 'rm', 'comb')
})
