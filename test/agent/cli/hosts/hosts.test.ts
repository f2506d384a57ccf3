// Tests `agent host`, and the host name output of service, stack and swarm commands. The tests use
// the real API with an in-memory cluster.

import t, { type Test } from 'tap'
import { present } from '../../../../core/base/assert.ts'
import { learnLevel, startApi } from '../../api/api.ts'
import { chainOf, HostCluster, issuedEnd } from '../../api/skep/host-support.ts'
import { startApiServer } from '../support/api-server.ts'
import { type MemoryOptions, type RunResult, run } from '../support/memory-io.ts'

type Agent = (line: string, options?: MemoryOptions) => Promise<RunResult>

const agentAt =
  (host: string): Agent =>
  (line, options) =>
    run(['-H', host, ...line.split(' ')], options)
const create = 'service create --no-resolve-image --name'
const noDns =
  /^WARNING: (new\.example has no address in DNS: add a record that points to a node.*)\n$/

async function start(t: Test): Promise<{ readonly cluster: HostCluster; readonly agent: Agent }> {
  const cluster = await HostCluster.start()
  t.teardown(cluster.api.close)
  const agent = agentAt(`unix://${cluster.api.socket}`)
  await agent('swarm update --acme https://acme.example/directory')
  return { cluster, agent }
}

t.test('host ls prints a row for each path, and suggested fixes on stderr', async (t) => {
  const { cluster, agent } = await start(t)
  await cluster.create('shop', 'shop.example')
  await cluster.create('api', 'shop.example:8080/api')
  await cluster.create('blog', 'new.example:80')
  await cluster.create('plain', '[fd00::1]:80', { 'skep.host.https': 'off' })
  await cluster.listen('shop', [3000])
  await cluster.issue('shop.example')
  await cluster.failDns('new.example')
  const { out, err } = await agent('host ls')
  t.equal(
    out,
    `HOST               SERVICE     CERTIFICATE
[fd00::1]          plain:80    off
new.example        blog:80     not available yet: new.example has no address in DNS
shop.example       shop:3000   until ${issuedEnd}
shop.example/api   api:8080    until ${issuedEnd}
`,
  )
  t.match(err, noDns)
  const names = 'fd00::1\nnew.example\nshop.example\n'
  t.same(await agent('host ls -q'), { exitCode: 0, out: names, err: '' })
  t.equal((await agent('host ls -q --filter trouble=true')).out, 'new.example\n')
  t.equal((await agent('host ls -q --filter problem=true')).out, 'new.example\n')
  for (const field of ['Problem', 'Trouble']) {
    const table = await agent(`host ls -f problem=true --format table{{.${field}}}`)
    t.match(table.out, new RegExp(`^${field.toUpperCase()}\nnew\\.example has no address`), field)
  }
  const row = JSON.parse((await agent('host ls --format json -f service=api')).out)
  t.match(row, {
    Host: 'shop.example/api',
    Path: '/api',
    Expires: issuedEnd,
    Problem: /^$/,
    Trouble: /^$/,
  })
})

t.test(
  'every command describes a certificate or route problem with the same sentence',
  async (t) => {
    const { cluster, agent } = await start(t)
    await cluster.create('blog', 'new.example')
    await cluster.create('other', 'other.lan:80')
    await cluster.failDns('new.example')
    await cluster.listen('blog', [3000, 9229])
    const [{ Certificate, Routes }] = (await cluster.api.json('GET', '/skep/hosts')).Hosts
    t.match(Routes[0].Trouble, 'blog listens on 3000 and 9229: specify which port to use')
    const lines = [Certificate.Trouble, Routes[0].Trouble].map((text) => `WARNING: ${text}\n`)
    for (const line of [
      'host ls',
      'service ps blog',
      'service update blog',
      'service update -d blog',
    ]) {
      t.has(await agent(line), { exitCode: 0, err: lines.join('') }, line)
    }
    t.match(
      (await agent('service inspect --pretty blog')).out,
      `\nHosts:\n https://new.example: no certificate yet: new.example has no address in DNS\n ${lines.join(' ')}`,
    )
    t.equal((await agent('service ps -q blog')).err, '')
    t.equal((await agent('service ps other')).err, '', 'problems of other services are not shown')
  },
)

t.test('a node on which another program uses port 80 is reported once', async (t) => {
  const { cluster, agent } = await start(t)
  await cluster.create('shop', 'shop.lan:80')
  await cluster.create('blog', 'blog.lan:80')
  await cluster.sign()
  const reason = 'port 80/tcp is in use by nginx'
  const description = present(cluster.api.backend.stale().view.all('node')[0]?.description, 'n1')
  const deafPorts = ['shop', 'blog'].map((service) => ({
    port: 80,
    protocol: 'tcp' as const,
    service,
    reason,
  }))
  await cluster.api.backend.submit({
    type: 'node.describe',
    id: cluster.nodeId,
    address: '127.0.0.1',
    description: { ...description, deafPorts },
  })
  t.equal((await agent('host ls')).err, `WARNING: node n1: ${reason}\n`)
  t.equal((await agent('service update shop')).err, `WARNING: node n1: ${reason}\n`)
  t.equal((await agent('service ps shop')).err, `WARNING: node n1, service shop: ${reason}\n`)
})

t.test('service create waits for the certificate and then prints the URL', async (t) => {
  const { cluster, agent } = await start(t)
  let sleptMs = 0
  // The certificate arrives after the five seconds for which new tasks are monitored.
  const onSleep = async (ms: number): Promise<void> => {
    sleptMs += ms
    if (sleptMs === 8_000) await cluster.issue('shop.example')
  }
  const { out, err } = await agent(`${create} shop -l skep.host=shop.example:80 shop:1`, {
    onSleep,
  })
  t.match(out, new RegExp(`converged\nhttps://shop.example: certificate until ${issuedEnd}\n$`))
  t.match(err, /^Certificates will be requested from acme\.example, .* terms of service\. /)
  t.equal(sleptMs, 8_000)
})

t.test(
  'the wait for a certificate times out, and is skipped with --detach or after Ctrl-C',
  async (t) => {
    const { agent } = await start(t)
    const slow = await agent(`${create} a -l skep.host=a.example:80 shop:1`)
    t.match(slow, {
      exitCode: 0,
      out: /\nhttps:\/\/a\.example: no certificate yet: being ordered .*\n$/,
    })
    let sleeps = 0
    const onSleep = async (): Promise<void> => void sleeps++
    const detached = await agent(`${create} b -d -l skep.host=b.example:80 shop:1`, { onSleep })
    t.match(detached, { exitCode: 0, out: /^\w+\n$/, err: /^$/ })
    t.equal(sleeps, 0)
    t.match((await agent(`${create} c -q -l skep.host=c.example:80 shop:1`)).out, /^\w+\n$/)
    const ended = { onSleep, interruptAtSleep: 2 }
    t.notMatch((await agent(`${create} d -l skep.host=d.example:80 shop:1`, ended)).out, 'https:')
    t.equal(sleeps, 2, 'Ctrl-C stops the waits for both the tasks and the certificate')
    t.match(
      (await agent(`${create} e -l team=e shop:1`)).out,
      /converged\n$/,
      'a service without a host name prints no URL',
    )
  },
)

t.test('stack deploy and stack ps report the host names of their services', async (t) => {
  const { cluster, agent } = await start(t)
  const text = `services:
  web: { image: 'shop:1', deploy: { labels: { skep.host: 'shop.example:80,new.example:80' } } }
`
  const deploy = (flags: string) =>
    agent(`stack deploy --resolve-image never ${flags} site`, {
      files: { '/home/me/s.yml': text, 's.yml': text },
    })
  t.match(await deploy('-c s.yml'), { exitCode: 0, out: /Creating service site_web\n$/ })
  await cluster.issue('shop.example')
  await cluster.failDns('new.example')
  t.match((await deploy('-c s.yml')).err, noDns)
  t.match((await agent('stack ps site')).err, noDns)
  t.match(await deploy('-c s.yml --detach=false'), {
    out: /\nhttps:\/\/new\.example: no certificate yet: .*\nhttps:\/\/shop\.example: certificate until .*\n$/,
    err: noDns,
  })
})

t.test(
  'an internationalized name is shown as written, and is also found by its Punycode form',
  async (t) => {
    const { cluster, agent } = await start(t)
    await cluster.create('books', 'bücher.example:80')
    await cluster.failDns('xn--bcher-kva.example')
    const { out, err } = await agent('host ls')
    t.match(out, /^bücher\.example +books:80 +not available yet: bücher\.example has no address/m)
    t.match(err, /^WARNING: bücher\.example has no address/)
    const both = 'bücher.example xn--bcher-kva.example'
    t.equal(
      (await agent(`host inspect -f {{.Certificate.Failure.Detail}} ${both}`)).out,
      'NXDOMAIN\n'.repeat(2),
    )
    const completed = await run(['__complete', '--', 'host', 'retry', 'b'], {
      env: { AGENT_HOST: `unix://${cluster.api.socket}` },
    })
    t.equal(completed.out, 'bücher.example\n')
  },
)

t.test(
  'host retry works three times an hour, and reports names that cannot be retried',
  async (t) => {
    const { cluster, agent } = await start(t)
    await cluster.create('blog', 'new.example:80,panel.lan:80')
    for (let round = 0; round < 3; round++) {
      await cluster.failDns('new.example')
      t.same(await agent('host retry new.example'), { exitCode: 0, out: 'new.example\n', err: '' })
    }
    t.match((await agent('host retry new.example')).err, /^WARNING: .*already being ordered/)
    await cluster.failDns('new.example')
    t.match(await agent('host retry new.example panel.lan none.example'), {
      exitCode: 1,
      err: /3 times within an hour.*\n.*panel\.lan does not get its certificate from an ACME server.*\n.*no service uses the host name none\.example\n$/,
    })
    t.match(await agent('host inspect '), { exitCode: 1, err: /value is empty/ })
  },
)

t.test('host rekey says that the former certificate stays valid', async (t) => {
  const { cluster, agent } = await start(t)
  await cluster.create('blog', 'panel.lan:80')
  await cluster.sign()
  t.match(await agent('host rekey panel.lan'), {
    exitCode: 0,
    out: /^panel\.lan\n$/,
    err: /^WARNING: The former certificate of panel\.lan stays valid until /,
  })
})

t.test('host ca prints the root certificate, and waits while it is being created', async (t) => {
  const { cluster, agent } = await start(t)
  t.match(await agent('host ca'), {
    exitCode: 1,
    out: /^$/,
    err: /no root certificate yet: .*skep\.host/,
  })
  await cluster.create('panel', 'panel.lan:80')
  const { out } = await agent('host ca', { onSleep: () => cluster.sign() })
  t.equal(out, chainOf('root'))
  t.match((await agent('host ca')).err, /impersonate any website.*--autolock=true/)
  await agent('swarm update --autolock=true')
  t.equal((await agent('host ca')).err, '')
})

t.test('a missing certificate is reported together with the unencrypted password', async (t) => {
  const { cluster, agent } = await start(t)
  await learnLevel(cluster.api, 4)
  const Data = btoa('ann:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=')
  await cluster.api.ask('POST', '/secrets/create', { Name: 'users', Data })
  await cluster.create('blog', 'new.example:80')
  await cluster.failDns('new.example')
  t.notMatch((await agent('host ls')).err, 'plain HTTP')
  await cluster.create('admin', 'new.example:80/admin', { 'skep.host.auth': 'secret:users' })
  t.match((await agent('host ls')).err, 'asks for its password over plain HTTP')
})

t.test(
  '--acme can be set with or without other settings, and an invalid value changes nothing',
  async (t) => {
    const { cluster, agent } = await start(t)
    const settings = async () => ({
      ...(await cluster.api.json('GET', '/skep/acme')),
      ...(await cluster.api.json('GET', '/swarm')).Spec.Orchestration,
    })
    const both =
      'swarm update --task-history-limit 2 --acme https://b.example/d --acme-eab kid:a2V5'
    t.same(await agent(both), { exitCode: 0, out: 'Swarm updated.\n', err: '' })
    const want = { Directory: 'https://b.example/d', EABKeyID: 'kid', TaskHistoryRetentionLimit: 2 }
    t.has(await settings(), want)
    const rows = [
      ['--acme b.example', /is not a URL of the form/],
      ['--acme=', /is not a URL of the form/],
      ['--acme-eab kid:a2V5', /add --acme URL/],
      ['--acme off --acme-eab kid:a2V5', /also specify --acme URL/],
      ['--acme https://c.example/ --acme-eab a2V5', /KID:KEY/],
      ['--acme off --link thin', /invalid link/],
    ] as const
    for (const [flags, err] of rows) {
      t.match(
        await agent(`swarm update --task-history-limit 9 ${flags}`),
        { exitCode: 1, err },
        flags,
      )
    }
    t.has(await settings(), want)
    await agent('swarm update --task-history-limit 3')
    t.has(
      await settings(),
      { ...want, TaskHistoryRetentionLimit: 3 },
      'other updates keep the ACME settings',
    )
  },
)

t.test('init accepts --acme, and creates no cluster if the value is invalid', async (t) => {
  const api = await startApi()
  t.teardown(api.close)
  const agent = agentAt(`unix://${api.socket}`)
  t.match(await agent('swarm init --acme nonsense'), { exitCode: 1, err: /is not a URL/ })
  t.equal(api.backend.state().state, 'inactive')
  const { init } = api.backend
  Object.assign(api.backend, {
    init: (...words: Parameters<typeof init>) => init(...words).then(() => learnLevel(api, 3)),
  })
  t.match(await agent('swarm init --acme off'), { exitCode: 0, err: /^On a machine outside.*\s*$/ })
  t.has(await api.json('GET', '/skep/acme'), { Directory: 'off' })
})

t.test(
  'host name commands report that an agent without host name support is too old',
  async (t) => {
    const service = { ID: 's1', Spec: { Name: 'web', Labels: { team: 'a' } } }
    const server = await startApiServer({
      'GET /swarm': () => ({ body: { Spec: {} } }),
      'GET /services/': () => ({ body: service }),
    })
    t.teardown(server.close)
    const agent = agentAt(server.host)
    const lines = ['host ls', 'host ca', 'host inspect a.lan', 'host retry a.lan']
    for (const line of [...lines, 'swarm update --acme off', 'swarm init --acme off']) {
      t.match(
        await agent(line),
        { exitCode: 1, err: /too old to support host names: upgrade it/ },
        line,
      )
    }
    t.notOk(server.requests.some(({ path }) => path === '/swarm/init'))
    t.has(await agent('service inspect --pretty web'), { exitCode: 0, err: '' })
  },
)
