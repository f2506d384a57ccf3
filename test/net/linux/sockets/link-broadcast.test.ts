// Tests how the broadcast sockets share a port with the overlay's socket. Nothing is sent.

import t from 'tap'
import { LinkBroadcast } from '../../../../net/linux/sockets/link-broadcast.ts'
import { openUdpSocket } from '../../../../net/linux/sockets/socket.ts'
import { UdpSocket } from '../../../../net/linux/sockets/udp.ts'
import { Memory } from '../../../../net/native/memory.ts'

function openOverlay(port: number): UdpSocket {
  return new UdpSocket({ memory: new Memory(1024 * 1024), port, sendBytesMax: 65_536 })
}

t.test(
  'the overlay shares its port with the broadcast sockets, and with no later one',
  async (t) => {
    const free = openOverlay(0)
    const { port } = free
    free.close()
    const broadcast = new LinkBroadcast({ port, onMessage: () => undefined })
    t.teardown(() => broadcast.close())
    const overlay = openOverlay(port)
    t.teardown(() => overlay.close())
    t.throws(() => openOverlay(port), { message: /already in use/ })
    t.throws(() => openUdpSocket({ host: '127.0.0.1', port, hasReuseAddress: true }), {
      message: /already in use/,
    })
  },
)
