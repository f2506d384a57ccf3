// Bytes that pass by Node's streams, over TCP on loopback: they keep their order with those that do not.

import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import t, { type Test } from 'tap'
import { descriptorOf } from '../../../../net/linux/sockets/socket.ts'
import { readAtOnce, writeAtOnce } from '../../../../net/linux/sockets/stream-handle.ts'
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

t.test('what the stream holds is read first, then bytes pass it by; its end is told', async (t) => {
  const [one, two] = await openPair(t)
  const came: string[] = []
  one.write('held')
  await waitFor({ what: 'bytes in the stream', timeoutMs }, () => two.readableLength === 4)
  readAtOnce(two, (bytes) => came.push(`at once ${Buffer.from(bytes)}`))
  one.write(', too')
  await waitFor({ what: 'more of them', timeoutMs }, () => two.readableLength === 9)
  came.push(`stream ${two.read(9)}`)
  two.resume()
  t.equal(writeAtOnce(one, Buffer.from('next')), 4)
  one.end()
  await once(two, 'end')
  t.same(came, ['stream held, too', 'at once next'])
})

t.test(
  'nothing overtakes what waits in the stream, or goes to a socket that has ended',
  async (t) => {
    const [one, two] = await openPair(t)
    const byte = Buffer.of(1)
    one.cork()
    t.equal(writeAtOnce(one, byte), 0, 'corked')
    one.uncork()
    const large = Buffer.alloc(1024 * 1024)
    while (writeAtOnce(one, large) === large.length);
    one.write(Buffer.alloc(32 * large.length))
    // The kernel has room again, and Node does not know it yet.
    while (fastLibc().read(descriptorOf(two) ?? -1, large, large.length) > 0);
    t.equal(writeAtOnce(one, byte), 0, 'behind a queue')
    one.destroy()
    t.equal(writeAtOnce(one, byte), 0, 'closed')
  },
)

t.test('a reset is an error of the stream', async (t) => {
  const [one, two] = await openPair(t)
  readAtOnce(two.resume(), () => t.fail('nothing was sent'))
  one.resetAndDestroy()
  t.match(await once(two, 'error'), [{ code: 'ECONNRESET' }])
})

t.test('reads of any size are the bytes that were sent, and stay so', async (t) => {
  const [one, two] = await openPair(t)
  const came: Uint8Array[] = []
  readAtOnce(two.resume(), (bytes) => came.push(bytes))
  const sent = [1, 100, 5_000, 33_000, 60_000, 65_535, 65_536, 300_000, 7].map((size) =>
    randomBytes(size),
  )
  let total = 0
  for (const bytes of sent) {
    one.write(bytes)
    total += bytes.length
    const isAll = (): boolean => came.reduce((sum, { length }) => sum + length, 0) >= total
    await waitFor({ what: `${total} bytes`, timeoutMs, everyMs: 1 }, isAll)
  }
  t.ok(Buffer.concat(came).equals(Buffer.concat(sent)))
})
