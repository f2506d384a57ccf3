// Lists known request smuggling cases, each with its source, and provides a function that tries a
// case on a proxy.
//
// An outcome lists the complete requests that a lenient backend received, followed by the statuses
// that the proxy generated itself. Each case is followed by "GET /last", which shows whether the
// connection stayed open. The last column is the outcome with haproxy 3.0.11 (mode http, no
// options), if it differs from Skep's.

import { once } from 'node:events'
import { createServer, type Server } from 'node:http'
import { connect } from 'node:net'

type Case = readonly [source: string, bytes: string, ours: string, haproxy?: string]

const host = 'Host: shop.test\r\n'
const get = (more: string, target = '/'): string => `GET ${target} HTTP/1.1\r\n${host}${more}\r\n`
const post = (more: string, body: string): string => `POST / HTTP/1.1\r\n${host}${more}\r\n${body}`
const chunked = 'Transfer-Encoding: chunked\r\n'
const chunks = (body: string): string => post(chunked, body)
const abc = '3\r\nabc\r\n0\r\n\r\n'
const hidden = get('', '/hidden')
const length = (text: string, body = 'abc'): string => post(`Content-Length: ${text}\r\n`, body)
const coded = (lines: string): string => post(`${lines}\r\n`, abc)
const many = (count: number): string => 'X: 1\r\n'.repeat(count)
const key = 'Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n'
const plain = 'GET /, last'
const whole = 'POST / abc, last'

// biome-ignore format: a table
export const smugglingCases: readonly Case[] = [
  ['a plain request', get(''), plain],
  ['a plain length', length('3'), whole],
  ['plain chunks', chunks(abc), whole],

  ['CL.TE (Kettle, HTTP Desync Attacks)', post(`Content-Length: ${5 + hidden.length}\r\n${chunked}`, `0\r\n\r\n${hidden}`), '400', 'POST /'],
  ['TE.CL (Kettle)', post(`${chunked}Content-Length: 3\r\n`, abc), '400', 'POST / abc'],
  ['TE.TE: a second, unknown coding (Kettle)', coded(`${chunked}Transfer-Encoding: x`), '400'],
  ['TE.TE: twice chunked (Node CVE-2020-8287)', coded(`${chunked}Transfer-Encoding: chunked`), '400'],
  ['TE.TE: xchunked (Kettle)', coded('Transfer-Encoding: xchunked'), '400'],
  ['TE.TE: chunkedchunked (llhttp CVE-2022-32213)', coded('Transfer-Encoding: chunkedchunked'), '400'],
  ['TE.TE: identity (Tomcat CVE-2021-33037)', coded('Transfer-Encoding: identity, chunked'), '400', '422'],
  ['TE.TE: gzip (RFC 9112, 6.1)', coded('Transfer-Encoding: gzip, chunked'), '400', '422'],
  ['TE.TE: quoted (Puma CVE-2022-24790)', coded('Transfer-Encoding: "chunked"'), '400'],
  ['TE.TE: empty (RFC 9112, 6.3)', coded('Transfer-Encoding:'), '400'],
  ['TE.TE: a leading comma (RFC 9110, 5.6.1)', coded('Transfer-Encoding: ,chunked'), '400'],
  ['TE.TE: a vertical tab (haproxy CVE-2019-18277)', coded('Transfer-Encoding: \vchunked'), '400'],
  ['TE.TE: a no-break space (Waitress CVE-2019-16789)', coded('Transfer-Encoding: chunked\xa0'), '400'],
  ['TE.TE: a Kelvin sign (RFC 9110, 5.6.2)', coded('Transfer-Encoding: chun\xe2\x84\xaaed'), '400'],
  ['TE.TE: a space before the colon (Go CVE-2019-16276)', coded('Transfer-Encoding : chunked'), '400'],
  ['TE.TE: folded (llhttp CVE-2022-32215)', coded('Transfer-Encoding: chunked\r\n , identity'), '400'],
  ['TE.TE: a tab behind it (llhttp)', coded('Transfer-Encoding: chunked\t'), '400', 'POST / abc, last'],
  ['TE.TE: capitals and tabs (RFC 9112, 7)', coded('TRANSFER-ENCODING:\tChunked'), whole],
  ['chunks in HTTP/1.0 (Tomcat CVE-2021-33037)', chunks(abc).replace('1.1', '1.0'), '400', 'POST / abc'],
  ['Transfer_Encoding, for CGI (RFC 3875, 4.1.18)', post('Transfer_Encoding: evil\r\nContent-Length: 3\r\n', 'abc'), whole, 'POST / abc +transfer_encoding, last'],

  ['two lengths (Netty CVE-2019-20445)', length('3\r\nContent-Length: 0'), '400'],
  ['the same length twice (RFC 9110, 8.6)', length('3\r\nContent-Length: 3'), whole],
  ['a list of lengths (Waitress CVE-2019-16792)', length('3, 3'), '400', 'POST / abc, last'],
  ['an empty length (haproxy CVE-2023-40225)', length('\r\nContent-Length: 3'), '400'],
  ['only an empty length (haproxy CVE-2023-40225)', length('', ''), '400'],
  ['a length with a plus (hyper CVE-2021-32715)', length('+3'), '400'],
  ['a length with a minus (Twisted CVE-2022-24801)', length('-3'), '400'],
  ['a length in hex (protocol-http1 CVE-2023-38697)', length('0x3'), '400'],
  ['a length with an underscore (aiohttp CVE-2023-47627)', length('0_3'), '400'],
  ['a length with a space inside (Node CVE-2018-7159)', length('0 3'), '400'],
  ['a length beyond 64 bits (RFC 9110, 8.6)', length('18446744073709551619'), '400', '418'],
  ['a length with zeros before it (RFC 9110, 8.6)', length('003'), whole],
  ['a name of 270 bytes (haproxy CVE-2021-40346)', post(`Content-Length0${'a'.repeat(255)}:\r\nContent-Length: 3\r\n`, 'abc'), '400'],
  ['a CR for the hyphen (Node CVE-2020-8201)', post('Content\rLength: 3\r\n', 'abc'), '400'],
  ['a space before the name (Node CVE-2024-27982)', post('X: 1\r\n Content-Length: 3\r\n', 'abc'), '400', 'POST /, 418'],
  ['0.CL with Expect (Kettle, HTTP/1.1 Must Die)', get(`Expect: y 100-continue\r\nContent-Length: ${hidden.length}\r\n`) + hidden, 'GET / <41>, last'],
  ['Expect and a folded line (Akamai CVE-2025-32094)', `OPTIONS / HTTP/1.1\r\n${host}Expect: 100-continue\r\nX: a\r\n b\r\nContent-Length: 3\r\n\r\nabc`, '400', 'OPTIONS / abc, last'],
  ['a body behind a redirect or 404 (nginx CVE-2019-20372)', length(`${hidden.length}`, hidden).replace('shop', 'other'), 'last, 404'],

  ['an empty name (haproxy CVE-2023-25725)', post(': x\r\nContent-Length: 3\r\n', 'abc'), '400'],
  ['a line without a colon (Netty CVE-2019-20444)', get('X\r\n'), '400'],
  ['a bare LF (llhttp CVE-2022-32214)', get('X: 1\nY: 2\r\n'), '400', 'GET /, last'],
  ['a bare LF ends the head (Waitress CVE-2019-16785)', `GET / HTTP/1.1\r\n${host}\n`, '400', 'GET /, last'],
  ['only bare LFs, which close the connection (RFC 9112, 2.2)', get('').replaceAll('\r', ''), 'GET /', 'GET /, last'],
  ['a bare CR (llhttp CVE-2023-30589)', post(`X:\rx${chunked}`, abc), '400'],
  ['a head that ends with CR and a letter (llhttp CVE-2025-23167)', `GET / HTTP/1.1\r\n${host}\rX`, '400'],
  ['a NUL in a value (Envoy CVE-2019-9900)', get('X: a\0b\r\n'), '400'],
  ['a control character in a name (Netty CVE-2021-43797)', coded('\x01Transfer-Encoding: chunked'), '400'],
  ['obs-fold (RFC 9112, 5.2)', get('X: a\r\n\tb\r\n'), '400', 'GET /, last'],
  ['a blank before the first field (RFC 9112, 2.2)', `GET / HTTP/1.1\r\n ${host}\r\n`, '400'],
  ['900 fields', get(many(899)), plain, '400'],
  ['901 fields', get(many(900)), '431', '400'],
  ['a head beyond 64 kB', get(`X: ${'a'.repeat(65_536)}\r\n`), '431', '400'],

  ['no Host (RFC 9112, 3.2)', 'GET / HTTP/1.1\r\n\r\n', '400', 'GET /, last'],
  ['two Hosts (RFC 9112, 3.2)', get('Host: evil\r\n'), '400'],
  ['the same Host twice (RFC 9112, 3.2)', get(host), '400', 'GET /, last'],
  ['a Host with a user (RFC 9110, 4.2.4)', get('').replace('shop', 'evil@shop'), '400'],
  ['a Host with a path (Go CVE-2023-29406)', get('').replace('.test', '.test/evil'), '400'],
  ['an absolute target (RFC 9112, 3.2.2)', get('', 'http://shop.test/a?b'), 'GET /a?b, last', 'GET http://shop.test/a?b, last'],
  ['an absolute target of another host (RFC 9112, 3.2.2)', get('', 'http://evil/'), '400'],
  ['a target that begins with @ (Apache CVE-2011-3368)', get('', '@evil/'), '400'],
  ['a target with another scheme (Apache CVE-2011-4317)', get('', 'x:@evil/'), '400'],
  ['# in the target (haproxy CVE-2023-45539)', get('', '/a#.png'), '400'],
  ['a tab in the target (Apache CVE-2016-8743)', get('', '/a\tb'), '400'],
  ['a space in the target (Apache CVE-2016-8743)', get('', '/a HTTP/1.1'), '400'],
  ['an escaped line end in the target (Apache CVE-2023-25690)', get('', '/a%20HTTP/1.1%0d%0aX:%20b'), 'GET /a%20HTTP/1.1%0d%0aX:%20b, last'],
  ['* without OPTIONS (RFC 9112, 3.2.4)', get('', '*'), '400'],
  ['HTTP/0.9 (Jetty CVE-2017-7656)', 'GET /\r\n\r\n', '400'],
  ['HTTP/1.2 (RFC 9110, 2.5)', get('').replace('1.1', '1.2'), plain],
  ['CONNECT (RFC 9110, 9.3.6)', 'CONNECT shop.test:80 HTTP/1.1\r\nHost: shop.test:80\r\n\r\n', '501', 'last, 502'],

  ['an extension (RFC 9112, 7.1.1)', chunks('3;a=b;c="d;e"\r\nabc\r\n0;f\r\n\r\n'), whole],
  ['LF in an extension (llhttp CVE-2021-22960)', chunks('3;a\nb\r\nabc\r\n0\r\n\r\n'), '400'],
  ['LF in a quoted extension (Kestrel CVE-2025-55315)', chunks('3;a="\n"\r\nabc\r\n0\r\n\r\n'), '400'],
  ['CRLF in a quoted extension (RFC 9112, 7.1.1)', chunks('3;a="\r\nabc\r\n0\r\n\r\n'), '400', 'POST / abc, last'],
  ['CR in an extension (RFC 9112, 7.1.1)', chunks('3;a\rb\r\nabc\r\n0\r\n\r\n'), '400'],
  ['an endless extension (Node CVE-2024-22019)', chunks(`3;${'a'.repeat(20_000)}\r\nabc\r\n0\r\n\r\n`), '400'],
  ['a size that ends with LF (Go CVE-2025-22871)', chunks('3\nabc\r\n0\r\n\r\n'), '400'],
  ['data that ends with LF (RFC 9112, 7.1)', chunks('3\r\nabc\n0\r\n\r\n'), '400'],
  ['data that ends with any two bytes (h11 CVE-2025-43859)', chunks('3\r\nabcXX0\r\n\r\n'), '400'],
  ['a size beyond 64 bits (hyper CVE-2021-32714)', chunks('f0000000000000003\r\nabc\r\n0\r\n\r\n'), '400'],
  ['a size with 0x (protocol-http1 CVE-2023-38697)', chunks(`0x${abc}`), '400'],
  ['a size with a minus (Twisted CVE-2022-24801)', chunks(`-${abc}`), '400'],
  ['a size with a blank behind it (Apache CVE-2015-3183)', chunks('3 \r\nabc\r\n0\r\n\r\n'), whole],
  ['a size with a blank inside (Apache CVE-2015-3183)', chunks('0 3\r\nabc\r\n0\r\n\r\n'), '400'],
  ['no size (RFC 9112, 7.1)', chunks('\r\n\r\n'), '400'],

  ['a trailer (RFC 9112, 7.1.2)', chunks('3\r\nabc\r\n0\r\nSum: 1\r\n\r\n'), whole],
  ['a request as trailers (Puma CVE-2023-40175)', chunks(`0\r\n${hidden}`), '400'],
  ['a trailer without a colon (Tomcat CVE-2023-45648)', chunks('0\r\nX\r\n\r\n'), '400'],
  ['trailers beyond 64 kB (Tomcat CVE-2023-46589)', chunks(`0\r\nX: ${'a'.repeat(65_536)}\r\n\r\n`), '400'],
  ['a length as a trailer (RFC 9110, 6.5.1)', chunks('0\r\nContent-Length: 3\r\n\r\n'), '400', 'POST /, last'],
  ['trailers that end with LF (RFC 9112, 7.1)', chunks('0\r\n\n'), '400', 'POST /, last'],
  ['an address as a trailer (RFC 9110, 6.5.1)', chunks('3\r\nabc\r\n0\r\nX-Real-IP: evil\r\n\r\n'), whole, 'POST / abc +x-real-ip, last'],

  ['Connection names the length (RFC 9110, 7.6.1)', post('Connection: Content-Length\r\nContent-Length: 3\r\n', 'abc'), whole],
  ['Connection names the coding (RFC 9110, 7.6.1)', coded(`${chunked}Connection: Transfer-Encoding, Host`), whole],
  ['Connection names a field (RFC 9110, 7.6.1)', get('Connection: a, X\r\nX: evil\r\n'), plain, 'GET / +x, last'],
  ['a claim of an address (Traefik CVE-2020-15129)', get('X-Forwarded-For: evil\r\nX-Forwarded-Prefix: evil\r\nForwarded: for=evil\r\n'), plain, 'GET / +x-forwarded-for +x-forwarded-prefix +forwarded, last'],
  ['a claim with underscores (Django CVE-2015-0219)', get('X_Forwarded_For: evil\r\nX.Real.IP: evil\r\n'), plain, 'GET / +x_forwarded_for +x.real.ip, last'],
  ['Proxy (httpoxy, CVE-2016-5385)', get('Proxy: evil\r\n'), plain, 'GET / +proxy, last'],
  ['a switch to h2c (Miller, h2c Smuggling)', get('Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: evil\r\n'), plain, 'GET / +http2-settings, last'],
  ['a switch to h2c in a list (Miller)', get(`Connection: Upgrade\r\nUpgrade: websocket, h2c\r\n${key}`), plain, 'GET / +upgrade, last'],
  ['a switch to a draft of h2c (Miller)', get('Connection: Upgrade\r\nUpgrade: h2c-14\r\nHTTP2-Settings: evil\r\n'), plain, 'GET / +upgrade +http2-settings, last'],
  ['a refused switch, then another host (Envoy CVE-2024-23326)', get(`Connection: Upgrade\r\nUpgrade: websocket\r\n${key}`) + hidden.replace('shop', 'other'), 'GET / +upgrade, last, 404'],
]

/**
 * Returns a server that parses as leniently as Node allows, never upgrades a connection, and
 * records each complete request.
 */
export function lenientServer(seen: string[]): Server {
  const options = { insecureHTTPParser: true, requireHostHeader: false, maxHeaderSize: 1 << 20 }
  const server = createServer(options, (request, response) => {
    let body = ''
    request.on('data', (bytes) => {
      body += bytes
    })
    request.on('end', () => {
      const fields = Object.entries({ ...request.headers, ...request.trailers })
      const odd = fields.filter(([name, value]) => name === 'upgrade' || value?.includes('evil'))
      const words = [request.method, request.url, body.length > 3 ? `<${body.length}>` : body]
      const all = [...words, ...odd.map(([name]) => `+${name}`)].filter(Boolean).join(' ')
      seen.push(all === 'GET /last' ? 'last' : all)
      response.end()
    })
  })
  server.on('clientError', (_, socket) => socket.end('HTTP/1.1 418 The task refuses\r\n\r\n'))
  return server.on('checkExpectation', (...both) => server.emit('request', ...both))
}

/**
 * Returns the outcome of a case for a proxy on loopback. The proxy must route shop.test to
 * `lenientServer(seen)` and respond with 404 for other names.
 */
export async function outcomeOf(port: number, bytes: string, seen: string[]): Promise<string> {
  const socket = connect({ host: '127.0.0.1', port })
  let text = ''
  socket.on('data', (piece) => {
    text += piece
  })
  socket.write(bytes + get('Connection: close\r\n', '/last'), 'latin1')
  await once(socket, 'close').catch(() => undefined)
  const statuses = [...text.matchAll(/HTTP\/1\.[01] ([3-5]\d\d)/g)].map(([, status]) => status)
  return [...seen.splice(0), ...statuses].join(', ')
}
