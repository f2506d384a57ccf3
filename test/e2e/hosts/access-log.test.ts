// Tests the lines that the real web proxy writes, and `service logs --access` on real agents.

import { existsSync, readdirSync } from 'node:fs'
import { connect as connectHttp2 } from 'node:http2'
import { join } from 'node:path'
import t from 'tap'
import { startAgent } from '../../support/agent.ts'
import { openLab } from '../../support/lab.ts'
import { httpTask, openWeb, RawClient, site, until, upstream } from '../../support/web/web.ts'

t.test('each request of a logged route gets one line', async (t) => {
  const lines: string[] = []
  const web = await openWeb(t, {
    onAccess: (batch) => lines.push(...batch.lines.map(({ text }) => text)),
  })
  let isWaiting = false
  const task = await httpTask(t, 'one', (request, response) => {
    if (request.url === '/bad') request.socket.end('nonsense\r\n\r\n')
    else if (request.url === '/wait') isWaiting = true
    else response.end('hello')
  })
  await web.serve({
    sites: [
      site('shop.test', { isLogged: true }),
      site('secure.test', { isLogged: true, http: 'redirect' }),
      site('quiet.test'),
    ],
    upstreams: [upstream('shop', [task], { trustedProxies: ['127.0.0.2/32'] })],
  })
  let count = 0
  const next = async (): Promise<string> => {
    await until('the line arrives', () => lines.length > count)
    return (lines[count++] ?? '').replace(/ \d+ms /, ' ')
  }

  await web.ask('http://quiet.test/')
  const headers = { 'user-agent': 'a "b"\t\x9b', cookie: 'c=1', 'x-forwarded-for': '192.0.2.7' }
  await web.ask('https://shop.test/a?q=1&access_token=abc', { headers })
  t.equal(
    await next(),
    '127.0.0.1 shop.test "GET /a?q=1&access_token=REDACTED HTTP/1.1" 200 5 task=one agent="a \\x22b\\x22\\x09\\x9b"',
  )
  await web.ask(`http://shop.test/${'x'.repeat(9_000)}`, { headers, from: '127.0.0.2' })
  t.match(await next(), /^192\.0\.2\.7 shop.test "GET \/x{1023}\.\.\. HTTP/)
  new RawClient(t, web.ports.http).send('GET / HTTP/1.0\r\nHost: secure.test\r\n\r\n')
  t.match(await next(), /"GET \/ HTTP\/1.0" 308 \d+ task=- agent=""$/)
  const session = connectHttp2(`http://127.0.0.1:${web.ports.http}`)
  t.teardown(() => session.destroy())
  session.request({ ':authority': 'shop.test', ':path': '/bad' }).resume()
  t.match(await next(), /"GET \/bad HTTP\/2.0" 502 \d+ task=one agent="" reason=".+"$/)
  const gone = new RawClient(t, web.ports.http).send(
    'GET /wait HTTP/1.1\r\nHost: shop.test\r\n\r\n',
  )
  await until('the task has the request', () => isWaiting)
  gone.socket.resetAndDestroy()
  t.match(await next(), /"GET \/wait HTTP\/1.1" 499 0 task=one .*aborted/)
  t.equal(lines.length, count)
})

t.test('a manager shows the requests that all nodes have served', async (t) => {
  const lab = await openLab({ hosts: 2 })
  t.teardown(() => lab.close())
  const [manager, worker] = await Promise.all([
    startAgent(lab.host(0), {}),
    startAgent(lab.host(1), {}),
  ])
  await manager.mustCli('swarm', 'init', '--acme', 'off')
  await worker.mustCli('join', await manager.mustCli('token', 'worker', '-q'))
  const create = 'service create --detach --no-resolve-image --replicas 0 --name shop'
  await manager.mustCli(...create.split(' '), '--label', 'skep.host=shop.lan', 'web')
  const read = (...flags: string[]): Promise<string> =>
    manager.mustCli('service', 'logs', '--access', ...flags, 'shop')
  t.match(await manager.cli('service', 'logs', '--access', 'shop'), {
    code: 1,
    stderr: 'agent service update --label-add skep.host.log=true shop',
  })
  await manager.mustCli(
    'service',
    'update',
    '--detach',
    '--label-add',
    'skep.host.log=true',
    'shop',
  )

  for (const place of [1, 0]) {
    const url = `http://${lab.host(place).address}/from${place}`
    await until('the request is logged', async () => {
      await lab.host(0).run(['curl', '-s', '-m', '1', '-H', 'Host: shop.lan', url])
      return (await read()).includes(`/from${place} `)
    })
  }
  t.match(await read(), /^shop@n2 +\| \S+Z \S+ shop.lan "GET \/from1 .*\nshop@n1 .*\/from0 /s)
  t.match(await read('--tail', '1', '-t'), /^\S+\.\d{9}Z shop@n1 [^\n]*\/from0 [^\n]*$/)
  t.equal(await read('--since', '2099-01-01T00:00:00Z'), '')

  await worker.restart()
  await until('the lines survive a restart', async () => (await read()).includes('/from1 '))
  const directory = join(worker.stateDirectory, 'access-logs')
  t.ok(existsSync(directory))
  await manager.mustCli('service', 'rm', 'shop')
  await until('the files are deleted', () => readdirSync(directory).length === 0)
})
