// Tests real TLS ClientHellos from Node and curl, and valid variations of them.

import { execFile } from 'node:child_process'
import { once } from 'node:events'
import { type AddressInfo, createServer } from 'node:net'
import { Duplex } from 'node:stream'
import { type ConnectionOptions, connect } from 'node:tls'
import t from 'tap'
import { numberedRandom } from '../../../core/base/random.ts'
import { readClientHello } from '../../../net/web/client-hello.ts'
import { corruptBytes } from '../../support/fuzz/corrupt.ts'

const name = 'shop.test'

function helloOfNode(options: ConnectionOptions): Promise<Buffer> {
  return new Promise((resolve) => {
    const socket = new Duplex({
      read: () => undefined,
      write: (bytes) => resolve(Buffer.from(bytes)),
    })
    connect({ ...options, socket })
  })
}

async function helloOfCurl(): Promise<Buffer> {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const { port } = server.address() as AddressInfo
  const words = ['--noproxy', '*', '--connect-to', `::127.0.0.1:${port}`, `https://${name}/`]
  const ended = once(execFile('curl', words), 'exit')
  const [socket] = await once(server, 'connection')
  const [bytes] = await once(socket, 'data')
  socket.destroy()
  server.close()
  await ended
  return bytes
}

/**
 * Imitates Chromium's shuffled extensions by inserting GREASE and a large key share before the
 * server name.
 */
function withNameLast(record: Buffer): Buffer {
  const session = 5 + 38
  const ciphers = session + 1 + record.readUInt8(session)
  const extensions = ciphers + 2 + record.readUInt16BE(ciphers) + 2
  const more = Buffer.concat([Buffer.from('0a0a0000fe0d0600', 'hex'), Buffer.alloc(0x600)])
  const grown = Buffer.concat([
    record.subarray(0, extensions + 2),
    more,
    record.subarray(extensions + 2),
  ])
  for (const at of [3, 7, extensions]) grown.writeUInt16BE(grown.readUInt16BE(at) + more.length, at)
  return grown
}

function inRecords(record: Buffer, sizes: (index: number) => number): Buffer {
  const records: Buffer[] = []
  for (let at = 5, size = sizes(0); at < record.length; at += size, size = sizes(records.length)) {
    const piece = record.subarray(at, at + size)
    records.push(Buffer.concat([Buffer.of(22, 3, 1, piece.length >> 8, piece.length & 255), piece]))
  }
  return Buffer.concat(records)
}

const old = await helloOfNode({ servername: name, maxVersion: 'TLSv1.2' })
const hellos = {
  Node: await helloOfNode({ servername: name, ALPNProtocols: ['h2'] }),
  'Node, TLS 1.2': old,
  curl: await helloOfCurl(),
  'as large as that of Chromium': withNameLast(old),
}

t.test(
  'the name is found once the hello is complete, however it is split into records',
  async (t) => {
    for (const [client, hello] of Object.entries(hellos)) {
      const forms = [
        hello,
        inRecords(hello, () => 100),
        inRecords(hello, (at) => (at < 50 ? 1 : 999)),
      ]
      for (const bytes of forms) {
        const early = Array.from(bytes, (_, size) => readClientHello(bytes.subarray(0, size)).type)
        t.strictSame([...new Set(early)], ['more'], client)
        const followed = Buffer.concat([bytes, Buffer.of(20, 3, 3, 0, 1, 1)])
        for (const all of [bytes, followed])
          t.strictSame(readClientHello(all), { type: 'hello', name })
      }
    }
  },
)

t.test('a hello without a readable name is reported without waiting for more bytes', async (t) => {
  const table = {
    'to an address': await helloOfNode({}),
    'in more than 64 records': inRecords(old, () => 1),
    'of empty records': Buffer.from('1603010000'.repeat(65), 'hex'),
    'beyond 32 kB': Buffer.from('160301ffff', 'hex'),
    'with an alert inside': Buffer.concat([
      inRecords(old, () => 10).subarray(0, 15),
      Buffer.of(21),
    ]),
    'without a body': Buffer.from('160301000401000000', 'hex'),
  }
  for (const [what, bytes] of Object.entries(table))
    t.strictSame(readClientHello(bytes), { type: 'hello' }, what)
  t.strictSame(readClientHello(Buffer.from('G')), { type: 'not-tls' })
})

t.test('a corrupted hello never causes an exception', async (t) => {
  const random = numberedRandom(1)
  const types = Array.from({ length: 5_000 }, () => readClientHello(corruptBytes(random, old)).type)
  t.strictSame([...new Set(types)].sort(), ['hello', 'more', 'not-tls'])
})
