// Runs a cluster without address flags in which no two machines share a network. The managers n1 to n3
// are cloud VMs behind one-to-one NAT, and all have the private address 10.0.0.4. The workers n4 (Docker)
// and n5 (built-in runtime) are behind routers that admit nothing. Only the workers run tasks.

import t from 'tap'
import { startAgent } from '../../support/agent.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, webImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { Cluster } from '../support/cluster.ts'

const [n1, n2, n3, n4, n5] = [0, 1, 2, 3, 4]
const timeoutMs = 90_000
const lab = await openLab({ hosts: 5 })
t.teardown(() => lab.close())
for (const [place, host] of lab.hosts.entries()) host.putBehindNat(place < n4 ? 'cloud' : 'shop')
const engine = await startEngine(lab.host(n4))
const agents = await Promise.all(
  lab.hosts.map((host, place) =>
    startAgent(host, { hasAddressFlags: false, ...(place === n4 && { engine }) }),
  ),
)
const cluster = new Cluster({ lab, agents, engines: [] })
const publicOf = (place: number): string => lab.host(place).publicAddress
const tokenOf = (role: string): Promise<string> => cluster.must(n1, 'token', role, '-q')

/** Lets a worker's connections through to these managers only. */
async function allow(worker: number, managers: readonly number[]): Promise<void> {
  const routes = [n1, n2, n3].map((place) => {
    const target = `${publicOf(place)}/32`
    return managers.includes(place)
      ? `ip route flush ${target}`
      : `ip route replace blackhole ${target}`
  })
  const { code, stderr } = await lab.host(worker).run(['sh', '-ec', routes.join('\n')])
  if (code !== 0) throw new Error(stderr)
}

/** Waits until the container on n5 gets a page from the service on n4. */
function awaitOverlay(): Promise<boolean> {
  return waitFor({ what: 'a response through the overlay', timeoutMs }, async () => {
    const id = await cluster.must(n5, 'container', 'ls', '--quiet')
    await cluster.must(
      n5,
      'container',
      'exec',
      id,
      'timeout',
      '3',
      'wget',
      '-qO-',
      'http://on-n4:8080',
    )
    return true
  })
}

function awaitProblems(kinds: string): Promise<boolean> {
  let found = ''
  return waitFor({ what: `problems "${kinds}"`, timeoutMs, describe: () => found }, async () => {
    const { code, stdout } = await cluster.cli(n2, 'status', '--format', '{{.Kind}}')
    found = stdout.trim()
    return found === kinds && code === (kinds === '' ? 0 : 1)
  })
}

await t.test(
  'a token whose address is also that of the joining machine asks for the public one',
  async (t) => {
    await cluster.must(n1, 'swarm', 'init')
    const { code, stderr } = await cluster.cli(n2, 'join', await tokenOf('manager'))
    t.equal(code, 1)
    t.match(stderr, /behind NAT.*agent join TOKEN PUBLIC-ADDRESS/)
  },
)

await t.test('a manager behind NAT advertises its public address', async (t) => {
  const { code, stderr } = await cluster.cli(n2, 'join', await tokenOf('manager'), publicOf(n1))
  t.equal(code, 0, stderr)
  t.match(stderr, `advertises ${publicOf(n2)}:2377`)
})

await t.test('later machines need only the token', async (t) => {
  await waitFor({ what: 'the public address in the token', timeoutMs }, async () =>
    (await tokenOf('worker')).includes(publicOf(n1)),
  )
  await cluster.must(n3, 'join', await tokenOf('manager'))
  await cluster.must(n4, 'join', await tokenOf('worker'))
  // n5 can learn the address of n1 only from the cluster.
  await cluster.must(n5, 'join', await tokenOf('worker'), publicOf(n3))
  const states = (await cluster.nodes()).map(({ status }) => status)
  t.same(states, Array(5).fill('Ready'))
})

await t.test(
  "the web UI's public name must resolve to the managers' public addresses",
  async (t) => {
    const output = await cluster.must(n1, 'ui', 'enable', '--https', 'local', 'ui.example.org')
    t.match(output, `only to managers: ${[n1, n2, n3].map(publicOf).join(', ')}`)
    await cluster.must(n1, 'ui', 'disable')
  },
)

await t.test('managers without tasks relay between the workers', async (t) => {
  const plan = webImage('1.0')
  await importImage(cluster.agent(n1), plan)
  await cluster.must(n1, 'network', 'create', '--driver', 'overlay', 'shops')
  for (const name of ['n4', 'n5']) {
    const flags = ['--name', `on-${name}`, '--constraint', `node.hostname==${name}`]
    await cluster.must(
      n1,
      'service',
      'create',
      ...flags,
      '--network',
      'shops',
      'nigelpoulton/ddd-web:1.0',
    )
  }
  t.ok(await awaitOverlay())
})

await t.test('ready workers that have no manager in common are reported', async (t) => {
  await allow(n4, [n1])
  await allow(n5, [n2])
  t.ok(await awaitProblems('overlay'))
})

await t.test('a restarted worker uses an address that only another node has dialed', async (t) => {
  await cluster.agent(n5).stop()
  await allow(n5, [n1])
  await cluster.agent(n5).start()
  t.ok(await awaitOverlay())
  t.ok(await awaitProblems(''))
})

await t.test('the workers move to other managers when theirs fails', async (t) => {
  for (const worker of [n4, n5]) await allow(worker, [n1, n2, n3])
  await lab.host(n1).powerOff()
  t.ok(await awaitOverlay())
  const lines = await cluster.awaitNodes(
    (all) => all.every(({ hostname, status }) => status === (hostname === 'n1' ? 'Down' : 'Ready')),
    { index: n2, timeoutMs },
  )
  t.equal(lines.length, 5)
  await t.resolves(cluster.must(n2, 'service', 'logs', 'on-n5'))
})
