// Tests when nodes are marked down, including after the leader has stalled or its clock has been
// set.

import t from 'tap'
import { asId, type NodeId } from '../../../core/base/id.ts'
import { Liveness } from '../../../core/dispatch/liveness.ts'

const [a, b] = [asId<NodeId>('na'), asId<NodeId>('nb')]

/**
 * Sends a heartbeat from each node and checks liveness every second from `fromMs` to `toMs`.
 * Returns the state changes.
 */
function beat(liveness: Liveness, nodes: readonly NodeId[], [fromMs, toMs]: [number, number]) {
  const states: string[] = []
  for (let nowMs = fromMs; nowMs <= toMs; nowMs += 1_000) {
    for (const id of nodes) liveness.hear(id, nowMs)
    states.push(...liveness.judge(nowMs).map(({ nodeId, state }) => `${nodeId} ${state}`))
    liveness.wakeAtMs(nowMs)
  }
  return states
}

function watching(...nodes: readonly NodeId[]): Liveness {
  const liveness = new Liveness({ heartbeatMs: () => 1_000 })
  liveness.begin(nodes, 0)
  liveness.wakeAtMs(0)
  return liveness
}

t.test('a node without heartbeats for the grace period is marked down', async (t) => {
  const liveness = watching(a)
  t.same(beat(liveness, [a], [1_000, 5_000]), [])
  t.same(beat(liveness, [], [6_000, 9_000]), ['na down'])
})

t.test(
  'a node with irregular heartbeats has a longer grace period while they stay irregular',
  async (t) => {
    const liveness = watching(a, b)
    // Node a has a lossy link, so some of its heartbeats arrive together with the next one.
    for (let nowMs = 1_000; nowMs <= 60_000; nowMs += 1_000) {
      if (nowMs % 3_000 !== 2_000) liveness.hear(a, nowMs)
      liveness.hear(b, nowMs)
      t.same(liveness.judge(nowMs), [])
      liveness.wakeAtMs(nowMs)
    }
    t.equal(liveness.graceMs(b, 60_000), 3_000)
    const uneven = liveness.graceMs(a, 60_000)
    t.ok(uneven > 4_000 && uneven < 9_000, `${uneven} ms`)
    t.same(beat(liveness, [a, b], [61_000, 180_000]), [])
    t.ok(
      liveness.graceMs(a, 180_000) < 3_010,
      'the grace period shrinks once the link is good again',
    )
    t.same(beat(liveness, [b], [181_000, 183_000]), [])
    t.match(liveness.judge(183_100), [{ nodeId: a, state: /^down$/ }])
  },
)

t.test('nodes that are disconnected together are first marked unknown', async (t) => {
  const others = ['nc', 'nd', 'ne', 'nf'].map((id) => asId<NodeId>(id))
  for (const { what, aAtMs, bAtMs, lateBeats } of [
    { what: 'both were last heard at the same time', aAtMs: 30_000, bAtMs: 30_000, lateBeats: 0 },
    {
      what: 'one was heard just before the disconnection',
      aAtMs: 30_000,
      bAtMs: 31_040,
      lateBeats: 0,
    },
    { what: 'one has a longer grace period', aAtMs: 30_000, bAtMs: 29_900, lateBeats: 4 },
  ]) {
    const liveness = watching(a, b, ...others)
    for (let nowMs = 1_000; nowMs < 30_000; nowMs += 1_000) {
      for (const id of [a, ...others]) liveness.hear(id, nowMs)
      liveness.hear(b, nowMs + (nowMs > 1_000 * (29 - lateBeats) ? 800 : 0))
      t.same(liveness.judge(nowMs), [])
    }
    for (const id of others) liveness.hear(id, 30_000)
    liveness.hear(a, aAtMs)
    liveness.hear(b, bAtMs)
    const states: string[] = []
    for (let nowMs = 30_100; nowMs < 40_000; nowMs += 100) {
      if (nowMs % 1_000 === 0) for (const id of others) liveness.hear(id, nowMs)
      states.push(...liveness.judge(nowMs).map(({ nodeId, state }) => `${nodeId} ${state}`))
    }
    t.same(states.toSorted(), ['na unknown', 'nb unknown'], what)
  }
})

t.test('a leader that was stalled marks no node down, and gives all nodes more time', async (t) => {
  const liveness = watching(a, b)
  t.same(beat(liveness, [a, b], [1_000, 5_000]), [])
  liveness.hear(a, 25_000)
  t.same(liveness.judge(25_000), [])
  liveness.wakeAtMs(25_000)
  t.same(
    beat(liveness, [a], [26_000, 30_000]),
    ['nb down'],
    'a node that is really gone is still detected',
  )
})

t.test('a leader that stalls repeatedly waits longer, until its stalls have ended', async (t) => {
  const liveness = watching(a, b)
  beat(liveness, [a, b], [1_000, 5_000])
  beat(liveness, [a], [25_000, 26_000])
  t.same(beat(liveness, [a], [46_000, 60_000]), [], 'the node has time to connect again')
  t.same(beat(liveness, [a], [61_000, 70_000]), ['nb down'], 'a dead node is still detected')
  beat(liveness, [a, b], [71_000, 140_000])
  t.same(beat(liveness, [a], [160_000, 165_000]), ['nb down'], 'a later stall starts a new series')
})

t.test('setting the clock back or forward marks no node down', async (t) => {
  const liveness = watching(a)
  const hour = 3_600_000
  t.same(beat(liveness, [a], [2 * hour, 2 * hour + 5_000]), [])
  t.same(beat(liveness, [a], [hour, hour + 5_000]), [])
  t.same(beat(liveness, [], [hour + 6_000, hour + 9_000]), ['na down'])
})

t.test(
  'a new leader does not mark a late node down while other nodes are still reconnecting',
  async (t) => {
    const nodes = Array.from({ length: 100 }, (_, index) => asId<NodeId>(`n${index}`))
    const liveness = watching(...nodes)
    const verdicts: string[] = []
    // Ten nodes reconnect each second, but the last node never does.
    const judge = (nowMs: number): void => {
      verdicts.push(...liveness.judge(nowMs).map(({ nodeId }) => `${nodeId} at ${nowMs}`))
    }
    for (const [index, id] of nodes.slice(0, -1).entries()) {
      const nowMs = (index + 1) * 100
      judge(nowMs)
      for (const here of nodes.slice(0, index)) liveness.hear(here, nowMs)
      liveness.open(id, { incarnation: 'start' }, nowMs)
    }
    t.same(verdicts, [])
    for (let nowMs = 10_000; nowMs <= 14_000; nowMs += 100) {
      for (const here of nodes.slice(0, -1)) liveness.hear(here, nowMs)
      judge(nowMs)
    }
    t.same(verdicts, ['n99 at 11400'])
  },
)

t.test('a slow machine gets a longer grace period, and a fast server does not', async (t) => {
  const liveness = watching(a, b)
  liveness.open(a, { incarnation: 'board', startCpuMs: 3_000 }, 0)
  liveness.open(b, { incarnation: 'server', startCpuMs: 400 }, 0)
  t.same(
    [a, b].map((id) => liveness.graceMs(id, 0)),
    [5_000, 3_000],
  )
  liveness.open(a, { incarnation: 'liar', startCpuMs: 1e9 }, 0)
  t.equal(liveness.graceMs(a, 0), 6_000, 'a node cannot claim more than twice the grace period')
})

t.test(
  'a new leader among slow machines waits longer for a node that has not connected',
  async (t) => {
    for (const [startCpuMs, downAtMs] of [
      [400, 3_000],
      [3_000, 7_000],
    ] as const) {
      const liveness = new Liveness({ heartbeatMs: () => 1_000 })
      liveness.begin([a, b], 0)
      liveness.open(a, { incarnation: 'first', startCpuMs }, 0)
      t.same(beat(liveness, [a], [1_000, downAtMs - 1_000]), [])
      t.same(beat(liveness, [a], [downAtMs, downAtMs]), ['nb down'])
    }
  },
)

t.test('a shorter heartbeat period does not make the nodes overdue at once', async (t) => {
  let heartbeatMs = 60_000
  const liveness = new Liveness({ heartbeatMs: () => heartbeatMs })
  liveness.begin([a], 0)
  t.same(beat(liveness, [], [1_000, 40_000]), [])
  heartbeatMs = 1_000
  t.same(beat(liveness, [], [41_000, 43_000]), [])
  t.same(beat(liveness, [], [44_000, 45_000]), ['na down'])
})

t.test('nodes that have long been down do not hide a mass failure of the others', async (t) => {
  const nodes = Array.from({ length: 12 }, (_, at) => asId<NodeId>(`n${at}`))
  const liveness = watching(...nodes)
  beat(liveness, nodes.slice(0, 8), [1_000, 60_000])
  t.same(beat(liveness, nodes.slice(3, 8), [61_000, 70_000]), [
    'n0 unknown',
    'n1 unknown',
    'n2 unknown',
  ])
})

t.test('a lagging leader postpones its verdicts in proportion to the lag', async (t) => {
  for (const [what, lagMs, lagsUntilMs, downAtMs] of [
    ['short lags cost nothing', 150, 2_000, 3_000],
    ['a backlog', 1_000, 5_000, 11_000],
    ['a long backlog', 1_000, 30_000, 45_000],
    ['an endless backlog', 1_000, Infinity, 60_000],
  ] as const) {
    const liveness = watching(a)
    let nowMs = 0
    while (beat(liveness, [], [nowMs, nowMs]).length === 0) {
      nowMs += 1_000
      if (nowMs <= lagsUntilMs) liveness.noteLag(lagMs, nowMs)
    }
    t.equal(nowMs, downAtMs, what)
  }
})

t.test(
  'a leader that lags behind returning nodes does not mark the remaining ones down',
  async (t) => {
    const liveness = watching(a, b)
    t.same(beat(liveness, [], [1_000, 17_000]), ['na unknown', 'nb unknown'])
    liveness.noteLag(2_000, 17_000)
    t.same(beat(liveness, [a], [18_000, 20_000]), [])
    t.same(beat(liveness, [a], [21_000, 21_000]), ['nb down'])
  },
)
