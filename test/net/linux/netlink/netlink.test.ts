// Tests the exact bytes of outgoing netlink messages, and the decoding of replies recorded from a
// real kernel.

import t from 'tap'
import { hasCode } from '../../../../core/base/error.ts'
import {
  decodeLink,
  encodeBridgePort,
  encodeNewLink,
  linkHeader,
} from '../../../../net/linux/netlink/link.ts'
import {
  decodeFdb,
  decodeNeighbor,
  encodeFdb,
  encodeNeighbor,
} from '../../../../net/linux/netlink/neighbor.ts'
import {
  collectDump,
  emptyDump,
  encodeAttributes,
  encodeRequest,
  nested,
  parseAcknowledgement,
  parseReplies,
  text,
  u32,
} from '../../../../net/linux/netlink/netlink-message.ts'
import {
  decodeAddress,
  decodeRoutes,
  decodeRule,
  encodeAddress,
  encodeNewRule,
  encodeRoute,
} from '../../../../net/linux/netlink/route.ts'
import { allRecorded, damage, parseFlow, recorded } from './recorded.ts'

t.test('a message is a header, a fixed part and padded attributes', async (t) => {
  const message = encodeRequest(
    {
      type: 16,
      flags: 0x605,
      header: linkHeader({ isUp: true }),
      attributes: [text(3, 'sk-1'), nested(18, [text(1, 'bridge')]), u32(4, 1380)],
    },
    7,
  )
  const want = [
    '44000000 1000 0506 07000000 00000000', // 68 bytes, RTM_NEWLINK, flags, number, port
    '00000000 00000000 01000000 01000000', // ifinfomsg: IFF_UP, and only that
    '0900 0300 736b2d3100 000000', // "sk-1" and three bytes of padding
    '1000 1280 0b00 0100 62726964676500 00', // nested: "bridge"
    '0800 0400 64050000',
  ]
  t.equal(message.toString('hex'), want.join('').replaceAll(' ', ''))
})

const encoded = [
  {
    name: 'a bridge with options',
    bytes: encodeAttributes(
      encodeNewLink({
        name: 'sk-1',
        kind: 'bridge',
        mac: '02:00:00:00:00:01',
        bridge: { hasMulticastSnooping: false, ageingSeconds: 300 },
      }),
    ),
    want: [
      ...['0900 0300 736b2d3100 000000', '0a00 0100 020000000001 0000'],
      ...['2400 1280', '0b00 0100 62726964676500 00', '1400 0280'],
      ...['0800 0400 30750000', '0500 1700 00 000000'],
    ],
  },
  {
    name: 'a veth whose peer is in another namespace',
    bytes: encodeAttributes(
      encodeNewLink({ name: 'v0', kind: 'veth', peerLink: { name: 'eth0', namespaceFd: 9 } }),
    ),
    want: [
      ...['0700 0300 763000 00', '3c00 1280', '0900 0100 7665746800 000000'],
      ...['2c00 0280', '2800 0100 00000000 00000000 00000000 00000000'],
      ...['0900 0300 6574683000 000000', '0800 1c00 09000000'],
    ],
  },
  {
    name: 'a bridge port',
    bytes: encodeAttributes(encodeBridgePort({ hasFlood: false, hasNeighborSuppress: true })),
    want: ['1400 0c80', '0500 0900 00 000000', '0500 2000 01 000000'],
  },
  {
    name: 'an IPv6 address without duplicate address detection',
    bytes: flat(encodeAddress({ index: 2, cidr: 'fd00:1::1/64', hasNoDad: true })),
    want: [
      '0a400200 02000000',
      ...['1400 0200', 'fd000001000000000000000000000001'],
      ...['1400 0100', 'fd000001000000000000000000000001'],
    ],
  },
  {
    name: 'a local default route of a table above 255',
    bytes: flat(encodeRoute({ destination: '0.0.0.0/0', type: 'local', index: 1, table: 21323 })),
    want: ['02000000 0004fe02 00000000', '0800 0f00 4b530000', '0800 0400 01000000'],
  },
  {
    name: 'a route via a gateway',
    bytes: flat(encodeRoute({ destination: '10.9.0.0/16', gateway: '10.0.1.1', priority: 5 })),
    want: [
      ...['02100000 fe040001 00000000', '0800 0f00 fe000000', '0800 0100 0a090000'],
      ...['0800 0500 0a000101', '0800 0600 05000000'],
    ],
  },
  {
    name: 'a rule that matches an interface and a mark',
    bytes: flat(encodeNewRule({ version: 6, table: 21323, inputInterface: 'sk-1', mark: 0x534b })),
    want: [
      ...['0a000000 00000001 00000000', '0800 0f00 4b530000'],
      ...['0900 0300 736b2d3100 000000', '0800 0a00 4b530000', '0500 1500 02 000000'],
    ],
  },
  {
    name: 'a permanent neighbor',
    bytes: flat(encodeNeighbor({ index: 2, ip: '10.0.1.9', mac: '02:42:0a:00:01:09' })),
    want: [
      ...['02000000 02000000 80000000', '0800 0100 0a000109'],
      ...['0a00 0200 02420a000109 0000'],
    ],
  },
  {
    name: 'a static entry of the forwarding table',
    bytes: flat(encodeFdb({ index: 3, mac: '02:42:0a:00:01:09' })),
    want: ['07000000 03000000 40004400', '0a00 0200 02420a000109 0000'],
  },
]

function flat(message: { header: Buffer; attributes: Parameters<typeof encodeAttributes>[0] }) {
  return Buffer.concat([message.header, encodeAttributes(message.attributes)])
}

for (const { name, bytes, want } of encoded) {
  t.test(`${name} is encoded correctly`, async (t) => {
    t.equal(bytes.toString('hex'), want.join('').replaceAll(' ', ''))
  })
}

const link = { isUp: true, hasCarrier: true, isLoopback: false }
const decoded = [
  {
    name: 'link lo',
    read: decodeLink,
    want: {
      index: 1,
      name: 'lo',
      mtu: 65_536,
      mac: '00:00:00:00:00:00',
      ...link,
      isLoopback: true,
    },
  },
  {
    name: 'link bridge',
    read: decodeLink,
    want: { ...link, index: 2, name: 'sk-1', mtu: 1380, kind: 'bridge', mac: '02:00:00:00:00:01' },
  },
  {
    name: 'link port',
    read: decodeLink,
    want: {
      ...link,
      index: 3,
      name: 'st-1',
      mtu: 1380,
      kind: 'tun',
      mac: '02:00:00:00:00:02',
      master: 2,
      alias: 'overlay',
      bridgePort: {
        hasLearning: false,
        hasFlood: false,
        hasMulticastFlood: true,
        hasBroadcastFlood: true,
        hasNeighborSuppress: true,
        isIsolated: false,
        hasHairpin: false,
      },
    },
  },
  {
    name: 'link veth',
    read: decodeLink,
    want: {
      ...link,
      index: 5,
      name: 'v0',
      mtu: 1500,
      kind: 'veth',
      mac: 'ca:25:de:c9:d2:8f',
      peer: 4,
    },
  },
  {
    name: 'address ip4',
    read: decodeAddress,
    want: {
      index: 5,
      cidr: '10.9.0.1/24',
      scope: 'global',
      isPermanent: true,
    },
  },
  {
    name: 'address ip6',
    read: decodeAddress,
    want: {
      index: 5,
      cidr: 'fd00:9::1/64',
      scope: 'global',
      isPermanent: true,
    },
  },
  {
    name: 'address tentative',
    read: decodeAddress,
    want: {
      index: 2,
      cidr: 'fe80::ff:fe00:1/64',
      scope: 'link',
      isPermanent: true,
      isUnstable: true,
    },
  },
  {
    name: 'route of table 1000',
    read: decodeRoutes,
    want: [
      {
        destination: '172.22.0.0/16',
        table: 1000,
        type: 'unicast',
        scope: 'global',
        index: 5,
        gateway: '10.9.0.9',
      },
    ],
  },
  {
    name: 'route default',
    read: decodeRoutes,
    want: [
      {
        destination: '0.0.0.0/0',
        table: 254,
        type: 'unicast',
        scope: 'global',
        index: 5,
        gateway: '10.9.0.9',
        priority: 50,
      },
    ],
  },
  {
    name: 'route of a link',
    read: decodeRoutes,
    want: [
      {
        destination: '10.9.0.0/24',
        table: 254,
        type: 'unicast',
        scope: 'link',
        index: 5,
        source: '10.9.0.1',
      },
    ],
  },
  {
    name: 'route multipath',
    read: decodeRoutes,
    want: [
      { index: 5, gateway: '10.9.0.7' },
      { index: 4, gateway: '10.9.1.7' },
    ].map((hop) => ({
      destination: '172.20.0.0/16',
      table: 254,
      type: 'unicast',
      scope: 'global',
      ...hop,
    })),
  },
  {
    name: 'route blackhole',
    read: decodeRoutes,
    want: [{ destination: '172.21.0.0/16', table: 254, type: 'blackhole', scope: 'global' }],
  },
  {
    name: 'route by an ip6 gateway',
    read: decodeRoutes,
    want: [
      {
        destination: '172.23.0.0/16',
        table: 254,
        type: 'unicast',
        scope: 'global',
        index: 5,
        gateway: 'fd00:9::5',
      },
    ],
  },
  {
    name: 'route ip6',
    read: decodeRoutes,
    want: [
      {
        destination: 'fd00:77::/64',
        table: 254,
        type: 'unicast',
        scope: 'global',
        index: 5,
        gateway: 'fd00:9::5',
        priority: 1024,
      },
    ],
  },
  { name: 'rule prohibit', read: decodeRule, want: undefined },
  {
    name: 'rule of an interface',
    read: decodeRule,
    want: {
      version: 4,
      table: 21_323,
      priority: 32_765,
      inputInterface: 'sk-1',
      mark: 0x534b,
      markMask: 0xffff,
    },
  },
  {
    name: 'neighbor ip4',
    read: decodeNeighbor,
    want: { index: 5, ip: '10.9.0.7', isPermanent: true, mac: '02:42:0a:09:00:07' },
  },
  {
    name: 'neighbor ip6',
    read: decodeNeighbor,
    want: { index: 5, ip: 'fd00:9::7', isPermanent: false, mac: '02:42:0a:09:00:07' },
  },
  {
    name: 'fdb',
    read: decodeFdb,
    want: { index: 3, mac: '02:42:0a:00:01:09', isStatic: true, isOwn: false, master: 2 },
  },
  {
    name: 'flow',
    read: parseFlow,
    want: {
      version: 4,
      protocol: 17,
      mark: 0,
      original: {
        source: '10.9.0.1',
        destination: '10.0.1.2',
        sourcePort: 56_913,
        destinationPort: 53,
      },
      reply: {
        source: '10.9.0.1',
        destination: '10.9.0.1',
        sourcePort: 53,
        destinationPort: 56_913,
      },
    },
  },
]

for (const { name, read, want } of decoded) {
  t.test(`a recorded kernel reply is decoded: ${name}`, async (t) => {
    t.same(read(recorded(name)), want)
  })
}

const acknowledgements = [
  { name: 'ack', want: { errno: 0 } },
  { name: 'error plain', want: { errno: 22 } },
  { name: 'error capped', want: { errno: 22, text: 'mtu less than device minimum' } },
  { name: 'error whole', want: { errno: 22, text: 'mtu less than device minimum' } },
  {
    name: 'dump error',
    want: { errno: 22, text: 'Invalid values in header for FIB dump request' },
  },
]

for (const { name, want } of acknowledgements) {
  t.test(`a recorded acknowledgement is decoded: ${name}`, async (t) => {
    const [reply, ...more] = parseReplies(recorded(name))
    t.same(more, [])
    t.same(reply === undefined ? undefined : parseAcknowledgement(reply), want)
  })
}

t.test('all messages of a datagram are parsed', async (t) => {
  const replies = parseReplies(recorded('dump rules'))
  t.same(
    replies.map((reply) => reply.type),
    [32, 32, 32, 32, 32, 3],
  )
})

const dumps = [
  { name: 'a complete dump', change: (bytes: Buffer) => bytes, want: { bodies: 5, errno: 0 } },
  {
    name: 'a dump with a reply to another request',
    change: (bytes: Buffer) => withU32(bytes, { at: 8, value: 11 }),
    want: { bodies: 4, errno: 0 },
  },
  {
    name: 'a dump that was interrupted at its first message',
    change: (bytes: Buffer) => withU32(bytes, { at: 4, value: 0x0012_0020 }),
    want: { bodies: 5, errno: 0, isInterrupted: true },
  },
  {
    name: 'a dump that has not ended yet',
    change: (bytes: Buffer) => bytes.subarray(0, bytes.length - 20),
    want: { bodies: 5, errno: undefined },
  },
]

function withU32(bytes: Buffer, { at, value }: { at: number; value: number }): Buffer {
  const result = Buffer.from(bytes)
  result.writeUInt32LE(value, at)
  return result
}

for (const { name, change, want } of dumps) {
  t.test(`dump messages are collected correctly: ${name}`, async (t) => {
    const dump = emptyDump(10)
    collectDump(dump, parseReplies(change(recorded('dump rules'))))
    t.equal(dump.bodies.length, want.bodies)
    t.equal(dump.end?.errno, want.errno)
    t.equal(dump.isInterrupted, want.isInterrupted === true)
  })
}

t.test('a truncated or corrupted message is either parsed or rejected as damaged', async (t) => {
  const readers = new Map<string, (bytes: Buffer) => unknown>(
    decoded.map(({ name, read }) => [name, read]),
  )
  let refused = 0
  let read = 0
  for (const [name, bytes] of allRecorded()) {
    const reader = readers.get(name) ?? ((raw: Buffer) => parseReplies(raw).map(acknowledged))
    for (let seed = 1; seed <= 300; seed += 1) {
      try {
        reader(damage(bytes, seed * 7919))
        read += 1
      } catch (error) {
        if (!hasCode(error, 'damaged-data')) throw error
        refused += 1
      }
    }
  }
  t.ok(refused > 100 && read > 100, `${refused} refused, ${read} read`)
})

function acknowledged(reply: Parameters<typeof parseAcknowledgement>[0]): unknown {
  return reply.type < 4 ? parseAcknowledgement(reply) : reply
}

const wrong = [
  { name: 'a name of 16 bytes', make: () => encodeNewLink({ name: 'a'.repeat(16), kind: 'x' }) },
  { name: 'a name with a slash', make: () => encodeNewLink({ name: 'a/b', kind: 'x' }) },
  { name: 'a MAC of five bytes', make: () => encodeFdb({ index: 1, mac: '02:42:0a:00:01' }) },
  { name: 'an address without prefix', make: () => encodeAddress({ index: 1, cidr: '10.0.0.1' }) },
  {
    name: 'an unsupported route type',
    make: () => encodeRoute({ destination: '10.0.0.0/8', type: 'other' }),
  },
]

for (const { name, make } of wrong) {
  t.test(`${name} is rejected`, async (t) => {
    t.throws(make, { code: 'invalid-argument' })
  })
}
