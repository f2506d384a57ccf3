// Tests which connections the keepalive closes, and when.

import t from 'tap'
import { Keepalive } from '../../../net/cluster/keepalive.ts'
import { manualClock } from '../../support/memory-net.ts'
import { connectPeer, type MemoryConnection } from './memory-connection.ts'

async function watch(
  options: Partial<Parameters<typeof connectPeer>[1]> = {},
  link = { isMetered: false },
) {
  const clock = manualClock()
  const keepalive = new Keepalive(clock, () => link.isMetered)
  const peer = await connectPeer(clock, {
    number: 2,
    isDialer: true,
    ...options,
    onClose: (connection) => keepalive.delete(connection),
  })
  keepalive.add(peer.connection)
  return { ...peer, clock, keepalive }
}

/**
 * Returns the number of seconds until the connection closes. Records are delivered every second
 * unless `isSilent` is set.
 */
async function secondsToEnd(
  {
    clock,
    closed,
    deliver,
  }: Pick<MemoryConnection, 'closed' | 'deliver'> & {
    readonly clock: ReturnType<typeof manualClock>
  },
  options: { readonly isSilent?: boolean; readonly secondsMax: number },
): Promise<number | undefined> {
  for (let seconds = 1; seconds <= options.secondsMax; seconds++) {
    clock.advance(1_000)
    if (options.isSilent !== true) await deliver()
    if (closed.length > 0) return seconds
  }
  return undefined
}

t.test('a connection that receives nothing is closed after 12 s', async (t) => {
  const peer = await watch()
  // The hello counts as activity at the first check, which adds 2 s.
  t.equal(await secondsToEnd(peer, { isSilent: true, secondsMax: 60 }), 14)
  t.match(peer.closed, [{ code: 'timeout', message: 'nothing received for 12 s' }])
})

t.test('a lasting stream survives a dropout of a minute, and nothing else does', async (t) => {
  const peer = await watch({ connectionClass: 'bulk' })
  const { mux } = peer.connection
  const [client, image] = [mux.openStream('client', null), mux.openStream('image', null)]
  client.isLasting = true
  await peer.deliver()
  mux.send('large', new Uint8Array(100_000))
  const waits = [mux.request('any', null, { timeoutMs: 600_000 }), mux.flushed(), image.read()]
  const failures = waits.map((wait) => t.rejects(wait, { code: 'unavailable' }))
  t.equal(await secondsToEnd(peer, { isSilent: true, secondsMax: 70 }), undefined)
  await Promise.all(failures)
  t.notOk(mux.isUsable, 'new streams need a new connection')
  t.equal(await secondsToEnd(peer, { secondsMax: 120 }), undefined)
  t.equal(client.failure, undefined)
  client.reset()
  t.equal(await secondsToEnd(peer, { secondsMax: 60 }), 1, 'the connection ends with its client')
})

t.test('a lasting stream to a dead node ends after 190 s, or when the agent stops', async (t) => {
  const [dead, stopping] = [await watch(), await watch()]
  for (const { connection } of [dead, stopping]) connection.mux.openStream('a', 0).isLasting = true
  t.equal(await secondsToEnd(dead, { isSilent: true, secondsMax: 300 }), 192)
  await secondsToEnd(stopping, { isSilent: true, secondsMax: 20 })
  void stopping.connection.mux.close(2_000)
  t.equal(await secondsToEnd(stopping, { isSilent: true, secondsMax: 60 }), 2)
})

t.test('an idle connection that responds to pings stays open', async (t) => {
  t.equal(await secondsToEnd(await watch(), { secondsMax: 300 }), undefined)
})

t.test('on a metered link, a control connection is pinged rarely', async (t) => {
  const link = { isMetered: true }
  const peer = await watch({}, link)
  const before = peer.connection.mux.recordsReceived()
  t.equal(await secondsToEnd(peer, { secondsMax: 280 }), undefined)
  t.equal(peer.connection.mux.recordsReceived() - before, 10)
  link.isMetered = false
  t.equal(await secondsToEnd(peer, { secondsMax: 60 }), undefined, 'the limits can be lowered')
  const dead = await watch({}, { isMetered: true })
  t.equal(await secondsToEnd(dead, { isSilent: true, secondsMax: 60 }), 34)
})

t.test('the dialer closes an idle bulk connection after a minute', async (t) => {
  const connectionClass = 'bulk'
  const dialed = await watch({ connectionClass })
  t.equal(await secondsToEnd(dialed, { secondsMax: 300 }), 60)
  t.same(dialed.closed, [undefined], 'it is closed gracefully')
  const accepted = await watch({ connectionClass, isDialer: false })
  t.equal(await secondsToEnd(accepted, { secondsMax: 300 }), undefined)
})

t.test('a connection with a superseded key is closed after a few seconds', async (t) => {
  const peer = await watch()
  peer.keepalive.setSuperseded(peer.connection, true)
  t.equal(await secondsToEnd(peer, { secondsMax: 60 }), 6)
  const other = await watch()
  other.keepalive.setSuperseded(other.connection, true)
  other.keepalive.setSuperseded(other.connection, false)
  t.equal(await secondsToEnd(other, { secondsMax: 60 }), undefined, 'unless the key is valid again')
})

t.test('no connection is closed because this process was suspended', async (t) => {
  const clock = manualClock()
  const late: (() => void)[] = []
  const keepalive = new Keepalive({
    steadyMs: clock.steadyMs,
    after: (_ms, callback) => {
      late.push(callback)
      return () => {}
    },
  })
  const { connection, closed } = await connectPeer(clock, { number: 2, isDialer: true })
  keepalive.add(connection)
  for (let checks = 0; checks < 10; checks++) {
    clock.advance(30_000)
    for (const callback of late.splice(0)) callback()
  }
  t.same(closed, [])
})
