// Tests the sockets for a container's own resolvers, against a UDP echo server on loopback.

import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import t, { type Test } from 'tap'
import { SharedSockets } from '../../../net/dns/shared-sockets.ts'
import { openUdpSocket } from '../../../net/linux/sockets/socket.ts'
import { hasErrno } from '../../../net/native/ffi.ts'
import { waitFor } from '../../support/wait.ts'
import { freePort } from '../../support/web/web.ts'

const host = '127.0.0.1'
const until = (what: string, isSo: () => boolean) =>
  waitFor({ what, timeoutMs: 20_000, everyMs: 1 }, isSo)

/** Starts a server that echoes datagrams and records their source ports. */
async function startEcho(t: Test, port = 0): Promise<{ port: number; sources: number[] }> {
  const sources: number[] = []
  const socket = createSocket('udp4').on('message', (data, from) => {
    sources.push(from.port)
    socket.send(data, from.port, from.address)
  })
  t.teardown(() => socket.close())
  await once(socket.bind(port, host), 'listening')
  return { port: socket.address().port, sources }
}

function openSockets(t: Test, port: number, count: number, peer = host): SharedSockets {
  const open = (): number => openUdpSocket({ host: '0.0.0.0', port: 0 })
  const others = Array.from({ length: count - 1 }, open)
  const sockets = new SharedSockets({ host: peer, port }, [open(), ...others])
  t.teardown(() => sockets.close())
  return sockets
}

function openQuery(t: Test, sockets: SharedSockets) {
  const [heard, errors] = [[] as string[], [] as unknown[]]
  const socket = sockets.open({
    onMessage: (data) => heard.push(String(data)),
    onError: (error) => errors.push(error),
  })
  t.teardown(() => socket.close())
  const ask = async (text: string): Promise<void> => {
    socket.send(Buffer.from(text))
    await until(`echo of ${text}`, () => heard.includes(text))
  }
  return { ...socket, ask, heard, errors }
}

t.test('an idle socket gets a new port for its next query', async (t) => {
  const { port, sources } = await startEcho(t)
  const sockets = openSockets(t, port, 1)
  for (let count = 0; count < 10; count++) {
    const query = openQuery(t, sockets)
    await query.ask('question')
    query.close()
  }
  t.ok(new Set(sources).size >= 8, `the random ports ${sources} rarely repeat`)
})

t.test('queries share a socket only if all sockets are busy', async (t) => {
  const { port, sources } = await startEcho(t)
  const sockets = openSockets(t, port, 2)
  const [a, b, c] = [openQuery(t, sockets), openQuery(t, sockets), openQuery(t, sockets)]
  await a.ask('a')
  await b.ask('b')
  await c.ask('c')
  t.not(sources[1], sources[0])
  t.equal(sources[2], sources[0])
  a.close()
  a.close()
  await c.ask('later')
  t.equal(sources[3], sources[0], 'the port stays while a query uses it')
  t.same([a.heard, b.heard, c.heard], [['a', 'c'], ['b'], ['a', 'c', 'later']])
})

t.test('an error reaches all queries of a socket, and the socket stays usable', async (t) => {
  const port = await freePort()
  const sockets = openSockets(t, port, 1)
  const queries = [openQuery(t, sockets), openQuery(t, sockets)]
  queries[0]?.send(Buffer.from('question'))
  await until('errors', () => queries.every(({ errors }) => errors.length > 0))
  t.ok(queries.every(({ errors }) => hasErrno(errors[0], 'ECONNREFUSED')))
  for (const query of queries) query.close()
  await startEcho(t, port)
  await t.resolves(openQuery(t, sockets).ask('again'))
})

t.test('every query to an invalid address throws', async (t) => {
  const sockets = openSockets(t, 53, 1, 'not an address')
  for (let count = 0; count < 2; count++) {
    t.throws(() => openQuery(t, sockets), { code: 'invalid-argument' })
  }
})
