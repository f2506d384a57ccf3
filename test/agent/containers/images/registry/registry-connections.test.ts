// Tests connections to registries through proxies and mirrors, with certificates, and without TLS.

import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { createServer as createHttp, type IncomingMessage, request } from 'node:http'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createServer as createTls, getCACertificates, setDefaultCACertificates } from 'node:tls'
import t, { type Test } from 'tap'
import { systemClock } from '../../../../../agent/base/clock.ts'
import { RegistryClient } from '../../../../../agent/containers/images/registry/registry-client.ts'
import type { RegistryHttpOptions } from '../../../../../agent/outbound/docker-settings.ts'
import { registryOptions } from '../../../../../agent/outbound/docker-settings.ts'
import { startRegistry, type TestRegistry } from '../../../../support/images/local-registry.ts'
import { testAuthority, testClient, testServer } from '../../../../support/web/certificates.ts'

const signal = AbortSignal.timeout(110_000)
const nobody = { credentials: undefined, signal }
const ann = { user: 'ann', password: 'secret', identityToken: '', registryToken: '' }
const layer = { plain: Buffer.from('layer'), packed: Buffer.from('layer') }
const web = (domain: string) => ({ domain, path: 'shop/web' })

function clientFor(t: Test, options: Partial<RegistryHttpOptions> = {}): RegistryClient {
  const all = { insecure: [], mirrors: [], proxies: {}, clock: systemClock, ...options }
  const client = new RegistryClient(all)
  t.teardown(() => client.close())
  return client
}

/** Starts a proxy that forwards everything to one local port and records the request lines. */
async function startProxy(t: Test, port: number, login = '') {
  const lines: string[] = []
  const isWelcome = (message: IncomingMessage): boolean => {
    lines.push(`${message.method} ${message.url}`)
    const told = message.headers['proxy-authorization'] ?? ''
    return login === '' || told === `Basic ${Buffer.from(login).toString('base64')}`
  }
  const proxy = createHttp((message, response) => {
    if (!isWelcome(message)) return void response.writeHead(407).end()
    const path = new URL(message.url ?? '').pathname
    const call = request({ port, path, headers: message.headers }, (answer) => {
      response.writeHead(answer.statusCode ?? 0, answer.headers)
      answer.pipe(response)
    })
    return void call.on('error', () => response.writeHead(502).end()).end()
  })
  proxy.on('connect', (message, socket) => {
    const refuse = (status: number): void => void socket.end(`HTTP/1.1 ${status} No\r\n\r\n`)
    if (!isWelcome(message)) return refuse(407)
    // A tunnel to port 443 works only if the server behind the proxy supports TLS.
    const target = connect({ port }, () => {
      socket.write('HTTP/1.1 200 OK\r\n\r\n')
      target.pipe(socket).pipe(target)
    })
    socket.on('error', () => target.destroy())
    return void target.on('error', () => refuse(502))
  })
  await new Promise<void>((resolve) => proxy.listen(0, '127.0.0.1', resolve))
  t.teardown(() => {
    proxy.close()
    proxy.closeAllConnections()
  })
  return { host: `127.0.0.1:${(proxy.address() as AddressInfo).port}`, lines }
}

const portOf = ({ host }: TestRegistry): number => Number(host.split(':')[1])

/** Creates a directory like /etc/docker/certs.d with these files for reg.example. */
function certificates(t: Test, files: Readonly<Record<string, string>>): string {
  const directory = mkdtempSync(join(tmpdir(), 'skep-certs-'))
  t.teardown(() => rmSync(directory, { recursive: true }))
  mkdirSync(join(directory, 'reg.example'))
  for (const [name, text] of Object.entries(files)) {
    writeFileSync(join(directory, 'reg.example', name), text)
  }
  return directory
}

t.test('a registry without TLS is used on port 80, however it is listed', async (t) => {
  const registry = await startRegistry(t)
  registry.push('shop/web', '1', [layer])
  for (const [domain, listed] of [
    ['reg.example', 'reg.example'],
    ['reg.example:80', 'reg.example:80'],
    ['10.1.2.3', '10.0.0.0/8'],
  ] as const) {
    const proxy = await startProxy(t, portOf(registry))
    const proxies = { http: proxy.host, https: proxy.host }
    const client = clientFor(t, { insecure: [listed], proxies })
    await client.manifest(web(domain), '1', nobody)
    const host = domain.replace(':80', '')
    t.equal(proxy.lines.at(-1), `GET http://${host}/v2/shop/web/manifests/1`)
    const asked = proxy.lines.length
    await client.manifest(web(domain), '1', nobody)
    t.equal(proxy.lines.length, asked + 1, 'TLS is tried once')
  }
  const proxy = await startProxy(t, portOf(registry))
  const unlisted = clientFor(t, { proxies: { http: proxy.host, https: proxy.host } })
  await t.rejects(unlisted.manifest(web('reg.example'), '1', nobody), {
    message:
      /server gave HTTP response to HTTPS client; to allow plain HTTP, use --insecure-registry reg/,
  })
})

t.test("certificates are read from Docker's certs.d layout", async (t) => {
  const tls = { ...testServer, ca: testAuthority, requestCert: true, rejectUnauthorized: true }
  const registry = await startRegistry(t, undefined, tls)
  registry.push('shop/web', '1', [layer])
  const proxy = await startProxy(t, portOf(registry))
  const ask = (files: Readonly<Record<string, string>>) => {
    const options = {
      proxies: { https: proxy.host },
      certificatesDirectory: certificates(t, files),
    }
    return clientFor(t, options).manifest(web('reg.example'), '1', nobody)
  }
  const own = { 'client.cert': testClient.cert, 'client.key': testClient.key }
  await t.resolves(ask({ 'ca.crt': testAuthority, ...own }))
  await t.rejects(ask(own), { message: /signed by an unknown authority.*reg\.example\/ca\.crt/ })
  await t.rejects(ask({ 'ca.crt': testAuthority }), {
    message: /client\.cert and client\.key into/,
  })
  await t.rejects(ask({ 'ca.crt': testAuthority, 'client.cert': testClient.cert }), {
    message: /lacks client\.key/,
  })
  const directory = certificates(t, {})
  symlinkSync('/nowhere', join(directory, 'reg.example', 'ca.crt'))
  const options = { proxies: { https: proxy.host }, certificatesDirectory: directory }
  await t.rejects(clientFor(t, options).manifest(web('reg.example'), '1', nobody), {
    message: /^the certificate .*reg\.example\/ca\.crt cannot be read: no such file or directory$/,
  })
})

t.test(
  'an unreachable registry is reported once, and an invalid address is rejected',
  async (t) => {
    await t.rejects(clientFor(t).manifest(web('127.0.0.1:1'), '1', nobody), {
      message:
        /^127\.0\.0\.1:1 refuses connections: check that it is running and that the port is correct$/,
    })
    await t.rejects(clientFor(t).manifest(web('reg:99999'), '1', nobody), {
      message: /^invalid registry "reg:99999": expected HOST or HOST:PORT/,
    })
  },
)

t.test('an error from a proxy names the proxy and the remedy', async (t) => {
  const registry = await startRegistry(t)
  const proxy = await startProxy(t, portOf(registry), 'bob:p@ss')
  const ask = (https: string) =>
    clientFor(t, { proxies: { https } }).manifest(web('reg.example'), '1', nobody)
  const refused = new RegExp(
    `the proxy ${proxy.host} did not connect to reg.example: it responded with status 407`,
  )
  await t.rejects(ask(proxy.host), { message: /HTTPS_PROXY=http:\/\/USER:PASSWORD@/ })
  await t.rejects(ask(`http://bob:wrong@${proxy.host}`), { message: refused })
  // The proxy accepts this request, but the server behind it does not support TLS.
  await t.rejects(ask(`bob:p%40ss@${proxy.host}`), { message: /server gave HTTP response/ })
  await t.rejects(ask('127.0.0.1:1'), {
    message: /proxy 127.0.0.1:1 refuses connections.*while connecting to/,
  })
})

/**
 * Starts a local server that passes the first bytes of each connection to `answer`. Returns its
 * HOST:PORT.
 */
async function startListener(t: Test, answer: (socket: Socket, first: Buffer) => void) {
  const server = createServer((socket) => {
    socket.on('error', () => undefined)
    socket.once('data', (first: Buffer) => answer(socket, first))
  })
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve))
  t.teardown(() => void server.close())
  return `127.0.0.1:${(server.address() as AddressInfo).port}`
}

t.test('an unusable proxy is reported clearly and without its password', async (t) => {
  const host = await startListener(t, (socket) => socket.end('SSH-2.0-OpenSSH\r\n\r\n'))
  for (const password of ['secret', 'secret%', 'secret#1', 'secret/1']) {
    const client = clientFor(t, { proxies: { https: `http://bob:${password}@${host}` } })
    await t.rejects(client.manifest(web('reg.example'), '1', nobody), {
      name: 'CodedError',
      message: /^(?!.*(secret|Failed to)).*proxy/s,
    })
  }
})

t.test('TLS is tried again for an insecure registry after one failure', async (t) => {
  const registry = await startRegistry(t, undefined, testServer)
  registry.push('shop/web', '1', [layer])
  let isUp = false
  const host = await startListener(t, (socket, first) => {
    // Real servers respond like this to plain HTTP on their TLS port.
    if (first.toString().startsWith('GET')) socket.end('HTTP/1.0 400 Bad Request\r\n\r\n')
    else if (isUp) {
      const target = connect({ host: '127.0.0.1', port: portOf(registry) })
      target.on('error', () => socket.destroy()).write(first)
      socket.pipe(target).pipe(socket)
    } else socket.destroy()
  })
  const client = clientFor(t)
  await t.rejects(client.manifest(web(host), '1', nobody), { code: 'unavailable' })
  isUp = true
  await t.resolves(client.manifest(web(host), '1', nobody))
})

t.test('a registry that has worked without TLS is not blamed for lacking it', async (t) => {
  const registry = await startRegistry(t)
  registry.push('shop/web', '1', [layer])
  const sockets: Socket[] = []
  let isUp = true
  const host = await startListener(t, (socket, first) => {
    if (!isUp) return void socket.destroy()
    sockets.push(socket)
    const target = connect({ host: '127.0.0.1', port: portOf(registry) })
    target.on('error', () => socket.destroy()).write(first)
    return void socket.pipe(target).pipe(socket)
  })
  const client = clientFor(t)
  await client.manifest(web(host), '1', nobody)
  isUp = false
  for (const socket of sockets) socket.destroy()
  await t.rejects(client.manifest(web(host), '1', nobody), { message: /^(?!.*over TLS)/ })
})

t.test('a proxy that is reached over TLS carries requests with and without TLS', async (t) => {
  const before = getCACertificates()
  setDefaultCACertificates([testAuthority])
  t.teardown(() => setDefaultCACertificates(before))
  for (const certificate of [undefined, testServer]) {
    const registry = await startRegistry(t, undefined, certificate)
    registry.push('shop/web', '1', [layer])
    const proxy = await startProxy(t, portOf(registry))
    const front = createTls(testServer, (socket) => {
      const target = connect({ host: '127.0.0.1', port: Number(proxy.host.split(':')[1]) })
      socket.on('error', () => target.destroy()).pipe(target)
      target.on('error', () => socket.destroy()).pipe(socket)
    })
    await new Promise<void>((resolve) => front.listen(0, '127.0.0.1', resolve))
    t.teardown(() => void front.close())
    const url = `https://127.0.0.1:${(front.address() as AddressInfo).port}`
    const client = clientFor(t, { insecure: ['reg.example'], proxies: { http: url, https: url } })
    await client.manifest(web('reg.example'), '1', nobody)
    t.match(proxy.lines.at(-1), certificate === undefined ? /^GET http:/ : /^CONNECT reg/)
  }
})

/** Starts a SOCKS 5 proxy that requires credentials and forwards everything to one port. */
async function startSocks(t: Test, port: number) {
  const asked: string[] = []
  const server = createServer(async (socket: Socket) => {
    socket.on('error', () => undefined)
    const next = (): Promise<Buffer> => new Promise((resolve) => socket.once('data', resolve))
    await next()
    socket.write(Buffer.of(5, 2))
    const login = await next()
    const isAnn = login.subarray(1).toString() === '\x03ann\x02pw'
    socket.write(Buffer.of(1, isAnn ? 0 : 1))
    if (!isAnn) return void socket.end()
    const wanted = await next()
    asked.push(`${wanted.subarray(5, -2)}:${wanted.readUInt16BE(wanted.length - 2)}`)
    const target = connect({ port }, () => {
      socket.write(Buffer.of(5, 0, 0, 1, 0, 0, 0, 0, 0, 0))
      target.pipe(socket).pipe(target)
    })
    target.on('error', () => socket.end(Buffer.of(5, 5, 0, 1, 0, 0, 0, 0, 0, 0)))
  })
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve))
  t.teardown(() => void server.close())
  return { host: `127.0.0.1:${(server.address() as AddressInfo).port}`, asked }
}

t.test('registries are reachable through a SOCKS proxy, with and without TLS', async (t) => {
  const registry = await startRegistry(t, undefined, testServer)
  registry.push('shop/web', '1', [layer])
  const socks = await startSocks(t, portOf(registry))
  const certificatesDirectory = certificates(t, { 'ca.crt': testAuthority })
  const ask = (login: string) => {
    const proxies = { https: `socks5://${login}@${socks.host}` }
    return clientFor(t, { proxies, certificatesDirectory }).manifest(
      web('reg.example'),
      '1',
      nobody,
    )
  }
  await t.resolves(ask('ann:pw'))
  t.strictSame(socks.asked, ['reg.example:443'])
  await t.rejects(ask('ann:no'), {
    message: /did not connect to reg.example: it rejected the credentials/,
  })

  const plain = await startRegistry(t)
  plain.push('shop/web', '1', [layer])
  const other = await startSocks(t, portOf(plain))
  const all = `socks5://ann:pw@${other.host}`
  const client = clientFor(t, { insecure: ['reg.example'], proxies: { http: all, https: all } })
  await t.resolves(client.manifest(web('reg.example'), '1', nobody))
  t.equal(other.asked.at(-1), 'reg.example:80')
})

t.test('mirrors are tried before Docker Hub and do not receive its credentials', async (t) => {
  const empty = await startRegistry(t)
  const broken = await startRegistry(t, (_, response) => {
    response.writeHead(500).end()
    return true
  })
  const good = await startRegistry(t)
  const digest = good.push('library/web', '1', [layer])
  const image = { domain: 'docker.io', path: 'library/web' }
  const mirrors = [empty, broken, good].map(({ host }) => `http://${host}/`)
  const client = clientFor(t, { mirrors })
  for (let time = 0; time < 2; time++) {
    const found = await client.manifest(image, '1', { credentials: ann, signal })
    t.equal(found.digest, digest)
  }
  const counts = [empty, broken, good].map(({ requests }) => requests.length)
  t.strictSame(counts, [2, 1, 2], 'a failing mirror is suspended')
  const told = [empty, broken, good].flatMap(({ requests }) => requests)
  t.ok(told.every(({ headers }) => headers.authorization === undefined))

  // Docker Hub itself is unreachable, because its proxy does not exist.
  const proxies = { https: '127.0.0.1:1' }
  const alone = clientFor(t, { mirrors: [`http://${broken.host}/`], proxies })
  await t.rejects(alone.manifest(image, '1', nobody), {
    code: 'unavailable',
    message: new RegExp(
      `^mirror ${broken.host}: .* responded with status 500; .*registry-1.docker.io`,
    ),
  })
  const elsewhere = clientFor(t, { mirrors })
  await t.rejects(elsewhere.manifest(web(empty.host), '1', nobody), { code: 'not-found' })
  t.equal(good.requests.length, 2, 'other registries have no mirrors')
})

t.test('a mirror that does not support HEAD is not treated as failing', async (t) => {
  for (const status of [405, 501]) {
    const mirror = await startRegistry(t, ({ method }, response) => {
      if (method === 'HEAD') response.writeHead(status).end()
      return method === 'HEAD'
    })
    const digest = mirror.push('library/web', '1', [layer])
    const image = { domain: 'docker.io', path: 'library/web' }
    // Docker Hub itself is unreachable, because its proxy does not exist.
    const proxies = { https: '127.0.0.1:1' }
    const client = clientFor(t, { mirrors: [`http://${mirror.host}/`], proxies })
    t.equal(await client.digestOf(image, '1', nobody), digest)
    t.equal((await client.manifest(image, '1', nobody)).digest, digest)
  }
})

t.test('a mirror that sends the wrong content is skipped', async (t) => {
  const bad = await startRegistry(t, (_, response) => {
    response.end('{"schemaVersion":2}')
    return true
  })
  const good = await startRegistry(t)
  const digest = good.push('library/web', '1', [layer])
  const image = { domain: 'docker.io', path: 'library/web' }
  // The client falls back to Docker Hub, and fails because the fake server does not support TLS.
  const proxy = await startProxy(t, portOf(good))
  const client = clientFor(t, { mirrors: [`http://${bad.host}/`], proxies: { https: proxy.host } })
  await t.rejects(client.manifest(image, digest, nobody), { code: 'unavailable' })
  t.strictSame(proxy.lines, ['CONNECT registry-1.docker.io:443'])
})

t.test("dockerd's registry settings are applied", async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'skep-settings-'))
  t.teardown(() => rmSync(directory, { recursive: true }))
  const path = join(directory, 'daemon.json')
  const logged: unknown[] = []
  const log = (_level: string, event: string, fields: object): void => {
    logged.push({ event, ...fields })
  }
  const flags = { insecure: ['a:5000'], mirrors: ['https://m/'] }
  const env = { HTTPS_PROXY: 'proxy:1', NO_PROXY: 'x' }
  const read = () => registryOptions(flags, { env, log, path })
  const proxies = { https: 'proxy:1', http: undefined, none: 'x' }
  t.strictSame(read(), { ...flags, proxies })
  t.strictSame(logged, [])
  writeFileSync(
    path,
    JSON.stringify({
      'registry-mirrors': ['https://m', 'http://n/hub', 'n'],
      'insecure-registries': ['10.0.0.0/8', 'http://reg:80'],
      proxies: { 'https-proxy': 'http://other:2' },
    }),
  )
  t.strictSame(read(), {
    insecure: ['a:5000', '10.0.0.0/8', 'reg:80'],
    mirrors: ['https://m/', 'http://n/hub/'],
    proxies: { ...proxies, https: 'http://other:2' },
  })
  t.match(logged, [
    { path, reason: 'registry-mirrors: "n" must be a URL: https://HOST or http://HOST' },
  ])
  writeFileSync(path, '{')
  t.strictSame(read(), { ...flags, proxies })
  t.equal(logged.length, 2)
})
