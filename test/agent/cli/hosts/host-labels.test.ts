// Tests `swarm update --host-labels` and the warnings about proxy labels, using the real API with
// an in-memory cluster.

import t, { type Test } from 'tap'
import { labelsOf } from '../../../core/proxy-labels/reading.ts'
import { serviceBody } from '../../api/api.ts'
import { HostCluster } from '../../api/skep/host-support.ts'
import { type MemoryOptions, run } from '../support/memory-io.ts'

const services = {
  shop: 'R.r.rule=Host(`shop.example`)\nS.s.loadbalancer.server.port=3000',
  admin:
    'R.r.rule=Host(`shop.example`) && PathPrefix(`/admin`)\nR.r.middlewares=m\nM.m.basicauth.users=ali:HASH',
  wiki: 'R.wiki.rule=Host(`wiki.example`)\nR.wiki.middlewares=sso@file',
}
const table = `HOST                 SERVICE     HTTPS     ACCESS              PLAIN HTTP
shop.example         shop:3000   yes       public              served
shop.example/admin   admin       yes       password required   served, password unencrypted
`
const sentence =
  'WARNING: service wiki: router wiki is not served: middleware sso@file is not defined in the labels of any service\n'
const turnOn = 'swarm update --host-labels traefik'

async function start(t: Test) {
  const { api } = await HostCluster.start()
  t.teardown(api.close)
  const agent = (line: string, options?: MemoryOptions) =>
    run(['-H', `unix://${api.socket}`, ...line.split(' ')], options)
  await agent('swarm update --acme https://acme.example/directory')
  for (const [name, text] of Object.entries(services)) {
    await api.json('POST', '/services/create', { ...serviceBody(name), Labels: labelsOf(text) })
  }
  return { api, agent, setting: async () => (await api.json('GET', '/skep/host-labels')).Proxy }
}

t.test(
  '--host-labels lists the routes that become public, and service ps warns about the others',
  async (t) => {
    const { agent, setting } = await start(t)
    t.equal((await agent('service ps wiki')).err, '')
    const { exitCode, out, err } = await agent(turnOn)
    t.same([exitCode, out], [0, `${table}Swarm updated.\n`])
    t.match(err, sentence)
    t.match(err, /become public[\s\S]*accepts its terms/)
    t.equal((await agent('host ls -q')).out, 'shop.example\n')
    t.equal((await agent('service ps wiki')).err, sentence)
    t.notMatch((await agent('service ps shop')).err, 'wiki')
    await agent('swarm update --task-history-limit 3')
    t.equal(await setting(), 'traefik', 'other updates keep the setting')
    t.same(await agent('swarm update --host-labels none'), {
      exitCode: 0,
      out: 'Swarm updated.\n',
      err: '',
    })
    t.equal((await agent('host ls -q')).out, '')
  },
)

t.test(
  '--host-labels asks for confirmation on a terminal, and declining changes nothing',
  async (t) => {
    const { api, agent, setting } = await start(t)
    const both = `${turnOn} --task-history-limit 2`
    const limit = async () =>
      (await api.json('GET', '/swarm')).Spec.Orchestration.TaskHistoryRetentionLimit
    t.match(await agent(both, { isTty: true, input: '\n' }), { exitCode: 1, out: /Are you sure/ })
    t.same([await setting(), await limit()], ['none', 5])
    t.equal((await agent(both, { isTty: true, input: 'y\n' })).exitCode, 0)
    t.same([await setting(), await limit()], ['traefik', 2])
  },
)

t.test('--host-labels lists the routes but fails while a proxy publishes port 443', async (t) => {
  const { api, agent, setting } = await start(t)
  await agent('service create -d --no-resolve-image --name proxy -p 443:443 traefik')
  const refused = await agent(turnOn)
  t.same([refused.exitCode, refused.out], [1, table])
  t.match(refused.err, 'service proxy publishes port 443')
  t.match(await api.ask('POST', '/skep/host-labels', { Proxy: 'caddy' }), {
    body: /publishes port 443/,
  })
  t.equal(await setting(), 'none')
})

t.test('an unknown value of --host-labels is rejected', async (t) => {
  const { api, agent } = await start(t)
  t.match(await agent('swarm update --host-labels nginx'), {
    exitCode: 1,
    err: /traefik, caddy or none, not "nginx"/,
  })
  for (const body of [{}, [], { Proxy: 1 }]) {
    t.match(await api.ask('POST', '/skep/host-labels', body), { status: 400 })
  }
})

t.test('--host-labels names a service that has the labels only on its container', async (t) => {
  const { api, agent } = await start(t)
  const ContainerSpec = { Image: 'blog', Labels: labelsOf('R.b.rule=Host(`blog.example`)') }
  await api.json('POST', '/services/create', { Name: 'blog', TaskTemplate: { ContainerSpec } })
  t.match((await agent(turnOn)).err, /service blog: Skep ignores the container's label/)
})

t.test('--host-labels warns once about an ignored guard of a served route', async (t) => {
  const { api, agent } = await start(t)
  await api.json('POST', '/services/create', {
    Name: 'blog',
    Labels: labelsOf('R.b.rule=Host(`blog.example`)'),
    TaskTemplate: { ContainerSpec: { Image: 'blog', Labels: labelsOf('R.b.middlewares=m') } },
  })
  t.equal((await agent(turnOn)).err.match(/blog: Skep ignores/g)?.length, 1)
})
