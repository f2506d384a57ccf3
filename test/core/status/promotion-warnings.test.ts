// Tests the warnings of "node promote", and what "status" says about a promoted node.

import t from 'tap'
import type { Node } from '../../../core/object/node.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { notesOf } from '../../../core/status/notes.ts'
import { demotionWarnings, promotionWarnings } from '../../../core/status/promotion-warnings.ts'
import { downFor, manager, minutesAgo, nowMs, viewOf, worker } from './objects.ts'

const cases = [
  ['down', '192.168.1.10', undefined, /^s1 is down.*"agent node demote s1"/],
  ['ready', '192.168.1.10', '10.77.0.101', /^s1 is behind NAT.*10.77.0.101.* at 192.168.1.10/],
  ['ready', '192.168.1.10', '192.168.1.10', /^$/],
  ['ready', '192.168.1.10', '10.8.0.2', /^$/],
  ['ready', '192.168.1.10', '127.0.0.1', /^$/],
  ['ready', '192.168.1.10', 'fd00::2', /^$/],
  ['ready', '192.168.1.10', undefined, /^$/],
  ['ready', '10.77.0.101', '10.77.0.101', /^$/],
] as const

t.test('only a node that is down or advertises an address behind NAT is warned of', async (t) => {
  const description = { hostname: 's1', network: { addresses: ['192.168.1.10', '10.8.0.2'] } }
  for (const [state, address, seen, expected] of cases) {
    const node = { id: 'n', spec: {}, description, status: { state, address } } as never
    t.match(
      promotionWarnings(viewOf([]), node, seen).join(),
      expected,
      `${state}, ${address}, ${seen}`,
    )
  }
})

const at = (address: string): Pick<Node, 'status'> => ({ status: { state: 'ready', address } })

t.test('without a connection, a private address on another network is suspected', async (t) => {
  const network = { addresses: [], routes: [{ destination: '192.168.1.0/24', interface: 'wg0' }] }
  for (const [address, other, expected] of [
    ['192.168.1.10', manager('m1', at('203.0.114.1')), /^If s1 is behind NAT.* at 192.168.1.10/],
    ['192.168.1.10', manager('m1', at('10.0.0.1')), /^If s1 is behind NAT/],
    ['192.168.1.10', manager('m1', { ...at('10.0.0.1'), says: { network } }), /^$/],
    ['192.168.1.10', worker('w1', at('10.0.0.1')), /^$/],
    ['10.0.2.10', manager('m1', at('10.0.1.1')), /^$/],
    ['203.0.114.2', manager('m1', at('10.0.0.1')), /^$/],
  ] as const) {
    const node = worker('s1', at(address))
    t.match(promotionWarnings(viewOf([other, node]), node, undefined).join(), expected, address)
  }
})

t.test('status names NAT as a possible cause of an unreachable manager', async (t) => {
  const s1 = manager('s1', at('192.168.1.10'))
  const view = viewOf([manager('m1'), manager('m2'), s1])
  const silentManagers = new Map([[s1.id, minutesAgo(1)]])
  t.match(conditionsOf(view, { nowMs, silentManagers }).conditions, [{ help: /behind NAT/ }])
})

t.test('without a leader, status names the managers that NAT may hide', async (t) => {
  const helpOf = (address: string): string | undefined => {
    const [m1, s1] = [manager('m1', at('203.0.114.1')), manager('s1', at(address))]
    const silentManagers = new Map([m1, s1].map(({ id }) => [id, minutesAgo(1)]))
    const context = { nowMs, silentManagers, leaderlessSinceMs: minutesAgo(1) }
    return conditionsOf(viewOf([m1, manager('s2', at(address)), s1]), context).conditions[0]?.help
  }
  t.match(helpOf('192.168.1.10'), 'NAT may hide s1 from')
  t.match(helpOf('203.0.114.2'), '- If the other managers have new addresses')
})

t.test('status shows the promotion of a node that is down', async (t) => {
  const commandsOf = (role: 'manager' | 'worker'): string => {
    const view = viewOf([manager('m1'), worker('s1', { ...downFor(5), spec: { role } })])
    return conditionsOf(view, { nowMs })
      .conditions.map(({ command }) => command)
      .join()
  }
  t.match(commandsOf('manager'), 'agent node demote s1')
  t.notMatch(commandsOf('worker'), 'demote')
})

t.test('an unfinished promotion is a problem sooner if NAT is suspected', async (t) => {
  const helpOf = (address: string): string | undefined => {
    const plan = { ...at(address), spec: { role: 'manager' }, updatedAtMs: minutesAgo(1) } as const
    return conditionsOf(viewOf([manager('m1'), worker('s1', plan)]), { nowMs }).conditions[0]?.help
  }
  t.match(helpOf('192.168.1.10'), 'If NAT')
  t.equal(helpOf('10.0.0.10'), undefined)
})

const box = (name: string): Node =>
  manager(name, { ...at('192.168.1.10'), says: { network: { addresses: ['192.168.1.10'] } } })

t.test('status notes managers that are behind different NATs', async (t) => {
  const [s1, s2] = [{ ...box('s1'), managerAddress: '192.168.1.10:2377' }, box('s2')]
  const noteOf = (hostOfS2: string, m1 = manager('m1')): string => {
    const managerHosts = new Map([
      [s1.id, '203.0.114.1'],
      [s2.id, hostOfS2],
    ])
    return notesOf(viewOf([m1, s1, s2]), { nowMs, managerHosts }).join()
  }
  t.match(noteOf('203.0.114.2'), /^Managers s1 and s2 are behind different NATs/)
  t.equal(noteOf('203.0.114.1'), '', 'one LAN')
  t.equal(noteOf('192.168.1.10'), '', 'only one is behind NAT')
  const outsideAddresses = [{ id: s1.id, address: '203.0.114.1:2377' }]
  t.equal(
    noteOf('203.0.114.2', manager('m1', { says: { outsideAddresses } })),
    '',
    'a forwarded port',
  )
})

t.test('a demotion warns if it leaves only managers behind NAT', async (t) => {
  const [m1, s1] = [manager('m1'), box('s1')]
  const warn = (nodes: readonly Node[], demoted: Node): string =>
    demotionWarnings(viewOf(nodes), demoted, (id) =>
      id === s1.id ? '203.0.114.1' : undefined,
    ).join()
  t.match(warn([m1, s1], m1), /\(s1\) is behind NAT.*"agent node promote m1" on s1/)
  t.equal(warn([m1, s1], s1), '')
  t.equal(warn([m1, s1, manager('m2')], m1), '')
  t.equal(warn([m1], m1), '')
})
