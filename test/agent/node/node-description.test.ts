// Tests the node description, including when the network configuration cannot be read.

import { setImmediate as turn } from 'node:timers/promises'
import t from 'tap'
import { DescriptionKeeper } from '../../../agent/node/node-description.ts'
import type {
  MachineState,
  NetworkDescription,
  NodeDescription,
} from '../../../core/object/node.ts'
import { systemError } from '../../../net/native/ffi.ts'
import { manualClock } from '../../support/memory-net.ts'

t.test('the previous network is reported while descriptors are exhausted', async (t) => {
  const clock = manualClock()
  const logged: string[] = []
  let network: NetworkDescription | undefined
  let news = 0
  let machine: MachineState = {}
  const engine = { version: '1', labels: {}, plugins: [] }
  const self = new DescriptionKeeper({
    machine: () => machine,
    watchMachine: () => () => {},
    executor: {
      kind: 'embedded',
      describe: async () => ({ hostname: 'n1', engine }) as NodeDescription,
    },
    readNetwork: () => {
      if (network === undefined) throw systemError('open of a netlink socket', 24)
      return network
    },
    ports: () => [],
    listenPort: () => 2377,
    onChange: () => news++,
    clock: {
      ...clock,
      nowMs: () => 0,
      bootMs: () => 0,
      sleep: async () => {},
      soon: () => {},
      nextTurn: () => {},
    },
    log: (_level, event) => logged.push(event),
  })
  t.teardown(() => self.close())
  self.start()
  self.engineFound()
  await turn()
  t.equal(self.describe(), undefined, 'not known yet')
  const first: NetworkDescription = {
    port: 2377,
    hasAes: true,
    missing: [],
    addresses: ['10.0.0.1'],
    routes: [],
  }
  network = first
  t.same(self.describe()?.description.network, first)
  network = undefined
  news = 0
  clock.advance(60_000)
  t.same(self.describe()?.description.network, first)
  t.equal(news, 0)
  network = { ...first, addresses: ['10.0.0.2'] }
  clock.advance(30_000)
  t.equal(news, 1, 'the change is reported once it can be read')
  t.same(logged, ['node.network-unread', 'node.network-unread'], 'each outage is logged once')
  self.describe()
  clock.advance(30_000)
  t.equal(news, 1, 'an unchanged machine causes no update')
  machine = { fullDisk: { percent: 93, freeBytes: 1e9 } }
  clock.advance(30_000)
  t.equal(news, 2)
  t.same(self.describe()?.description.fullDisk, machine.fullDisk)
})
