// Tests the access control of `agent ui`: links, keys, the Host check, the Content-Security-Policy,
// the allowed routes and the limits.

import t from 'tap'
import { askPage, openAnswer, openPage, redeemLink } from '../../../support/ui.ts'
import { waitFor } from '../../../support/wait.ts'
import { runningUi, script } from './running-ui.ts'

const scale = { path: '/run', body: { words: ['service', 'scale', 'web=3'] } }
const guarded = [
  { path: '/stream' },
  { path: '/history' },
  { path: '/ports?service=web' },
  ...['/config?service=web', '/schedules', '/stacks', '/volumes', '/domains'].map((path) => ({
    path,
  })),
  scale,
]

t.test('a link contains a 96-bit secret that can be exchanged for a key only once', async (t) => {
  const { link, pressEnter } = await runningUi(t)
  t.match(link, /^http:\/\/127\.0\.0\.1:\d+\/#[\w-]{16}$/)
  const answers = await Promise.all([redeemLink(link), redeemLink(link), redeemLink(link)])
  t.same(answers.map(({ status }) => status).sort(), [200, 401, 401])
  t.match(
    answers.find(({ status }) => status === 401)?.text,
    /already been used.*press Enter in the terminal where/,
  )
  t.notOk(answers.some(({ headers }) => 'set-cookie' in headers))
  t.equal((await redeemLink(pressEnter())).status, 200)
})

t.test('a link expires after ten minutes, but its key stays valid', async (t) => {
  const { link, pressEnter, pass } = await runningUi(t)
  const other = pressEnter()
  pass(10 * 60_000 - 1)
  const page = await openPage(link)
  pass(1)
  t.equal((await redeemLink(other)).status, 401)
  t.equal((await page.ask({ path: '/ports?service=web' })).status, 200)
})

t.test('a wrong secret is rejected and does not invalidate the link', async (t) => {
  const { link } = await runningUi(t)
  const secret = new URL(link).hash.slice(1)
  const statusOf = async (body: unknown) => (await askPage(link, { path: '/key', body })).status
  for (const wrong of ['', secret.slice(0, -1), `${secret}x`, `${secret}\0`]) {
    t.equal(await statusOf({ secret: wrong }), 401, JSON.stringify(wrong.length))
  }
  for (const body of ['{', 'null', {}, { secret: [secret] }]) t.equal(await statusOf(body), 400)
  t.equal(await statusOf({ secret, more: 'x'.repeat(5_000) }), 413)
  t.equal((await redeemLink(link)).status, 200)
})

t.test('a request without the key header can neither read nor change the cluster', async (t) => {
  const { link, pressEnter, api } = await runningUi(t)
  const key = (await openPage(pressEnter())).headers['skep-key']
  const tries = [{}, { 'skep-key': '' }, { 'skep-key': new URL(link).hash.slice(1) }]
  for (const headers of [...tries, { cookie: `skep-key=${key}` }]) {
    for (const ask of guarded) t.equal((await askPage(link, { ...ask, headers })).status, 401)
  }
  t.equal((await askPage(link, { path: `/stream?skep-key=${key}` })).status, 401)
  t.equal((await api.json('GET', '/services/web')).Spec.Mode.Replicated.Replicas, 2)
})

t.test('a foreign Host header gets 421 even with a key, but any port is accepted', async (t) => {
  const { link } = await runningUi(t)
  const page = await openPage(link)
  for (const host of ['shop.example', '127.0.0.1.shop.example:7377', 'localhost.shop.example']) {
    for (const ask of [{ path: '/' }, ...guarded]) {
      t.equal((await page.ask({ ...ask, headers: { host } })).status, 421, `${host} ${ask.path}`)
    }
  }
  for (const host of ['127.0.0.1:8000', 'localhost:8000', '[::1]:8000']) {
    t.equal((await page.ask({ path: '/', headers: { host } })).status, 200, host)
  }
})

t.test('every response has the Content-Security-Policy and no CORS headers', async (t) => {
  const { link } = await runningUi(t)
  const preflight = { method: 'OPTIONS', headers: { origin: 'http://shop.example' } }
  for (const ask of [{ path: '/' }, { path: '/stream' }, { path: '/run', ...preflight }]) {
    const { headers } = await askPage(link, ask)
    t.equal(
      headers['content-security-policy'],
      "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'",
    )
    t.equal(headers['x-content-type-options'], 'nosniff')
    t.notOk(Object.keys(headers).some((name) => name.startsWith('access-control')))
  }
})

t.test('a file is sent gzipped only to a client that accepts gzip', async (t) => {
  const { link } = await runningUi(t)
  const packed = await askPage(link, { path: '/page.js', headers: { 'accept-encoding': 'gzip' } })
  t.equal(packed.headers['content-encoding'], 'gzip')
  const plain = await askPage(link, { path: '/page.js' })
  t.same([plain.text, plain.headers['content-encoding']], [script, undefined])
})

t.test("a key gives access to the listed routes, but not to the agent's API", async (t) => {
  const page = await openPage((await runningUi(t)).link)
  const paths = ['/services', '/v1.46/secrets', '/swarm', '/skep/overview', '/../package.json']
  for (const path of paths) t.equal((await page.ask({ path })).status, 404, path)
  t.equal((await page.ask({ path: '/', method: 'DELETE' })).status, 404)
  for (const name of ['..', '..%2Fswarm', 'web%3Fx', '']) {
    for (const path of ['/ports?service=', '/config?service=', '/history?node=', '/stream?logs=']) {
      t.equal((await page.ask({ path: path + name })).status, 400, path + name)
    }
  }
  t.equal(
    (await page.ask({ path: '/ports?service=web' })).text,
    '{"Ports":[]}\n',
    'the service spec is not included',
  )
  t.match(await page.ask({ path: '/ports?service=no' }), {
    status: 404,
    text: /service no not found/,
  })
})

t.test('wrong input is refused, and names its field', async (t) => {
  const { link, written } = await runningUi(t)
  const page = await openPage(link)
  const lists = ['[{"toString":1}]', '[', `${'['.repeat(2_000)}${']'.repeat(2_000)}`]
  for (const words of [...lists, JSON.stringify(Array(17).fill('a'))]) {
    t.match(await page.ask({ path: `/preview?words=${words}` }), { status: 400, text: /words/ })
    t.match(await page.ask({ path: '/run', body: `{"words":${words}}` }), { status: 400 })
  }
  for (const [path, text] of [
    [`/requests?domain=${'a'.repeat(5_000)}`, /domain has 5000 characters, at most 4096/],
    ['/last-lines?crashed=a,b,c,d,e', /crashed has 5 items, at most 4/],
    ['/log?service=web&skip=1601', /skip must be a number from 0 to 1600/],
  ] as const)
    t.match(await page.ask({ path }), { status: 400, text })
  t.match(await page.ask({ path: `/?${'a'.repeat(20_000)}` }), { status: 431, text: /16384 bytes/ })
  t.match(await page.ask({ path: '/', method: 'BREW' }), { status: 400, text: /not valid HTTP/ })
  t.equal(written.err, '')
})

t.test(
  'a ninth browser is rejected while eight are active, and replaces one that becomes idle',
  async (t) => {
    const { pressEnter } = await runningUi(t)
    const pages = []
    for (let count = 0; count < 8; count++) pages.push(await openPage(pressEnter()))
    const looks = await Promise.all(pages.map((page) => page.look()))
    const ninth = pressEnter()
    t.match(await redeemLink(ninth), { status: 429, text: /already open in 8 browsers/ })
    looks[3]?.hangUp()
    await waitFor(
      { what: 'room', timeoutMs: 60_000 },
      async () => (await redeemLink(ninth)).status === 200,
    )
    const answers = await Promise.all(pages.map((page) => page.ask({ path: '/ports?service=web' })))
    t.same(
      answers.map(({ status }) => status),
      [200, 200, 200, 401, 200, 200, 200, 200],
    )
  },
)

t.test('the number of concurrent streams is limited', async (t) => {
  const { link } = await runningUi(t)
  const page = await openPage(link)
  for (let count = 0; count < 16; count++) await page.look()
  t.equal((await openAnswer(link, { path: '/stream', headers: page.headers })).statusCode, 429)
})

t.test('with --listen-addr the web UI is read-only', async (t) => {
  const { link, api, written } = await runningUi(t, { flags: ['--listen-addr', '127.0.0.2'] })
  t.match(written.out, /http:\/\/127\.0\.0\.2:.*read-only/s)
  const page = await openPage(link)
  t.match(await (await page.look()).next('hello', () => true), { type: 'hello', canRun: false })
  t.match(await page.ask(scale), { status: 403, text: /run the command in a terminal/ })
  t.equal((await api.json('GET', '/services/web')).Spec.Mode.Replicated.Replicas, 2)
})
