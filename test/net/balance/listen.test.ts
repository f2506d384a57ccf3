// Tests the error messages for a published port on which the agent cannot listen.

import { once } from 'node:events'
import { type AddressInfo, createServer } from 'node:net'
import t from 'tap'
import { explainListen } from '../../../net/balance/listen.ts'
import { openTcpListener } from '../../../net/linux/sockets/socket.ts'

t.test('a port that another program has, by system calls and by Node', async (t) => {
  const host = '127.0.0.1'
  const server = createServer().listen(0, host)
  await once(server, 'listening')
  t.teardown(() => server.close())
  const { port } = server.address() as AddressInfo
  const other = createServer().listen(port, host)
  const [error] = await once(other, 'error')
  const want = new RegExp(`^port ${port}/tcp is taken by another program .*sport = :${port}`)
  t.match(explainListen(port, 'tcp', error), want)
  try {
    openTcpListener({ host, port })
    t.fail('it listens')
  } catch (error) {
    t.match(explainListen(port, 'tcp', error), want)
  }
})

t.test('a port that needs root, and an error that nobody expects', async (t) => {
  const denied = Object.assign(new Error('listen EACCES'), { code: 'EACCES' })
  t.match(explainListen(80, 'tcp', denied), /^port 80\/tcp needs root or CAP_NET_BIND_SERVICE/)
  t.equal(explainListen(53, 'udp', new Error('odd')), 'port 53/udp cannot be listened on: odd')
})
