// Tests the election of a floating address's holder on a simulated link.

import t from 'tap'
import { present } from '../../../../core/base/assert.ts'
import { below } from '../../../../core/base/random.ts'
import { restartLifetimeMs } from '../../../../core/machine/floating-address.ts'
import { Link, type Machine } from './link.ts'

const seeds = Array.from({ length: 100 }, (_, index) => index + 1)

function settled(seed = 1, count = 3): { readonly link: Link; readonly holder: Machine } {
  const link = new Link(count, seed)
  for (const machine of link.machines) link.start(machine)
  link.run(4_000 + below(link.random, 2_000))
  return { link, holder: present(link.holders()[0], 'a holder') }
}

/** Returns the longest time, over all seeds, until another machine has the address. */
function longestFailoverMs(fail: (link: Link, holder: Machine) => void): number {
  const times = seeds.map((seed) => {
    const { link, holder } = settled(seed)
    fail(link, holder)
    return link.timeUntil(() => link.holders().some((each) => each !== holder))
  })
  return Math.max(...times)
}

function isAgreed(link: Link): boolean {
  const [holder, ...others] = link.holders()
  const isKnown = link.machines.every(({ clientEntry }) => clientEntry === holder?.mac)
  return holder !== undefined && others.length === 0 && isKnown
}

t.test('the address moves in time after each kind of failure', async (t) => {
  t.ok(longestFailoverMs((_, holder) => (holder.side = 1)) <= 1_200, 'a cut cable')
  t.ok(longestFailoverMs((_, holder) => (holder.isHung = true)) <= 7_200, 'a hung agent')
  t.ok(longestFailoverMs((link, holder) => link.release(holder)) <= 300, 'an orderly stop')
})

t.test('the holder keeps the address through a restart, which is not a conflict', async (t) => {
  const { link, holder } = settled()
  const takeCounts = link.machines.map(({ takeCount }) => takeCount)
  let wasForeign = false
  holder.election = undefined
  holder.expiresAtMs = link.nowMs + restartLifetimeMs
  link.run(restartLifetimeMs - 100, () => {
    wasForeign ||= link.machines.some(({ election }) => election?.foreignMac !== undefined)
  })
  link.start(holder)
  link.run(20_000)
  t.same(link.holders(), [holder])
  t.same(
    link.machines.map(({ takeCount }) => takeCount),
    takeCounts,
  )
  t.notOk(wasForeign)
})

t.test('an agent that resumes after a hang does not take the address back', async (t) => {
  const { link, holder } = settled()
  holder.isHung = true
  link.run(9_000)
  const { takeCount } = holder
  Object.assign(holder, { isHung: false, inbox: [] })
  link.run(5_000)
  t.equal(holder.takeCount, takeCount)
  t.ok(isAgreed(link))
})

t.test('an address that another program removes is taken again', async (t) => {
  const { link, holder } = settled()
  link.removeAddress(holder)
  t.notOk(holder.election?.isHolder)
  t.ok(link.timeUntil(() => isAgreed(link)) <= 1_500)
})

for (const [order, index] of Object.entries({ lower: 0, higher: 2 })) {
  t.test(`the nodes leave the address to a foreign machine with a ${order} MAC`, async (t) => {
    const link = new Link(3)
    const foreign = present(link.machines[index], 'a machine')
    const nodes = link.machines.filter((each) => each !== foreign)
    for (const node of nodes) link.start(node)
    link.run(5_000)
    foreign.expiresAtMs = Infinity
    t.ok(link.timeUntil(() => link.holders().length === 1) <= 4_100)
    link.run(13_000)
    t.same(link.holders(), [foreign])
    t.same(
      nodes.map(({ election }) => election?.foreignMac),
      [foreign.mac, foreign.mac],
    )
    foreign.expiresAtMs = 0
    link.run(2_000)
    t.ok(isAgreed(link))
    t.notOk(nodes.some(({ election }) => election?.foreignMac !== undefined))
  })
}

t.test('more candidates cause no more broadcasts', async (t) => {
  const { link } = settled(1, 40)
  const before = link.broadcastCount
  link.run(10_000)
  t.ok(link.broadcastCount - before <= 12)
})

t.test('the loss of one packet in twenty does not move the address', async (t) => {
  const { link, holder } = settled()
  link.lossPercent = 5
  let hasMoved = false
  link.run(300_000, () => {
    hasMoved ||= link.holders().some((each) => each !== holder)
  })
  t.notOk(hasMoved)
})

/** Applies random faults, and returns the first violated property. */
function violationOf(seed: number): string | undefined {
  const link = new Link(2 + (seed % 4), seed)
  const { machines, random } = link
  const overlapsMs = new Map<string, { sinceMs: number; limitMs: number }>()
  let violation: string | undefined
  const check = (): void => {
    const holders = link.holders()
    const pairs = holders.flatMap((a) =>
      holders.filter((b) => a.mac < b.mac && a.side === b.side).map((b) => [a, b] as const),
    )
    const keys = pairs.map(([a, b]) => a.mac + b.mac)
    for (const key of overlapsMs.keys()) if (!keys.includes(key)) overlapsMs.delete(key)
    for (const pair of pairs) {
      const key = pair[0].mac + pair[1].mac
      const overlap = overlapsMs.get(key) ?? { sinceMs: link.nowMs, limitMs: 1_500 }
      if (pair.some((each) => each.isHung || each.election === undefined)) overlap.limitMs = 8_000
      overlapsMs.set(key, overlap)
      if (link.nowMs - overlap.sinceMs > overlap.limitMs) violation ??= `overlap at ${link.nowMs}`
    }
  }
  const faults: readonly ((machine: Machine) => unknown)[] = [
    (machine) => (machine.side = below(random, 3)),
    (machine) => (machine.side = 0),
    (machine) => (machine.isHung = !machine.isHung),
    (machine) => (machine.hasClient = !machine.hasClient),
    (machine) => (machine.election = undefined),
    (machine) => link.release(machine),
    (machine) => link.removeAddress(machine),
    (machine) => link.start(machine),
    (machine) => link.start(machine),
  ]
  for (const machine of machines) link.start(machine)
  for (let step = 0; step < 20; step++) {
    faults[below(random, faults.length)]?.(present(machines[below(random, machines.length)], 'one'))
    link.run(below(random, 3_000), check)
  }
  for (const machine of machines) {
    Object.assign(machine, { side: 0, isHung: false })
    if (machine.election === undefined) link.start(machine)
  }
  link.run(13_000, check)
  return violation ?? (isAgreed(link) ? undefined : 'the clients do not point at a sole holder')
}

t.test('holders overlap only briefly, and clients end up pointing at the holder', async (t) => {
  const violations = seeds.map((seed) => ({ seed, violation: violationOf(seed) }))
  t.same(
    violations.filter(({ violation }) => violation !== undefined),
    [],
  )
})

t.test('after a split heals, all clients point at one holder within 1.5 s', async (t) => {
  const times = seeds.map((seed) => {
    const { link, holder } = settled(seed)
    holder.side = 1
    link.run(5_000 + below(link.random, 1_000))
    holder.side = 0
    return link.timeUntil(() => isAgreed(link))
  })
  t.ok(Math.min(...times) > 0)
  t.ok(Math.max(...times) <= 1_500)
})

const dropouts = [
  { absent: 'standby', client: 'is active', keeper: 'holder' },
  { absent: 'standby', client: 'is idle', keeper: 'holder' },
  { absent: 'holder', client: 'is active', keeper: 'standby' },
  { absent: 'holder', client: 'reconnects and idles', keeper: 'standby' },
  { absent: 'holder', client: 'is idle', keeper: 'holder' },
] as const

for (const { absent, client, keeper } of dropouts) {
  t.test(`if the ${absent} drops out and the client ${client}, the ${keeper} wins`, async (t) => {
    const failed = seeds.filter((seed) => {
      const { link, holder } = settled(seed, 2)
      const standby = present(
        link.machines.find((each) => each !== holder),
        'a standby',
      )
      const [away, stayed] = absent === 'holder' ? [holder, standby] : [standby, holder]
      const wanted = { holder, standby }[keeper]
      stayed.hasClient = true
      link.run(1_000)
      stayed.hasClient = client !== 'is idle'
      if (seed % 3 === 0) link.start(holder)
      away.side = 1
      link.run(1_500)
      stayed.hasClient = client === 'is active'
      link.run(below(link.random, 20_000))
      // A link that returns between a claim and its announcement misleads the client for a moment.
      link.timeUntil(() => (away.election?.wakeAtMs ?? 0) > link.nowMs + 20)
      away.side = 0
      let isKept = true
      link.run(6_000, () => {
        isKept &&= link.holders().includes(wanted)
        isKept &&= wanted === away || stayed.clientEntry === wanted.mac
      })
      return !isKept || !isAgreed(link)
    })
    t.same(failed, [])
  })
}

t.test('only a holder with clients prevails over a rival that states no rank', async (t) => {
  for (const hasClient of [true, false]) {
    // An agent of 0.3.0 yields after one of these times, depending on its MAC address.
    for (const yieldMs of [10, 3_000]) {
      const { link, holder } = settled(1, 2)
      const rival = present(
        link.machines.find((each) => each !== holder),
        'a rival',
      )
      rival.hasClient = hasClient
      link.run(1_000)
      // A client that arrives together with the rival proves nothing.
      Object.assign(rival, {
        election: undefined,
        expiresAtMs: link.nowMs + yieldMs,
        hasClient: true,
      })
      holder.inbox.push({ type: 'claim', mac: rival.mac })
      link.run(yieldMs)
      holder.inbox.push({ type: 'release', mac: rival.mac })
      link.run(yieldMs === 10 ? 1_000 : 10)
      t.equal(holder.election?.isHolder, hasClient, `after ${yieldMs} ms`)
    }
  }
})

t.test('a reserve holds the address only while no other node can', async (t) => {
  const failed = seeds.filter((seed) => {
    const link = new Link(3, seed)
    const staysWith = (machine: Machine | undefined): boolean => {
      link.run(4_000)
      let isSo = true
      link.run(13_000, () => {
        isSo &&= isAgreed(link) && link.holders()[0] === machine
      })
      return isSo
    }
    for (const machine of link.machines) link.start(Object.assign(machine, { isReserve: true }))
    link.run(5_000)
    const [first] = link.holders()
    const [second, third] = link.machines.filter((each) => each !== first) as [Machine, Machine]
    if (!staysWith(first)) return true
    second.isReserve = false
    if (!staysWith(second)) return true
    third.isReserve = false
    if (!staysWith(second)) return true
    const takeCount = first?.takeCount
    link.release(second)
    return !staysWith(third) || first?.takeCount !== takeCount
  })
  t.same(failed, [])
})
