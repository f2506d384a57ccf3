// Tests that one client cannot occupy a port of the web proxy or a published port.

import { once } from 'node:events'
import { connect as connectHttp2 } from 'node:http2'
import t from 'tap'
import { agentCommand, startAgent } from '../../support/agent.ts'
import { openLab } from '../../support/lab.ts'
import { echoTask, freePorts, openWeb, RawClient, shop, until } from '../../support/web/web.ts'

const get = (host: string): string => `GET / HTTP/1.1\r\nHost: ${host}\r\n\r\n`
const options = { limits: { connectionsPerPortMax: 4 }, expected: 'ingress.full' }

const cases = [
  ['are silent', 'http', ''],
  ['get status 404', 'http', get('other.test')],
  ['are uploading', 'http', 'POST / HTTP/1.1\r\nHost: shop.test\r\nContent-Length: 9\r\n\r\n'],
  ['are in the TLS handshake', 'https', '\x16\x03\x01\x40\x00'],
] as const

for (const [what, scheme, text] of cases) {
  t.test(`a newcomer is served although connections that ${what} fill the port`, async (t) => {
    const web = await openWeb(t, options)
    await web.serve(shop([await echoTask(t, 'one')]))
    const port = web.ports[scheme]
    const clients = Array.from({ length: 5 }, () => new RawClient(t, port).send(text))
    await until('the port is full', () => clients.some(({ hasEnded }) => hasEnded))
    t.equal((await web.ask(`${scheme}://shop.test/`, { from: '127.0.0.2' })).status, 200)
    const counts = (): unknown => web.ingress.overflows().find((row) => row.port === port)
    await until('the eviction is counted', () =>
      web.ingress.overflows().some((row) => row.evicted > 0),
    )
    t.same(counts(), { port, refused: 1, evicted: 1 })
  })
}

for (const hasTask of [true, false]) {
  t.test(
    `a full published port ${hasTask ? 'with' : 'without'} a task admits a newcomer`,
    async (t) => {
      const web = await openWeb(t, options)
      const [port = 0] = await freePorts(1)
      const row = {
        port,
        protocol: 'tcp',
        serviceName: 'shop',
        backends: [await echoTask(t, 'one')],
      } as const
      web.ingress.setTable([hasTask ? row : { ...row, backends: [] }])
      await until('the port listens', () => web.ingress.status()[0]?.state === 'listening')
      const clients = Array.from({ length: 5 }, () => new RawClient(t, port).send('GET'))
      const endedCount = (): number => clients.filter(({ hasEnded }) => hasEnded).length
      await until('the port is full', () => endedCount() === 1)
      const newcomer = new RawClient(t, port, '127.0.0.2').send(get('shop.test'))
      await until('a connection is evicted', () => endedCount() === 2)
      web.ingress.setTable([row])
      await newcomer.hear(/ 200 /)
      t.same(web.ingress.overflows(), [{ port, refused: 1, evicted: 1 }])
      t.equal(web.ingress.status()[0]?.connections, 4)
    },
  )
}

t.test('status 429 closes the connection', async (t) => {
  const web = await openWeb(t)
  await web.serve(shop([await echoTask(t, 'one')], { clientConnectionsMax: 1 }))
  await new RawClient(t, web.ports.http).send(get('shop.test')).hear(/ 200 /)
  const second = await new RawClient(t, web.ports.http).send(get('shop.test')).ended()
  t.match(second.text, /^HTTP\/1.1 429 .*Connection: close/s)

  const session = connectHttp2(`http://127.0.0.1:${web.ports.http}`)
  t.teardown(() => session.destroy())
  const closed = once(session, 'close')
  const [head] = await once(session.request({ ':authority': 'shop.test' }).resume(), 'response')
  t.equal(head[':status'], 429)
  await closed
})

t.test('a client that uses all descriptors is reported, and keeps nobody out', async (t) => {
  const lab = await openLab({ hosts: 1 })
  t.teardown(() => lab.close())
  const host = lab.host(0)
  const agent = await startAgent(host, { command: ['prlimit', '--nofile=512', ...agentCommand()] })
  await agent.mustCli('swarm', 'init', '--acme', 'off')
  const create = 'service create --detach --no-resolve-image --replicas 0 --name shop'
  await agent.mustCli(...create.split(' '), '--label', 'skep.host=shop.lan', 'web')
  const ask = async (): Promise<string> =>
    (await host.run(['curl', '-s', '--interface', '127.0.0.2', 'http://127.0.0.1/'])).stdout
  await until('the proxy answers', async () => (await ask()) !== '')

  const flood = `for (let count = 0; count < 250; count++)
    require('node:net').connect(80, '127.0.0.1').on('error', () => {}).write(${JSON.stringify(get('other.lan'))})`
  host.start('flood', [process.execPath, '-e', flood])
  let status = ''
  await until('the status reports the port', async () => {
    status = (await agent.cli('status')).stdout
    return status.includes('port 80 has no file descriptors left')
  })
  t.match(status, 'LimitNOFILE')
  t.match(await ask(), 'no service in this cluster')
  await until('the eviction is counted', async () =>
    /^skep_ingress_full_total\{port="80",result="evicted"\} [1-9]/m.test(
      String((await agent.request({ path: '/skep/metrics' })).body),
    ),
  )
})
