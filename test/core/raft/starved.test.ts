// Tests members that all wait for a processor, as virtual machines on an overloaded host do.

import t from 'tap'
import { below, numberedRandom } from '../../../core/base/random.ts'
import { bootstrapState } from '../../../core/raft/bootstrap.ts'
import { raftLimits as limits } from '../../../core/raft/limits.ts'
import { createRaft } from '../../../core/raft/raft.ts'
import type { RaftEvent } from '../../../core/raft/types.ts'

const calmTicks = 100
const starvedTicks = 600

/** Returns the number of leaders that are elected while each member pauses for up to `pauseTicks`. */
function countLeaders(seed: number, size: number, pauseTicks: number): number {
  const random = numberedRandom(seed)
  const members = Array.from({ length: size }, (_, at) => ({
    id: `${at}`,
    address: `n${at}:1`,
    isVoter: true,
  }))
  const epoch = { counter: 1, id: 'e1', parent: undefined }
  const actors = members.map(({ id }) => ({
    id,
    raft: createRaft(
      { id, heartbeatTicks: 2, electionTicks: 5, limits, random },
      bootstrapState({ membership: { members, removed: [] }, epoch }),
    ),
    inbox: [{ type: 'started' }] as RaftEvent[],
    ranAt: 0,
    runsAt: 0,
  }))
  const terms = new Set<number>()
  for (let now = 1; now < calmTicks + starvedTicks; now++) {
    const running = actors.filter(({ runsAt }) => runsAt <= now)
    for (const actor of running) {
      actor.inbox.push({ type: 'ticked', ticks: now - actor.ranAt })
      actor.ranAt = now
      actor.runsAt = now + 1 + (now < calmTicks ? 0 : below(random, pauseTicks))
    }
    do {
      for (const { id: from, raft, inbox } of running) {
        for (const event of inbox.splice(0)) {
          const { save, send } = raft.step(event)
          if (save !== undefined) inbox.push({ type: 'persisted', operation: save.id })
          for (const { to, message } of send)
            actors[Number(to)].inbox.push({ type: 'received', from, message })
          if (raft.role === 'leader') terms.add(raft.term)
        }
      }
    } while (now < calmTicks && running.some(({ inbox }) => inbox.length > 0))
  }
  return terms.size - 1
}

for (const size of [3, 5]) {
  t.test(`${size} members that pause beyond the timeout soon keep a leader`, async (t) => {
    const counts = Array.from({ length: 60 }, (_, at) => countLeaders(at + 1, size, 8))
    const mean = counts.reduce((sum, count) => sum + count) / counts.length
    // Four doublings reach the longest timeout.
    t.ok(mean > 1 && mean < 4.5, `${mean} leaders were elected on average`)
  })
}
