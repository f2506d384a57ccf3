// Tests the verdict on a version.

import t from 'tap'
import { judgeVersion } from '../../../../core/control/version/judge.ts'
import { slotStatesOf } from '../../../../core/control/version/slot-state.ts'
import { cluster, downFor, nowMs, service, viewOf } from '../../status/objects.ts'
import {
  ago,
  box,
  everywhere,
  failures,
  fleet,
  oldOf,
  once,
  passed,
  ran,
  running,
  waiting,
  web,
  withSpec,
  withTaskSpec,
} from './slots.ts'

/** Each letter stands for one slot, which has its own node. */
const slots = {
  P: (of, at) => [box(at.nodeId), running(of, 99, { ...at, ...passed })],
  F: (of, at) => [box(at.nodeId), waiting(of, { ...at, ...failures(3) })],
  // This slot has failed, and its node has just returned.
  R: (of, at) => [box(at.nodeId, { updatedAtMs: ago(59) }), waiting(of, { ...at, ...failures(3) })],
  o: (of, at) => [box(at.nodeId), running(oldOf(of), 99, at)],
  a: (of, at) => [box(at.nodeId, downFor(9)), running(oldOf(of), 99, at)],
  // The old version was failing here. The new one has crashed three times (W) or once (V).
  W: (of, at) => [
    box(at.nodeId),
    ran(oldOf(of), [20, 9], {}, { ...at, ...failures(3) }),
    ran(of, [9, 8], {}, at),
    waiting(of, { ...at, ...failures(3) }),
  ],
  V: (of, at) => [
    box(at.nodeId),
    ran(oldOf(of), [20, 9], {}, { ...at, ...failures(3) }),
    ran(of, [9, 8], {}, at),
    waiting(of, { ...at, ...failures(1) }),
  ],
  // Only the new version has crashed here.
  L: (of, at) => [box(at.nodeId), ran(of, [9, 8], {}, at), waiting(of, { ...at, ...failures(3) })],
  // This box has proved the version, and is now offline.
  A: (of, at) => [box(at.nodeId, downFor(999)), running(of, 99, { ...at, ...passed })],
  // This box has just gone offline.
  z: (of, at) => [box(at.nodeId, downFor(0)), running(oldOf(of), 99, at)],
  // These two have downloaded for long, and the second has stalled.
  d: (of, at) => [
    box(at.nodeId),
    waiting(of, at, { state: 'preparing', atMs: ago(999), download: {} }),
  ],
  s: (of, at) => [
    box(at.nodeId),
    waiting(of, at, { state: 'preparing', atMs: ago(999), download: { isStalled: true } }),
  ],
  // This download has just begun.
  b: (of, at) => [box(at.nodeId), waiting(of, at, { state: 'preparing', download: {} })],
  // A reboot has ended this program, which may run only once.
  u: (of, at) => [box(at.nodeId), ran(of, [9, 8], { cause: 'machine' }, at)],
  // This replica has no node.
  n: (of, at) => [
    waiting(
      of,
      { ...at, nodeId: undefined, createdAtMs: ago(1) },
      { state: 'pending', error: 'no node' },
    ),
  ],
}

function judge(subject, letters: string, others = [], policy = {}) {
  const objects = [...letters].flatMap((letter, at) =>
    slots[letter](subject, {
      nodeId: `n${at}`,
      slot: subject.spec.mode.type === 'replicated' ? at + 1 : 0,
    }),
  )
  const view = viewOf([cluster(), subject, ...objects, ...others])
  return judgeVersion(view, subject, slotStatesOf(view, subject, nowMs), { nowMs, ...policy })
}

const tolerating = (of, maxFailureRatio) => withSpec(of, { update: { maxFailureRatio } })
const inStack = (of) => withSpec(of, { labels: { 'com.docker.stack.namespace': 'shop' } })
const migration = {
  ...inStack(withSpec(fleet, { mode: { type: 'global-job' } })),
  job: { iteration: 1 },
}
const lenient = tolerating(inStack(service('pos')), 0.6)

for (const [what, subject, rows, others] of [
  [
    'a replicated service',
    web,
    {
      P: 'good',
      Po: 'open',
      o: 'open',
      PF: 'failed',
      a: 'absent',
      ao: 'open',
      an: 'absent',
      Pa: 'good',
      n: 'open',
      Ra: 'failed',
    },
  ],
  ['half of the replicas', tolerating(web, 0.5), { PF: 'good', PFF: 'failed', Fa: 'absent' }],
  [
    'half of the nodes',
    tolerating(everywhere, 0.5),
    {
      Fa: 'failed',
      Fd: 'open',
      Fs: 'failed',
      PFFd: 'failed',
      FFb: 'failed',
      Ps: 'good',
      s: 'open',
    },
  ],
  [
    'a fleet',
    fleet,
    {
      F: 'failed',
      R: 'failed',
      Fo: 'open',
      FFo: 'failed',
      PF: 'good',
      PFF: 'failed',
      Fa: 'failed',
      Ra: 'open',
      RRa: 'failed',
      PRa: 'good',
      [`FF${'P'.repeat(18)}`]: 'good',
      [`FF${'o'.repeat(18)}`]: 'failed',
    },
  ],
  ['a fleet with a lenient neighbour', inStack(fleet), { PPFF: 'failed' }, [lenient]],
  ['a migration with a lenient stack', migration, { FFoo: 'open', FF: 'failed' }, [lenient]],
]) {
  t.test(`the verdict counts the slots of ${what}`, async (t) => {
    for (const [letters, type] of Object.entries(rows))
      t.equal(judge(subject, letters, others).type, type, letters)
  })
}

t.test('a failure counts only if the version is to blame, and immediately on a site', async (t) => {
  t.equal(judge(once, 'u').type, 'open')
  t.equal(judge(everywhere, 'Ra').type, 'failed')
})

t.test('a replica that only an absent node could take awaits that node', async (t) => {
  t.equal(judge(web, 'n', [box('x', downFor(9))]).type, 'absent')
})

t.test('one failure decides nothing while its own box has no power', async (t) => {
  t.match(judge(fleet, 'a', [], { failedIn: ({ task }) => task }), {
    type: 'open',
    untilMs: Infinity,
  })
  t.match(judge(fleet, 'Ra'), { untilMs: ago(-1) })
})

/** Each held box waits for its turn (t), its window (w), a slow download (d), both (b), or a label (l). */
function judgeHeld(letters: string, held: string, subject = fleet, plan = {}): string {
  const waits = {
    t: undefined,
    w: { type: 'window', opensAtMs: 1 },
    d: { type: 'download' },
    b: { type: 'download', opensAtMs: 1 },
    l: { type: 'unprepared' },
  }
  const nodeIds = [...held].map((_, at) => `h${at}`)
  const hold = {
    versions: [{ nodeIds }],
    waits: Object.fromEntries(
      [...held].flatMap((each, at) => (waits[each] ? [[nodeIds[at], waits[each]]] : [])),
    ),
  }
  return judge(
    { ...subject, hold },
    letters,
    nodeIds.map((id) => box(id, plan)),
  ).type
}

t.test('a held box counts only if it is about to try the version', async (t) => {
  for (const [letters, held, type] of [
    ['P', 't', 'open'],
    ['P', 'wdl', 'good'],
    ['', 'w', 'absent'],
    ['', 'l', 'open'],
    ['F', 't', 'open'],
    ['F', 'd', 'open'],
    ['F', 'l', 'failed'],
    ['F', 'w', 'failed'],
    ['FF', 't'.repeat(30), 'failed'],
  ])
    t.equal(judgeHeld(letters, held), type, `${letters} ${held}`)
  t.equal(judgeHeld('FF', 't'.repeat(30), migration), 'failed', 'a migration has waves too')
})

t.test('the download of a box that cannot begin defers no verdict', async (t) => {
  t.equal(judgeHeld('F', 'b'), 'failed', 'its window is closed')
  t.equal(judgeHeld('F', 'd', fleet, { spec: { availability: 'pause' } }), 'failed', 'it is paused')
  t.equal(judgeHeld('F', 'd', fleet, downFor(999)), 'failed', 'it is offline')
})

t.test('boxes that were failing before fail a version only if no other box is left', async (t) => {
  for (const [letters, held, type] of [
    ['W', '', 'failed'],
    ['WWa', 'l', 'failed'],
    ['WWz', '', 'open'],
    ['WV', '', 'open'],
    ['WA', '', 'good'],
    ['WW', 't', 'open'],
    ['WW', 'd', 'open'],
    ['WW', 'w', 'absent'],
    ['WWo', '', 'open'],
    ['WWP', '', 'good'],
  ])
    t.equal(judgeHeld(letters, held), type, `${letters} ${held}`)
  t.equal(judge(tolerating(everywhere, 1), 'LL').type, 'open', 'a site keeps its ratio')
})

t.test('only the loss of a box that could try the version defers a verdict', async (t) => {
  const pilot = { ...fleet, pilot: { constraints: ['node.hostname!=lost'], nodeIds: ['n0', 'n1'] } }
  const typeWith = (subject, plan = {}) =>
    judge(subject, 'Fa', [box('lost', { ...downFor(0), ...plan })]).type
  t.equal(typeWith(fleet), 'open')
  t.equal(typeWith(fleet, { spec: { availability: 'pause' } }), 'failed')
  t.equal(typeWith(pilot), 'failed')
})

t.test('a service that holds no box is judged by its slots alone', async (t) => {
  t.equal(judge(fleet, '', [box('away', downFor(9))]).type, 'open')
})

t.test('a box that was failing stays excused while its fallback runs', async (t) => {
  const old = oldOf(fleet)
  const [good, failed] = [ran(old, [20, 9], {}, failures(3)), ran(fleet, [9, 8])]
  const restored = running({ ...old, specVersion: 3 }, 7)
  const fallbacks = { a: { goodTaskId: good.id, failedTaskId: failed.id, sinceIndex: 3 } }
  const [subject, objects] = [{ ...fleet, fallbacks }, [box('a'), good, failed, restored]]
  t.equal(judge(subject, 'FP', objects).type, 'good')
  t.equal(judge(subject, '', objects).type, 'failed', 'unless no other box can try the version')
  const next = { ...withTaskSpec(subject, { forceUpdate: 8 }), specVersion: 4 }
  const [state] = slotStatesOf(viewOf([cluster(), next, ...objects]), next, nowMs)
  t.equal(state?.wasFailing, false, 'the fallback is the predecessor of the next version')
})

t.test('the crashes of the old version on the only box do not fail the new version', async (t) => {
  const looping = ran(oldOf(fleet), [20, 9], {}, failures(3))
  t.equal(judge(fleet, '', [box('a'), looping, waiting(fleet, failures(3))]).type, 'open')
})
