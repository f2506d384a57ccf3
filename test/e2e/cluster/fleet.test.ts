// Runs one project with PostgreSQL and a migration in six shops. The manager n1 is behind one-to-one NAT,
// has the only image, and runs no task. Each box is behind its own router, and one is always offline.
// The box n2 uses Docker, n7 joins late, and n8 replaces n5.

import { cpSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { agentCommand, startAgent } from '../../support/agent.ts'
import { s3Credentials } from '../../support/backups/s3-server.ts'
import { startEngine } from '../../support/engine.ts'
import { applicationsOf, loadApplications } from '../../support/images/applications.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { Cluster } from '../support/cluster.ts'

const [n1, n2, n3, n4, n5, n6, n7, n8] = [0, 1, 2, 3, 4, 5, 6, 7]
const timeoutMs = 300_000
const lab = await openLab({ hosts: 8 })
t.teardown(() => lab.close())
for (const [place, host] of lab.hosts.entries()) host.putBehindNat(place === n1 ? 'cloud' : 'shop')
const engine = await startEngine(lab.host(n2))
const agents = await Promise.all(
  lab.hosts.map((host, place) =>
    startAgent(host, {
      hasAddressFlags: false,
      startTimeoutMs: timeoutMs,
      ...(place === n2 && { engine }),
    }),
  ),
)
const cluster = new Cluster({ lab, agents, engines: [] })
const manager = cluster.agent(n1)
const project = join(lab.directory, 'shop')
const file = join(project, 'compose.yaml')
cpSync(join(import.meta.dirname, '../fixtures/fleet'), project, { recursive: true })
const nameOf = (box: number): string => lab.host(box).name
const byPort = ['http://192.168.1.10:8080/cgi-bin/shop']
const byDomain = [
  '-k',
  '--resolve',
  'pos.internal:443:192.168.1.10',
  'https://pos.internal/cgi-bin/shop',
]

async function joinFleet(box: number): Promise<void> {
  const token = await manager.mustCli('token', 'worker', '-q')
  await cluster.must(box, 'join', token, lab.host(n1).publicAddress)
}

async function openShop(box: number): Promise<void> {
  await joinFleet(box)
  const labels = ['--label-add', 'kind=shop', '--label-add', `site=${nameOf(box)}`]
  await manager.mustCli('node', 'update', ...labels, nameOf(box))
}

async function disconnect(box: number): Promise<void> {
  lab.host(box).cut()
  await cluster.awaitNodes((lines) =>
    lines.some(({ hostname, status }) => hostname === nameOf(box) && status === 'Down'),
  )
}

function runLong(...args: readonly string[]) {
  return lab.host(n1).run([...agentCommand(), '--host', manager.url, ...args], timeoutMs)
}

function deploy(version: number, { schema = version, brokenOn = '', only = '' } = {}) {
  writeFileSync(
    join(project, '.env'),
    `VERSION=${version}\nMIGRATION=${schema}\nBROKEN_ON=${brokenOn}\n`,
  )
  const pilot = only === '' ? [] : ['--only', `node.hostname==${only}`]
  return runLong('stack', 'deploy', '-c', file, '--rollback-on-failure', ...pilot, 'shop')
}

/** Sends a request from the shop's own network. Returns an empty string if it fails. */
async function ask(box: number, request = byPort): Promise<string> {
  const router = ['nsenter', `--net=/run/netns/${lab.host(box).router.namespace}`]
  const curl = ['curl', '--silent', '--fail', '--noproxy', '*', '--max-time', '40', ...request]
  return (await lab.runOnSwitch([...router, ...curl], timeoutMs)).stdout
}

/** Returns the first response of this version, which shows whether the box started it in order. */
function firstResponse(box: number, version: number): Promise<string> {
  const describe = () => manager.mustCli('stack', 'ps', '--no-trunc', 'shop')
  return waitFor(
    { what: `version ${version} on ${nameOf(box)}`, timeoutMs, describe },
    async () => {
      const text = await ask(box)
      return text.includes(`version=${version} `) && text
    },
  )
}

const expected = (box: number, version: number, sales = 0): string =>
  `${nameOf(box)} version=${version} schema=${version} db=${nameOf(box)} sales=${sales}`

await t.test('each shop serves its own database through its port and its domain', async (t) => {
  await manager.mustCli('swarm', 'init')
  await loadApplications(manager, await applicationsOf(readFileSync(file, 'utf8')))
  const program = join(import.meta.dirname, '../../support/programs/s3-server.program.ts')
  const server = lab.startOnSwitch('s3', [process.execPath, program, '10.99.0.1'])
  const origin = await waitFor({ what: 'S3', timeoutMs }, () => /http:\S+/.exec(server.log())?.[0])
  const target = `RESTIC_REPOSITORY=s3:${origin}/bucket/shops\nRESTIC_PASSWORD=pw\n${s3Credentials}`
  await manager.cliWith(target, 'secret', 'create', 'backup', '-')
  for (const box of [n2, n3, n4, n5, n6]) await openShop(box)
  await disconnect(n4)
  t.match(await deploy(1), { code: 0, stderr: '1 of 5 nodes is down' })
  for (const box of [n2, n3, n5, n6]) {
    for (const request of [byPort, byDomain, byPort])
      t.equal(await ask(box, request), expected(box, 1))
  }
  t.notMatch((await lab.host(n1).run(['ss', '-ltn'])).stdout, /:(8080|443) /, 'n1 does not listen')
})

await t.test('a box has no data plane, and talks only to the manager', async (t) => {
  for (const box of [n2, n3]) {
    t.equal((await lab.host(box).run(['ip', 'tuntap'])).stdout, '')
    const { stdout } = await lab.host(box).run(['ss', '-tun', 'dport', '=', '2377'])
    t.same(new Set(stdout.match(/[\d.]+(?=:2377)/g)), new Set([lab.host(n1).publicAddress]))
  }
})

await t.test('a pilot and its migration reach the other boxes only when promoted', async (t) => {
  await disconnect(n6)
  t.match(await deploy(2, { only: 'n5' }), {
    code: 0,
    stdout: 'pilot revision 2 on 1 node, 2 offline, 2 held',
  })
  t.equal(await ask(n5), expected(n5, 2))
  t.match(await deploy(2), { code: 1, stderr: 'agent stack promote shop' })
  for (const box of [n2, n3]) {
    await cluster.must(
      box,
      'container',
      'stop',
      await cluster.must(box, 'container', 'ls', '-q', '-f', 'name=shop_pos'),
    )
    t.equal(await firstResponse(box, 1), expected(box, 1))
  }
  t.match(await runLong('stack', 'promote', '--rollback-on-failure', 'shop'), { code: 0 })
  t.match(await runLong('stack', 'promote', 'shop'), { code: 0, stdout: 'already get' })
  for (const box of [n2, n3, n5]) t.equal(await ask(box), expected(box, 2))
})

await t.test('a failed release returns to the last good one while boxes are away', async (t) => {
  t.match(await deploy(3, { brokenOn: 'all' }), { code: 1, stderr: 'runs revision 2 again' })
  for (const box of [n2, n3, n5]) t.match(await ask(box), `${nameOf(box)} version=2 `)
  t.equal(await ask(n6), expected(n6, 1))
})

await t.test('commands summarize the fleet, and select one box', async (t) => {
  for (const command of [['status'], ['stack', 'ls']])
    t.match((await manager.cli(...command)).stdout, /shop.* revision 2 on .* 2 offline/)
  const offline = ['--filter', 'state=offline', '--format', '{{.Name}}={{.Revision}}']
  t.equal(await manager.mustCli('stack', 'nodes', ...offline, 'shop'), 'n4=\nn6=1')
  const logs = await manager.cli('stack', 'logs', '--node', 'n3', 'shop', 'db')
  t.same(new Set(`${logs.stdout}${logs.stderr}`.match(/^db\S+/gm)), new Set(['db.n3']))
})

await t.test('offline boxes start in order after a power cut', async (t) => {
  await disconnect(n2)
  await Promise.all(
    [
      [n2, 2],
      [n6, 1],
    ].map(async ([box, version]) => {
      await lab.host(box).powerOff()
      await lab.host(box).powerOn()
      if (box === n2) await engine.start()
      await cluster.agent(box).start()
      t.equal(await firstResponse(box, version), expected(box, version))
      t.equal(await ask(box, byDomain), expected(box, version))
    }),
  )
})

await t.test('returning and new boxes migrate before they start the application', async (t) => {
  lab.host(n4).repair()
  lab.host(n6).repair()
  await openShop(n7)
  for (const box of [n6, n4, n7]) t.equal(await firstResponse(box, 2), expected(box, 2))
})

await t.test("a replacement starts with the dead box's labels and data", async (t) => {
  await ask(n5, [`${byPort[0]}?sell`])
  const id = await manager.mustCli('node', 'inspect', '--format', '{{.ID}}', 'n5')
  t.match(await runLong('volume', 'backup', `shop_db.var.lib.postgresql.data.${id}`), { code: 0 })
  await lab.host(n5).powerOff()
  await disconnect(n5)
  await joinFleet(n8)
  t.match(await runLong('node', 'replace', 'n5', 'n8'), { code: 0 })
  t.equal(await firstResponse(n8, 2), expected(n5, 2, 1))
})

await t.test('a box that takes a release late falls back alone', async (t) => {
  t.match(await deploy(4, { schema: 2, brokenOn: 'n2' }), { code: 0 })
  await disconnect(n6)
  lab.host(n2).repair()
  const describe = async () => (await manager.cli('status')).stdout
  await waitFor({ what: 'the fallback', timeoutMs, describe }, async () =>
    /n2.*fallen\s+back/s.test(await describe()),
  )
  t.equal(await firstResponse(n2, 2), expected(n2, 2))
  t.match(await ask(n3), 'version=4 ')
  t.match(await manager.mustCli('logs', 'shop_pos.n2'), 'version 4 is broken')
  t.match(await manager.cli('service', 'run', '--slot', 'n6', 'shop_pos', 'true'), {
    stderr: 'node n6 is down',
  })
  t.match(await deploy(5, { schema: 2 }), { code: 0 })
  t.match(await ask(n2), 'version=5 ')
})

await t.test('a request fails instead of leaving a shop whose task is missing', async (t) => {
  const evict = (service: string) =>
    manager.mustCli('service', 'update', '-d', '--constraint-add', 'node.hostname!=n3', service)
  for (const [service, outcome] of [
    ['shop_db', /^n3 .* db=none$/],
    ['shop_pos', /^$/],
  ] as const) {
    await evict(service)
    await waitFor({ what: `the end of ${service}`, timeoutMs }, async () =>
      outcome.test(await ask(n3)),
    )
    for (const request of [byPort, byDomain]) t.match(await ask(n3, request), outcome)
  }
})

await t.test('the status is quiet when the last box has returned', async (t) => {
  lab.host(n6).repair()
  const describe = async () => (await manager.cli('status')).stdout
  const isQuiet = async () => (await manager.cli('status')).code === 0
  await waitFor({ what: 'a quiet status', timeoutMs, describe }, isQuiet)
  t.match(await firstResponse(n6, 5), 'schema=2 db=n6')
})
