// Tests the link-local query on a link that exists only in memory.

import t from 'tap'
import { parseCidr } from '../../../core/base/address.ts'
import { present } from '../../../core/base/assert.ts'
import { asId, type ClusterId } from '../../../core/base/id.ts'
import { Discovery } from '../../../net/cluster/discovery.ts'
import { formatAddress } from '../../../net/cluster/tcp.ts'
import { manualClock } from '../../support/memory-net.ts'

function makeLink() {
  const clock = manualClock()
  const sent: Buffer[] = []
  const receivers: { port: number; onMessage: (data: Buffer, host: string) => void }[] = []
  const deliver = (data: Buffer, host: string, port = 2377): void => {
    for (const each of receivers) if (each.port === port) each.onMessage(data, host)
  }
  const add = (host: string, { isManager = false, cluster = 'alpha', port = 2377 } = {}) => {
    const hints: string[] = []
    const discovery = new Discovery({
      clusterId: asId<ClusterId>(cluster),
      port,
      isManager: () => isManager,
      onHint: (address) => hints.push(formatAddress(address)),
      timers: clock,
      log: () => undefined,
      open: (receiver) => {
        receivers.push(receiver)
        return {
          join: () => undefined,
          close: () => undefined,
          send: (data, to) => {
            sent.push(data)
            deliver(data, to.from.host, to.port)
          },
        }
      },
    })
    discovery.setLinks([{ host, interfaceIndex: 2, cidr: present(parseCidr(`${host}/24`), host) }])
    return { discovery, hints }
  }
  return { add, clock, deliver, sent }
}

t.test('only the managers of the same cluster respond, with the size of the query', async (t) => {
  const { add, clock, sent } = makeLink()
  const asker = add('10.0.0.1', { isManager: true, port: 2400 })
  add('10.0.0.2', { isManager: true })
  add('10.0.0.3')
  const stranger = add('10.0.0.4', { isManager: true, cluster: 'beta', port: 2400 })
  asker.discovery.query([2377, 2400, 2377])
  clock.advance(1_000)
  t.same(asker.hints, ['10.0.0.2:2377'])
  t.same(stranger.hints, [])
  t.same(
    sent.map(({ length }) => length),
    [24, 24, 24],
  )
  t.notOk(sent.some((data) => data.includes('alpha')))
})

t.test('many queries cause a bounded number of responses', async (t) => {
  const { add, clock, deliver, sent } = makeLink()
  add('10.0.0.1').discovery.query([2377])
  const query = present(sent.pop(), 'the query')
  add('10.0.0.2', { isManager: true })
  for (let port = 1; port <= 1_000; port++) {
    query.writeUInt16BE(port, 6)
    deliver(query, '10.0.0.1')
  }
  clock.advance(1_000)
  t.equal(sent.length, 4)
})

t.test('malformed datagrams and those from other subnets are ignored', async (t) => {
  const { add, clock, deliver, sent } = makeLink()
  const asker = add('10.0.0.1')
  add('10.0.0.2', { isManager: true })
  asker.discovery.query([2377])
  clock.advance(1_000)
  asker.hints.length = 0
  for (const data of sent.splice(0)) {
    deliver(data, '192.0.2.1')
    deliver(Buffer.concat([data, data]), '10.0.0.7')
    for (let at = 0; at < data.length; at++) {
      deliver(data.subarray(0, at), '10.0.0.7')
      const isPort = at === 6 || at === 7
      if (!isPort) deliver(Buffer.from(data).fill(~(data[at] ?? 0), at, at + 1), '10.0.0.7')
    }
  }
  clock.advance(1_000)
  t.same([asker.hints, sent], [[], []])
})
