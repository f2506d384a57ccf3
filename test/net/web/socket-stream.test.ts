// Tests socket streams and the web loop on socket pairs. The test controls the order in which
// sockets are served.

import t, { type Test } from 'tap'
import { SOCK_NONBLOCK } from '../../../net/linux/constants.ts'
import { EPOLLIN, pairEvents } from '../../../net/linux/sockets/epoll.ts'
import { openSocketPair } from '../../../net/linux/spawn.ts'
import { makeRoot } from '../../../net/secure/x509.ts'
import { SocketStream, streamEvents } from '../../../net/web/socket-stream.ts'
import { StreamTools } from '../../../net/web/stream-tools.ts'
import { TlsContexts } from '../../../net/web/tls-context.ts'
import { TlsSession } from '../../../net/web/tls-session.ts'
import { WebLoop } from '../../../net/web/web-loop.ts'
import { makeSite } from '../../support/web/site-certificate.ts'

const loop = new WebLoop((error) => t.fail(String(error)))
t.teardown(() => loop.close())

t.test('data written as a handshake completes stays behind earlier buffered data', async (t) => {
  const tools = new StreamTools(loop)
  const contexts = new TlsContexts({ hasAes: true })
  const site = makeSite({ root: makeRoot('Test root'), names: ['a.test'], nowMs: Date.now() })
  const { own, other } = openSocketPair(SOCK_NONBLOCK)
  const ours = new SocketStream({ tools, fd: own, peer: 'task', onClosed: () => undefined })
  const task = new SocketStream({ tools, fd: other, peer: 'client', onClosed: () => undefined })
  t.teardown(() => {
    for (const stream of [ours, task]) stream.fail()
    contexts.close()
    tools.close()
  })
  let text = ''
  task.use({
    onData: (bytes) => {
      text += bytes
    },
    onEnd: () => undefined,
    onBreak: () => undefined,
    onDrain: () => undefined,
  })
  task.secure(new TlsSession(tools.tls, contexts.serverOf({ ...site, isStandIn: false }) ?? 0n))
  ours.secure(new TlsSession(tools.tls, contexts.client(), ''))
  ours.writeText('head ')
  loop.turn(0)
  task.onReady(other, EPOLLIN)
  ours.writeText('body')
  ours.onReady(own, EPOLLIN)
  loop.turn(0)
  task.onReady(other, EPOLLIN)
  t.equal(text, 'head body')
})

t.test(
  'a new socket does not get the events of an earlier socket with the same descriptor',
  async (t) => {
    const [first, old] = [openSocketPair(SOCK_NONBLOCK), openSocketPair(SOCK_NONBLOCK)]
    const open = [first.own, first.other]
    t.teardown(() => {
      for (const fd of open) loop.calls.close(fd)
    })
    const told: number[] = []
    const replace = (): void => {
      loop.remove(first.own)
      loop.pass(old.own, undefined)
      loop.calls.close(old.own)
      const fresh = openSocketPair(SOCK_NONBLOCK)
      open.push(fresh.own, fresh.other)
      t.equal(fresh.own, old.own)
      loop.add(fresh.own, streamEvents, { onReady: (_, events) => told.push(events) })
    }
    loop.add(first.own, streamEvents, { onReady: replace })
    loop.add(old.own, streamEvents, { onReady: () => t.fail('it was closed') })
    loop.calls.close(old.other)
    loop.turn(0)
    loop.turn(0)
    t.strictSame(told, [4], 'the new socket is only reported as writable')
  },
)

t.test('calling again() twice results in one extra call', async (t) => {
  const { own, other } = openSocketPair(SOCK_NONBLOCK)
  let count = 0
  const served = { onReady: () => count++ }
  loop.add(own, EPOLLIN, served)
  loop.again(own, served)
  loop.again(own, served)
  loop.turn(0)
  loop.turn(0)
  for (const fd of [own, other]) loop.calls.close(fd)
  t.equal(count, 1, 'otherwise a client that keeps sending would gain a call with each turn')
})

/** Returns a stream on a socket pair, and the end that the ingress would own. */
function openPairStream(t: Test, tools: StreamTools): { stream: SocketStream; other: number } {
  const { own, other } = openSocketPair(SOCK_NONBLOCK)
  const onClosed = (): void => loop.calls.close(other)
  const stream = new SocketStream({ tools, fd: own, peer: 'task', isPair: true, onClosed })
  loop.add(own, pairEvents, stream)
  t.teardown(() => stream.fail())
  return { stream, other }
}

t.test('a socket pair is watched for free space only while it is full', async (t) => {
  const { stream, other } = openPairStream(t, new StreamTools(loop))
  const events = t.capture(stream, 'onReady', stream.onReady)
  const sizeBytes = 4_000_000
  t.equal(stream.write(Buffer.alloc(sizeBytes)), false)
  let readBytes = 0
  for (let turns = 0; turns < 1_000 && readBytes < sizeBytes; turns++) {
    loop.turn(0)
    readBytes += Math.max(0, loop.calls.read(other))
  }
  t.equal(readBytes, sizeBytes)
  stream.writeText('request')
  loop.turn(0)
  events()
  t.equal(loop.calls.read(other), 'request'.length)
  loop.turn(0)
  t.equal(events().length, 0, 'the read does not wake the writer')
})
