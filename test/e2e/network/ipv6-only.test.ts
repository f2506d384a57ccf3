// Runs a cluster without address flags on hosts that have no IPv4 address. n1 and n3 use the built-in
// runtime, and n2 uses Docker. The switch is the outside world, with a resolver and a registry.

import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { Agent, agentCommand } from '../../support/agent.ts'
import type { Daemon } from '../../support/daemon.ts'
import { mustDocker } from '../../support/docker-cli.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, webImage } from '../../support/images/images.ts'
import { type Host, openLab } from '../../support/lab.ts'
import { releasedCommand, releasedSkipReason } from '../../support/released.ts'
import { selectVariants } from '../../support/variants.ts'
import { waitFor } from '../../support/wait.ts'

const timeoutMs = 90_000
const lab = await openLab({ hosts: 3 })
t.teardown(() => lab.close())
const variants = selectVariants(['cluster', 'restore', 'release'], ['cluster'])

async function sh(host: Host, script: string): Promise<string> {
  const { code, stdout, stderr } = await host.run(['sh', '-ec', script])
  if (code !== 0) throw new Error(`${script}: ${stderr}`)
  return stdout
}

/** A DNS server that gives outside.test the address 192.0.2.7, and knows no other name. */
const resolver = `
const socket = require('node:dgram').createSocket('udp6').bind(53, process.argv[1])
socket.on('message', (query, { port, address }) => {
  const question = query.subarray(12, query.indexOf(0, 12) + 5)
  const isKnown = question.includes('outside')
  const head = Buffer.from(isKnown ? '81800001000100000000' : '81830001000000000000', 'hex')
  const answer = Buffer.from(isKnown ? 'c00c000100010000003c0004c0000207' : '', 'hex')
  socket.send([query.subarray(0, 2), head, question, answer], port, address)
})`

// The switch has a second address that is on no host's link, so only a default route leads there.
const outside = 'fd55::1'
await lab.runOnSwitch(['ip', 'addr', 'add', `${outside}/128`, 'dev', 'lo'])
const files = join(lab.directory, 'outside')
mkdirSync(files)
writeFileSync(join(files, 'index.html'), 'outside')
const storage = { filesystem: { rootdirectory: join(files, 'images') } }
const http = { addr: `[${outside}]:5000` }
writeFileSync(join(files, 'registry.yml'), JSON.stringify({ version: 0.1, storage, http }))
lab.startOnSwitch('registry', ['docker-registry', 'serve', join(files, 'registry.yml')])
lab.startOnSwitch('web', ['busybox', 'httpd', '-f', '-p', `[${outside}]:80`, '-h', files])
lab.startOnSwitch('dns', [process.execPath, '-e', resolver, outside])
for (const host of lab.hosts) {
  await sh(host, 'ip -4 addr flush dev eth0; ip -6 route add default via fd99::1')
  await sh(host, `echo 'nameserver ${outside}' >/etc/resolv.conf`)
  // Like most registries, this one also has an IPv4 address, which the hosts cannot reach.
  await sh(host, `printf '192.0.2.7 reg.test\\n${outside} reg.test\\n' >>/etc/hosts`)
}

const registry = 'reg.test:5000'
const image = `${registry}/web:1`
const engine = await startEngine(lab.host(1), { flags: ['--insecure-registry', registry] })
const [n1, n2, n3] = [0, 1, 2].map((at) => new Agent(lab.host(at), {})) as [Agent, Agent, Agent]
const daemons = new Map<Agent, Daemon>()

function until(what: string, ask: () => Promise<boolean>): Promise<boolean> {
  const describe = (): string =>
    [...daemons.values()].map((each) => each.log().slice(-1_500)).join('\n')
  return waitFor({ what, timeoutMs, everyMs: 200, describe }, ask)
}

async function start(agent: Agent, command = agentCommand()): Promise<void> {
  const { host, socket, stateDirectory } = agent
  const flags =
    agent === n2
      ? ['--docker-host', engine.url]
      : ['--runtime', 'embedded', '--insecure-registry', registry]
  const places = ['--state-dir', stateDirectory, '--socket', socket]
  daemons.set(agent, host.start('agent', [...command, 'daemon', ...places, ...flags]))
  await until(
    `agent of ${host.name}`,
    async () => (await agent.request({ path: '/_ping' })).status === 200,
  )
}

async function reset(agent: Agent): Promise<void> {
  await daemons.get(agent)?.kill()
  agent.wipe()
}

const listenerOf = ({ host }: Agent): Promise<string> => sh(host, 'ss -Hltn sport = 2377')
const status = async (): Promise<string> => (await n1.cli('status')).stdout.replace(/\s+/g, ' ')

function awaitNodes(manager: Agent, want: RegExp): Promise<boolean> {
  const format = '{{.Hostname}} {{.Status}} {{.ManagerStatus}}'
  return until(`nodes ${want}`, async () =>
    want.test(await manager.mustCli('node', 'ls', '--format', format)),
  )
}

await Promise.all([n1, n2, n3].map((agent) => start(agent)))

t.test('the printed join command and a deferred join of a manager work', async (t) => {
  const [command = ''] = /(?<=^ +agent )join .*/m.exec(await n1.mustCli('init')) ?? []
  t.match(await sh(n2.host, `${agentCommand().join(' ')} -H ${n2.url} ${command}`), /as a worker/)

  // At first boot, the agent starts before the router has advertised a prefix.
  await sh(n3.host, 'ip -6 addr flush dev eth0 scope global')
  const token = await n1.mustCli('token', 'manager', '-q')
  await n3.mustCli('join', '--defer', '--state-dir', n3.stateDirectory, token)
  await sh(
    n3.host,
    `ip addr add ${n3.host.address6}/64 dev eth0 nodad; ip -6 route replace default via fd99::1`,
  )
  await awaitNodes(n1, /n1 Ready Leader\nn2 Ready \nn3 Ready Reachable/)
  const inspect = ['node', 'inspect', '-f', '{{.ManagerStatus.Addr}}', 'n3']
  await until('address of n3', async () => (await n1.mustCli(...inspect)) === '[fd99::13]:2377')
})

t.test('pulls, overlays, ports, domains and DNS work on both runtimes', async (t) => {
  await importImage(engine, webImage('1', `${registry}/web`))
  await until('push', async () => Boolean(await mustDocker({ host: engine.url }, 'push', image)))
  await mustDocker({ host: engine.url }, 'rmi', image)
  await n1.mustCli('network', 'create', '-d', 'overlay', 'four')
  await n1.mustCli('network', 'create', '-d', 'overlay', '--ipv6', 'six')
  const create = [
    'service',
    'create',
    '-d',
    '--mode',
    'global',
    '--constraint',
    'node.hostname!=n3',
  ]
  const routes = [
    '-p',
    '8080:8080',
    '--label',
    'skep.host=web.test:8080',
    '--label',
    'skep.host.https=off',
  ]
  await n1.mustCli(...create, '--name', 'web', '--network', 'four', ...routes, image)
  await n1.mustCli(...create, '--name', 'out', '--network', 'six', image)

  const curl = async (...args: readonly string[]): Promise<string> =>
    (await lab.runOnSwitch(['curl', '-sS', '-m', '3', '--noproxy', '*', ...args])).stdout
  const third = `[${n3.host.address6}]`
  await until('port', async () => /version 1/.test(await curl(`http://${third}:8080/`)))
  await until('domain', async () =>
    /version 1/.test(await curl('-H', 'Host: web.test', `http://${third}/`)),
  )
  for (const node of ['n1', 'n2']) {
    const prints = (service: string, script: string, want: RegExp): Promise<boolean> =>
      until(`${script} in ${service}.${node}`, async () =>
        want.test(
          await n1.mustCli('exec', `${service}.${node}`, 'timeout', '5', 'sh', '-c', script),
        ),
      )
    const tasks = 'nslookup -type=a tasks.web. | sed -n "s/^Address: \\(10\\..*\\)/\\1/p"'
    await prints(
      'web',
      `for ip in $(${tasks}); do wget -qO- $ip:8080; done`,
      /version 1.*version 1/s,
    )
    await prints('web', 'nslookup -type=a outside.test.', /192\.0\.2\.7/)
    await prints('out', `wget -qO- http://[${outside}]/`, /^outside$/)
  }
  await until('note', async () =>
    /The tasks of web on n1 and n2 cannot connect to hosts/.test(await status()),
  )
  await n1.mustCli('service', 'rm', 'web')
  t.notMatch(await status(), /cannot connect to hosts/)
})

t.test("Docker's CLI can join a manager and create a cluster", async (t) => {
  const token = await n1.mustCli('token', 'manager', '-q')
  await n2.mustCli('swarm', 'leave')
  const docker = (...args: readonly string[]) => mustDocker({ host: n2.url }, 'swarm', ...args)
  t.match(await docker('init'), /\[fd99::12\]:2377/)
  t.match(await listenerOf(n2), /\*:2377/)
  await docker('leave', '--force')
  t.match(await docker('join', '--token', token, '[fd99::11]:2377'), /as a manager/)
})

t.test('init and status explain a listen address that misses the advertised one', async (t) => {
  await n2.mustCli('swarm', 'leave', '--force')
  await sh(n2.host, 'ip addr add fd99::99/64 dev eth0 nodad')
  const flags = ['--listen-addr', '[fd99::99]', '--advertise-addr', 'fd99::12']
  const message = /advertises \[fd99::12\]:2377 but listens\s+only\s+on\s+\[fd99::99\]:2377/
  t.match(await n2.cli('swarm', 'init', ...flags), { code: 0, stderr: message })
  t.match(await n2.cli('status'), { code: 1, stdout: message })
  await n2.mustCli('swarm', 'leave', '--force')
})

if (variants.includes('restore'))
  t.test('a restored manager accepts nodes', async (t) => {
    await n2.mustCli('swarm', 'init')
    const [backup, keyFile] = [join(lab.directory, 'backup'), join(lab.directory, 'key')]
    const { stdout, stderr } = await n2.cli('backup', backup)
    writeFileSync(keyFile, /SWMKEY-\S+/.exec(stdout + stderr)?.[0] ?? '')
    await n2.mustCli('swarm', 'leave', '--force')
    await Promise.all([reset(n1), reset(n3)])
    await start(n1)
    await n1.mustCli('restore', '--key-file', keyFile, backup)
    t.match(await n2.mustCli('join', await n1.mustCli('token', 'worker', '-q')), /as a worker/)
    await n2.mustCli('swarm', 'leave')
  })

const skip = (await releasedSkipReason('2ebe45ec')) ?? false
if (variants.includes('release'))
  t.test(
    "a release's manager listens after an upgrade and after a rollback",
    { skip },
    async (t) => {
      const released = await releasedCommand(join(lab.directory, 'released'), '2ebe45ec')
      await start(n3, released)
      await n3.mustCli('swarm', 'init')
      t.match(await listenerOf(n3), /0\.0\.0\.0:2377/)
      for (const command of [agentCommand(), released]) {
        await daemons.get(n3)?.stop()
        await start(n3, command)
        await awaitNodes(n3, /n3 Ready Leader/)
        t.match(await n2.mustCli('join', await n3.mustCli('token', 'worker', '-q')), /as a worker/)
        await n2.mustCli('swarm', 'leave')
      }
    },
  )
