// Tests the host name API: its responses, that it never returns a key, and the warning about an
// ACME server's terms of service.

import t, { type Test } from 'tap'
import { type Json, serviceBody, startApi, startCluster } from '../api.ts'
import { chainOf, HostCluster, issuedEnd, secretWord } from './host-support.ts'

const authority = { Directory: 'https://acme.example/directory' }

async function start(t: Test): Promise<HostCluster> {
  const cluster = await HostCluster.start()
  t.teardown(cluster.api.close)
  return cluster
}

t.test(
  'a host name is shown with its routes and the result of its certificate order',
  async (t) => {
    const cluster = await start(t)
    await cluster.create('api', 'shop.example:8080/api', { 'skep.host.strip': 'true' })
    await cluster.create('shop', 'shop.example')
    const inspect = () => cluster.api.json('GET', '/skep/hosts/shop.example')
    t.has(await inspect(), {
      Routes: [
        { Path: '/', ServiceName: 'shop', Pending: true },
        { Path: '/api', ServiceName: 'api', Ports: [8080], Strip: true, Pending: false },
      ],
      Certificate: { Source: 'authority', Pending: true, Trouble: '', Problem: '', Manager: 'n1' },
    })
    await cluster.listen('shop', [3000])
    await cluster.sign()
    await cluster.failDns('shop.example')
    t.match(await inspect(), {
      Routes: [{ Ports: [3000], Pending: false }],
      Certificate: {
        Trouble: /^shop\.example has no address in DNS: /,
        Pending: false,
        Problem: /^shop\.example/,
        StandIn: true,
        Temporary: true,
        Failure: { Kind: 'no-dns', Detail: 'NXDOMAIN', Tries: 1, NextTry: /^\d{4}-/ },
      },
    })
    t.equal((await cluster.api.ask('POST', '/skep/hosts/shop.example/retry')).status, 200)
    await cluster.issue('shop.example')
    const { Certificate } = await inspect()
    t.has(Certificate, {
      Status: `until ${issuedEnd}`,
      Trouble: '',
      Chain: chainOf('shop.example'),
    })
    t.notOk(Certificate.Failure)
  },
)

t.test('no route returns a private key', async (t) => {
  const cluster = await start(t)
  const { api } = cluster
  await api.ask('POST', '/skep/acme', { ...authority, EABKeyID: 'kid', EABKey: secretWord })
  await cluster.create('shop', 'shop.example,new.example,panel.lan')
  await cluster.sign()
  await cluster.issue('shop.example')
  await cluster.order('new.example')
  const paths = [
    ...['/skep/hosts', '/skep/host-ca', '/skep/acme', '/swarm', '/info', '/services'],
    ...['shop.example', 'new.example', 'panel.lan'].map((name) => `/skep/hosts/${name}`),
    `/events?since=0&until=${Math.floor(Date.now() / 1000) + 1}`,
  ]
  for (const path of paths) {
    const { status, body } = await api.ask('GET', path)
    t.equal(status, 200, path)
    t.notMatch(body, new RegExp(`${secretWord}|PRIVATE KEY`), path)
  }
  t.same(await api.json('GET', '/skep/acme'), {
    ...authority,
    EABKeyID: 'kid',
    Account: '',
    Email: '',
    PrivateNames: false,
    CACert: '',
    DNSSecret: '',
  })
  t.equal((await api.json('GET', '/skep/host-ca')).Certificate, chainOf('root'))
})

t.test('filters select host names and the routes of services', async (t) => {
  const cluster = await start(t)
  await cluster.create('shop', 'shop.lan:80,Bücher.lan:80')
  await cluster.create('shop2', 'shop.lan/two')
  await cluster.listen('shop2', [3000, 9229])
  const listed = async (filters: object): Promise<readonly string[]> => {
    const query = encodeURIComponent(JSON.stringify(filters))
    const { Hosts } = await cluster.api.json('GET', `/skep/hosts?filters=${query}`)
    return Hosts.flatMap((host: Json) => host.Routes.map((r: Json) => host.DisplayName + r.Path))
  }
  t.same(await listed({ service: ['shop'] }), ['shop.lan/', 'bücher.lan/'])
  t.same(await listed({ service: ['shop2'] }), ['shop.lan/two'])
  t.same(await listed({ trouble: ['true'] }), ['shop.lan/', 'shop.lan/two'])
  t.same(await listed({ trouble: ['false'] }), ['bücher.lan/'])
  t.same(await listed({ problem: ['true'] }), ['shop.lan/', 'shop.lan/two'])
  t.same(await listed({ problem: ['false'] }), ['bücher.lan/'])
  const [, { Trouble, Problem }] = (await cluster.api.json('GET', '/skep/hosts/shop.lan')).Routes
  t.match(Trouble, /9229/)
  t.equal(Problem, Trouble)
  t.has(await cluster.api.json('GET', '/skep/host-labels'), { Problem: '', Obstacle: '' })
  for (const name of ['bü', 'xn--b', 'BÜCHER.lan.']) {
    t.same(await listed({ name: [name] }), ['bücher.lan/'], name)
  }
  const wrong = await cluster.api.ask('GET', '/skep/hosts?filters={"id":["1"]}')
  t.match(wrong, { status: 400, body: /invalid filter 'id'/ })
})

t.test(
  'a host name is found in any spelling, and is shown as it is spelled in its label',
  async (t) => {
    const cluster = await start(t)
    await cluster.create('shop', 'Bücher.lan,xn--mnchen-3ya.lan,[fd00::1],*.shop.lan')
    const rows = [
      ['xn--bcher-kva.lan', 'bücher.lan'],
      ['BÜCHER.lan/api', 'bücher.lan'],
      ['münchen.lan', 'xn--mnchen-3ya.lan'],
      ['[FD00:0::1]', 'fd00::1'],
      ['*.shop.lan', '*.shop.lan'],
    ] as const
    for (const [asked, DisplayName] of rows) {
      const path = `/skep/hosts/${encodeURIComponent(asked)}`
      t.has(await cluster.api.json('GET', path), { DisplayName }, asked)
    }
    for (const name of ['other.lan', 'no%20name']) {
      const answer = await cluster.api.ask('GET', `/skep/hosts/${name}`)
      t.match(answer, { status: 404, body: /no service uses the host name/ })
    }
  },
)

t.test(
  'the first host name that uses an ACME server produces a warning about its terms of service',
  async (t) => {
    const cluster = await start(t)
    const { api } = cluster
    t.same(
      await cluster.create('panel', 'panel.lan'),
      [],
      'a private name does not use an ACME server',
    )
    t.same(await cluster.create('plain', 'plain.example', { 'skep.host.https': 'local' }), [])
    const { ID } = await api.json('POST', '/services/create', serviceBody('shop'))
    const { Version, Spec } = await api.json('GET', `/services/${ID}`)
    const { Warnings } = await api.json('POST', `/services/${ID}/update?version=${Version.Index}`, {
      ...Spec,
      Labels: { 'skep.host': 'shop.example' },
    })
    t.match(Warnings, [/from letsencrypt\.org, .* accepts its terms of service \(https:/])
    t.same(await cluster.create('blog', 'blog.example'), [], 'the second name produces no warning')
    t.match(await api.json('POST', '/skep/acme', authority), { Warnings: [/from acme\.example, /] })
    t.equal(
      (await api.ask('POST', '/skep/acme', authority)).body,
      '',
      'setting the same server again produces no warning',
    )
    t.equal((await api.ask('POST', '/skep/acme', { Directory: 'off' })).body, '')
    t.has(await api.json('GET', '/skep/acme'), { Directory: 'off' })
  },
)

t.test('invalid ACME settings are rejected and change nothing', async (t) => {
  const { api } = await start(t)
  const rows = [
    [{}, /"Directory/],
    [{ Directory: 1 }, /"Directory/],
    [{ Directory: '' }, /is not a URL/],
    [{ Directory: 'http://acme.example/' }, /is not a URL/],
    [{ Directory: 'off', EABKeyID: 'kid', EABKey: 'a2V5' }, /requires an ACME server/],
    [{ ...authority, EABKeyID: 'kid' }, /KID:KEY/],
  ] as const
  for (const [settings, body] of rows) {
    t.match(await api.ask('POST', '/skep/acme', settings), { status: 400, body })
  }
  t.match(await api.json('GET', '/skep/acme'), { Directory: /letsencrypt/ })
})

t.test('info lists the host names for which this node has no keys, with the remedy', async (t) => {
  const { api } = await start(t)
  const warning = async (): Promise<string> => (await api.json('GET', '/info')).Warnings.at(-1)
  t.notMatch(await warning(), 'HTTPS')
  Object.assign(api.backend, { namesWithoutKey: () => ['c.lan', 'a.lan', 'b.lan'] })
  t.match(
    await warning(),
    /cannot serve HTTPS for a\.lan and 2 more until it reaches a manager and receives the keys\.$/,
  )
  const state = { ...api.backend.state(), state: 'locked' }
  Object.assign(api.backend, { state: () => state })
  t.match(
    await warning(),
    /is locked, so it cannot serve HTTPS for a\.lan and 2 more\. Run "agent unlock"/,
  )
})

t.test(
  'the host routes explain that the node is not a manager, or that a manager is too old',
  async (t) => {
    const [alone, older] = [await startApi(), await startCluster()]
    t.teardown(() => Promise.all([alone.close(), older.close()]))
    for (const path of ['/skep/hosts', '/skep/hosts/a.lan', '/skep/host-ca', '/skep/acme']) {
      t.match(await alone.ask('GET', path), { status: 503, body: /not a swarm manager/ })
    }
    const refused = await older.ask('POST', '/skep/acme', authority)
    t.match(refused, { status: 400, body: /upgrade the agent of n1/ })
  },
)
