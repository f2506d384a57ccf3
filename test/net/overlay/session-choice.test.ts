// Tests which of two sessions with a peer is used.

import t from 'tap'
import { crossingMs, type SessionCandidate, yieldsTo } from '../../../net/overlay/session-choice.ts'

const ours = (createdMs: number): SessionCandidate => ({ createdMs, isInitiator: true })
const theirs = (createdMs: number): SessionCandidate => ({ createdMs, isInitiator: false })
const late = 3 * crossingMs

const table = [
  { name: 'a younger one is taken', session: theirs(late), rival: ours(0), want: false },
  { name: 'an older one is not taken back', session: theirs(0), rival: ours(late), want: true },
  {
    name: 'the same side twice: the newer is taken',
    session: ours(100),
    rival: ours(0),
    want: false,
  },
] as const
for (const { name, session, rival, want } of table) {
  t.test(name, async (t) => {
    const nowMs = Math.max(session.createdMs, rival.createdMs)
    for (const isOwnIdSmaller of [true, false]) {
      t.equal(yieldsTo(session, { rival, nowMs, isOwnIdSmaller }), want)
    }
  })
}

t.test(
  'of two calls that crossed both sides take the same, in whatever order they hear',
  async (t) => {
    for (const createdMs of [0, 40]) {
      // The winning session is `ours` on the node with the smaller ID, and `theirs` on the other
      // node.
      t.equal(
        yieldsTo(theirs(createdMs), { rival: ours(20), nowMs: 50, isOwnIdSmaller: true }),
        true,
      )
      t.equal(
        yieldsTo(ours(createdMs), { rival: theirs(20), nowMs: 50, isOwnIdSmaller: true }),
        false,
      )
      t.equal(
        yieldsTo(theirs(createdMs), { rival: ours(20), nowMs: 50, isOwnIdSmaller: false }),
        false,
      )
      t.equal(
        yieldsTo(ours(createdMs), { rival: theirs(20), nowMs: 50, isOwnIdSmaller: false }),
        true,
      )
    }
  },
)

t.test('a peer that goes on with the other one is followed', async (t) => {
  const nowMs = 100 + crossingMs
  t.equal(yieldsTo(theirs(20), { rival: ours(0), nowMs, isOwnIdSmaller: true }), false)
})
