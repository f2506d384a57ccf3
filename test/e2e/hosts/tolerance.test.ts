// Tests unusual messages through the real web proxy. The accepted messages in the tables are those
// that Traefik or Caddy also accept. Each rejected response must leave its reason in the log.

import { once } from 'node:events'
import { connect as connectHttp2, createServer as createHttp2Server } from 'node:http2'
import { createServer } from 'node:net'
import t, { type Test } from 'tap'
import type { LogFields } from '../../../core/base/log-record.ts'
import { defaultIngressPolicy } from '../../../core/object/ingress-policy.ts'
import {
  asTask,
  openWeb,
  RawClient,
  site,
  testRoot,
  until,
  upstream,
} from '../../support/web/web.ts'

/** Replaces each "|" with CRLF. */
const wire = (text: string): string => text.replaceAll('|', '\r\n')
const host = 'Host: shop.test|'
const get = `GET / HTTP/1.1|${host}|`
const ok = 'HTTP/1.1 200 OK|'
const two = 'Content-Length: 2||ok'
const chunked = 'Transfer-Encoding: chunked||'

/**
 * Serves a task that records its input, and that sends `task.response` once the input ends with
 * `task.end`. The names tls.test and h2c.test reach the same task with other protocols.
 */
async function open(t: Test, idleTimeoutMs = defaultIngressPolicy.idleTimeoutMs) {
  const task = { seen: '', end: '', response: '' }
  const failures: LogFields[] = []
  const server = createServer((socket) =>
    socket.on('data', (bytes: Buffer) => {
      task.seen += bytes.toString('latin1')
      if (!task.seen.endsWith(task.end) || socket.writableEnded) return
      if (task.response === 'reset') socket.resetAndDestroy()
      else if (task.response !== 'silence') socket.end(wire(task.response), 'latin1')
    }),
  )
  const web = await openWeb(t, {
    log: (_level, event, fields) => {
      if (/^hosts\.(request|response)-/.test(event)) failures.push({ event, ...fields })
    },
  })
  await web.serve({
    sites: [
      site('shop.test'),
      site('tls.test', { protocol: 'https' }),
      site('h2c.test', { protocol: 'h2c' }),
    ],
    upstreams: [upstream('shop', [await asTask(t, 'one', server)], { idleTimeoutMs })],
  })
  const ask = async (request: string, response: string, end = ''): Promise<RawClient> => {
    Object.assign(task, { seen: '', response, end: wire(end) })
    const client = new RawClient(t, web.ports.http).send(wire(request))
    client.socket.end()
    return client.ended()
  }
  return { web, task, failures, ask }
}

t.test('an unusual request reaches the task in its normal form', async (t) => {
  const { task, ask } = await open(t)
  const post = `POST / HTTP/1.1|${host}`
  const withTarget = (target: string): string => get.replace('/', target)
  const many = `GET / HTTP/1.1|${host}${'A: 1|'.repeat(500)}|`
  const table: readonly (readonly [sent: string, forwarded: string])[] = [
    [withTarget('/K\xc3\xb6ln?q=\xff'), withTarget('/K%C3%B6ln?q=%FF')],
    [withTarget('/a?b#c'), withTarget('/a?b%23c')],
    [withTarget('http://shop.test:80/'), get],
    [withTarget('https://SHOP.test:443'), get],
    [withTarget('ws://shop.test/'), get],
    [withTarget('http://shop.test:8080/'), get.replace('.test', '.test:8080')],
    ['GET http://shop.test/ HTTP/1.0||', get],
    [get.replace('1.1', '1.2'), get],
    [get.replaceAll('|', '\n'), get],
    [many, many],
    ...['VERSION-CONTROL', 'RPC_IN_DATA', 'patch', 'M2.x!'].map((method): [string, string] => [
      get.replace('GET', method),
      `${method} / HTTP/1.1|${host}Content-Length: 0||`,
    ]),
    [`${post}Content-Length: 2|${two}`, post + two],
    [`${post}Content-Length: ${'0'.repeat(19)}2||ok`, post + two],
    ...[
      '2 ',
      '2\t',
      '2; a=b',
      '2;a = b',
      '2;',
      '2;a=b/c+=',
      '2;a="b\\"c"',
      `2;${'a'.repeat(3_000)}`,
    ].map((size): [string, string] => [
      `${post}${chunked}${size}|ok|0||`,
      `${post}${chunked}2|ok|0||`,
    ]),
    ...['a, b', 'a+b'].map((protocols): [string, string] => {
      const request = `GET / HTTP/1.1|${host}Connection: Upgrade|Upgrade: ${protocols}||`
      return [request, request]
    }),
  ]
  for (const [sent, forwarded] of table) {
    const { statuses } = await ask(sent, ok + two, forwarded.slice(-4).replace(/^[^|]*\|\|$/, '||'))
    const seen = task.seen.replaceAll(/X-(Forwarded|Real).*\r\n/g, '')
    t.strictSame([statuses, seen], [[200], wire(forwarded)], JSON.stringify(sent.slice(0, 90)))
  }
})

t.test('an unusual response reaches the client in its normal form', async (t) => {
  const { ask, failures } = await open(t)
  const [chunks, interims] = [`${ok}${chunked}`, 'HTTP/1.1 102 Processing||'.repeat(500)]
  const table: readonly (readonly [sent: string, forwarded: string])[] = [
    ...['HTTP/1.1  200  OK', 'HTTP/1.2 200 OK', 'HTTP/2.0 200 OK'].map((line): [string, string] => [
      `${line}|${two}`,
      ok + two,
    ]),
    ...['', ' O\x01K', ' O\rK'].map((phrase): [string, string] => [
      `HTTP/1.1 200${phrase}|${two}`,
      `HTTP/1.1 200 |${two}`,
    ]),
    [`${ok}A : b|C\t: d|${two}`, `${ok}A: b|C: d|${two}`],
    [`${ok}A: b| c|D:|\te|${two}`, `${ok}A: b c|D: e|${two}`],
    [`${ok}A b: c|${two}`, ok + two],
    [`${ok}Content-Length : 2||okay`, ok + two],
    [`${ok}Transfer-Encoding : chunked||2|ok|0||`, `${chunks}2|ok|0||`],
    ['HTTP/1.0 200 OK|Transfer-Encoding: identity||ok', `${chunks}2|ok|0||`],
    ...['2  ', '2; a=b', '2 ;a', '2;a="', '2;\xff'].map((size): [string, string] => [
      `${chunks}${size}|ok|0||`,
      `${chunks}2|ok|0||`,
    ]),
    [`${chunks}0|Content-Length: 3|Connection: x|A : b| c||`, `${chunks}0|A: b c||`],
    [interims + ok + two, interims + ok + two],
  ]
  for (const [sent, forwarded] of table) {
    const { text } = await ask(get, sent)
    const got = text.replace('Connection: close\r\n', '')
    t.equal(got, wire(forwarded), JSON.stringify(sent.slice(0, 90)))
  }
  t.strictSame(failures, [])
})

t.test('every failed response has a reason in the log, but not in the page', async (t) => {
  const { ask, failures } = await open(t)
  const table: readonly (readonly [string, RegExp, { status?: number; name?: string }?])[] = [
    ['', /^the task closed the connection without sending a response$/],
    ['reset', /^the connection was reset$/],
    [ok, /before the end of the response headers$/],
    ['SSH-2.0-secret|', /invalid status line "SSH-2.0-secret"$/],
    ['HTTP/1.1 20 secret||', /invalid status line "HTTP\/1.1 20 secret"$/],
    [`${ok}A: \x1bsecret||`, /invalid header line "A: \\x1bsecret"$/],
    [`${ok}${'secret'.repeat(1_000)}||`, /invalid header line "(secret){20}\.\.\."$/],
    [`${ok}A: ${'a'.repeat(70_000)}||`, /headers exceed the limit of 65536 bytes$/],
    [`${ok}Content-Length: 3|${two}`, /invalid Content-Length "3, 2"$/],
    [`${ok}Transfer-Encoding: gzip||`, /unsupported Transfer-Encoding "gzip"$/],
    ['HTTP/1.1 101 Go|Upgrade: a||', /switched protocols without being asked/],
    ['HTTP/1.1 102 Wait||'.repeat(1_100), /too many interim/],
    [ok + two, /^TLS failed: .*SSL routines/, { name: 'tls' }],
    [ok + two, /violated HTTP\/2: ".*expected SETTINGS/, { name: 'h2c' }],
    [`${ok}Content-Length: 3||ok`, /before the end of the response body$/, { status: 200 }],
    [`${ok}${chunked}x|`, /invalid size line "x\\x0d\\x0a"$/, { status: 200 }],
    [`${ok}${chunked}1|ok|`, /a chunk that is followed by "k/, { status: 200 }],
    [`${ok}${chunked}0|A||`, /invalid header line "A"$/, { status: 200 }],
  ]
  for (const [response, reason, { status = 502, name = 'shop' } = {}] of table) {
    const client = await ask(get.replace('shop', name), response)
    await until(`${reason} is logged`, () => failures.length > 0)
    const event = status === 502 ? 'hosts.request-failed' : 'hosts.response-cut-off'
    t.match(failures.splice(0), [{ event, service: 'shop', task: 'one', status, reason }])
    if (status === 502) t.match(client.text, /502 Bad Gateway\r\n.*\r\nDate: \w{3}, .* GMT\r\n/s)
    t.notMatch(client.text, /secret|\bone\b/)
  }
})

t.test('a timeout is logged with the label that sets it', async (t) => {
  const { web, task, failures } = await open(t, 1)
  task.response = 'silence'
  t.equal((await web.ask('http://shop.test/')).status, 504)
  await until('the timeout is logged', () => failures.length > 0)
  t.match(failures, [{ status: 504, reason: /skep\.ingress\.idle-timeout/ }])
})

t.test('an HTTP/2 client receives a response with thousands of headers', async (t) => {
  const { web, task } = await open(t)
  task.response = `${ok}${'Set-Cookie:a|'.repeat(4_000)}${two}`
  const options = { servername: 'shop.test', ca: testRoot.certificate, maxHeaderListPairs: 5_000 }
  const settings = { maxHeaderListSize: 1 << 20 }
  const session = connectHttp2(`https://127.0.0.1:${web.ports.https}`, { ...options, settings })
  t.teardown(() => session.destroy())
  await once(session, 'localSettings')
  const [head] = await once(session.request({ ':authority': 'shop.test' }), 'response')
  t.strictSame([head[':status'], head['set-cookie'].length], [200, 4_000])
})

t.test("an HTTP/2 task's reset is logged with its error code", async (t) => {
  const reasons: unknown[] = []
  const web = await openWeb(t, { log: (_level, _event, fields) => reasons.push(fields?.reason) })
  const server = createHttp2Server().on('stream', (stream) => {
    stream.on('error', () => undefined).close(11)
  })
  await web.serve({
    sites: [site('shop.test', { protocol: 'h2c' })],
    upstreams: [upstream('shop', [await asTask(t, 'one', server)])],
  })
  t.equal((await web.ask('http://shop.test/')).status, 502)
  const reason = 'the task reset the HTTP/2 stream with ENHANCE_YOUR_CALM'
  await until('the reset is logged', () => reasons.includes(reason))
})

t.test('a request with a body can upgrade, before or after the end of the body', async (t) => {
  const web = await openWeb(t)
  let switchesAt = ''
  let seen = ''
  const server = createServer({ allowHalfOpen: true }, (socket) => {
    let hasSwitched = false
    socket.on('end', () => socket.end('bye'))
    socket.on('data', (bytes) => {
      seen += bytes
      if (hasSwitched || !seen.includes(switchesAt)) return
      hasSwitched = true
      socket.write(wire('HTTP/1.1 101 Go|Upgrade: tcp||'))
    })
  })
  const backends = [await asTask(t, 'one', server)]
  await web.serve({ sites: [site('shop.test')], upstreams: [upstream('shop', backends)] })
  for (const [framing, body] of [
    ['Content-Length: 2', 'ok'],
    ['Transfer-Encoding: chunked', wire('2|ok|0||')],
  ] as const) {
    for (const isEarly of [false, true]) {
      seen = ''
      switchesAt = wire('Upgrade: tcp||') + (isEarly ? '' : body)
      const client = new RawClient(t, web.ports.http)
      client.send(wire(`POST / HTTP/1.1|${host}${framing}|Connection: Upgrade|Upgrade: tcp||`))
      if (isEarly) await client.hear(/ 101 /)
      await client.send(`${body}raw`).hear(/ 101 /)
      client.socket.end('more')
      await client.hear(/bye$/)
      t.equal(seen.split('tcp\r\n\r\n')[1], `${body}rawmore`, `${framing}, early: ${isEarly}`)
    }
  }
})
