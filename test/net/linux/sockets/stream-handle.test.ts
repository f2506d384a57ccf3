// Direct writes to a TCP socket on loopback keep their order with writes through the stream.

import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import t, { type Test } from 'tap'
import { descriptorOf } from '../../../../net/linux/sockets/socket.ts'
import { writeAtOnce } from '../../../../net/linux/sockets/stream-handle.ts'
import { fastLibc } from '../../../../net/native/ffi.ts'
import { waitFor } from '../../../support/wait.ts'

const timeoutMs = 10_000

async function openPair(t: Test): Promise<readonly [Socket, Socket]> {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const one = connect((server.address() as AddressInfo).port, '127.0.0.1')
  const [[two]] = await Promise.all([once(server, 'connection'), once(one, 'connect')])
  server.close()
  t.teardown(() => void [one.destroy(), two.destroy()])
  return [one, two]
}

t.test('a direct write arrives after earlier bytes and before the end of the stream', async (t) => {
  const [one, two] = await openPair(t)
  one.write('held')
  await waitFor({ what: 'bytes in the stream', timeoutMs }, () => two.readableLength === 4)
  t.equal(writeAtOnce(one, Buffer.from(', next')), 6)
  one.end()
  t.equal(Buffer.concat(await two.toArray()).toString(), 'held, next')
})

t.test('a direct write never overtakes queued data or goes to a closed socket', async (t) => {
  const [one, two] = await openPair(t)
  const byte = Buffer.of(1)
  one.cork()
  t.equal(writeAtOnce(one, byte), 0, 'corked')
  one.uncork()
  const large = Buffer.alloc(1024 * 1024)
  while (writeAtOnce(one, large) === large.length);
  one.write(Buffer.alloc(32 * large.length))
  // The kernel's buffer now has space again, but Node has not noticed that yet.
  while (fastLibc().read(descriptorOf(two) ?? -1, large, large.length) > 0);
  t.equal(writeAtOnce(one, byte), 0, 'behind a queue')
  one.destroy()
  t.equal(writeAtOnce(one, byte), 0, 'closed')
})

t.test('a write after a reset is left to the stream, which reports the error', async (t) => {
  const [one, two] = await openPair(t)
  one.resetAndDestroy()
  const byte = Buffer.of(1)
  while (writeAtOnce(two, byte) > 0);
  two.write(byte)
  t.match(await once(two, 'error'), [{ code: /^(ECONNRESET|EPIPE)$/ }])
})

t.test('writes of any size arrive intact when the stream sends the remainder', async (t) => {
  const [one, two] = await openPair(t)
  const came: Uint8Array[] = []
  two.on('data', (bytes) => came.push(bytes))
  const sent = [1, 100, 5_000, 33_000, 60_000, 65_535, 65_536, 300_000, 7].map((size) =>
    randomBytes(size),
  )
  let total = 0
  for (const bytes of sent) {
    one.write(bytes.subarray(writeAtOnce(one, bytes)))
    total += bytes.length
    const isAll = (): boolean => came.reduce((sum, { length }) => sum + length, 0) >= total
    await waitFor({ what: `${total} bytes`, timeoutMs, everyMs: 1 }, isAll)
  }
  t.ok(Buffer.concat(came).equals(Buffer.concat(sent)))
})
