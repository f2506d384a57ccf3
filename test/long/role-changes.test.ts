// Promotes and demotes nodes while clients hold connections from every node to a task on every other
// node. n2 is a cloud VM behind one-to-one NAT. The workers n3 and n4 are behind routers that admit
// nothing, so a manager relays the connections between them.

import t from 'tap'
import { Cluster } from '../e2e/support/cluster.ts'
import { awaitEcho, echoService, holdConnections } from '../e2e/support/held-connections.ts'
import { startAgent } from '../support/agent.ts'
import { importImage, webImage } from '../support/images/images.ts'
import { openLab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'

const lab = await openLab({ hosts: 4 })
t.teardown(() => lab.close())
for (const place of [1, 2, 3]) lab.host(place).putBehindNat(place === 1 ? 'cloud' : 'shop')
const agents = await Promise.all(
  lab.hosts.map((host) => startAgent(host, { hasAddressFlags: false })),
)
const cluster = new Cluster({ lab, agents, engines: [] })
await cluster.must(0, 'swarm', 'init')
for (const place of [1, 2, 3]) {
  const role = place === 1 ? 'manager' : 'worker'
  await cluster.must(place, 'join', await cluster.must(0, 'token', role, '-q'))
}
const services = [0, 1, 2].map((place) => ({ place, name: `on-n${place + 1}`, port: 8080 + place }))
for (const { place, name, port } of services) {
  await importImage(cluster.agent(place), webImage('1.0'))
  await cluster.must(0, ...echoService(name, port, '--constraint', `node.hostname==n${place + 1}`))
}
for (const { name } of services) await awaitEcho(name, lab.hosts)

/** Opens the connections. The result closes them, and lists those that have broken. */
async function holdAll(): Promise<() => Promise<readonly string[]>> {
  const ends = await Promise.all(
    services.flatMap(({ place, name, port }) =>
      lab.hosts.toSpliced(place, 1).map(async (host) => {
        const end = await holdConnections(host, { name, port, hosts: [host] })
        return async () => (await end()).map((text) => `${host.name} to ${name}, ${text}`)
      }),
    ),
  )
  return async () => (await Promise.all(ends.map((end) => end()))).flat()
}

/** Returns the command's warnings. */
async function changeRole(verb: 'promote' | 'demote', place: number): Promise<string> {
  const event = verb === 'promote' ? 'manager.opened' : 'manager.closed'
  const count = (): number => cluster.agent(place).log().split(event).length
  const before = count()
  const { code, stderr } = await cluster.cli(
    place === 0 ? 1 : 0,
    'node',
    verb,
    lab.host(place).name,
  )
  if (code !== 0) throw new Error(stderr)
  await waitFor({ what: event, timeoutMs: 60_000 }, () => count() > before)
  return stderr
}

async function awaitHealthy(place: number): Promise<void> {
  const describe = async (): Promise<string> => (await cluster.cli(place, 'status')).stdout
  await waitFor(
    { what: 'a healthy cluster', timeoutMs: 60_000, describe },
    async () => (await cluster.cli(place, 'status')).code === 0,
  )
}

const endOldest = await holdAll()

for (const place of [0, 1]) {
  for (const verb of ['demote', 'promote'] as const) {
    await t.test(`"node ${verb} n${place + 1}" closes no connection`, async (t) => {
      const endEarlier = await holdAll()
      await changeRole(verb, place)
      const endLater = await holdAll()
      await awaitHealthy(1 - place)
      t.same(await endEarlier(), [])
      t.same(await endLater(), [], 'also if it was opened just afterwards')
    })
  }
}

await t.test('a connection survives all these changes', async (t) => {
  t.same(await endOldest(), [])
})

await t.test('promotions that cannot finish, and their demotions, lose no task', async (t) => {
  await changeRole('demote', 1)
  await awaitHealthy(0)
  const listTasks = (): Promise<string> => cluster.must(0, 'service', 'ps', '-q', 'on-n3')
  const before = await listTasks()
  // Large entries replace the log with a snapshot, which the leader cannot send through a router.
  for (let round = 0; round < 4; round++) {
    await cluster.agent(0).cliWith('x'.repeat(400_000), 'config', 'create', 'large', '-')
    await cluster.must(0, 'config', 'rm', 'large')
  }
  const logOffset = cluster.agent(0).log().length
  for (const place of [2, 3]) t.match(await changeRole('promote', place), 'is behind NAT')
  await waitFor({ what: 'a snapshot for n3', timeoutMs: 60_000 }, () =>
    cluster.agent(0).log().includes('raft.snapshot-sending', logOffset),
  )
  for (const place of [3, 2]) await changeRole('demote', place)
  await awaitHealthy(0)
  t.equal(await listTasks(), before)
  t.notMatch(cluster.agent(0).log().slice(logOffset), 'node.silent')
  for (const agent of agents) t.notMatch(agent.log(), 'is not in the member table')
})
