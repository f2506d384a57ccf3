// Tests sticky sessions by cookie through the real web proxy.

import { once } from 'node:events'
import { Agent, createServer } from 'node:http'
import { connect, createServer as createHttp2Server } from 'node:http2'
import { text } from 'node:stream/consumers'
import t, { type Test } from 'tap'
import { asId, type TaskId } from '../../../core/base/id.ts'
import type { HostTable, IngressBackend } from '../../../core/dispatch/host-table.ts'
import type { IngressPolicy } from '../../../core/object/ingress-policy.ts'
import {
  type Answer,
  asTask,
  httpTask,
  openWeb,
  RawClient,
  site,
  until,
  upstream,
  type Web,
} from '../../support/web/web.ts'

const stickyCookie = { name: 'route', attributes: ['Path=/', 'HttpOnly'] }
const sites = [site('shop.test', { stickyCookie })]

function tableOf(tasks: readonly IngressBackend[], policy: Partial<IngressPolicy> = {}): HostTable {
  return { sites, upstreams: [upstream('shop', tasks, policy)] }
}

function startTasks(t: Test, ...names: readonly string[]): Promise<IngressBackend[]> {
  return Promise.all(names.map((name) => httpTask(t, name, (_, response) => response.end(name))))
}

async function open(t: Test, table: HostTable): Promise<Web> {
  const web = await openWeb(t)
  await web.serve(table)
  return web
}

/** Returns the last cookie that the response sets, in the form of a Cookie header. */
function cookieOf({ headers }: Pick<Answer, 'headers'>): string | undefined {
  return headers['set-cookie']?.at(-1)?.split(';')[0]
}

/** Returns a function that makes requests like a browser. All browsers share one connection. */
function browsersOf(t: Test, web: Web) {
  const agent = new Agent({ keepAlive: true, maxSockets: 1 })
  t.teardown(() => agent.destroy())
  return (cookie = '') =>
    async (path = '/') => {
      const answer = await web.ask(`http://shop.test${path}`, { agent, headers: { cookie } })
      cookie = cookieOf(answer) ?? cookie
      return { task: answer.text, cookie, isSet: cookieOf(answer) !== undefined }
    }
}

t.test('users on one connection are spread, and keep their tasks on every node', async (t) => {
  const tasks = await startTasks(t, 'task-a', 'task-b', 'task-c')
  const [here, there] = [await open(t, tableOf(tasks)), await open(t, tableOf(tasks.toReversed()))]
  const [browserHere, browserThere] = [browsersOf(t, here), browsersOf(t, there)]
  const firsts = await Promise.all([1, 2, 3].map(() => browserHere()()))
  t.same(firsts.map(({ task }) => task).sort(), ['task-a', 'task-b', 'task-c'])
  await here.serve(tableOf([...(await startTasks(t, 'task-d')), ...tasks]))
  for (const { task, cookie } of [...firsts, ...firsts.toReversed()]) {
    t.match(cookie, /^route=[\da-f]{24}$/)
    for (const browser of [browserHere, browserThere])
      t.has(await browser(`a=1; ${cookie}; xroute=2`)(), { task, isSet: false })
  }
})

t.test('concurrent HTTP/2 requests each reach the task of their cookie', async (t) => {
  for (const protocol of ['http', 'h2c'] as const) {
    const create = protocol === 'http' ? createServer : createHttp2Server
    const start = (name: string): Promise<IngressBackend> =>
      asTask(
        t,
        name,
        create((_, response) => response.end(name)),
      )
    const table = tableOf(await Promise.all(['a', 'b', 'c'].map(start)))
    const web = await open(t, { ...table, sites: [site('shop.test', { stickyCookie, protocol })] })
    const browser = browsersOf(t, web)
    const users = await Promise.all(Array.from({ length: 30 }, () => browser()()))
    const session = connect(`http://127.0.0.1:${web.ports.http}`)
    t.teardown(() => session.destroy())
    const ask = ({ cookie }: { readonly cookie: string }): Promise<string> =>
      text(session.request({ ':authority': 'shop.test', cookie }))
    t.same(
      await Promise.all(users.map(ask)),
      users.map(({ task }) => task),
      protocol,
    )
  }
})

t.test('a cookie that names no usable task is replaced once', async (t) => {
  const stopping = createServer((_, response) => response.end('b'))
  const [a, c] = await startTasks(t, 'a', 'c')
  const web = await open(
    t,
    tableOf([a, await asTask(t, 'b', stopping), c].flatMap((one) => one ?? [])),
  )
  const browser = browsersOf(t, web)
  const [ofA = '', ofB = '', ofC = ''] = (await Promise.all([1, 2, 3].map(() => browser()()))).map(
    ({ cookie }) => cookie,
  )
  await web.ingress.drain(asId<TaskId>('a'), Date.now() + 60_000)
  await once(stopping.close(), 'close')
  const unknown = `${ofC.slice(0, -16)}${'0'.repeat(16)}`
  for (const old of [
    ofB,
    ofA,
    unknown,
    'route=',
    'route',
    'route=%00"\u00e9',
    `route=${'.'.repeat(4_000)}`,
  ]) {
    const visit = browser(old)
    t.same(await visit(), { task: 'c', cookie: ofC, isSet: true }, old.slice(0, 40))
    t.has(await visit(), { task: 'c', isSet: false })
  }
})

t.test('a retry stays with the task, unless the task also fails on a new connection', async (t) => {
  let failures = 0
  const flaky = await httpTask(t, 'flaky', ({ socket }, response) => {
    if (failures-- > 0) socket.destroy()
    else response.end('flaky')
  })
  const web = await open(t, tableOf([flaky, ...(await startTasks(t, 'other'))]))
  const visit = browsersOf(t, web)()
  const { cookie } = await visit()
  failures = 1
  t.has(await visit(), { task: 'flaky', isSet: false })
  failures = 1
  t.has(await browsersOf(t, web)(cookie)(), { task: 'other', isSet: true })
})

t.test('the cookie is added to those of the task, and is Secure only over HTTPS', async (t) => {
  const server = createServer((_, response) => {
    response.writeEarlyHints({ link: '</a.css>; rel=preload' })
    response.setHeader('Set-Cookie', ['a=1', 'b=2']).end()
  })
  server.on('upgrade', (_, socket) => {
    socket.write('HTTP/1.1 101 Switching\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\nhello')
  })
  const web = await open(
    t,
    tableOf([await asTask(t, 'a', server)], { trustedProxies: ['127.0.0.2/32'] }),
  )
  const plain = await web.ask('http://shop.test/')
  const own = `${cookieOf(plain)}; Path=/; HttpOnly`
  t.same(plain.headers['set-cookie'], ['a=1', 'b=2', own])
  const offloaded = { from: '127.0.0.2', headers: { 'x-forwarded-proto': 'https' } }
  for (const answer of [
    await web.ask('https://shop.test/'),
    await web.ask('http://shop.test/', offloaded),
  ])
    t.same(answer.headers['set-cookie'], ['a=1', 'b=2', `${own}; Secure`])
  const upgrade =
    'GET / HTTP/1.1\r\nHost: shop.test\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n'
  const client = await new RawClient(t, web.ports.http).send(upgrade).hear(/hello/)
  t.match(client.text, `\r\nSet-Cookie: ${own}\r\n`)
})

t.test('two services on one domain can use the same cookie name', async (t) => {
  const web = await open(t, {
    sites: [site('shop.test', { stickyCookie }, { stickyCookie, path: '/api', upstream: 'api' })],
    upstreams: [
      upstream('shop', await startTasks(t, 'a', 'b')),
      upstream('api', await startTasks(t, 'c', 'd')),
    ],
  })
  const visit = browsersOf(t, web)()
  const [page, api] = [await visit('/'), await visit('/api')]
  for (let round = 0; round < 2; round++) {
    t.has(await visit('/'), { task: page.task, isSet: false })
    t.has(await visit('/api'), { task: api.task, isSet: false })
  }
})

t.test('client affinity places new sessions, and a cookie takes precedence', async (t) => {
  const tasks = await startTasks(t, 'a', 'b', 'c')
  const browser = browsersOf(t, await open(t, tableOf(tasks)))
  const users = await Promise.all([1, 2, 3].map(() => browser()()))
  const web = await open(t, {
    ...tableOf(tasks, { affinity: 'client' }),
    sites: [site('shop.test')],
  })
  const { text: usual } = await web.ask('http://shop.test/')
  await web.serve(tableOf(tasks, { affinity: 'client' }))
  const withAffinity = browsersOf(t, web)
  await until('the route is sticky', async () => (await withAffinity()()).isSet)
  for (const { task, cookie } of users) {
    t.has(await withAffinity(cookie)(), { task, isSet: false })
    t.has(await withAffinity()(), { task: usual, isSet: true })
  }
})
