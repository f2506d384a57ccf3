// Tests the forwarding table's verdict for each kind of outbound and inbound frame.

import t from 'tap'
import { ForwardingTable } from '../../../net/overlay/forwarding-table.ts'
import { arp, broadcast, frame, ip4Packet, ip6Packet, solicitation, viewOf } from './frames.ts'

const own = '02:42:0a:00:01:05'
const twin = '02:42:0a:00:01:06'
const far = '02:42:0a:00:01:09'
const other = '02:42:0a:00:01:0a'
const group6 = '33:33:ff:00:00:09'

function table(): ForwardingTable {
  const made = new ForwardingTable(['10.0.1.1', 'fd01::1'])
  made.set({ mac: own, addresses: ['10.0.1.5', 'fd01::5'], owner: 0 })
  made.set({ mac: twin, addresses: ['10.0.1.6'], owner: 0 })
  made.set({ mac: far, addresses: ['10.0.1.9', 'fd01::9'], owner: 3 })
  made.set({ mac: other, addresses: ['10.0.1.10'], owner: 4 })
  return made
}

const to = (mac: string, from: string, ip: string, target = '10.0.1.9'): Uint8Array =>
  frame({ to: mac, from, payload: ip4Packet(ip, target) })
const to6 = (mac: string, from: string, ip: string): Uint8Array =>
  frame({ to: mac, from, type: 0x86dd, payload: ip6Packet(ip, 'fd01::9') })
const ask = (from: string, ip: string, target: string): Uint8Array =>
  frame({
    to: broadcast,
    from: own,
    type: 0x0806,
    payload: arp({ operation: 1, fromMac: from, from: ip, to: target }),
  })
const solicit = (target: string, from = 'fd01::5'): Uint8Array =>
  frame({
    to: group6,
    from: own,
    type: 0x86dd,
    payload: ip6Packet(from, 'ff02::1:ff00:9', { next: 58, rest: solicitation(target, own) }),
  })
const icmp6 = (type: number): Uint8Array =>
  frame({
    to: '33:33:00:00:00:01',
    from: own,
    type: 0x86dd,
    payload: ip6Packet('fd01::5', 'ff02::1', { next: 58, rest: [type, 0, 0, 0] }),
  })

const outbound = [
  { name: 'to a remote container', given: to(far, own, '10.0.1.5'), want: 'forward' },
  { name: 'to a remote container over IPv6', given: to6(far, own, 'fd01::5'), want: 'forward' },
  {
    name: 'from a link-local address of its own',
    given: to6(far, own, 'fe80::42:aff:fe00:105'),
    want: 'forward',
  },
  {
    name: 'from a self-assigned link-local address',
    given: to6(far, own, 'fe80::1234'),
    want: 'forward',
  },
  {
    name: "from another's link-local address",
    given: to6(far, own, 'fe80::42:aff:fe00:109'),
    want: 'spoofed-address',
  },
  { name: 'to a broadcast', given: to(broadcast, own, '10.0.1.5', '10.0.1.255'), want: 'flood' },
  {
    name: 'to a multicast group',
    given: to('01:00:5e:00:00:fb', own, '10.0.1.5', '224.0.0.251'),
    want: 'flood',
  },
  {
    name: 'to an unknown MAC',
    given: to('02:42:0a:00:01:63', own, '10.0.1.5'),
    want: 'unknown-destination',
  },
  {
    name: 'to a container of this node',
    given: to(twin, own, '10.0.1.5'),
    want: 'unknown-destination',
  },
  {
    name: 'to a gateway address with a remote MAC',
    given: to(far, own, '10.0.1.5', '10.0.1.1'),
    want: 'guarded',
  },
  { name: "with another's address", given: to(far, own, '10.0.1.6'), want: 'spoofed-address' },
  { name: "with another's IPv6 address", given: to6(far, own, 'fd01::9'), want: 'spoofed-address' },
  { name: "with another's MAC", given: to(far, other, '10.0.1.10'), want: 'spoofed-mac' },
  {
    name: 'with an unknown source MAC',
    given: to(far, '02:00:00:00:00:01', '10.0.1.5'),
    want: 'spoofed-mac',
  },
  {
    name: 'an ARP request for a remote container',
    given: ask(own, '10.0.1.5', '10.0.1.9'),
    want: 'answer',
  },
  {
    name: 'an ARP request for an unknown address',
    given: ask(own, '10.0.1.5', '10.0.1.77'),
    want: 'unknown-destination',
  },
  {
    name: 'an ARP request for the gateway',
    given: ask(own, '10.0.1.5', '10.0.1.1'),
    want: 'unknown-destination',
  },
  {
    name: 'an ARP request for a local container',
    given: ask(own, '10.0.1.5', '10.0.1.6'),
    want: 'not-forwarded',
  },
  {
    name: 'a check whether its own address is free',
    given: ask(own, '0.0.0.0', '10.0.1.5'),
    want: 'not-forwarded',
  },
  {
    name: 'an ARP request with a spoofed sender address',
    given: ask(own, '10.0.1.6', '10.0.1.9'),
    want: 'spoofed-address',
  },
  {
    name: 'an ARP request with a spoofed sender MAC',
    given: ask(far, '10.0.1.5', '10.0.1.9'),
    want: 'spoofed-address',
  },
  {
    name: 'an ARP reply',
    given: frame({
      to: broadcast,
      from: own,
      type: 0x0806,
      payload: arp({ operation: 2, fromMac: own, from: '10.0.1.5', to: '10.0.1.9' }),
    }),
    want: 'not-forwarded',
  },
  { name: 'a neighbour solicitation', given: solicit('fd01::9'), want: 'answer' },
  {
    name: 'a solicitation for a link-local address',
    given: solicit('fe80::42:aff:fe00:109'),
    want: 'answer',
  },
  {
    name: 'a check whether its own IPv6 address is free',
    given: solicit('fd01::5', '::'),
    want: 'not-forwarded',
  },
  { name: 'a router advertisement', given: icmp6(134), want: 'not-forwarded' },
  { name: 'a redirect', given: icmp6(137), want: 'not-forwarded' },
  {
    name: 'a VLAN tag',
    given: frame({ to: far, from: own, type: 0x8100, payload: [0, 1, 8, 0] }),
    want: 'not-forwarded',
  },
  {
    name: 'spanning tree',
    given: frame({ to: '01:80:c2:00:00:00', from: own, type: 0x26, payload: [66, 66, 3] }),
    want: 'not-forwarded',
  },
  {
    name: 'a protocol other than IP',
    given: frame({ to: far, from: own, type: 0x88b5, payload: [1, 2, 3] }),
    want: 'forward',
  },
  {
    name: 'a frame that ends in its header',
    given: to(far, own, '10.0.1.5').slice(0, 30),
    want: 'truncated',
  },
  { name: 'a few bytes', given: Uint8Array.from([1, 2, 3]), want: 'truncated' },
]

for (const { name, given, want } of outbound) {
  t.test(`out: ${name}`, async (t) => {
    const made = table()
    t.equal(made.checkOutbound(viewOf(given), 0, given.length), want)
    if (want === 'forward') t.equal(made.target, 3)
    if (want === 'answer') t.equal(made.asked?.owner, 3)
  })
}

const inbound = [
  { name: 'to a local container', given: to(own, far, '10.0.1.9', '10.0.1.5'), want: 'deliver' },
  { name: 'a broadcast', given: to(broadcast, far, '10.0.1.9', '10.0.1.255'), want: 'deliver' },
  {
    name: 'to a remote container',
    given: to(other, far, '10.0.1.9'),
    want: 'unknown-destination',
  },
  {
    name: 'with a source MAC of a third node',
    given: to(own, other, '10.0.1.10', '10.0.1.5'),
    want: 'spoofed-mac',
  },
  {
    name: 'with a local source MAC',
    given: to(own, twin, '10.0.1.6', '10.0.1.5'),
    want: 'spoofed-mac',
  },
  {
    name: "with another's address",
    given: to(own, far, '10.0.1.10', '10.0.1.5'),
    want: 'spoofed-address',
  },
  { name: 'from a gateway', given: to(own, far, '10.0.1.1', '10.0.1.5'), want: 'spoofed-address' },
  { name: 'for a gateway', given: to(own, far, '10.0.1.9', '10.0.1.1'), want: 'guarded' },
  {
    name: 'ARP',
    given: frame({
      to: own,
      from: far,
      type: 0x0806,
      payload: arp({ operation: 2, fromMac: far, from: '10.0.1.9', to: '10.0.1.5' }),
    }),
    want: 'not-forwarded',
  },
]

for (const { name, given, want } of inbound) {
  t.test(`in: ${name}`, async (t) => {
    t.equal(
      table().checkInbound({ view: viewOf(given), at: 0, length: given.length, owner: 3 }),
      want,
    )
  })
}

t.test('an endpoint that moves is found only on its new node', async (t) => {
  const made = table()
  made.set({ mac: far, addresses: ['10.0.1.9'], owner: 4 })
  t.same([...made.owners()].sort(), [0, 4])
  const given = to(far, own, '10.0.1.5')
  t.equal(made.checkOutbound(viewOf(given), 0, given.length), 'forward')
  t.equal(made.target, 4)
})

t.test('an address that moved to another MAC survives the removal of the old MAC', async (t) => {
  const made = table()
  made.set({ mac: other, addresses: ['10.0.1.9'], owner: 4 })
  made.remove(far)
  const given = ask(own, '10.0.1.5', '10.0.1.9')
  t.equal(made.checkOutbound(viewOf(given), 0, given.length), 'answer')
  t.equal(made.asked?.owner, 4)
})

t.test('a cleared table has no endpoints', async (t) => {
  const made = table()
  made.clear()
  const given = to(far, own, '10.0.1.5')
  t.equal(made.checkOutbound(viewOf(given), 0, given.length), 'spoofed-mac')
  t.same([...made.owners()], [])
})
