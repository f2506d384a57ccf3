// Tests relays and sockets when the kernel cannot watch more descriptors (ENOSPC or ENOMEM from
// epoll_ctl). Only the affected client is reset.

import t from 'tap'
import { asId, type TaskId } from '../../../core/base/id.ts'
import { BackendPool } from '../../../net/balance/backend.ts'
import { PolledDatagrams } from '../../../net/balance/datagrams.ts'
import { FastRelay } from '../../../net/balance/fast-relay.ts'
import { RelayTools } from '../../../net/balance/relay-tools.ts'
import { Poller } from '../../../net/linux/sockets/poller.ts'
import { SocketCalls } from '../../../net/linux/sockets/socket-calls.ts'
import { openSocketPair } from '../../../net/linux/spawn.ts'
import { libc } from '../../../net/native/ffi.ts'

/** A poller that accepts only one descriptor. */
class FullPoller extends Poller {
  #isFull = false

  override add(): boolean {
    const hadRoom = !this.#isFull
    this.#isFull = true
    return hadRoom
  }
}

const isOpen = (fd: number): boolean => libc().fcntl(fd, 1, 0n) !== -1
const pool = new BackendPool()
pool.set([{ taskId: asId<TaskId>('a'), address: '10.0.0.1', port: 80 }])

t.test('a relay that cannot be watched closes both descriptors', async (t) => {
  const [client, task] = [openSocketPair(), openSocketPair()]
  const backend = pool.pick(0, new Set())
  if (backend === undefined) throw new Error('there is one')
  let closed = 0
  const relay = new FastRelay({
    tools: new RelayTools(new FullPoller(), new SocketCalls()),
    backend,
    client: client.own,
    task: task.own,
    clientAddress: '10.0.0.2',
    nowMs: () => 0,
    onClosed: () => closed++,
  })
  relay.start()
  t.equal(closed, 1)
  t.same([client.own, task.own].map(isOpen), [false, false])
})

t.test('a datagram socket that cannot be watched closes its descriptor and throws', async (t) => {
  const poller = new FullPoller()
  poller.add()
  const tools = new RelayTools(poller, new SocketCalls())
  const { own: fd } = openSocketPair()
  const [onMessage, onFailed] = [() => undefined, () => undefined]
  t.throws(() => new PolledDatagrams({ tools, fd, onMessage, onFailed }), { code: 'unavailable' })
  t.notOk(isOpen(fd))
})
