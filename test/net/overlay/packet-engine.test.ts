// Runs the packet engine in the test's own thread, with a prepared queue of commands.

import { once } from 'node:events'
import { type AddressInfo, connect, createServer } from 'node:net'
import t from 'tap'
import type { NodeId } from '../../../core/base/id.ts'
import { closeEventFd, openEventFd, signalEventFd } from '../../../net/linux/sockets/eventfd.ts'
import { takeDescriptor } from '../../../net/linux/sockets/socket.ts'
import { PacketEngine } from '../../../net/overlay/packet-engine.ts'
import type { PlaneCommand, PlaneReport } from '../../../net/overlay/plane-messages.ts'
import { tcpGreeting } from '../../../net/overlay/wire.ts'

const host = '127.0.0.1'

t.test('a connection that arrives with the command to close ends without an error', async (t) => {
  const server = createServer({ pauseOnConnect: true }).listen(0, host)
  t.teardown(() => server.close())
  await once(server, 'listening')
  const client = connect((server.address() as AddressInfo).port, host).resume()
  const [accepted] = await once(server, 'connection')
  const commands: PlaneCommand[] = [
    { type: 'close' },
    { type: 'adopt', fd: takeDescriptor(accepted), head: tcpGreeting },
  ]
  const reports: PlaneReport[] = []
  const wakeFd = openEventFd()
  t.teardown(() => closeEventFd(wakeFd))
  signalEventFd(wakeFd)
  new PacketEngine({
    settings: { ownId: 'a' as NodeId, host, port: 0, rekeyMs: 120_000, wakeFd },
    receive: () => commands.shift(),
    report: (report) => reports.push(report),
  }).run()
  await once(client, 'close')
  t.strictSame(reports.slice(1), [{ type: 'closed' }])
})
