// An HTTP proxy that corrupts the responses of a real engine or registry. A response may get
// different JSON values, or be truncated, modified, delayed, dropped or left unfinished. Many
// responses pass unchanged, so that the client gets far enough to exercise its later steps.
//
//   node crooked-proxy.program.ts LISTEN TARGET SEED      each address is a unix socket's path or HOST:PORT
//
// The proxy corrupts nothing until it receives SIGUSR2.

import { rmSync } from 'node:fs'
import { createServer, type IncomingMessage, request, type ServerResponse } from 'node:http'
import { connect, type NetConnectOpts } from 'node:net'
import { below, numberedRandom } from '../../../core/base/random.ts'
import { chance, corrupt, corruptBytes, pick } from '../fuzz/corrupt.ts'

const [listen = '', target = '', seed = '1'] = process.argv.slice(2)
const random = numberedRandom(Number(seed))
let isCrooked = false
process.on('SIGUSR2', () => {
  isCrooked = true
})

const nonsense = [
  'HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nnull',
  'HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n[]',
  'HTTP/1.1 200 OK\r\nContent-Length: 900\r\n\r\n{"Id":',
  'HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n{}\r\n',
  'HTTP/1.1 101 Switching\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\nhello',
  'HTTP/1.1 099 Low\r\nContent-Length: 0\r\n\r\n',
  'HTTP/1.1 500 \x01\x02\r\nContent-Length: 3\r\n\r\n\xff\xfe\x00',
  'HTTP/1.1 307 Elsewhere\r\nLocation: http://[\r\nContent-Length: 0\r\n\r\n',
  'HTTP/1.1 404 Gone\r\nContent-Length: 12\r\n\r\n{"message":1',
  `HTTP/1.1 200 OK\r\nX-Long: ${'x'.repeat(100_000)}\r\n\r\n`,
  'hello\r\n\r\n',
  '',
]

function addressOf(text: string): { path: string } | { host: string; port: number } {
  const [host = '', port] = text.split(':')
  return port === undefined ? { path: text } : { host, port: Number(port) }
}

function passOn(incoming: IncomingMessage, answer: ServerResponse): void {
  const how = isCrooked ? below(random, 16) : 0
  const address = addressOf(target)
  const ask = request({
    ...('path' in address ? { socketPath: address.path } : address),
    method: incoming.method ?? 'GET',
    path: incoming.url,
    headers: incoming.headers,
    agent: false,
  })
  const socket = answer.socket
  const fail = (): void => void socket?.destroy()
  ask.on('error', fail)
  answer.on('error', fail)
  answer.on('close', () => ask.destroy())
  ask.on('response', (reply) => {
    reply.on('error', fail)
    if (how === 15) {
      socket?.end(Buffer.from(pick(random, nonsense), 'latin1'))
      return
    }
    if (how === 14) return void setTimeout(fail, below(random, 300))
    const isJson = /json/.test(reply.headers['content-type'] ?? '')
    const isStream = /events|logs|attach|images\/create/.test(incoming.url ?? '')
    if (how >= 9 && isJson && !isStream) return void sendSpoiled(reply, answer)
    answer.writeHead(reply.statusCode ?? 200, reply.headers)
    if (how < 7) {
      reply.pipe(answer)
      return
    }
    let left = below(random, 5_000)
    reply.on('data', (bytes: Buffer) => {
      const changed = how === 7 && chance(random, 3) ? corruptBytes(random, bytes) : bytes
      if (!answer.destroyed) answer.write(changed.subarray(0, bytes.length))
      left -= bytes.length
      if (how === 8 && left < 0) fail()
    })
    reply.on('end', () => answer.end())
  })
  incoming.pipe(ask)
}

async function sendSpoiled(reply: IncomingMessage, answer: ServerResponse): Promise<void> {
  const chunks: Buffer[] = []
  for await (const chunk of reply) chunks.push(chunk as Buffer)
  let body: Buffer = Buffer.concat(chunks)
  try {
    const value = corrupt(random, JSON.parse(body.toString()), pick(random, [4, 20, 100]))
    body = Buffer.from(JSON.stringify(value))
  } catch {
    body = corruptBytes(random, body)
  }
  const { 'transfer-encoding': _, ...headers } = reply.headers
  answer.writeHead(reply.statusCode ?? 200, { ...headers, 'content-length': body.length })
  answer.end(body)
}

const server = createServer(passOn)
server.on('upgrade', (incoming, client, head) => {
  const engine = connect({ ...addressOf(target), allowHalfOpen: true } as NetConnectOpts)
  const lines = incoming.rawHeaders.flatMap((name, at, all) => {
    return at % 2 === 0 ? [`${name}: ${all[at + 1]}`] : []
  })
  engine.write(`${incoming.method} ${incoming.url} HTTP/1.1\r\n${lines.join('\r\n')}\r\n\r\n`)
  engine.write(head)
  engine.on('error', () => client.destroy()).on('close', () => client.destroy())
  client.on('error', () => engine.destroy()).on('close', () => engine.destroy())
  if (isCrooked && chance(random, 4)) setTimeout(() => engine.destroy(), below(random, 100))
  engine.pipe(client)
  client.pipe(engine)
})
const place = addressOf(listen)
if ('path' in place) rmSync(place.path, { force: true })
server.listen(place, () => console.log('ready'))
