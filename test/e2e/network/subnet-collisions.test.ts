// A node has a route for the subnet of each network that it runs. These tests check on both runtimes
// that such a route hides nothing that the node could reach before.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { resolvConf } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { type OneNode, openBareNode, openOneNode, web1 } from '../support/one-node.ts'

const [router, neighbour] = ['10.99.0.1', '10.0.1.4']
const withDocker = await openOneNode(t, { isFresh: true })
const { lab } = withDocker
const builtIn = await openBareNode(lab, withDocker.client)
// The hosts reach this address only through their default route.
await lab.runOnSwitch(['ip', 'address', 'add', `${neighbour}/32`, 'dev', 'br1'])

async function ip({ host }: OneNode, line: string): Promise<void> {
  const { code, stderr } = await host.run(['ip', ...line.split(' ')])
  if (code !== 0) throw new Error(`ip ${line}: ${stderr}`)
}

async function createNetwork(node: OneNode, name: string, driver = 'overlay'): Promise<string> {
  await node.must('network', 'create', '--driver', driver, name)
  return node.must('network', 'inspect', '--format', '{{(index .IPAM.Config 0).Subnet}}', name)
}

/** Waits until the neighbour gets a response from the published port, and the status is quiet. */
async function awaitServed(node: OneNode): Promise<void> {
  const curl = ['curl', '-fsm', '2', '--interface', neighbour, `http://${node.host.address}:8080/`]
  const wait = { timeoutMs: 60_000, describe: () => node.explain('web') }
  await waitFor({ what: 'a response to the neighbour', ...wait }, async () => {
    return (await lab.runOnSwitch(curl)).code === 0
  })
  await waitFor({ what: 'a quiet status', ...wait }, async () => {
    return (await node.agent.cli('status')).code === 0
  })
}

for (const [runtime, node] of Object.entries({ Docker: withDocker, 'built-in': builtIn })) {
  await t.test(
    `a network hides neither a neighbour nor a known address (${runtime})`,
    async (t) => {
      const resolvers = 'nameserver 10.56.9.53\nnameserver 172.17.9.53\n'
      writeFileSync(join(node.host.directory, 'resolv.conf'), `${resolvConf}${resolvers}`)
      await ip(node, `route add 10.57.9.0/24 via ${router} table 52`)
      await ip(node, 'rule add lookup 52')
      await ip(node, 'route add 192.0.2.0/24 via 10.58.9.1 dev eth0 onlink')
      await node.must('swarm', 'init')
      const subnet = await createNetwork(node, 'first')
      await node.create('web', '--network', 'first', '--publish', '8080:8080', web1)
      await node.awaitRunning('web', { count: 1 })
      const ping = await node.host.run(['busybox', 'ping', '-c', '1', '-W', '5', neighbour])
      t.equal(ping.code, 0, 'the node reaches its neighbour')
      await awaitServed(node)
      t.equal(subnet, '10.59.0.0/24')
    },
  )

  await t.test(`a route for 10.0.0.0/8 is reported and avoided (${runtime})`, async (t) => {
    await ip(node, `route add 10.0.0.0/8 via ${router}`)
    // A restart saves the wait for the periodic check of the routes.
    await node.agent.restart()
    const status = await waitFor({ what: 'the collision', timeoutMs: 60_000 }, async () => {
      const { stdout } = await node.agent.cli('status', '--format', '{{.Kind}} {{.Message}}')
      return stdout.startsWith('network ') && stdout
    })
    t.match(status, /first .*10\.59\.0\.0\/24.* route 10\.0\.0\.0\/8 on eth0/)
    t.equal(await createNetwork(node, 'second'), '172.16.129.0/24')
    const move = ['--network-add', 'second', '--network-rm', 'first']
    await node.must('service', 'update', '--detach', ...move, 'web')
    await waitFor({ what: 'the removal of the network', timeoutMs: 60_000 }, async () => {
      return (await node.docker('network', 'rm', 'first')).code === 0
    })
    await awaitServed(node)
  })
}

await t.test('swarm update changes the pool of future networks, and restores it', async (t) => {
  const { agent } = builtIn
  const pool = ['--default-addr-pool', '192.168.64.0/20', '--default-addr-pool-mask-length', '26']
  await agent.mustCli('swarm', 'update', ...pool, '--task-history-limit', '3')
  t.match(await builtIn.must('info'), /Pool: 192\.168\.64\.0\/20 .*SubnetSize: 26.*Limit: 3/s)
  t.equal(await createNetwork(builtIn, 'third'), '192.168.64.64/26')
  t.match(await agent.cli('swarm', 'update', '--default-addr-pool', 'x'), {
    code: 1,
    stderr: /CIDR/,
  })
  await agent.mustCli('swarm', 'update', '--default-addr-pool', '')
  t.equal(await createNetwork(builtIn, 'fourth'), '172.16.128.64/26')
})

await t.test(
  "a local network avoids resolvers and peers, but not a VPN's default route",
  async (t) => {
    const peer = '172.18.0.9'
    await ip(builtIn, `route add 128.0.0.0/1 via ${router}`)
    await lab.runOnSwitch(['ip', 'address', 'add', `${peer}/32`, 'dev', 'br1'])
    const url = `telnet://${builtIn.host.address}:8080`
    const client = lab.startOnSwitch('peer', ['curl', '-s', '--interface', peer, url])
    t.teardown(() => client.stop())
    await waitFor({ what: 'the connection', timeoutMs: 30_000 }, async () => {
      return (await builtIn.host.run(['ss', '-Htn', 'state', 'established'])).stdout.includes(peer)
    })
    t.equal(await createNetwork(builtIn, 'local', 'bridge'), '172.19.0.0/16')
  },
)
