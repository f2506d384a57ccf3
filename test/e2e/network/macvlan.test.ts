// Gives services their own addresses on the lab's LAN. The manager has Docker, the worker has the built-in
// runtime, and the third host is a client.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { startAgent } from '../../support/agent.ts'
import { startEngine } from '../../support/engine.ts'
import { importTestImages } from '../../support/images/images.ts'
import { type Host, openLab } from '../../support/lab.ts'
import { ip } from '../../support/lab-commands.ts'
import { waitFor } from '../../support/wait.ts'
import { OneNode, openBareNode, web1 } from '../support/one-node.ts'

const lab = await openLab({ hosts: 3 })
t.teardown(() => lab.close())
const engine = await startEngine(lab.host(0), { flags: [] })
await importTestImages(engine)
const manager = new OneNode({ lab, engine, agent: await startAgent(lab.host(0), { engine }) })
await manager.must('swarm', 'init')
await lab.host(1).run('ip link add lan2 up type veth peer name lan3'.split(' '))
await lab.host(1).run('ip link set lan3 up'.split(' '))
const worker = await openBareNode(lab, lab.host(1))
await worker.agent.mustCli('join', await manager.agent.mustCli('token', 'worker', '-q'))
const [nodes, client] = [[manager, worker], lab.host(2)]
const patience = { timeoutMs: 60_000 }
const ipOn = (host: Host, words: string) => ip('-n', host.namespace, ...words.split(' '))

/** The second LAN is a cable between the nodes, with a switch that the test can split. */
function addCable({ host }: OneNode): void {
  ipOn(client, `link add to-${host.name} type veth peer name lan1 netns ${host.namespace}`)
  ipOn(client, `link set to-${host.name} master hub up`)
  ipOn(host, 'link set lan1 up')
}
ipOn(client, 'link add hub up type bridge')
ipOn(client, 'address add 192.168.7.1/24 dev hub')
nodes.forEach(addCable)
ipOn(client, 'address add fd77::1/64 dev eth0 nodad')

async function deploy(name: string, project: object): Promise<void> {
  const path = join(lab.directory, 'compose.yaml')
  writeFileSync(path, JSON.stringify(project))
  await manager.agent.mustCli('stack', 'deploy', '--wait', '-c', path, name)
}

const containerOf = (node: OneNode, name: string) => node.must('ps', '-q', '-f', `name=${name}`)
const inside = async (node: OneNode, name: string, script: string) =>
  node.must('exec', await containerOf(node, name), 'sh', '-ec', script)
const pageAt = (address: string, from = client) =>
  waitFor({ what: `a response of ${address}`, ...patience }, () =>
    from.fetch(`http://${address}:8080/`),
  )

const service = (node: string, hostname: string, more: object) => ({
  image: web1,
  pull_policy: 'never',
  restart: 'always',
  hostname,
  deploy: { placement: { constraints: [`node.hostname==${node}`] } },
  ...more,
})
const site = {
  services: Object.fromEntries(
    [1, 2].flatMap((n) => {
      const lan = {
        ipv4_address: `10.99.0.20${n}`,
        ipv6_address: `fd77::20${n}`,
        mac_address: `02:00:00:00:00:0${n}`,
      }
      return [
        [
          `both${n}`,
          service(`n${n}`, `b${n}`, { networks: { default: {}, lan }, ports: [`900${n}:8080`] }),
        ],
        [`only${n}`, service(`n${n}`, `o${n}`, { networks: ['lan'], ports: ['9000:8080'] })],
        [`plain${n}`, service(`n${n}`, `p${n}`, { mac_address: `02:00:00:00:01:0${n}` })],
      ]
    }),
  ),
  networks: {
    lan: {
      driver: 'macvlan',
      driver_opts: { parent: 'eth0' },
      enable_ipv6: true,
      ipam: {
        config: [{ subnet: '10.99.0.0/24', ip_range: '10.99.0.224/29' }, { subnet: 'fd77::/64' }],
      },
    },
  },
}
const addressOfEth0 = (node: OneNode, name: string) =>
  inside(node, name, "ip -4 -o address show eth0 | grep -o '[0-9.]*/' | tr -d /")

await t.test('a task is on the LAN, keeps its other networks, and reaches its node', async (t) => {
  ipOn(client, 'address add 10.99.0.224/32 dev eth0')
  await deploy('site', site)
  const chosen: string[] = []
  for (const [at, node] of nodes.entries()) {
    const [own, other] = [at + 1, 2 - at]
    const get = (from: string, target: string) =>
      inside(node, `${from}${own}`, `wget -qO- http://${target}/`)
    t.match(await pageAt(`10.99.0.20${own}`), `b${own}`)
    t.match(await pageAt(`[fd77::20${own}]`), `b${own}`)
    t.match(
      (await client.run(['ip', 'neigh', 'show', `10.99.0.20${own}`])).stdout,
      `02:00:00:00:00:0${own}`,
    )
    t.match(await pageAt(`10.99.0.20${own}`, node.host), `b${own}`, 'the node reaches its task')
    t.match(await client.fetch(`http://${node.host.address}:900${own}/`), `b${own}`)
    t.match(await get('only', `${node.host.address}:900${own}`), `b${own}`)
    t.match(await get('both', `plain${other}:8080`), `p${other}`)
    t.match(await get('plain', `both${other}:8080`), `b${other}`)
    for (const name of ['only', 'o'])
      t.match(await get('only', `${name}${other}:8080`), `o${other}`)
    t.match(await inside(node, `only${own}`, `ping -4 -c1 both${own}`), `(10.99.0.20${own})`)
    t.match(await inside(node, `only${own}`, 'ip route'), 'default via 10.99.0.1 dev eth0')
    t.match(await inside(node, `plain${own}`, 'ip link'), `02:00:00:00:01:0${own}`)
    const address = await addressOfEth0(node, `only${own}`)
    const format =
      '{{range $name, $it := .NetworkSettings.Networks}}{{$name}} {{$it.IPAddress}}{{end}}'
    t.equal(
      await node.must('inspect', '-f', format, await containerOf(node, `only${own}`)),
      `site_lan ${address}`,
    )
    chosen.push(address)
  }
  t.match(
    await manager.engineMust('inspect', await containerOf(manager, 'only1')),
    'ifname": "eth0',
    'newer engines need the names of the interfaces',
  )
  t.same(chosen.sort(), ['10.99.0.225', '10.99.0.226'], 'the addresses in use are skipped')
  t.notMatch(manager.agent.log() + worker.agent.log(), /no-way-back|lan\.check-failed/)
  t.equal(await manager.agent.mustCli('status', '--format', '{{.Kind}}'), '')
})

await t.test('a chosen address survives an update, a restart and a new agent', async (t) => {
  ipOn(client, 'address delete 10.99.0.224/32 dev eth0')
  await worker.agent.restart('kill')
  const check = async (node: OneNode, at: number): Promise<void> => {
    const name = `site_only${at + 1}`
    const before = await addressOfEth0(node, name)
    await manager.must('service', 'update', '--force', '--update-monitor=1s', name)
    const id = await containerOf(node, name)
    await node.must('restart', id)
    t.same([await containerOf(node, name), await addressOfEth0(node, name)], [id, before])
    t.match(await pageAt(before, node.host), `o${at + 1}`)
  }
  await Promise.all(nodes.map(check))
})

await t.test('a second network that Docker refuses on a LAN names the first', async (t) => {
  const lan = ['--driver=macvlan', '--scope=swarm', '--subnet=10.99.0.0/24', '--opt=parent=eth0']
  await manager.must('network', 'create', ...lan, '--ip-range=10.99.0.240/29', 'again')
  const flags = ['--network=again', '--constraint=node.hostname==n1', '--no-resolve-image']
  await manager.create('rival', ...flags, web1)
  await t.resolves(manager.awaitPs('rival', /network site_lan is already on the LAN/))
  await manager.must('service', 'rm', 'rival')
})

await t.test('a removed stack leaves no network or route', async (t) => {
  await manager.agent.mustCli('stack', 'rm', 'site')
  for (const node of nodes) {
    await waitFor(
      { what: 'the removal of the networks', ...patience },
      async () => !(await node.engineMust('network', 'ls')).includes('site_'),
    )
    t.notMatch((await node.host.run(['ip', 'route'])).stdout, /10\.99\.0\.2\d\d/)
  }
})

await t.test('an external network of the engine is replaced only if it is unused', async (t) => {
  await manager.must('network', 'create', '--subnet=192.168.90.0/24', 'back')
  await manager.must(
    'network',
    'create',
    '-d',
    'macvlan',
    '--subnet=10.99.0.0/24',
    '--opt=parent=eth0',
    'home',
  )
  await manager.must('create', '--name=idle', '--network=back', web1)
  const networks = { back: { ipv4_address: '192.168.90.9' }, home: { ipv4_address: '10.99.0.210' } }
  const project = {
    services: { app: service('n2', 'app', { networks }) },
    networks: { back: { external: true }, home: { external: true } },
  }
  await t.rejects(deploy('ext', project), /the container idle uses it/)
  await manager.must('rm', 'idle')
  const services = { app: { ...project.services.app, secrets: ['absent'] } }
  const secrets = { absent: { external: true } }
  await t.rejects(deploy('ext', { ...project, services, secrets }), /absent/)
  t.equal(
    await manager.must('network', 'inspect', '-f', '{{.Scope}}', 'back', 'home'),
    'local\nlocal',
  )
  await deploy('ext', project)
  t.match(await pageAt('10.99.0.210'), 'app')
  t.equal(await addressOfEth0(worker, 'ext_app'), '192.168.90.9')
})

await t.test("a project's home is the node that has the parent", async (t) => {
  const ipam = { config: [{ subnet: '192.168.8.0/24' }] }
  await deploy('home', {
    services: { hub: { image: web1, pull_policy: 'never', networks: ['lan'] } },
    networks: { lan: { driver: 'macvlan', driver_opts: { parent: 'lan2' }, ipam } },
  })
  t.equal(await addressOfEth0(worker, 'home_hub'), '192.168.8.2')
})

await t.test('a box returns to its old address if another device has the new one', async (t) => {
  const project = (ipv4_address: string) => ({
    'x-skep-each-node': true,
    services: { till: service('n2', 'till', { networks: { home: { ipv4_address } } }) },
    networks: { home: { external: true } },
  })
  await deploy('shop', project('10.99.0.215'))
  await t.rejects(deploy('shop', project(client.address)), /the task needs the address/)
  t.match(await pageAt('10.99.0.215'), 'till')
})

await t.test("with Swarm's form, only one node of a LAN has a fixed address", async (t) => {
  for (const node of nodes)
    await node.must(
      'network',
      'create',
      '--config-only',
      '--subnet=192.168.7.0/24',
      '--opt=parent=lan1',
      'cable',
    )
  await manager.must(
    'network',
    'create',
    '-d',
    'macvlan',
    '--scope=swarm',
    '--config-from=cable',
    'lan',
  )
  const flags = ['--mode=global', '--hostname={{.Node.Hostname}}', '--no-resolve-image']
  await manager.create('twin', ...flags, '--network=lan', '--label=skep.address=192.168.7.53', web1)
  const holders = async () =>
    (await Promise.all(nodes.map((node) => containerOf(node, 'twin')))).filter(Boolean)
  const conflict =
    /Running +Starting.*waits for the address 192\.168\.7\.53 on lan1, which the device/
  await manager.awaitPs('twin', conflict)
  t.equal((await holders()).length, 1)

  ipOn(client, 'link set to-n2 nomaster')
  await manager.awaitRunning('twin', { count: 2 })
  ipOn(client, 'link set to-n2 master hub')
  await manager.awaitPs('twin', conflict)
  t.equal((await holders()).length, 1, 'one gives way when two LANs are joined')

  for (const node of nodes) {
    for (const { host } of nodes) await host.run(['ip', 'link', 'delete', 'lan1'])
    addCable(node)
    t.match(await pageAt('192.168.7.53'), node.host.name, 'a parent that returns is used again')
  }
})
