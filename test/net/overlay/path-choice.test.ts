// Tests which path is chosen, and when each path is pinged next.

import t from 'tap'
import {
  broken,
  choosePath,
  groupPiecesAt,
  isUp,
  newPathState,
  nextLoss,
  nextPingMs,
  type PathState,
  pinged,
  ponged,
  shorterMtu,
} from '../../../net/overlay/path-choice.ts'

const up = (kind: PathState['kind']): PathState => ponged(newPathState(kind), 0)
const down = (kind: PathState['kind']): PathState => {
  let path = up(kind)
  for (let time = 1; time <= 4; time++) path = pinged(path, time)
  return path
}

const choices = [
  { name: 'no path responds', given: [newPathState('udp'), newPathState('tcp')], want: undefined },
  { name: 'all paths respond', given: [up('relay'), up('tcp'), up('udp')], want: 'udp' },
  { name: 'UDP has stopped responding', given: [down('udp'), up('tcp'), up('relay')], want: 'tcp' },
  {
    name: 'the connection broke',
    given: [down('udp'), broken(up('tcp')), up('relay')],
    want: 'relay',
  },
  { name: 'UDP is back', given: [ponged(down('udp'), 9), up('tcp')], want: 'udp' },
  { name: 'one ping is outstanding', given: [pinged(up('udp'), 1), up('tcp')], want: 'udp' },
]

for (const { name, given, want } of choices) {
  t.test(`the best working path is chosen when ${name}`, async (t) =>
    t.equal(choosePath(given), want),
  )
}

t.test('a path is down after four unanswered pings, but not after three', async (t) => {
  let path = up('udp')
  for (let time = 1; time <= 3; time++) path = pinged(path, time)
  t.ok(isUp(path))
  t.notOk(isUp(pinged(path, 4)))
})

const due = [
  { name: 'idle, in use', path: up('udp'), current: 'udp', isBusy: false, want: 10_000 },
  { name: 'busy, in use', path: up('udp'), current: 'udp', isBusy: true, want: 250 },
  {
    name: 'unanswered, in use',
    path: pinged(up('udp'), 0),
    current: 'udp',
    isBusy: false,
    want: 500,
  },
  {
    name: 'better than the one in use',
    path: down('udp'),
    current: 'tcp',
    isBusy: false,
    want: 5_000,
  },
  {
    name: 'worse than the one in use',
    path: up('relay'),
    current: 'tcp',
    isBusy: false,
    want: Infinity,
  },
  {
    name: 'down, with no current path',
    path: down('udp'),
    current: undefined,
    isBusy: false,
    want: 500,
  },
] as const

for (const { name, path, current, isBusy, want } of due) {
  t.test(`time of the next ping: ${name}`, async (t) => {
    const at = { ...path, pingMs: 0 }
    t.equal(nextPingMs(at, { current, isBusy }), want)
  })
}

t.test('groups shrink as loss increases', async (t) => {
  t.same([0, 0.001, 0.004, 0.01, 0.3].map(groupPiecesAt), [16, 16, 8, 4, 2])
})

t.test('the loss estimate follows sustained loss and discounts small samples', async (t) => {
  t.ok(nextLoss(0, { sent: 4, received: 3 }) < 0.002)
  let loss = 0
  for (let look = 0; look < 40; look++) loss = nextLoss(loss, { sent: 1_000, received: 990 })
  t.ok(loss > 0.009 && loss < 0.011)
  for (let look = 0; look < 40; look++) loss = nextLoss(loss, { sent: 1_000, received: 1_000 })
  t.ok(loss < 0.001)
  t.equal(nextLoss(0.5, { sent: 0, received: 0 }), 0.5)
  t.equal(
    nextLoss(0, { sent: 100, received: 120 }),
    0,
    'late pieces from the previous sample do not give a negative loss',
  )
})

t.test('shorterMtu returns the next smaller size, down to the minimum', async (t) => {
  t.same([1_500, 1_492, 1_280, 1_000].map(shorterMtu), [1_492, 1_472, 1_280, 1_280])
})
