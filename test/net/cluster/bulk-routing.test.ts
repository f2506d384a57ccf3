// Tests which connection carries large messages, and that messages stay in order.

import { setImmediate as turn } from 'node:timers/promises'
import t from 'tap'
import { bulkRoutingBytesMin, createBulkRouting } from '../../../net/cluster/bulk-routing.ts'
import { encodeEnvelope } from '../../../net/wire/messages.ts'
import { Mux, muxLimits } from '../../../net/wire/mux.ts'
import { createSendQueue } from '../../../net/wire/send-queue.ts'
import { manualClock, memoryLinks } from '../../support/memory-net.ts'

const clock = manualClock()
const large = 'x'.repeat(2 * bulkRoutingBytesMin)

/** Creates a connection that records in `arrived` the messages that reach its other end. */
function makeConnection(name: string, arrived: string[]): Mux {
  const links = memoryLinks()
  const muxes = links.map(
    (link, index) =>
      new Mux({
        link,
        isDialer: index === 0,
        timers: clock,
        hello: { versionMin: 1, versionMax: 1, agentVersion: 'test', features: [], ...muxLimits },
        handlers: {
          onOpen: () => {},
          onMessage: (kind) => arrived.push(`${kind} by ${name}`),
          onRequest: async () => null,
          onStream: () => {},
          onLeave: () => {},
          onClose: () => {},
          onFault: (error) => {
            throw error
          },
        },
      }),
  )
  for (const mux of muxes) mux.start()
  const move = (): void => {
    for (const link of links) while (link.deliver());
    setImmediate(move).unref()
  }
  move()
  const [own] = muxes
  if (own === undefined) throw new Error('no connection')
  return own
}

function makeRouting(connectBulk: (bulk: Mux) => Promise<Mux | undefined> | undefined) {
  const arrived: string[] = []
  const [control, bulk] = [makeConnection('control', arrived), makeConnection('bulk', arrived)]
  const sendQueue = createSendQueue()
  control.attachQueue(sendQueue)
  const routing = createBulkRouting({
    sendQueue,
    control: () => control,
    bulk: () => undefined,
    isFar: () => true,
    after: clock.after,
    connectBulk: () => connectBulk(bulk),
  })
  const arrive = async (count: number): Promise<readonly string[]> => {
    for (let turns = 0; turns < 1_000 && arrived.length < count; turns++) await turn()
    return arrived
  }
  return { routing, arrive }
}

t.test('a large message waits for the connection that is being dialed for it', async (t) => {
  let open = (_bulk: Mux | undefined): void => {}
  let dialed: Mux | undefined
  const { routing, arrive } = makeRouting((bulk) => {
    dialed = bulk
    return new Promise((resolve) => {
      open = resolve
    })
  })
  routing.put(encodeEnvelope('first', large))
  routing.put(encodeEnvelope('second', ''))
  routing.put(encodeEnvelope('beat', ''), { isUrgent: true })
  t.same(await arrive(1), ['beat by control'], 'a heartbeat does not wait')
  open(dialed)
  t.same(await arrive(3), ['beat by control', 'first by bulk', 'second by bulk'])
})

t.test('if the bulk dial fails, all messages use the control connection in order', async (t) => {
  const { routing, arrive } = makeRouting(async () => undefined)
  routing.put(encodeEnvelope('first', large))
  routing.put(encodeEnvelope('second', ''))
  t.same(await arrive(2), ['first by control', 'second by control'])
})

t.test('if no bulk connection is possible, a large message is sent immediately', async (t) => {
  const { routing, arrive } = makeRouting(() => undefined)
  routing.put(encodeEnvelope('first', large))
  t.same(await arrive(1), ['first by control'])
})
