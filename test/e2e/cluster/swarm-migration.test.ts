// Migrates a real Swarm to Skep on the same three machines, following docs/migrating-from-swarm.md. The
// agents are installed next to the Swarm. Each stack is deployed on Skep and removed from the
// Swarm, and finally the machines leave the Swarm.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { type Agent, startAgent } from '../../support/agent.ts'
import { docker, mustDocker } from '../../support/docker-cli.ts'
import { startEngine } from '../../support/engine.ts'
import { importTestImages } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { shell, web1 } from '../support/one-node.ts'

t.setTimeout(300_000)

// The stacks use host-mode ports and DNS round robin, because Swarm's routing mesh and virtual IPs
// need IPVS in the kernel.
const shopFile = `
version: "3.8"
services:
  db:
    image: ${shell}
    command: ["sh", "-c", "cat /run/secrets/password /motd >> /data/starts; trap 'exit 0' TERM; sleep 1d & wait"]
    networks: [back]
    secrets: [password]
    configs: [{ source: motd, target: /motd }]
    volumes: ["data:/data"]
    deploy: { endpoint_mode: dnsrr, placement: { constraints: [node.hostname == n2] } }
networks: { back: { driver: overlay } }
volumes: { data: {} }
secrets: { password: { external: true } }
configs: { motd: { external: true } }
`
const siteFile = `
version: "3.8"
services:
  web:
    image: ${web1}
    ports: [{ target: 8080, published: 8080, mode: host }]
    networks: [front]
    deploy: { replicas: 3, endpoint_mode: dnsrr, placement: { max_replicas_per_node: 1 } }
networks: { front: { driver: overlay } }
`

const lab = await openLab({ hosts: 3 })
t.teardown(() => lab.close())
const files = { shop: join(lab.directory, 'shop.yml'), site: join(lab.directory, 'site.yml') }
writeFileSync(files.shop, shopFile)
writeFileSync(files.site, siteFile)
const engines = await Promise.all(
  lab.hosts.map(async (host) => {
    const engine = await startEngine(host)
    await importTestImages(engine)
    return engine
  }),
)

/** Runs the docker CLI directly against the engine of the given host. */
function swarm(place: number, ...args: readonly string[]): Promise<string> {
  return mustDocker({ host: engines[place]?.url ?? '' }, ...args)
}

function containerOf(service: string, place: number): Promise<string> {
  const filter = `label=com.docker.swarm.service.name=${service}`
  return swarm(place, 'ps', '--quiet', '--filter', filter, '--filter', 'status=running')
}

/** Returns everything that the database has written to its volume. */
function rows(): Promise<string> {
  return swarm(1, 'run', '--rm', '--volume', 'shop_data:/data', shell, 'cat', '/data/starts')
}

const agents: Agent[] = []
const first = (): Agent => agents[0] as Agent

async function stateOf(stack: string): Promise<readonly string[]> {
  const flags = ['--filter', 'desired-state=running', '--format', '{{.CurrentState}}']
  const text = await first().mustCli('stack', 'ps', ...flags, stack)
  return text.split('\n').map((line) => line.split(' ')[0] ?? '')
}

/** Waits until Skep has exactly `count` containers, all created but not started. */
async function awaitMade(count: number): Promise<void> {
  await waitFor({ what: `${count} containers that wait`, timeoutMs: 50_000 }, async () => {
    const filters = ['--filter', 'label=skep.node', '--format', '{{.Status}}']
    const all = await Promise.all([0, 1, 2].map((place) => swarm(place, 'ps', '--all', ...filters)))
    const states = all.flatMap((text) => text.split('\n').filter(Boolean))
    return states.length === count && states.every((state) => state === 'Created')
  })
}

t.test('a real Swarm runs two stacks, one of them with a database', async (t) => {
  const { address = '' } = lab.hosts[0] ?? {}
  await swarm(0, 'swarm', 'init', '--advertise-addr', address)
  const token = await swarm(0, 'swarm', 'join-token', '--quiet', 'manager')
  for (const place of [1, 2]) await swarm(place, 'swarm', 'join', '--token', token, address)
  const input = { host: engines[0]?.url ?? '' }
  await mustDocker({ ...input, input: 'horse\n' }, 'secret', 'create', 'password', '-')
  await mustDocker({ ...input, input: 'hello\n' }, 'config', 'create', 'motd', '-')
  for (const [stack, path] of Object.entries(files)) {
    await swarm(0, 'stack', 'deploy', '--resolve-image=never', '--compose-file', path, stack)
  }
  await waitFor({ what: 'stacks on the Swarm', timeoutMs: 90_000 }, async () => {
    const all = [0, 1, 2].map((place) => containerOf('site_web', place))
    return (await Promise.all([...all, containerOf('shop_db', 1)])).every((id) => id !== '')
  })
  t.equal(await rows(), 'horse\nhello')
})

t.test('init names the process that uses its port and suggests --listen-addr', async (t) => {
  for (const [place, host] of lab.hosts.entries()) {
    const engine = engines[place]
    if (engine !== undefined) agents.push(await startAgent(host, { engine }))
  }
  const refused = await first().cli('init')
  t.match(refused.stderr, /:2377: the address is in use by dockerd \(process \d+\)/)
  const flag = /--listen-addr \S+:2378/.exec(refused.stderr)?.[0] ?? ''
  t.match(await first().mustCli('init', ...flag.split(' ')), /agent join \S+:2378\n/)
  const token = await first().mustCli('token', 'manager', '-q')
  for (const agent of agents.slice(1)) {
    await agent.mustCli('join', '--listen-addr', '0.0.0.0:2378', token)
  }
  await waitFor({ what: 'three nodes', timeoutMs: 30_000 }, async () => {
    const text = await first().mustCli('node', 'ls', '--format', '{{.Status}}')
    return text === 'Ready\nReady\nReady'
  })
})

t.test(
  'each stack is deployed next to the old stack and starts when the old stack is removed',
  async (t) => {
    const secret = await swarm(
      1,
      'exec',
      await containerOf('shop_db', 1),
      'cat',
      '/run/secrets/password',
    )
    const data = await swarm(0, 'config', 'inspect', '--format', '{{json .Spec.Data}}', 'motd')
    const config = Buffer.from(JSON.parse(data), 'base64').toString()
    const own = { host: first().url }
    await mustDocker({ ...own, input: `${secret}\n` }, 'secret', 'create', 'password', '-')
    await mustDocker({ ...own, input: config }, 'config', 'create', 'motd', '-')
    const deploy = (stack: 'shop' | 'site'): Promise<string> =>
      first().mustCli('stack', 'deploy', '--resolve-image=never', '-c', files[stack], stack)
    await deploy('shop')
    await deploy('site')
    await awaitMade(4)
    await first().mustCli('stack', 'rm', 'site')
    await awaitMade(1)
    await deploy('site')
    await awaitMade(4)
    t.equal(await rows(), 'horse\nhello', 'two databases never use the volume at the same time')
    t.match(await lab.host(0).fetch('http://127.0.0.1:8080/'), 'version 1.0')

    for (const stack of Object.keys(files)) await swarm(0, 'stack', 'rm', stack)
    await waitFor({ what: 'stacks on Skep', timeoutMs: 60_000 }, async () => {
      const states = [...(await stateOf('shop')), ...(await stateOf('site'))]
      return states.length === 4 && states.every((state) => state === 'Running')
    })
    t.equal(
      await rows(),
      'horse\nhello\nhorse\nhello',
      'the volume, the secret and the config were migrated',
    )
  },
)

t.test('Skep keeps working after the machines leave the Swarm', async (t) => {
  for (const place of [2, 1, 0]) await swarm(place, 'swarm', 'leave', '--force')
  t.same([...(await stateOf('shop')), ...(await stateOf('site'))], Array(4).fill('Running'))
  const client = { host: first().url }
  await mustDocker(
    client,
    ...['service', 'create', '--quiet', '--name', 'mesh', '--network', 'site_front'],
    ...['--publish', '8090:8080', '--constraint', 'node.hostname==n3', web1],
  )
  for (const { address } of lab.hosts) {
    t.match(await lab.host(0).fetch(`http://${address}:8080/`), 'version 1.0')
    t.match(await lab.host(0).fetch(`http://${address}:8090/`), 'version 1.0')
  }
  const web = await containerOf('site_web', 0)
  const asked = ['exec', web, 'wget', '-q', '-O', '-', 'http://mesh:8080/']
  const answer = await docker({ host: engines[0]?.url ?? '' }, ...asked)
  t.match(answer, { code: 0, stdout: /version 1\.0/, stderr: '' })
  const names = await swarm(0, 'network', 'ls', '--filter', 'scope=swarm', '--format', '{{.Name}}')
  t.equal(names, '', 'the engine has no network of the Swarm')
})
