// Tests the announcement of an agent's restart, and the node's lease across the restart.

import { join } from 'node:path'
import t, { type Test } from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { LeaderSessions } from '../../../agent/manager/leader-sessions.ts'
import { Damages } from '../../../agent/storage/damage.ts'
import { realDisk } from '../../../agent/storage/disk.ts'
import { createLeaseKeeper } from '../../../agent/worker/lease-keeper.ts'
import { announceRestart } from '../../../agent/worker/restart-announcement.ts'
import { CodedError } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import { restartingMessage } from '../../../core/object/agent-restart.ts'
import type { SessionOpen } from '../../../net/wire/session-messages.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'
import { manualClock } from '../../support/memory-net.ts'
import { scratchDirectory } from '../../support/scratch.ts'

const [own, one, two] = [nodeIdOf(1), nodeIdOf(2), nodeIdOf(3)]
const log = (): void => undefined

/** Announces a restart to two managers, which fail with these codes and succeed afterwards. */
async function announce(codes: readonly CodedError['code'][]) {
  const asked: NodeId[] = []
  let nowMs = 0
  const isRecorded = await announceRestart({
    ownId: own,
    incarnation: 'a',
    managers: [one, two],
    router: undefined,
    peers: {
      request: async (id) => {
        const code = codes[asked.push(id) - 1]
        if (code !== undefined) throw new CodedError(code, code)
      },
    },
    clock: {
      steadyMs: () => nowMs,
      sleep: async (ms) => {
        nowMs += ms
      },
    },
    log,
  })
  return { isRecorded, asked }
}

t.test('an announcement outlasts an election, skips older managers and gives up', async (t) => {
  t.same(await announce(['no-leader', 'unavailable']), { isRecorded: true, asked: [one, two, one] })
  t.same(await announce(['unimplemented', 'no-leader']), {
    isRecorded: true,
    asked: [one, two, two],
  })
  t.same(await announce(['unimplemented', 'unimplemented']), {
    isRecorded: false,
    asked: [one, two],
  })
  t.match(await announce(Array.from({ length: 1_000 }, () => 'no-leader')), { isRecorded: false })
})

t.test('only the running agent can start a restart, and only a new one ends it', async (t) => {
  const sessions = new LeaderSessions({
    ownId: one,
    isKnown: () => true,
    statusOf: () => ({ state: 'unknown', message: restartingMessage }),
    dispatch: () => undefined,
    isQuorate: () => true,
    heartbeatMs: () => 1_000,
    slotAtMs: () => undefined,
    clock: systemClock,
  })
  const open = (incarnation: string): unknown =>
    sessions.accept(own, { session: 's', incarnation } as SessionOpen, {
      gateway: one,
      isLocked: false,
    })
  open('a')
  await t.rejects(sessions.restart(own, 'copy'), { code: 'failed-precondition' })
  await sessions.restart(own, 'a')
  t.throws(() => open('a'), { code: 'unavailable' })
  t.doesNotThrow(() => open('b'))
})

/** Returns a clock and a function that starts the lease keeper of a new run of the agent. */
function leases(t: Test, { isNeeded = true } = {}) {
  const directory = scratchDirectory(t)
  const manual = manualClock()
  const clock = { ...systemClock, ...manual, bootMs: manual.steadyMs }
  const start = () => {
    const lease = createLeaseKeeper({
      path: join(directory, 'lease'),
      isNeeded: () => isNeeded,
      onRenewed: log,
      onEnded: log,
      clock,
      log,
      damages: new Damages({ disk: realDisk, log }),
    })
    lease.start()
    t.teardown(() => lease.close())
    return lease
  }
  return { clock, start }
}

t.test('the lease covers a restart only until the new agent asks for a session', async (t) => {
  for (const [awayMs, isValid] of [
    [50_000, true],
    [61_000, false],
  ] as const) {
    const { clock, start } = leases(t)
    const old = start()
    old.renew(clock.bootMs(), 1_000)
    await old.extendForRestart(clock.bootMs())
    old.close()
    clock.advance(awayMs)
    const next = start()
    next.endRestart()
    clock.advance(2_900)
    t.equal(next.overMs() === 0, isValid)
    clock.advance(200)
    t.ok(next.overMs() > 0)
    t.ok(start().overMs() > 0, 'a later run of the agent cannot use it again')
  }
})

t.test('a shorter heartbeat period shortens the lease', async (t) => {
  const { clock, start } = leases(t, { isNeeded: false })
  const lease = start()
  lease.renew(clock.bootMs(), 60_000)
  clock.advance(1_000)
  lease.renew(clock.bootMs(), 1_000)
  clock.advance(3_100)
  t.equal(lease.overMs(), 100)
})
