// Tests the paths of nodes that have too many neighbors to keep a path to each of them.

import t, { type Test } from 'tap'
import { framesOfPeerMax } from '../../../net/overlay/first-frames.ts'
import {
  keptNeighborsMax,
  unheardAfterMs,
  unusedAfterMs,
} from '../../../net/overlay/path-demand.ts'
import { keyMsMax } from '../../../net/overlay/session.ts'
import { frame, ip4Packet, ip6Packet } from './frames.ts'
import { type FleetOptions, VirtualFleet, type VirtualNode } from './virtual-fleet.ts'

const closedAfterMs = unusedAfterMs + unheardAfterMs + 3_000
const onlyManager = { 0: 'udp' }
const lan = { boxes: keptNeighborsMax + 2, isBehindNat: false, isMetered: false }
const shops = { ...lan, isBehindNat: true, isMetered: true }

interface Scene {
  readonly fleet: VirtualFleet
  readonly manager: VirtualNode
  readonly boxes: readonly VirtualNode[]
  readonly a: VirtualNode
  readonly b: VirtualNode
  /** Sends one datagram, and reports whether it arrives exactly once while no time passes. */
  readonly arrives: (from: VirtualNode, to: VirtualNode) => boolean
}

function open(t: Test, options: FleetOptions): Scene {
  const fleet = new VirtualFleet(options)
  t.teardown(() => fleet.close())
  const arrives: Scene['arrives'] = (from, to) => {
    to.received()
    from.send(to, 99)
    fleet.settle()
    return to.received().join() === '99'
  }
  const [manager, a, b] = [fleet.node(0), fleet.node(1), fleet.node(2)]
  return { fleet, manager, boxes: fleet.nodes.slice(1), a, b, arrives }
}

function keepSending({ fleet, a, b }: Scene, seconds: number): void {
  for (let count = 0; count < 4 * seconds; count++) {
    a.send(b, 0)
    fleet.pass(250)
  }
}

for (const [place, options] of Object.entries({ 'on a LAN': lan, 'behind NAT': shops })) {
  const kind = options.isBehindNat ? 'relay' : 'udp'

  t.test(`${place}, a node with few neighbors keeps a path to each`, async (t) => {
    const { fleet, a } = open(t, { ...options, boxes: keptNeighborsMax + 1 })
    fleet.pass(closedAfterMs)
    const { 0: _, ...toBoxes } = a.paths()
    t.same(Object.values(toBoxes), Array(keptNeighborsMax).fill(kind))
  })

  t.test(`${place}, a path opens for the first frames and closes when it is idle`, async (t) => {
    const { fleet, a, b, arrives } = open(t, options)
    t.same([a.paths(), a.hellos], [onlyManager, 1])
    for (const mark of [1, 2, 3]) a.send(b, mark)
    fleet.settle()
    t.same(b.received(), [1, 2, 3])
    t.same(a.paths(), { ...onlyManager, 2: kind })
    fleet.pass(closedAfterMs)
    t.same([a.paths(), b.paths()], [onlyManager, onlyManager])
    t.same([...a.silent, ...b.silent], [])
    t.ok(arrives(b, a))
  })

  t.test(`${place}, a datagram arrives after a pause of any length`, async (t) => {
    const { fleet, a, b, arrives } = open(t, options)
    for (const seconds of [0, 16, 29, 31, 36, 41, 43, 61, keyMsMax / 1_000 + 1]) {
      fleet.pass(seconds * 1_000)
      t.ok(seconds % 2 === 0 ? arrives(a, b) : arrives(b, a), `after ${seconds} s`)
    }
  })

  t.test(`${place}, a datagram arrives after a restart`, async (t) => {
    const { fleet, manager, a, b, arrives } = open(t, options)
    arrives(a, b)
    for (const [who, node, isCrash, pauseMs] of [
      ['the receiver', b, false, 0],
      ['the crashed sender', a, true, 0],
      ['the crashed receiver', b, true, closedAfterMs],
      ['the relay', manager, false, closedAfterMs],
    ] as const) {
      fleet.pass(pauseMs)
      node.restart({ isCrash })
      fleet.pass(1_000)
      t.ok(arrives(a, b) && arrives(b, a), who)
    }
  })

  t.test(`${place}, a peer that keeps the path does not lose it`, async (t) => {
    const { fleet, a, b, arrives } = open(t, options)
    a.configure([a, b])
    fleet.pass(5_000)
    const { hellos } = a
    fleet.pass(100_000)
    t.same([a.hellos, b.hellos, a.silent.size], [hellos, 1, 0])
    t.ok(arrives(a, b) && arrives(b, a))
  })

  t.test(`${place}, broadcasts reach all boxes, and need one handshake with each`, async (t) => {
    const { fleet, boxes, a, b } = open(t, options)
    const others = boxes.slice(1)
    for (const mark of [1, 2]) {
      a.send('all', mark)
      fleet.settle()
      t.same(
        others.map((box) => box.received()),
        others.map(() => [mark]),
      )
      fleet.pass(unheardAfterMs + 2_000)
      t.same([a.paths(), b.paths()], [onlyManager, onlyManager])
    }
    t.same([a.hellos, b.hellos], [1 + others.length, 1])
    b.restart({ isCrash: true })
    a.send('all', 3)
    fleet.pass(2_000)
    t.same(b.received(), [3], 'a box that has lost its keys is included')
  })

  t.test(`${place}, a dead peer is silent from its first use until it returns`, async (t) => {
    const { fleet, a, b } = open(t, options)
    b.isFrozen = true
    a.send('all', 1)
    fleet.pass(20_000)
    t.same([...a.silent], [])
    a.send(b, 2)
    fleet.pass(3_500)
    t.same([...a.silent], [2])
    fleet.pass(2 * closedAfterMs)
    t.same([...a.silent], [2])
    b.restart({ isCrash: true })
    fleet.pass(16_000)
    t.same([...a.silent], [])
    t.same(b.received(), [], 'old datagrams are not delivered')
  })

  t.test(`${place}, a peer that dies in use is sought until it is known to be down`, async (t) => {
    const scene = open(t, options)
    const { fleet, a, b } = scene
    keepSending(scene, 1)
    b.isFrozen = true
    keepSending(scene, options.isBehindNat ? 13 : 4)
    t.same([...a.silent], [2])
    b.isDown = true
    a.configure()
    fleet.pass(closedAfterMs)
    const { hellos } = a
    fleet.pass(60_000)
    t.same([a.hellos, a.silent.size], [hellos, 0])
  })
}

t.test('neighbors on a LAN reach each other without a manager', async (t) => {
  const { fleet, manager, a, b, arrives } = open(t, lan)
  manager.isFrozen = true
  fleet.pass(closedAfterMs)
  t.ok(arrives(a, b))
  for (const number of [3, 4]) fleet.node(number).isFrozen = true
  a.send(fleet.node(3), 1)
  fleet.pass(closedAfterMs)
  t.same([...a.silent], [3, 4])
  t.same(a.paths(), {})
})

t.test('a box without an uplink avoids all neighbors after trying one', async (t) => {
  const { fleet, manager, boxes, a, b } = open(t, shops)
  manager.isFrozen = true
  a.send(b, 1)
  fleet.pass(15_000)
  t.equal(a.silent.size, boxes.length - 1)
  fleet.pass(closedAfterMs)
  manager.restart({ isCrash: true })
  fleet.pass(6_000)
  t.same([a.silent.size, a.paths()], [0, onlyManager])
})

t.test('the multicast reports of a starting container open no path', async (t) => {
  const { fleet, a, b } = open(t, lan)
  const igmp = ip4Packet(a.address, '224.0.0.22', [0x22]).with(9, 2)
  const mld = ip6Packet('::', 'ff02::16', { next: 0, rest: [58, 0, 5, 2, 0, 0, 1, 0, 143] })
  a.write(frame({ to: '01:00:5e:00:00:16', from: a.mac, payload: igmp }))
  a.write(frame({ to: '33:33:00:00:00:16', from: a.mac, type: 0x86dd, payload: mld }))
  fleet.settle()
  t.same(a.paths(), onlyManager)
  const mdns = ip6Packet('fe80::5', 'ff02::fb', { rest: [7] })
  a.write(frame({ to: '33:33:00:00:00:fb', from: a.mac, type: 0x86dd, payload: mdns }))
  fleet.settle()
  t.same(b.received(), [7])
})

t.test('the queue of a closed path is limited', async (t) => {
  const { fleet, a, b } = open(t, lan)
  for (let mark = 0; mark < framesOfPeerMax + 10; mark++) a.send(b, mark)
  fleet.settle()
  t.same(b.received(), [...Array(framesOfPeerMax).keys()])
})

t.test('steady broadcasts continue when their keys expire', async (t) => {
  const { fleet, a, b } = open(t, shops)
  const marks = Array.from({ length: keyMsMax / 7_000 + 5 }, (_, mark) => mark)
  const received = marks.flatMap((mark) => {
    for (const box of [a, b]) box.send('all', mark)
    fleet.pass(7_000)
    return [...a.received(), ...b.received()]
  })
  t.same(
    received,
    marks.flatMap((mark) => [mark, mark]),
  )
})
