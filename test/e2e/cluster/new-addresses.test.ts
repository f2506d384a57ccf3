// Changes the addresses of running and stopped nodes, as DHCP servers and new routers do. The agents
// have no address flags unless a test says so. n5 is behind a router, where no broadcast arrives.

import t from 'tap'
import { Agent, agentCommand } from '../../support/agent.ts'
import type { Daemon } from '../../support/daemon.ts'
import { importImage, webImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 5, farHosts: 1 })
t.teardown(() => lab.close())

class Machine {
  readonly agent: Agent
  flags: readonly string[] = []
  #daemon: Daemon | undefined

  constructor(index: number) {
    this.agent = new Agent(lab.host(index), {})
  }

  async start(): Promise<void> {
    const { host, socket, stateDirectory } = this.agent
    const places = ['--state-dir', stateDirectory, '--socket', socket, '--runtime', 'embedded']
    this.#daemon = host.start('agent', [...agentCommand(), 'daemon', ...places, ...this.flags])
    await this.until('response', async () => {
      return (await this.agent.request({ path: '/_ping' })).status === 200
    })
  }

  async kill(): Promise<void> {
    await this.#daemon?.kill()
  }

  async sh(script: string): Promise<void> {
    const ended = await this.agent.host.run(['sh', '-ec', script])
    if (ended.code !== 0) throw new Error(`${script}: ${ended.stderr}`)
  }

  /** Replaces the IPv4 address. */
  async lease(address: string): Promise<void> {
    const router = address.replace(/\d+$/, '1')
    await this.sh(
      `ip -4 addr flush dev eth0; ip addr add ${address}/24 dev eth0; ip route replace default via ${router}`,
    )
    // The switch is also the router, and would keep sending to the address's former owner.
    await lab.runOnSwitch(['ip', 'neigh', 'flush', 'all'])
  }

  until(what: string, ask: () => Promise<boolean>): Promise<boolean> {
    const describe = (): string => (this.#daemon?.log() ?? '').slice(-4_000)
    const where = `${what} on ${this.agent.host.name}`
    return waitFor({ what: where, timeoutMs: 60_000, everyMs: 200, describe }, ask)
  }

  /** Waits until the nodes are ready at these addresses, and the managers are listed there. */
  awaitAddresses(want: Readonly<Record<string, string>>): Promise<boolean> {
    return this.until(`nodes at ${JSON.stringify(want)}`, async () => {
      const nodes = (await this.agent.json({ path: '/nodes' })) as readonly NodeJson[]
      return Object.entries(want).every(([name, address]) => {
        const node = nodes.find(({ Description }) => Description.Hostname === name)
        const manager = node?.ManagerStatus?.Addr.replace(/^\[|\]?:2377$/g, '') ?? address
        return node?.Status.State === 'ready' && node.Status.Addr === address && manager === address
      })
    })
  }

  awaitStatus(pattern: RegExp): Promise<boolean> {
    return this.until(`status ${pattern}`, async () => {
      return pattern.test((await this.agent.cli('status')).stdout.replace(/\s+/g, ' '))
    })
  }

  token(role: string): Promise<string> {
    return this.agent.mustCli('token', role, '-q')
  }
}

interface NodeJson {
  readonly Description: { readonly Hostname: string }
  readonly Status: { readonly State: string; readonly Addr: string }
  readonly ManagerStatus?: { readonly Addr: string }
}

const [n1, n2, n3, n4, n5] = [
  new Machine(0),
  new Machine(1),
  new Machine(2),
  new Machine(3),
  new Machine(4),
]
const near = [n1, n2, n3, n4]
n3.flags = ['--advertise-addr', 'eth0']
await Promise.all([...near, n5].map((machine) => machine.start()))
await n1.agent.mustCli('swarm', 'init')

t.test('the only manager follows a new lease, and its tokens contain the address', async (t) => {
  await n4.agent.mustCli('join', await n1.token('worker'))
  await n1.lease('10.99.0.21')
  await n1.awaitAddresses({ n1: '10.99.0.21', n4: '10.99.0.14' })
  const token = await n1.token('manager')
  t.match(token, /-10\.99\.0\.21$/)
  const named = ['--listen-addr', 'eth0', '--advertise-addr', 'eth0']
  await n2.agent.mustCli('swarm', 'join', ...named, '--token', token, '10.99.0.21')
  await n3.agent.mustCli('join', token)
  await n1.awaitAddresses({ n2: '10.99.0.12', n3: '10.99.0.13' })
})

t.test('running nodes that all move to another subnet find each other', async (t) => {
  const image = webImage('1')
  await Promise.all([n1, n4].map(({ agent }) => importImage(agent, image)))
  await n1.agent.mustCli('network', 'create', '--driver', 'overlay', 'back')
  const create = (name: string, node: string, ...flags: readonly string[]): Promise<string> =>
    n1.agent.mustCli(
      ...['service', 'create', '--detach', '--name', name, '--network', 'back', ...flags],
      ...['--constraint', `node.hostname==${node}`, `${image.name}:1`],
    )
  await Promise.all([create('web', 'n4', '--publish', '8080:8080'), create('client', 'n1')])
  const overlayRequest = 'timeout 2 wget -q -O - http://web:8080/'
  const isServed = async (): Promise<boolean> =>
    /version 1/.test(await n1.agent.host.fetch('http://127.0.0.1:8080/', 2_000)) &&
    /version 1/.test(await n1.agent.mustCli('exec', 'client', 'sh', '-c', overlayRequest))
  await n1.until('response of web', isServed)
  await Promise.all(near.map((machine, index) => machine.lease(`10.77.0.${101 + index}`)))
  const moved = { n1: '10.77.0.101', n2: '10.77.0.102', n3: '10.77.0.103', n4: '10.77.0.104' }
  await n1.awaitAddresses(moved)
  await n1.until('response of web', isServed)
  const listening = await n2.agent.host.run(['ss', '--no-header', '-ltn', 'sport = 2377'])
  t.match(listening.stdout, /^\S+\s+\d+\s+\d+\s+10\.77\.0\.102:2377\s+\S+\s*$/)
  await n1.agent.mustCli('service', 'rm', 'web', 'client')
})

t.test('agents that start before their leases arrive find each other', async () => {
  await Promise.all(near.map((machine) => machine.kill()))
  await Promise.all(near.map((machine) => machine.sh('ip -4 addr flush dev eth0')))
  await Promise.all(near.map((machine) => machine.start()))
  await Promise.all(near.map((machine, index) => machine.lease(`10.99.0.${31 + index}`)))
  await n1.awaitAddresses({
    n1: '10.99.0.31',
    n2: '10.99.0.32',
    n3: '10.99.0.33',
    n4: '10.99.0.34',
  })
})

t.test('managers that exchange addresses find each other without broadcasts', async () => {
  for (const { agent } of near) agent.host.blockUdp()
  await Promise.all([n1.lease('10.99.0.32'), n2.lease('10.99.0.33'), n3.lease('10.99.0.31')])
  for (const machine of near) await machine.sh('ip neigh flush all')
  await n1.awaitAddresses({
    n1: '10.99.0.32',
    n2: '10.99.0.33',
    n3: '10.99.0.31',
    n4: '10.99.0.34',
  })
})

t.test('reconnect tells managers without a leader and workers where to go', async (t) => {
  await n5.agent.mustCli('swarm', 'init')
  await Promise.all(near.map((machine, index) => machine.lease(`10.99.0.${41 + index}`)))
  await n4.awaitStatus(/agent reconnect/)
  await n1.awaitStatus(/agent reconnect.*agent recover/)
  t.match(await n4.agent.cli('join', await n5.token('worker')), { stderr: /agent reconnect/ })

  const wrong = await n4.agent.cli('reconnect', await n5.token('worker'), '10.99.0.41:1', 'n4')
  t.equal(wrong.code, 1)
  t.match(wrong.stdout, /^10\.98\.0\.15:2377 belongs to another cluster/m)
  t.match(wrong.stdout, /^10\.99\.0\.41:1 did not respond/m)
  t.match(wrong.stdout, /^n4:2377 is this node itself/m)
  t.match(await n4.agent.cli('reconnect', 'a:b'), { code: 1, stderr: /invalid manager address/ })

  await n3.kill()
  t.match(await n4.agent.cli('reconnect', '10.99.0.43'), { code: 1, stderr: /keeps trying/ })
  await n4.kill()
  await Promise.all([n3.start(), n4.start()])
  const done = await n1.agent.mustCli('reconnect', '10.99.0.42', '10.99.0.43:2377')
  t.match(done, /10\.99\.0\.42:2377 is a manager of this cluster.*This node is connected/s)
  await n1.awaitAddresses({
    n1: '10.99.0.41',
    n2: '10.99.0.42',
    n3: '10.99.0.43',
    n4: '10.99.0.44',
  })
  for (const { agent } of near) agent.host.unblockUdp()
})

t.test('a manager that was demoted while the others moved returns as a worker', async () => {
  await n3.kill()
  await n1.until('demotion', async () => (await n1.agent.cli('node', 'demote', 'n3')).code === 0)
  await Promise.all([n1, n2, n3].map((machine, index) => machine.lease(`10.99.0.${61 + index}`)))
  await n3.start()
  await n1.awaitAddresses({ n1: '10.99.0.61', n2: '10.99.0.62', n3: '10.99.0.63' })
})

t.test('status reports an explicit address for as long as the machine lacks it', async () => {
  await n4.kill()
  n4.flags = ['--advertise-addr', '10.99.0.44']
  await n4.start()
  await n4.lease('10.99.0.54')
  await n1.awaitStatus(/n4: This machine no longer has the address 10\.99\.0\.44/)
  await n4.awaitStatus(/no longer has the address 10\.99\.0\.44/)
  await n4.lease('10.99.0.44')
  await n1.awaitStatus(/^(?!.*no longer has the address).+/)
})

t.test('reconnect works on a locked manager', async (t) => {
  await n1.agent.mustCli('swarm', 'update', '--autolock')
  const key = await n1.agent.mustCli('swarm', 'unlock-key', '-q')
  await n1.kill()
  for (const { agent } of [n1, n2]) agent.host.blockUdp()
  await Promise.all([n1.lease('10.99.0.71'), n2.lease('10.99.0.72')])
  await n1.start()
  t.match(await n1.agent.mustCli('reconnect', '10.99.0.72'), /is a manager.*"agent unlock"/s)
  t.match(await n1.agent.cliWith(`${key}\n`, 'unlock'), { code: 0 })
  await n1.awaitAddresses({ n1: '10.99.0.71', n2: '10.99.0.72' })
})

t.test('nodes that have only IPv6 find each other after a new prefix', async () => {
  const pair = [n3, n4]
  await Promise.all([n1.kill(), n2.kill()])
  for (const machine of pair) {
    await machine.kill()
    await machine.sh('ip -4 addr flush dev eth0')
    machine.agent.wipe()
    machine.flags = []
  }
  await Promise.all(pair.map((machine) => machine.start()))
  await n3.agent.mustCli('swarm', 'init')
  await n4.agent.mustCli('swarm', 'join', '--token', await n3.token('worker'), '[fd99::13]:2377')
  await Promise.all(
    pair.map((machine, index) =>
      machine.sh(
        `ip -6 addr flush dev eth0 scope global; ip addr add fd77::${index + 3}/64 dev eth0 nodad`,
      ),
    ),
  )
  await n3.awaitAddresses({ n3: 'fd77::3', n4: 'fd77::4' })
})
