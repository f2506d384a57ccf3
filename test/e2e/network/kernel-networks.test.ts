// Configures networks on a real kernel without external programs. The tests compare the effects of
// Netlink, Nftables and related modules with the output of ip, bridge and nft, and with the
// behavior of real packets.
//
// The process first moves into its own network namespace, so everything that it creates disappears
// when it exits, and the machine's network is not touched.

import { spawnSync } from 'node:child_process'
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { readlinkSync, readSync, writeSync } from 'node:fs'
import { connect, createServer } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import { CodedError } from '../../../core/base/error.ts'
import { redirectBatch } from '../../../net/dns/redirect.ts'
import { linuxFeatures } from '../../../net/linux/features.ts'
import {
  closeNamespace,
  inNamespace,
  inNewNamespace,
  openOwnNamespace,
} from '../../../net/linux/namespace.ts'
import { deleteFlows, listFlows } from '../../../net/linux/netlink/conntrack.ts'
import type { LinkFilter } from '../../../net/linux/netlink/link.ts'
import { Netlink } from '../../../net/linux/netlink/netlink.ts'
import {
  destinationIp,
  destinationPort,
  dnatTo,
  inputInterface,
  ipVersion,
  l4Protocol,
  loadAddress,
  notOutputInterface,
  setPacketMark,
  sourceIp,
  transparentSocket,
} from '../../../net/linux/netlink/nft-match.ts'
import {
  Nftables,
  type NftOperation,
  type NftSet,
  runNft,
} from '../../../net/linux/netlink/nftables.ts'
import { ReceiveBatch, receiveBatchBytes } from '../../../net/linux/sockets/receive-batch.ts'
import { localAddress, openTcpListener, openUdpSocket } from '../../../net/linux/sockets/socket.ts'
import {
  decodeSocketAddress,
  encodeSocketAddress,
  type SocketAddress,
} from '../../../net/linux/sockets/socket-address.ts'
import { closeTap, openTap } from '../../../net/linux/tap.ts'
import { checked, closeFd, fastLibc, hasErrno, libc } from '../../../net/native/ffi.ts'
import { Memory } from '../../../net/native/memory.ts'
import { vnetBytes } from '../../../net/overlay/wire.ts'
import { isInPath } from '../../../scripts/lab/packages.ts'
import { dnatToOneOf } from '../../net/linux/netlink/sample-rules.ts'
import { waitFor } from '../../support/wait.ts'

const CLONE_NEWNET = 0x4000_0000
checked('a namespace for this test (it needs root)', libc().unshare(CLONE_NEWNET))
const netlink = new Netlink()
netlink.setLink({ index: 1, isUp: true })
t.teardown(() => netlink.close())

function must(program: string, ...args: readonly string[]): string {
  const ended = spawnSync(program, args, { encoding: 'utf8' })
  if (ended.status !== 0) throw new Error(`${program} ${args.join(' ')}: ${ended.stderr}`)
  return ended.stdout
}

function json(program: string, ...args: readonly string[]): Record<string, unknown>[] {
  return JSON.parse(must(program, ...args)) as Record<string, unknown>[]
}

/** Returns the name of the errno with which `act` fails. */
function errnoOf(act: () => unknown): unknown {
  try {
    act()
    return undefined
  } catch (error) {
    return error instanceof CodedError ? error.detail['name'] : error
  }
}

t.test(
  'ip and bridge show a complete container network that was created through netlink',
  async (t) => {
    const container = inNewNamespace(openOwnNamespace)
    t.teardown(() => closeNamespace(container))
    const bridge = netlink.addBridge({
      name: 'sk-1',
      mac: '02:00:00:00:00:01',
      isUp: true,
      hasMulticastSnooping: false,
    })
    const tap = openTap({ name: 'st-1', mtu: 1380, mac: '02:00:00:00:00:02' })
    netlink.setLink({ index: tap.index, master: bridge.index, isUp: true })
    netlink.setBridgePort({
      index: tap.index,
      hasLearning: false,
      hasFlood: false,
      hasMulticastFlood: false,
      hasBroadcastFlood: false,
      hasNeighborSuppress: true,
    })
    netlink.addAddress({ index: bridge.index, cidr: '10.0.1.1/24' })
    netlink.addAddress({ index: bridge.index, cidr: 'fd00:1::1/64', hasNoDad: true })
    netlink.addVeth({
      name: 'v0',
      peer: 'eth0',
      peerNamespaceFd: container,
      peerMac: '02:42:0a:00:01:05',
      mtu: 1380,
      master: bridge.index,
      isUp: true,
    })
    netlink.setNeighbors([
      { index: bridge.index, ip: '10.0.1.9', mac: '02:42:0a:00:01:09' },
      { index: bridge.index, ip: 'fd00:1::9', mac: '02:42:0a:00:01:09' },
    ])
    netlink.setFdbs([{ index: tap.index, mac: '02:42:0a:00:01:09' }])
    for (const version of [4, 6] as const) {
      const destination = version === 4 ? '0.0.0.0/0' : '::/0'
      netlink.addRule({ version, table: 21_323, inputInterface: 'sk-1', mark: 0x534b })
      netlink.addRoute({ destination, type: 'local', index: 1, table: 21_323 })
    }
    inNamespace(container, () => {
      const inside = new Netlink()
      const eth0 = present(inside.link('eth0'), 'eth0')
      inside.setLink({ index: eth0.index, isUp: true })
      inside.addAddress({ index: eth0.index, cidr: '10.0.1.5/24' })
      inside.addRoute({ destination: '0.0.0.0/0', gateway: '10.0.1.1' })
      t.match(inside.routes({ version: 4, table: 254 }), [
        { destination: '0.0.0.0/0', gateway: '10.0.1.1', index: eth0.index },
        { destination: '10.0.1.0/24', source: '10.0.1.5', scope: 'link' },
      ])
      inside.close()
    })

    const links = json('ip', '-j', '-d', 'link')
    const named = (name: string): unknown => links.find((link) => link['ifname'] === name)
    t.match(named('sk-1'), {
      address: '02:00:00:00:00:01',
      mtu: 1380,
      flags: /UP/,
      linkinfo: { info_kind: 'bridge', info_data: { mcast_snooping: 0 } },
    })
    t.match(named('st-1'), {
      master: 'sk-1',
      mtu: 1380,
      address: '02:00:00:00:00:02',
      linkinfo: {
        info_kind: 'tun',
        info_data: { type: 'tap', vnet_hdr: true },
        info_slave_data: {
          learning: false,
          flood: false,
          mcast_flood: false,
          bcast_flood: false,
          neigh_suppress: true,
        },
      },
    })
    t.match(named('v0'), { master: 'sk-1', mtu: 1380, linkinfo: { info_kind: 'veth' } })
    t.match(
      netlink.links().map((link) => [link.name, link.mtu, link.kind]),
      links.map((link) => {
        const info = link['linkinfo'] as Record<string, unknown> | undefined
        return [link['ifname'], link['mtu'], info?.['info_kind']]
      }),
      'netlink and ip list the same links',
    )
    const namesOf = (filter: LinkFilter): string[] => netlink.links(filter).map(({ name }) => name)
    t.same(namesOf({ kind: 'bridge' }), ['sk-1'])
    t.same(namesOf({ master: netlink.link('sk-1')?.index ?? 0 }).sort(), ['st-1', 'v0'])
    t.same(
      namesOf({ kind: 'no-such-kind' }),
      [],
      'an unknown kind matches no links, although the kernel returns all links',
    )
    t.match(netlink.link('st-1')?.bridgePort, { hasFlood: false, hasNeighborSuppress: true })

    const addresses = json('ip', '-j', 'addr', 'show', 'dev', 'sk-1')[0]?.['addr_info']
    t.match(addresses, [
      { local: '10.0.1.1', prefixlen: 24 },
      { local: 'fd00:1::1', prefixlen: 64, nodad: true },
    ])
    const rules = json('ip', '-j', 'rule').concat(json('ip', '-6', '-j', 'rule'))
    t.match(
      rules.filter((rule) => rule['table'] === '21323'),
      [
        { iif: 'sk-1', fwmark: '0x534b' },
        { iif: 'sk-1', fwmark: '0x534b' },
      ],
    )
    const table = json('ip', '-j', 'route', 'show', 'table', '21323')
    t.match(table, [{ type: 'local', dst: 'default', dev: 'lo' }])
    t.match(json('ip', '-j', 'neigh', 'show', 'dev', 'sk-1', 'nud', 'permanent'), [
      { dst: '10.0.1.9', lladdr: '02:42:0a:00:01:09' },
      { dst: 'fd00:1::9', lladdr: '02:42:0a:00:01:09' },
    ])
    const fdb = json('bridge', '-j', 'fdb', 'show', 'br', 'sk-1')
    t.match(
      fdb.filter((entry) => entry['mac'] === '02:42:0a:00:01:09'),
      [{ ifname: 'st-1', master: 'sk-1', state: /^static$/ }],
    )
    const remote = netlink.fdb(bridge.index).filter((entry) => entry.mac === '02:42:0a:00:01:09')
    t.match(remote, [{ index: tap.index, isStatic: true, isOwn: false }])

    // Each removal returns true the first time and false the second time.
    const rule = { version: 4, table: 21_323, inputInterface: 'sk-1', mark: 0x534b } as const
    const removals = [
      () => netlink.removeRule(rule),
      () => netlink.removeRule({ ...rule, version: 6 }),
      () => netlink.removeRoute({ destination: '::/0', type: 'local', index: 1, table: 21_323 }),
      () => netlink.removeNeighbor({ index: bridge.index, ip: '10.0.1.9' }),
      () => netlink.removeFdb({ index: tap.index, mac: '02:42:0a:00:01:09' }),
      () => netlink.removeAddress({ index: bridge.index, cidr: '10.0.1.1/24' }),
      () => netlink.removeLink('v0'),
      () => netlink.removeLink(bridge.index),
    ]
    t.same(
      removals.map((remove) => [remove(), remove()]),
      removals.map(() => [true, false]),
    )
    closeTap(tap)
    t.equal(
      netlink.link('st-1'),
      undefined,
      'a non-persistent TAP device is removed when its descriptor is closed',
    )
  },
)

t.test("an error contains the failed operation and the kernel's explanation", async (t) => {
  const refusals = [
    {
      act: () => netlink.addBridge({ name: 'sk-2', mtu: 5 }),
      want: 'add bridge sk-2: invalid argument (mtu less than device minimum)',
    },
    {
      act: () => netlink.addLink({ name: 'x0', kind: 'nonsense' }),
      want: 'add nonsense x0: operation not supported (Unknown device type)',
      code: 'unavailable',
    },
    {
      act: () => netlink.addRoute({ destination: '10.9.0.0/16', gateway: '192.0.2.1' }),
      want: 'add route to 10.9.0.0/16: network is unreachable (Nexthop has invalid gateway)',
    },
    {
      act: () => netlink.setLink({ index: 999, mtu: 1400 }),
      want: 'change link 999: no such device',
    },
  ]
  for (const { act, want, code } of refusals) {
    t.throws(act, { message: want, code: code ?? 'internal' })
  }
  netlink.addBridge({ name: 'sk-2' })
  t.equal(
    errnoOf(() => netlink.addBridge({ name: 'sk-2' })),
    'EEXIST',
  )
  netlink.removeLink('sk-2')
})

t.test(
  '2,000 neighbors are written and read back completely from a multipart response',
  async (t) => {
    const bridge = netlink.addBridge({ name: 'sk-3', isUp: true })
    t.teardown(() => netlink.removeLink('sk-3'))
    const neighbors = Array.from({ length: 2_000 }, (_, index) => {
      const tail = [index >> 8, index & 255]
      const hex = tail.map((byte) => byte.toString(16).padStart(2, '0')).join(':')
      return { index: bridge.index, ip: `10.3.${tail.join('.')}`, mac: `02:42:0a:03:${hex}` }
    })
    netlink.setNeighbors(neighbors)
    const read = netlink.neighbors(bridge.index).filter((entry) => entry.isPermanent)
    const sorted = (list: readonly { ip: string; mac?: string }[]): readonly string[] =>
      list.map((entry) => `${entry.ip} ${entry.mac}`).sort()
    t.same(sorted(read), sorted(neighbors))
  },
)

t.test(
  'a TAP device passes frames in both directions, and a persistent device can be reopened',
  async (t) => {
    const first = openTap({ name: 'st-2', mtu: 1380, isPersistent: true })
    netlink.setLink({ index: first.index, isUp: true })
    netlink.addAddress({ index: first.index, cidr: '10.5.0.1/24' })
    netlink.setNeighbors([{ index: first.index, ip: '10.5.0.2', mac: '02:42:0a:05:00:02' }])
    closeTap(first)
    t.equal(netlink.link('st-2')?.hasCarrier, false, 'the device remains without a carrier')

    const tap = openTap({ name: 'st-2', mtu: 1380, isPersistent: true })
    t.equal(tap.index, first.index, 'the same device')
    t.equal(
      errnoOf(() => openTap({ name: 'st-2', mtu: 1380 })),
      'EBUSY',
    )
    const socket = createSocket('udp4')
    socket.bind(7, '10.5.0.1')
    await once(socket, 'listening')
    socket.send('out', 9, '10.5.0.2')
    const frame = await waitFor({ what: 'UDP frame', timeoutMs: 30_000, everyMs: 5 }, () => {
      const buffer = Buffer.alloc(2_000)
      const length = readSync(tap.fd, buffer)
      const bytes = buffer.subarray(0, length)
      return bytes.includes('out') ? bytes : undefined
    })
    const ethernet = frame.subarray(vnetBytes)
    t.equal(
      ethernet.toString('hex', 0, 6),
      '02420a050002',
      'the frame is addressed to the neighbor',
    )
    t.equal(ethernet.readUInt16BE(12), 0x0800)
    // Swapping the addresses and ports turns the frame into a response and keeps the checksums valid.
    const answer = Buffer.from(frame)
    const at = vnetBytes
    answer.fill(0, 0, at)
    ethernet.copy(answer, at, 6, 12)
    ethernet.copy(answer, at + 6, 0, 6)
    ethernet.copy(answer, at + 26, 30, 34)
    ethernet.copy(answer, at + 30, 26, 30)
    ethernet.copy(answer, at + 34, 36, 38)
    ethernet.copy(answer, at + 36, 34, 36)
    answer.writeUInt16BE(0, at + 40) // The UDP checksum is omitted.
    answer.write('in!', at + 42)
    const received = once(socket, 'message')
    writeSync(tap.fd, answer)
    t.equal(String((await received)[0]), 'in!')
    socket.close()
    const TUNSETPERSIST = 0x400454cbn
    checked('release of the TAP', libc().ioctl(tap.fd, TUNSETPERSIST, 0n))
    closeTap(tap)
    t.equal(
      netlink.link('st-2'),
      undefined,
      'a device that is no longer persistent is removed with its descriptor',
    )
  },
)

const table = { family: 'ip', table: 'skep' } as const
const backends = { ...table, set: 'b', key: ['number'], data: ['ipv4'] } as const satisfies NftSet
const vip = '10.0.9.2'
const tasks = ['127.0.0.2', '127.0.0.3', '127.0.0.4']

/** Returns the operations that atomically replace the backends of the VIP. */
function backendsAre(list: readonly string[]): readonly NftOperation[] {
  const elements = list.map((ip, index) => ({ key: [index], data: [ip] }))
  const expressions = dnatToOneOf({ map: 'b', count: list.length, version: 4 })
  return [
    { type: 'flush-chain', ...table, chain: 'vip' },
    { type: 'flush-set', ...table, set: 'b' },
    { type: 'add-elements', of: backends, elements },
    { type: 'add-rule', ...table, chain: 'vip', comment: 'web', expressions },
  ]
}

const vipTable: readonly NftOperation[] = [
  { type: 'add-table', ...table },
  {
    type: 'add-chain',
    ...table,
    chain: 'out',
    base: { type: 'nat', hook: 'output', priority: -105 },
  },
  { type: 'add-chain', ...table, chain: 'vip' },
  { type: 'add-set', ...backends },
  {
    type: 'add-rule',
    ...table,
    chain: 'out',
    expressions: [
      ...destinationIp(vip),
      { type: 'counter' },
      { type: 'verdict', verdict: { type: 'jump', chain: 'vip' } },
    ],
  },
]

t.test(
  'nft lists the rules that were created through netlink',
  { skip: skipWithoutNft() },
  async (t) => {
    const inet = { family: 'inet', table: 'skep' } as const
    const services = { ...table, set: 'vips', key: ['ipv4'], data: 'verdict' } as const
    const ports = {
      ...table,
      set: 'ports',
      key: ['protocol', 'port'],
      data: ['ipv4', 'port'],
    } as const satisfies NftSet
    const dns = [...destinationIp('127.0.0.11'), ...l4Protocol('udp'), ...destinationPort(53)]
    const operations: readonly NftOperation[] = [
      ...vipTable,
      ...backendsAre(tasks),
      { type: 'add-set', ...services },
      {
        type: 'add-elements',
        of: services,
        elements: [{ key: [vip], data: { type: 'jump', chain: 'vip' } }],
      },
      { type: 'add-set', ...ports },
      {
        type: 'add-elements',
        of: ports,
        elements: [{ key: ['tcp', 80], data: ['10.0.1.2', 8080] }],
      },
      { type: 'add-rule', ...table, chain: 'out', expressions: [...dns, ...dnatTo('127.0.0.53')] },
      {
        type: 'add-rule',
        ...table,
        chain: 'out',
        expressions: [
          loadAddress({ version: 4, which: 'destination' }),
          { type: 'lookup', set: 'vips', to: 'verdict' },
        ],
      },
      { type: 'add-table', ...inet },
      {
        type: 'add-chain',
        ...inet,
        chain: 'pre',
        base: { type: 'filter', hook: 'prerouting', priority: -150 },
      },
      {
        type: 'add-chain',
        ...inet,
        chain: 'post',
        base: { type: 'nat', hook: 'postrouting', priority: 100 },
      },
      {
        type: 'add-rule',
        ...inet,
        chain: 'pre',
        expressions: [...inputInterface('sk-*'), ...transparentSocket, ...setPacketMark(0x534b)],
      },
      {
        type: 'add-rule',
        ...inet,
        chain: 'post',
        expressions: [
          ...[...ipVersion(6), ...sourceIp('fd00:1::/64'), ...notOutputInterface('sk-1')],
          { type: 'masquerade' },
        ],
      },
    ]
    runNft(operations)
    t.teardown(() =>
      runNft([
        { type: 'delete-table', ...table },
        { type: 'delete-table', ...inet },
      ]),
    )
    const words = must('nft', 'list', 'ruleset')
    const lines = [
      'elements = { 0 : 127.0.0.2, 1 : 127.0.0.3, 2 : 127.0.0.4 }',
      'elements = { 10.0.9.2 : jump vip }',
      'elements = { tcp . 80 : 10.0.1.2 . 8080 }',
      'type nat hook output priority -105; policy accept;',
      'ip daddr 10.0.9.2 counter packets 0 bytes 0 jump vip',
      'ip daddr 127.0.0.11 udp dport 53 dnat to 127.0.0.53',
      'ip daddr vmap @vips',
      'dnat to numgen random mod 3 map @b comment "web"',
      'iifname "sk-*" socket transparent 1 meta mark set 0x0000534b',
      'ip6 saddr fd00:1::/64 oifname != "sk-1" masquerade',
    ]
    t.same(
      lines.filter((line) => !words.includes(line)),
      [],
      words,
    )
    const nftables = new Nftables()
    t.teardown(() => nftables.close())
    t.same(nftables.tables(), [table, inet])
    t.same(nftables.chains(table), ['out', 'vip'])
    t.same(nftables.sets(table), ['b', 'vips', 'ports'])
    t.same(nftables.elements(ports), [{ key: [6, 80], data: ['10.0.1.2', 8080] }])
    t.match(nftables.rules({ ...table, chain: 'vip' }), [{ comment: 'web' }])
  },
)

function skipWithoutNft(): string | false {
  return isInPath('nft') ? false : 'the nft program is not here (package nftables)'
}

t.test(
  'a VIP balances connections, and its map can be replaced under load without errors',
  async (t) => {
    netlink.addAddress({ index: 1, cidr: `${vip}/32` })
    runNft([...vipTable, ...backendsAre(tasks)])
    t.teardown(() => runNft([{ type: 'delete-table', ...table }]))
    const servers = tasks.map((host) => {
      const fd = openTcpListener({ host, port: 8080 })
      return createServer((socket) => socket.end(host)).listen({ fd })
    })
    await Promise.all(servers.map((server) => once(server, 'listening')))
    t.teardown(() => {
      for (const server of servers) server.close()
    })

    const ask = async (): Promise<string> => {
      const socket = connect(8080, vip)
      let text = ''
      socket.on('data', (bytes: Buffer) => {
        text += bytes.toString()
      })
      await once(socket, 'close')
      return text
    }
    const askMany = async (count: number): Promise<readonly string[]> => {
      const answers: string[] = []
      const worker = async (): Promise<void> => {
        for (let done = 0; done < count / 10; done += 1) answers.push(await ask())
      }
      await Promise.all(Array.from({ length: 10 }, worker))
      return answers
    }

    const spread = await askMany(300)
    for (const task of tasks) {
      const share = spread.filter((answer) => answer === task).length
      t.ok(share > 60 && share < 140, `${task} has ${share} of 300`)
    }

    const nftables = new Nftables()
    t.teardown(() => nftables.close())
    let swaps = 0
    const timer = setInterval(() => {
      swaps += 1
      nftables.run(backendsAre(swaps % 2 === 0 ? tasks : tasks.slice(1)))
    }, 2)
    const under = await askMany(500)
    clearInterval(timer)
    t.ok(swaps > 10, `${swaps} swaps`)
    t.same(
      under.filter((answer) => !tasks.includes(answer)),
      [],
      'each connection got a response',
    )

    nftables.run(backendsAre(tasks.slice(2)))
    t.same(
      [...new Set(await askMany(30))],
      ['127.0.0.4'],
      'only the task from the last swap responds',
    )
    t.throws(
      () =>
        nftables.run([
          { type: 'flush-set', ...table, set: 'b' },
          { type: 'delete-chain', ...table, chain: 'missing' },
        ]),
      { message: 'nftables: delete-chain in ip skep missing: no such file or directory' },
    )
    t.same(
      nftables.elements(backends),
      [{ key: [0], data: ['127.0.0.4'] }],
      'a failed batch changes nothing',
    )
  },
)

t.test('the new rules apply to a flow after its conntrack entry is deleted', async (t) => {
  runNft([...vipTable, ...backendsAre(['127.0.0.2'])])
  t.teardown(() => runNft([{ type: 'delete-table', ...table }]))
  const sockets = tasks.slice(0, 2).map((host) => {
    const socket = createSocket('udp4')
    socket.on('message', (_, from) => socket.send(host, from.port, from.address))
    socket.bind({ fd: openUdpSocket({ host, port: 8081 }) })
    return socket
  })
  const client = createSocket('udp4')
  t.teardown(() => {
    for (const socket of [...sockets, client]) socket.close()
  })
  const ask = async (): Promise<string> => {
    const answer = once(client, 'message')
    client.send('who', 8081, vip)
    return String((await answer)[0])
  }
  t.equal(await ask(), '127.0.0.2')
  runNft(backendsAre(['127.0.0.3']))
  t.equal(await ask(), '127.0.0.2', 'conntrack keeps the old backend')
  const old = { replySource: '127.0.0.2', originalDestinationPort: 8081 }
  const gone = { ...old, protocol: 'udp', originalDestination: vip } as const
  t.match(listFlows(gone), [{ original: { destinationPort: 8081 } }])
  t.same(
    listFlows({ ...gone, replySource: '127.0.0.9' }),
    [],
    'the filter excludes flows of other tasks',
  )
  t.same(
    listFlows({ ...gone, protocol: 'tcp' }),
    [],
    'the filter excludes flows of other protocols',
  )
  t.equal(listFlows(gone, old).length, 1, 'a flow that matches two filters is listed once')
  t.equal(deleteFlows(), 0, 'without a filter nothing is deleted')
  t.equal(deleteFlows(gone), 1)
  t.equal(await ask(), '127.0.0.3')
  t.equal(deleteFlows(gone), 0)
})

t.test(
  'a socket is created in another namespace, and the thread returns to its own namespace',
  async (t) => {
    const home = readlinkSync('/proc/thread-self/ns/net')
    const there = inNewNamespace(() => {
      const inside = new Netlink()
      inside.setLink({ index: 1, isUp: true })
      inside.close()
      return openOwnNamespace()
    })
    t.teardown(() => closeNamespace(there))
    const fd = inNamespace(there, () => openUdpSocket({ host: '127.0.0.53', port: 53 }))
    t.same(localAddress(fd), { host: '127.0.0.53', port: 53 })
    // The port is still free in this namespace.
    const other = openUdpSocket({ host: '127.0.0.53', port: 53 })
    closeFd(other)
    closeFd(fd)
    const taken = (): unknown =>
      inNamespace(there, () => openUdpSocket({ host: '192.0.2.1', port: 1 }))
    t.equal(errnoOf(taken), 'EADDRNOTAVAIL')
    t.throws(() => inNamespace(there, async () => undefined), { code: 'invalid-argument' })
    t.equal(readlinkSync('/proc/thread-self/ns/net'), home)
  },
)

t.test('creating and closing 200 namespaces leaks no file descriptor', async (t) => {
  const before = openDescriptors()
  for (let round = 0; round < 200; round += 1) {
    const there = inNewNamespace(openOwnNamespace)
    inNamespace(there, () => {
      runNft([{ type: 'add-table', ...table }])
      try {
        runNft([{ type: 'delete-chain', ...table, chain: 'missing' }])
      } catch (error) {
        if (!hasErrno(error, 'ENOENT')) throw error
      }
    })
    closeNamespace(there)
  }
  t.equal(openDescriptors(), before)
})

function openDescriptors(): number {
  const seen = Array.from({ length: 256 }, (_, fd) => {
    try {
      return readlinkSync(`/proc/self/fd/${fd}`)
    } catch {
      return undefined
    }
  })
  return seen.filter((link) => link !== undefined).length
}

t.test('kernel features are probed, and a missing capability is reported', async (t) => {
  const features = linuxFeatures()
  t.same([features.missing, features.limited], [[], []])
  t.strictSame(features.missingNftParts, [])
  t.equal(netlink.link('skep-probe'), undefined, 'the probe leaves no link behind')

  const module = join(import.meta.dirname, '../../../net/linux/features.ts')
  const program = `import { linuxFeatures } from ${JSON.stringify(module)}
    console.log(JSON.stringify(linuxFeatures()))`
  const node = [process.execPath, '--input-type=module', '-e', program]
  for (const lost of ['-net_admin', '-net_admin,-sys_admin']) {
    const said = JSON.parse(must('setpriv', `--bounding-set=${lost}`, ...node)) as unknown
    t.match(said, {
      missing: [
        /^no permission to configure networks: run the agent as root, or with CAP_NET_ADMIN/,
      ],
      hasBridges: false,
    })
  }
})

t.test('a call without the required capability fails with a remedy', async (t) => {
  const module = join(import.meta.dirname, '../../../net/linux/tap.ts')
  const program = `import { openTap } from ${JSON.stringify(module)}
    try { openTap({ name: 'st-9', mtu: 1380 }) } catch (error) { console.log(JSON.stringify(
      { code: error.code, message: error.message, ...error.detail })) }`
  const node = [process.execPath, '--input-type=module', '-e', program]
  const said = JSON.parse(must('setpriv', '--bounding-set=-net_admin', ...node)) as unknown
  t.match(said, { code: 'unavailable', name: 'EPERM', message: /with CAP_NET_ADMIN/ })
})

t.test(
  'a DNS response from the gateway arrives even if queries were redirected in the meantime',
  async (t) => {
    const container = inNewNamespace(openOwnNamespace)
    t.teardown(() => closeNamespace(container))
    netlink.addVeth({ name: 'v9', peer: 'eth0', peerNamespaceFd: container, isUp: true })
    t.teardown(() => netlink.removeLink('v9'))
    const index = present(netlink.link('v9'), 'v9').index
    netlink.addAddress({ index, cidr: '10.0.9.1/24' })
    const gateway = openUdpSocket({ host: '10.0.9.1', port: 53 })
    const [client, responder] = inNamespace(container, () => {
      const inside = new Netlink()
      const eth0 = present(inside.link('eth0'), 'eth0')
      inside.setLink({ index: 1, isUp: true })
      inside.setLink({ index: eth0.index, isUp: true })
      inside.addAddress({ index: eth0.index, cidr: '10.0.9.5/24' })
      inside.close()
      return [
        openUdpSocket({ host: '10.0.9.5', port: 5353 }),
        openUdpSocket({ host: '127.0.0.53', port: 4053 }),
      ]
    })
    t.teardown(() => [gateway, client, responder].forEach(closeFd))
    const send = (fd: number, text: string, to: SocketAddress): void => {
      const [bytes, address] = [Buffer.from(text), encodeSocketAddress(to)]
      fastLibc().sendto(fd, bytes, bytes.length, 0, address, address.length)
    }
    const batch = new ReceiveBatch(new Memory(receiveBatchBytes))
    /**
     * Returns the next datagram and its source port. The port matters because a resolver accepts
     * responses only from the port that it queried.
     */
    const heard = (fd: number): Promise<string> =>
      waitFor({ what: `datagram on ${fd}`, timeoutMs: 30_000, everyMs: 10 }, () => {
        if (batch.receive(fd) <= 0) return undefined
        const from = decodeSocketAddress(Buffer.from(batch.addressOf(0)))
        return `${Buffer.from(batch.bytesOf(0))} from ${from.port}`
      })
    // Resolvers send the A and AAAA queries from one port. Here, the container is attached between
    // the two queries.
    send(client, 'A', { host: '10.0.9.1', port: 53 })
    t.equal(await heard(gateway), 'A from 5353')
    inNamespace(container, () => {
      runNft(redirectBatch({ udpPort: 4053, tcpPort: 4053, gateways: ['10.0.9.1'] }))
    })
    send(client, 'AAAA', { host: '10.0.9.1', port: 53 })
    t.equal(await heard(responder), 'AAAA from 5353')
    send(gateway, 'answer to A', { host: '10.0.9.5', port: 5353 })
    t.equal(await heard(client), 'answer to A from 53')
    send(responder, 'answer to AAAA', { host: '10.0.9.5', port: 5353 })
    t.equal(await heard(client), 'answer to AAAA from 53')
  },
)
