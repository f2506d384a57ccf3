// Runs a node-local network on a manager with Docker and a worker with the built-in runtime.

import t from 'tap'
import { waitFor } from '../../support/wait.ts'
import { type OneNode, openBareNode, openOneNode, web1 } from '../support/one-node.ts'

const manager = await openOneNode(t)
const worker = await openBareNode(manager.lab, manager.client)
await worker.agent.mustCli('join', await manager.agent.mustCli('token', 'worker', '-q'))
const nodes = [manager, worker]
const startS = Math.floor(Date.now() / 1_000)

async function createOnAll(name: string, ...networks: readonly string[]): Promise<void> {
  const flags = ['--mode=global', '--hostname={{.Node.Hostname}}', '--no-resolve-image']
  await manager.create(name, ...flags, ...networks.map((each) => `--network=${each}`), web1)
  await manager.awaitRunning(name, { count: 2 })
}

/** The random IDs in a task's name can contain the name of another service. */
function containerOf(node: OneNode, name: string): Promise<string> {
  return node.must('ps', '--quiet', '--filter', `name=^${name}`)
}

/** Returns the names of the nodes that answer twenty requests from a container. */
async function respondersTo(node: OneNode, from: string, name: string): Promise<string> {
  const script = `for n in $(seq 20); do wget -qO- http://${name}:8080/; echo; done`
  const id = await containerOf(node, from)
  const pages = await waitFor({ what: `responses of ${name}`, timeoutMs: 60_000 }, () =>
    node.must('exec', id, 'sh', '-ec', script),
  )
  return [...new Set(pages.match(/\bn\d\b/g))].sort().join()
}

/**
 * Counts the TAP devices, and reports whether the overlay's UDP socket is open. The search for managers
 * uses the same port, but not the wildcard address.
 */
async function planeOf({ host }: OneNode): Promise<readonly [number, boolean]> {
  const links = await host.run(['ip', '-brief', 'link'])
  const sockets = await host.run(['ss', '-Huan', 'sport', '2377'])
  return [
    links.stdout.match(/^st-/gm)?.length ?? 0,
    / (\*|0\.0\.0\.0|\[::\]):2377 /.test(sockets.stdout),
  ]
}

await t.test('names lead to the own node, which has no data plane', async (t) => {
  await manager.must(
    'network',
    'create',
    '--driver=bridge',
    '--scope=swarm',
    '--attachable',
    '--ipv6',
    'shop',
  )
  await createOnAll('db', 'shop')
  for (const node of nodes) {
    await node.must('run', '--detach', '--name=tool', '--network=shop', web1)
    for (const name of ['db', 'tasks.db'])
      t.equal(await respondersTo(node, 'tool', name), node.host.name, name)
    t.same(await planeOf(node), [0, false])
    t.equal(await node.must('exec', 'tool', 'cat', '/sys/class/net/eth0/mtu'), '1380')
  }
})

await t.test('every node shows a bridge network of the swarm', async (t) => {
  for (const node of nodes) {
    const listed = await node.must(
      'network',
      'ls',
      '--filter=driver=bridge',
      '--filter=name=shop',
      '--format={{.Name}} {{.Driver}} {{.Scope}}',
    )
    t.equal(listed, 'shop bridge swarm')
    const [{ Peers, Options, Containers }] = JSON.parse(
      await node.must('network', 'inspect', 'shop'),
    )
    t.same([Peers, Options, Object.keys(Containers).length], [undefined, {}, 2])
    const events = await node.must(
      'events',
      `--since=${startS}`,
      '--until=0s',
      '--filter=network=shop',
      '--filter=event=connect',
      '--format={{.Actor.Attributes.type}}',
    )
    t.same([...new Set(events.split('\n'))], ['bridge'])
  }
  await manager.agent.mustCli('network', 'create', '--scope=swarm', 'unused')
  t.equal(await manager.must('network', 'prune', '--force'), 'Deleted Networks:\nunused')
})

await t.test(
  'a shared network starts the data plane, and leaves the local one alone',
  async (t) => {
    await manager.must('network', 'create', '--driver=overlay', 'shared')
    await Promise.all([createOnAll('sync', 'shop', 'shared'), createOnAll('pos', 'shop', 'shared')])
    for (const node of nodes) {
      await waitFor(
        { what: 'responses of both nodes', timeoutMs: 60_000 },
        async () => (await respondersTo(node, 'pos', 'sync.shared')) === 'n1,n2',
      )
      for (const name of ['sync', 'db'])
        t.equal(await respondersTo(node, 'pos', name), node.host.name, name)
      t.same(await planeOf(node), [1, true])
    }
    t.equal((await manager.tasks('db')).length, 2, 'no task was replaced')
    t.equal(await manager.agent.mustCli('status', '--format', '{{.Kind}}'), '')
  },
)
