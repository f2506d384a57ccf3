// Tests the error messages for a published port on which the agent cannot listen.

import { once } from 'node:events'
import { type AddressInfo, createServer } from 'node:net'
import t from 'tap'
import { explainListen } from '../../../net/balance/listen.ts'
import { openTcpListener } from '../../../net/linux/sockets/socket.ts'

t.test('a port in use is explained for errors from both system calls and Node', async (t) => {
  const host = '127.0.0.1'
  const server = createServer().listen(0, host)
  await once(server, 'listening')
  t.teardown(() => server.close())
  const { port } = server.address() as AddressInfo
  const other = createServer().listen(port, host)
  const [error] = await once(other, 'error')
  const want = new RegExp(`^port ${port}/tcp is in use by another program .*sport = :${port}`)
  t.match(explainListen(port, 'tcp', error), want)
  try {
    openTcpListener({ host, port })
    t.fail('listening should have failed')
  } catch (error) {
    t.match(explainListen(port, 'tcp', error), want)
  }
})

t.test('a missing privilege and an unexpected error are both explained', async (t) => {
  const denied = Object.assign(new Error('listen EACCES'), { code: 'EACCES' })
  t.match(explainListen(80, 'tcp', denied), /^port 80\/tcp needs root or CAP_NET_BIND_SERVICE/)
  t.equal(explainListen(53, 'udp', new Error('odd')), 'cannot listen on port 53/udp: odd')
})
