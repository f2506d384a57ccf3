// Tests which of two sessions with a peer is used.

import t from 'tap'
import {
  crossingMs,
  keepsCurrentSession,
  type SessionCandidate,
} from '../../../net/overlay/session-choice.ts'

const ours = (createdMs: number): SessionCandidate => ({ createdMs, isInitiator: true })
const theirs = (createdMs: number): SessionCandidate => ({ createdMs, isInitiator: false })
const late = 3 * crossingMs

const table = [
  {
    name: 'a newer session replaces the current session',
    session: theirs(late),
    rival: ours(0),
    want: false,
  },
  {
    name: 'an older session does not replace the current session',
    session: theirs(0),
    rival: ours(late),
    want: true,
  },
  {
    name: 'the newer of two sessions with the same initiator is used',
    session: ours(100),
    rival: ours(0),
    want: false,
  },
] as const
for (const { name, session, rival, want } of table) {
  t.test(name, async (t) => {
    const nowMs = Math.max(session.createdMs, rival.createdMs)
    for (const isOwnIdSmaller of [true, false]) {
      t.equal(keepsCurrentSession(session, { rival, nowMs, isOwnIdSmaller }), want)
    }
  })
}

t.test(
  'after simultaneous handshakes, both sides choose the same session in any order',
  async (t) => {
    for (const createdMs of [0, 40]) {
      // The winning session is `ours` on the node with the smaller ID, and `theirs` on the other
      // node.
      t.equal(
        keepsCurrentSession(theirs(createdMs), {
          rival: ours(20),
          nowMs: 50,
          isOwnIdSmaller: true,
        }),
        true,
      )
      t.equal(
        keepsCurrentSession(ours(createdMs), {
          rival: theirs(20),
          nowMs: 50,
          isOwnIdSmaller: true,
        }),
        false,
      )
      t.equal(
        keepsCurrentSession(theirs(createdMs), {
          rival: ours(20),
          nowMs: 50,
          isOwnIdSmaller: false,
        }),
        false,
      )
      t.equal(
        keepsCurrentSession(ours(createdMs), {
          rival: theirs(20),
          nowMs: 50,
          isOwnIdSmaller: false,
        }),
        true,
      )
    }
  },
)

t.test('a node switches to the other session if the peer keeps using it', async (t) => {
  const nowMs = 100 + crossingMs
  t.equal(keepsCurrentSession(theirs(20), { rival: ours(0), nowMs, isOwnIdSmaller: true }), false)
})
