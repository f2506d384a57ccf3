// Tests the web UI at its permanent address, with three managers, a worker and a floating address.
// Chromium and the other clients reach that address through a relay on the loopback interface.

import { once } from 'node:events'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { request } from 'node:https'
import { type AddressInfo, createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { connectProgram } from '../../../agent/base/child.ts'
import { present } from '../../../core/base/assert.ts'
import { limits } from '../../../core/base/limits.ts'
import { startAgent } from '../../support/agent.ts'
import { startAlertLab } from '../../support/alert-lab.ts'
import { importImage, webImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import type { PageAnswer, PageAsk } from '../../support/ui.ts'
import { waitFor } from '../../support/wait.ts'
import { openBrowser } from '../support/devtools.ts'
import { checkLegibility } from '../support/page.ts'
import { openTab } from '../support/tab.ts'

const [domain, floating, timeoutMs] = ['ui.example.lan', '10.99.0.200', 120_000]
const origin = `https://${domain}`
const lab = await openLab({ hosts: 4 })
t.teardown(() => lab.close())
const [{ manager, worker, url, awaitRequest }, second, third] = await Promise.all([
  startAlertLab(lab),
  startAgent(lab.host(2)),
  startAgent(lab.host(3)),
])
const managers = [manager, second, third]
const token = await manager.mustCli('token', 'manager', '-q')
for (const other of [second, third]) await other.mustCli('join', token)
await importImage(worker, webImage('1', 'shop/web'))
await manager.mustCli('address', 'add', '--constraint', 'node.role==manager', floating)

const relay = createServer((client) => {
  const enter = ['nsenter', `--net=/run/netns/${lab.namespace('sw')}`] as const
  const server = connectProgram([...enter, 'busybox', 'nc', '-w', '5', floating, '443'])
  client.on('error', () => undefined).on('close', () => server.destroy())
  client.pipe(server.on('error', () => client.destroy())).pipe(client)
})
await once(relay.listen(0, '127.0.0.1').unref(), 'listening')
const { port } = relay.address() as AddressInfo
const profile = mkdtempSync(join(tmpdir(), 'skep-page-'))
const browser = await openBrowser(profile, [
  `--host-resolver-rules=MAP *.example.lan 127.0.0.1:${port},MAP * ~NOTFOUND`,
  // The other clients of this test verify the certificate.
  ...['--ignore-certificate-errors', '--no-proxy-server'],
])
t.teardown(async () => {
  await browser.close()
  rmSync(profile, { recursive: true, force: true, maxRetries: 10 })
})

async function deploy(stack: string, web: object, ...flags: readonly string[]) {
  const path = join(manager.host.directory, 'stack.json')
  const placement = { constraints: ['node.role==worker'] }
  const labels = { 'skep.host': `${stack}.example.lan:8080` }
  const services = { web: { image: 'shop/web:1', deploy: { placement, labels }, ...web } }
  writeFileSync(path, JSON.stringify({ services }))
  return manager.cli('stack', 'deploy', '--resolve-image', 'never', ...flags, '-c', path, stack)
}

function createKey(name: string, ...flags: readonly string[]): Promise<string> {
  return manager.mustCli('key', 'create', '-q', ...flags, name)
}

let ca = ''

function ask({
  path,
  headers,
  body,
  method = body ? 'POST' : 'GET',
}: PageAsk): Promise<PageAnswer> {
  const target = { host: '127.0.0.1', port, servername: domain, ca, agent: false, path, method }
  return new Promise((resolve, reject) => {
    request({ ...target, headers: { host: domain, ...headers } }, (answer) => {
      const { statusCode: status = 0, headers } = answer
      answer.toArray().then((parts) => resolve({ status, headers, text: parts.join('') }), reject)
    })
      .on('error', reject)
      .end(JSON.stringify(body))
  })
}

const logIn = (key: string) => ask({ path: '/login', headers: { origin }, body: { key } })

async function openSession(key: string): Promise<(more: PageAsk) => Promise<PageAnswer>> {
  const answer = await logIn(key)
  const cookie = answer.headers['set-cookie']?.[0]?.split(';')[0]
  if (cookie === undefined) throw new Error(answer.text)
  return (more) => ask({ ...more, headers: { cookie, origin, ...more.headers } })
}

const scale = (service: string) => ({
  path: '/run',
  body: { words: ['service', 'scale', `${service}=1`] },
})

/** Returns the distinct values of a field among all threads of the server processes. */
async function serverStatus(field: string): Promise<readonly string[]> {
  const script =
    'for file in $(grep -sl ^skep-web-ui /proc/*/comm); do cat $(dirname $file)/task/*/status; done'
  const results = await Promise.all(lab.hosts.map((host) => host.run(['sh', '-c', script])))
  const pattern = new RegExp(`(?<=^${field}:\\s)\\w+`, 'gm')
  return results.flatMap(({ stdout }) => [...new Set(stdout.match(pattern))])
}

t.test('one command enables the address, and only managers serve it', async (t) => {
  t.match(await manager.mustCli('ui', 'status'), /no permanent address/)
  t.match(
    await manager.mustCli('ui', 'enable', domain),
    /10.99.0.11, 10.99.0.13, 10.99.0.14\nhttps:\/\/ui.example.lan: /,
  )
  t.match(JSON.parse(await manager.mustCli('ui', 'status', '--format', 'json')), {
    Enabled: true,
    Domain: domain,
  })
  for (const stack of ['shop', 'bank'])
    t.match(await deploy(stack, {}, '--detach=false'), { code: 0 })
  t.match(await deploy('ui', {}), { code: 1, stderr: /ui.example.lan.*web UI/ })
  await manager.mustCli('address', 'add', '10.99.0.201')
  const { stderr } = await manager.cli('ui', 'enable', domain)
  t.same(stderr.match(/(?<=floating address )[\d.]+\d/g), ['10.99.0.201'], 'a worker can hold it')
  t.same(await serverStatus('Uid'), [], 'no server runs before the first client')
  ca = await manager.mustCli('host', 'ca')
  await waitFor({ what: 'the page', timeoutMs }, () =>
    ask({ path: '/' }).then(
      ({ status }) => status === 200,
      () => false,
    ),
  )
  t.same(await serverStatus('Uid'), ['65529'])
  t.same(await serverStatus('NoNewPrivs'), ['1'])
  for (const set of ['CapBnd', 'CapPrm']) t.same(await serverStatus(set), ['0'.repeat(16)], set)
  const wget = ['busybox', 'wget', '-qO-', '-Y', 'off', '--header', `Host: ${domain}`]
  t.match(await lab.runOnSwitch([...wget, `http://${worker.host.address}/`]), { stderr: /404/ })
  t.match(await ask({ path: '/stacks' }), { status: 401 })
})

t.test(
  "a phone goes from an alert's link through the login and the logs to a rollback",
  async (t) => {
    const key = await createKey('ada', '--role', 'deploy', '--stack', 'shop')
    await manager.cliWith(
      `${url}/phone`,
      'secret',
      'create',
      '--label',
      'skep.alert=ntfy',
      'phone',
      '-',
    )
    await deploy('shop', { command: ['sh', '-c', 'echo FATAL: no database; exit 3'] }, '--detach')
    await waitFor({ what: 'the problem', timeoutMs }, async () => {
      const { stdout } = await manager.cli('status')
      return /problem.*shop_web.*(failed|paused)/s.test(stdout)
    })
    await manager.mustCli('status', '--test-alert', 'phone')
    const link = (await awaitRequest('/phone')).headers['x-click'] ?? ''
    t.match(link, /^https:\/\/ui.example.lan\/#\/(service\/shop_web|stack\/shop)$/)

    const tab = await openTab(browser, link)
    const phone = () => tab.setScreen({ width: 390, height: 700, theme: 'dark' })
    const submit = async (text: string): Promise<void> => {
      await tab.run(() => globalThis.document.querySelector('input')?.select())
      await tab.call('Input.insertText', { text })
      await tab.press('Enter')
    }
    await phone()
    await tab.awaitText(/Log in Access key/)
    await submit('hunter2')
    await tab.awaitText(/This is not an access key/)
    t.same(await checkLegibility(tab, 'login'), [])
    await phone()
    await submit(key)
    await tab.awaitText(/^shop(_web)?$/, 'h1')
    await tab.awaitText(/Logged in as ada \(role deploy, stack shop\)/, 'header')
    t.same(await checkLegibility(tab, 'logged-in'), [])
    await phone()
    t.same(await tab.run(() => [globalThis.document.cookie, globalThis.localStorage.length]), [
      '',
      0,
    ])
    await tab.awaitText(/FATAL: no database/, '.wrong')
    await tab.choose('Logs of shop_web')
    await tab.awaitText(/FATAL: no database/, '#log')
    await tab.go('#/', /shop_web: a new task failed: .*agent stack rollback shop/)
    t.notMatch(await tab.text(), /service rollback|early termination/)
    await tab.choose('Roll back stack')
    await tab.awaitText(/returns to revision 1.*Run/, '#panel')
    await tab.choose('Run')
    await tab.awaitText(/^Done/, '[role=status]')
    t.equal(
      await manager.mustCli('service', 'ls', '-f', 'name=shop_web', '--format', '{{.Replicas}}'),
      '1/1',
    )
    const audit = await manager.mustCli('audit')
    t.match(audit, /key ada +10.99.0.1 +created web UI session/)
    t.match(audit, /key ada +10.99.0.1 +updated (service shop_web|stack shop)/)
    for (const screen of ['', 'services', 'stacks', 'domains', 'events']) {
      await tab.go(`#/${screen}`, /shop/)
      t.notMatch(await tab.text(), /bank|may not use/, `#/${screen} shows only the key's stack`)
    }

    // The application is a sibling of the web UI, so the browser attaches the cookie to its requests.
    const sibling = await openTab(browser, 'https://bank.example.lan/')
    await sibling.awaitText(/ddd-web version/)
    await sibling.run(async (target) => {
      const body = JSON.stringify({ words: ['service', 'scale', 'shop_web=2'] })
      await fetch(target, { method: 'POST', mode: 'no-cors', credentials: 'include', body }).catch(
        () => undefined,
      )
    }, `${origin}/run`)
    t.equal(
      await manager.mustCli(
        'service',
        'inspect',
        '-f',
        '{{.Spec.Mode.Replicated.Replicas}}',
        'shop_web',
      ),
      '1',
    )

    await tab.call('Page.bringToFront')
    await tab.choose('Log out')
    await tab.awaitText(/Log in Access key/)
    await submit(key)
    await tab.awaitText(/shop_web/, 'main')
    await manager.mustCli('key', 'rm', 'ada')
    t.notMatch(await tab.awaitText(/Log in.*Access key ada was removed/), /shop_web/)
    t.same(
      tab.errors.filter((error) => !/status of 401|ERR_/.test(error)),
      [],
    )
  },
)

t.test("a session has its key's role, and reaches only the web UI's routes", async (t) => {
  const [read, shop, admin] = await Promise.all([
    createKey('eve', '--role', 'read').then(openSession),
    createKey('ci', '--role', 'deploy', '--stack', 'shop').then(openSession),
    createKey('root', '--role', 'admin').then(openSession),
  ])
  t.match(await read({ path: '/stacks' }), { status: 200, text: /bank/ })
  t.match(await read({ path: `/requests?domain=${domain}` }), { text: '"warnings":[]' })
  t.match(await read({ path: '/audit' }), { status: 403 })
  t.notMatch((await read(scale('shop_web'))).text, '"code":0')
  t.notMatch((await shop({ path: '/stacks' })).text, 'bank')
  t.match(await shop({ path: '/config?service=bank_web' }), { status: 404 })
  t.notMatch((await shop(scale('bank_web'))).text, '"code":0')
  t.match(await admin({ path: '/audit' }), { status: 200, text: /key eve/ })
  t.match((await admin(scale('bank_web'))).text, '"code":0')
  for (const path of ['/swarm', '/v1.46/secrets', '/skep/keys', '/key'])
    t.match(await admin({ path }), { status: 404 }, path)
  t.match(await admin({ path: '/run', body: { words: ['key', 'create', 'x'] } }), { status: 400 })
  t.match(await read({ path: '/preview?words=[{"toString":1}]' }), { status: 400 })
  for (const size of [20_000, 60_000])
    t.match(await ask({ path: `/?${'a'.repeat(size)}` }), { status: 431, text: /16384 bytes/ })
  t.match(await ask({ path: '/', method: 'BREW' }), { status: 400 })
  const others = [
    'https://bank.example.lan',
    `http://${domain}`,
    `${origin}:8443`,
    `${origin}.evil.lan`,
    'null',
  ]
  for (const origin of others) {
    t.match(await admin({ ...scale('bank_web'), headers: { origin } }), { status: 403 }, origin)
    t.match(await ask({ path: '/login', headers: { origin }, body: {} }), { status: 403 }, origin)
  }
  t.match(await ask({ path: '/login', body: {} }), { status: 403 }, 'a POST without an origin')
  t.match(await admin({ path: '/audit', headers: { 'sec-fetch-site': 'same-site' } }), {
    status: 403,
  })
})

t.test('an open tab stops receiving data when the address is disabled', async (t) => {
  const tab = await openTab(browser, `${origin}/`)
  await tab.awaitText(/Log in Access key/)
  await tab.run(() => globalThis.document.querySelector('input')?.select())
  await tab.call('Input.insertText', { text: await createKey('cy', '--role', 'read') })
  await tab.press('Enter')
  await tab.awaitText(/shop_web/, 'main')
  await manager.mustCli('ui', 'disable')
  await t.resolves(tab.awaitText(/connection to the \w+ was lost/))
  await tab.call('Page.navigate', { url: 'about:blank' })
  await manager.mustCli('ui', 'enable', domain)
})

t.test('with autolock, a manager serves HTTPS throughout a restart of its agent', async (t) => {
  await manager.mustCli('swarm', 'update', '--autolock')
  const name = `shop.example.lan`
  const curl = ['curl', '-sSfk', '-m', '60', '--noproxy', '*', `https://${name}/`]
  const request = () => worker.host.run([...curl, '--resolve', `${name}:443:${third.host.address}`])
  await waitFor({ what: 'the site', timeoutMs }, async () => (await request()).code === 0)
  const errors = new Set<string>()
  let isRestarting = true
  const restart = third.mustCli('restart').finally(() => {
    isRestarting = false
  })
  for (let later = 0; later < 10; later += isRestarting ? 0 : 1)
    errors.add((await request()).stderr)
  await restart
  t.same([...errors], [''])
  await manager.mustCli('swarm', 'update', '--autolock=false')
})

t.test('a session continues on another manager when its manager loses power', async (t) => {
  const key = await createKey('bob', '--role', 'admin')
  const answer = await waitFor({ what: 'a login', timeoutMs }, async () => {
    const answer = await logIn(key)
    return answer.status === 200 && answer
  })
  const [cookie = '', ...attributes] = answer.headers['set-cookie']?.[0]?.split('; ') ?? []
  t.match(cookie, /^__Host-skep=/)
  t.same(attributes, ['Max-Age=604800', 'Path=/', 'Secure', 'HttpOnly', 'SameSite=Strict'])
  const holders = await manager.mustCli('address', 'ls', '--format', '{{.Address}} {{.Holder}}')
  const { host: lost } = present(
    managers.find(({ host }) => holders.includes(`${floating} ${host.name}`)),
    'the holder',
  )
  const holder = lost.name
  const [survivor = manager] = managers.filter(({ host }) => host.name !== holder)
  await lost.powerOff()
  const headers = { cookie, origin }
  const isScaled = ({ text }: PageAnswer): boolean => text.includes('"code":0')
  await waitFor({ what: 'a command', timeoutMs }, () =>
    ask({ ...scale('bank_web'), headers }).then(isScaled, () => false),
  )

  const guesses = await Promise.all(
    Array.from({ length: limits.uiLoginsPerMinuteMax + 1 }, (_, at) =>
      ask({
        path: '/login',
        headers: { origin, 'x-forwarded-for': `192.0.2.${at}` },
        body: { key: 'x' },
      }),
    ),
  )
  t.same([...new Set(guesses.map(({ status }) => status))].sort(), [401, 429])
  t.match(await ask({ path: '/stacks', headers }), { status: 200 }, 'the limit spares sessions')
  const { stderr } = await survivor.cli('node', 'demote', holder)
  t.match(stderr, `${holder} no longer serves the web UI: remove its address from the DNS records`)
  t.match(await survivor.mustCli('ui', 'disable'), /no longer served/)
  await waitFor({ what: 'the end', timeoutMs }, () =>
    ask({ path: '/' }).then(
      ({ status }) => status !== 200,
      () => true,
    ),
  )
})
