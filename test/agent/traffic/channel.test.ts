// Tests the channel between the agent and a traffic process, and the validation of the reports.

import { closeSync } from 'node:fs'
import t from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { Channel, type ChannelEnd, openChannelEnds } from '../../../agent/traffic/channel.ts'
import { readReport } from '../../../agent/traffic/messages.ts'
import { AgentLink } from '../../../agent/traffic/process/agent-link.ts'
import { localAddress, openUdpSocket } from '../../../net/linux/sockets/socket.ts'
import { waitFor } from '../../support/wait.ts'

function open(test: Pick<typeof t, 'teardown'>, end: ChannelEnd, isAgent: boolean) {
  const received: { message: unknown; ports: number[] }[] = []
  const closed = Promise.withResolvers<unknown>()
  const channel = new Channel<unknown>({
    end,
    isAgent,
    clock: systemClock,
    onMessage: (message, fds) => {
      received.push({ message, ports: fds.map((fd) => localAddress(fd).port) })
      for (const fd of fds) closeSync(fd)
    },
    onStream: async () => undefined,
    onClose: closed.resolve,
  })
  test.teardown(() => channel.close())
  const awaitMessages = (count: number) =>
    waitFor({ what: 'messages', timeoutMs: 60_000 }, () => received.length >= count && received)
  return { channel, awaitMessages, closed: closed.promise }
}

t.test('descriptors arrive with their own message, whatever its size', async (t) => {
  const { own, other } = openChannelEnds()
  const [agent, traffic] = [open(t, own, true), open(t, other, false)]
  const sent = [
    [3_000_000, 1],
    [0, 0],
    [10, 600],
    [70_000, 2],
  ].map(([length = 0, count = 0]) => {
    const fds = Array.from({ length: count }, () => openUdpSocket({ host: '127.0.0.1', port: 0 }))
    const one = { message: 'x'.repeat(length), ports: fds.map((fd) => localAddress(fd).port) }
    agent.channel.send(one.message, fds)
    for (const fd of fds) closeSync(fd)
    return one
  })
  t.same(await traffic.awaitMessages(sent.length), sent)
  agent.channel.close()
  t.equal(await traffic.closed, undefined)
})

t.test('a log line waits for an agent, and survives a broken character', async (t) => {
  const ignore = (): undefined => undefined
  const link = new AgentLink({
    clock: systemClock,
    onOrder: ignore,
    onStream: async () => undefined,
    onLost: ignore,
  })
  link.log('warn', 'web.failed', { path: '😀'.slice(0, 1), absent: undefined })
  const { own, other } = openChannelEnds()
  const agent = open(t, own, true)
  link.attach(other)
  link.setReady(true)
  agent.channel.send({ type: 'poll' })
  const [first] = await agent.awaitMessages(1)
  t.same(readReport(first?.message), {
    type: 'log',
    level: 'warn',
    event: 'web.failed',
    fields: { path: '\ufffd' },
  })
})

t.test('reports of a newer process are ignored, and malformed ones are rejected', async (t) => {
  t.equal(readReport({ type: 'later' }), undefined)
  t.same(readReport({ type: 'reply', id: 1, isIdle: true, later: 1 }), {
    type: 'reply',
    id: 1,
    isIdle: true,
  })
  t.throws(() => readReport({ type: 'want', nodeId: '../etc' }), { code: 'bad-request' })
})
