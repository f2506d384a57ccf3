// Tests when a node searches for its managers, and on which links. The node listens on loopback, so
// these tests send no datagrams.

import t from 'tap'
import type { NodeIdentity } from '../../../agent/keys/identity.ts'
import {
  discoveryLinks,
  ManagerSearch,
  type ManagerSearchOptions,
} from '../../../agent/node/manager-search.ts'
import { parseTargets } from '../../../agent/node/reconnect.ts'
import { CodedError } from '../../../core/base/error.ts'
import { formatAddress } from '../../../net/cluster/tcp.ts'
import { formatJoinToken } from '../../../net/secure/join-token.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'
import { manualClock } from '../../support/memory-net.ts'
import { machineOf } from './machine.ts'

t.test(
  'a node searches only while it is disconnected or misses a node, and backs off',
  async (t) => {
    const clock = manualClock()
    const visits: { readonly address: string; readonly atMs: number }[] = []
    const found = new Set<string>()
    let isConnected = true
    let isMissingNode = false
    const search = new ManagerSearch({
      clock,
      log: () => undefined,
      onFatal: (error: unknown) => t.error(error),
      identity: () =>
        ({
          nodeId: nodeIdOf(1),
          address: '127.0.0.1',
          listenAddress: '127.0.0.1:2377',
          addressNotes: { formerAddress: 'former:2377', contacts: ['contact:2377'] },
        }) as unknown as NodeIdentity,
      machine: () => undefined,
      domainAddresses: () => [],
      trust: { managers: () => [{ id: nodeIdOf(2), managerAddress: 'recorded:2377' }] },
      peers: {
        peer: () => undefined,
        reach: async () => undefined,
        identify: async ({ host }: { readonly host: string }) => {
          visits.push({ address: host, atMs: clock.steadyMs() })
          if (host === 'former') return { nodeId: nodeIdOf(2) }
          if (host === 'recorded') throw new CodedError('timeout', 'no response')
          throw new CodedError('not-a-member', 'refused', { detail: { refusedBy: nodeIdOf(3) } })
        },
      },
      isConnected: () => isConnected,
      isMissingNode: () => isMissingNode,
      onFound: (nodeId: string, { host }: { readonly host: string }) =>
        found.add(`${nodeId} ${host}`),
    } as unknown as ManagerSearchOptions)
    t.teardown(() => search.close())
    const pass = async (seconds: number): Promise<void> => {
      for (let passed = 0; passed < seconds; passed++) {
        clock.advance(1_000)
        await new Promise((resolve) => setImmediate(resolve))
      }
    }
    search.start()
    await pass(30)
    t.same(visits, [])
    isConnected = false
    await pass(40)
    const times = visits.filter(({ address }) => address === 'recorded').map(({ atMs }) => atMs)
    t.same(
      times.slice(1).map((atMs, index) => atMs - (times[index] ?? 0)),
      [1_000, 2_000, 4_000, 5_000, 5_000, 5_000, 5_000, 5_000, 5_000],
      'the jitter halves each pause',
    )
    t.same([...found].sort(), [`${nodeIdOf(2)} former`, `${nodeIdOf(3)} contact`])
    const before = visits.length
    search.followAddresses()
    t.equal(visits.length, before + 3, 'a new address ends the back-off')
    isConnected = true
    const count = visits.length
    search.followAddresses()
    await pass(30)
    t.equal(visits.length, count)
    isMissingNode = true
    await pass(2)
    t.equal(visits.length, count + 3)
  },
)

t.test('queries never use loopback, container or overlay interfaces', async (t) => {
  const machine = machineOf(
    'eth0 10.0.0.5/24, eth0 fd00::5/128, eth0 ~fe80::5/64, eth1 10.1.0.5/24, docker0 172.17.0.1/16, skep0 172.18.0.1/16, sk-abc 10.2.0.1/24',
  )
  const links = (listenAddress: string, address = '10.0.0.5'): readonly string[] =>
    discoveryLinks({ listenAddress, address }, machine).map(
      ({ host, cidr }) => `${host}/${cidr.prefix}`,
    )
  t.same(links('0.0.0.0:2377'), ['10.0.0.5/24', '10.1.0.5/24'])
  t.same(links('[::]:2377'), ['10.0.0.5/24', 'fd00::5/64', '10.1.0.5/24'])
  t.same(links('10.1.0.5:2377'), ['10.1.0.5/24'])
  t.same(links('127.0.0.1:2377'), [])
  t.same(links('172.17.0.1:2377'), [])
  t.same(links('0.0.0.0:2377', '127.0.0.1'), [])
})

t.test('reconnect accepts addresses, host names and join tokens', async (t) => {
  const parse = (...targets: readonly string[]): readonly string[] =>
    parseTargets(targets, 2400).map(formatAddress)
  const token = { digest: new Uint8Array(32).fill(1), secret: 'a'.repeat(25) }
  const addresses = [{ host: '10.0.0.1', port: 2377 }]
  t.same(parse('10.0.0.1', '10.0.0.1:2400', 'a.example:1', 'fd00::1', '[fd00::2]', '[fd00::3]:7'), [
    '10.0.0.1:2400',
    'a.example:1',
    '[fd00::1]:2400',
    '[fd00::2]:2400',
    '[fd00::3]:7',
  ])
  t.same(parse(formatJoinToken({ ...token, addresses })), ['10.0.0.1:2377'])
  for (const text of ['', 'a:0', 'a:65536', 'a b', 'http://a', '0.0.0.0', '::']) {
    t.throws(() => parse(text), { code: 'bad-request', message: /invalid manager address/ }, text)
  }
  t.throws(() => parse('SWMTKN-1-cut'), { message: /invalid join token/ })
  t.throws(() => parse(formatJoinToken({ ...token, addresses: [] })), { message: /contains no/ })
  const many = Array.from({ length: 17 }, (_, index) => `10.0.0.${index + 1}`)
  t.throws(() => parse(...many), { message: /17 addresses.*limit is 16/ })
})
