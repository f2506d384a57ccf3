// Tests how a follower serves its clients, and in particular when it retries a command.

import t from 'tap'
import { type DelayFacts, describeDelay } from '../../../agent/manager/delay-cause.ts'
import { LeaderClient } from '../../../agent/manager/leader-client.ts'
import type { Leader } from '../../../agent/manager/session-router.ts'
import { CodedError } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import type { Command } from '../../../core/command/command.ts'
import type { ManagerEvent } from '../../../core/machine/manager.ts'
import { plainTimeline } from '../../../core/object/timeline.ts'
import type { View } from '../../../core/store/view.ts'
import type { MemberPeer } from '../../../net/cluster/connection.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'
import { manualClock } from '../../support/memory-net.ts'

const command: Command = { type: 'node.remove', id: nodeIdOf(3), force: false }
const view = {} as View
const other: Leader = { type: 'other', nodeId: nodeIdOf(2) }

interface Stage {
  readonly client: LeaderClient
  /** The requests that the leader has received. */
  readonly requests: string[]
  /** The indexes that this manager's store had to reach. */
  readonly awaited: number[]
  leader: Leader
  /** The leader's response. It is thrown if it is an error. */
  /** The events that the client has passed to the state machine. */
  readonly events: ManagerEvent[]
  answer: unknown
  isConnected: boolean
  isNear: boolean
  facts: DelayFacts
  /** The node that never responds. */
  unplugged?: NodeId
  /**
   * Advances the clock until the promise settles. Resolves with the elapsed time and the result.
   */
  readonly outcome: (
    promise: Promise<unknown>,
  ) => Promise<{ readonly ms: number; readonly value?: unknown; readonly error?: unknown }>
  readonly pass: (ms: number) => void
}

function openStage(slowMs = 0, electionMs = 500 + slowMs): Stage {
  const clock = manualClock()
  const client = new LeaderClient({
    host: {
      submit: async () => ({ id: 'here', warnings: [] }),
      readIndex: async () => 7,
      applied: async (index) => void stage.awaited.push(index),
      appliedIndex: 7,
      view,
      time: () => ({ nowMs: 0, wallMs: 0, timeline: plainTimeline }),
      wrongClocks: () => [],
      dispatch: (...events) => void stage.events.push(...events),
      delayFacts: () => stage.facts,
    },
    peers: {
      isNear: () => stage.isNear,
      peer: () => (stage.isConnected ? ({} as MemberPeer) : undefined),
      request: async (to, kind, _body, { signal }) => {
        stage.requests.push(kind)
        if (to === stage.unplugged) {
          await new Promise((resolve) => signal?.addEventListener('abort', resolve))
          throw new CodedError('unavailable', `${kind} was cancelled`)
        }
        if (stage.answer instanceof Error) throw stage.answer
        return stage.answer
      },
    },
    leader: () => stage.leader,
    reachable: () => [],
    slowMs,
    electionMs: () => electionMs,
    clock: {
      ...clock,
      nowMs: clock.steadyMs,
      bootMs: clock.steadyMs,
      soon: () => {},
      nextTurn: () => {},
      sleep: (ms) => new Promise((resolve) => void clock.after(ms, resolve)),
    },
  })
  const stage: Stage = {
    client,
    requests: [],
    events: [],
    awaited: [],
    leader: other,
    isConnected: true,
    isNear: false,
    facts: { voterCount: 3, reachableCount: 1, writeWaitMs: 0 },
    answer: { id: 'x', warnings: [], index: 9, reachable: [nodeIdOf(2)] },
    pass: clock.advance,
    outcome: async (promise) => {
      const fromMs = clock.steadyMs()
      let result: { value?: unknown; error?: unknown } | undefined
      promise.then(
        (value) => {
          result = { value }
        },
        (error: unknown) => {
          result = { error }
        },
      )
      for (let turn = 0; result === undefined && turn < 2_000; turn++) {
        await new Promise(setImmediate)
        if (result === undefined) clock.advance(10)
      }
      return { ms: clock.steadyMs() - fromMs, ...result }
    },
  }
  return stage
}

t.test('a command is sent to the leader and applied locally before it resolves', async (t) => {
  const { client, requests, awaited, outcome } = openStage()
  t.match(await outcome(client.submit(command)), {
    ms: 0,
    value: { id: 'x', warnings: { length: 0 } },
  })
  t.same(requests, ['command'])
  t.same(awaited, [9])
})

t.test(
  "a read passes on the leader's clock, unless the leader is too old to tell it",
  async (t) => {
    const stage = openStage()
    stage.answer = { index: 9, reachable: [], nowMs: 5e12, wallMs: 4e12 }
    await stage.client.read()
    t.match(stage.events, [{ type: 'leaderClockRead', clock: { nowMs: 5e12, wallMs: 4e12 } }])
    stage.answer = { index: 9, reachable: [] }
    await stage.client.read()
    t.equal(stage.events.length, 1)
  },
)

t.test('a manager asks a new leader for its clock without waiting for a read', async (t) => {
  const stage = openStage()
  stage.answer = { index: 9, reachable: [], nowMs: 5e12, wallMs: 4e12 }
  stage.client.leaderChanged()
  stage.pass(1)
  await new Promise(setImmediate)
  t.match(stage.events, [{ type: 'leaderClockRead', clock: { nowMs: 5e12 } }])
  stage.client.close()
  stage.pass(2 * 3_600_000)
  t.same(stage.requests, ['read-index'])
})

t.test('a command waits for a leader for a limited time', async (t) => {
  const stage = openStage()
  stage.leader = { type: 'none' }
  const { ms, error } = await stage.outcome(stage.client.submit(command))
  t.match(error, { code: 'no-leader' })
  t.ok(ms >= 5_000 && ms < 5_100, `${ms} ms`)
  const submitted = stage.client.submit(command)
  stage.pass(1_000)
  stage.leader = { type: 'self' }
  t.match(await stage.outcome(submitted), { value: { id: 'here' } })
})

t.test('on a slow machine, a command waits for two of its longer elections', async (t) => {
  const stage = openStage(3_000)
  stage.leader = { type: 'none' }
  const { ms, error } = await stage.outcome(stage.client.submit(command))
  t.match(error, { code: 'no-leader' })
  t.ok(ms >= 17_000 && ms < 17_100, `${ms} ms`)
})

t.test('the wait for a leader grows with the election timeout, up to a limit', async (t) => {
  for (const [electionMs, waitMs] of [
    [1_000, 5_000],
    [2_000, 8_000],
    [50_000, 12_000],
  ] as const) {
    const stage = openStage(0, electionMs)
    stage.leader = { type: 'none' }
    const { ms } = await stage.outcome(stage.client.submit(command))
    t.ok(ms >= waitMs && ms < waitMs + 100, `${ms} ms for a timeout of ${electionMs} ms`)
  }
})

t.test('a read does not restart its wait when the manager gives up on the leader', async (t) => {
  const stage = openStage(0, 5_000)
  stage.answer = new CodedError('unavailable', 'the leader does not respond')
  stage.client.leaderChanged()
  const reading = stage.client.read()
  stage.pass(10_000)
  stage.leader = { type: 'none' }
  stage.client.leaderChanged()
  const { ms, error } = await stage.outcome(reading)
  t.match(error, { code: 'no-leader' })
  t.ok(ms >= 2_000 && ms < 2_100, `${ms} ms`)
})

t.test(
  'a command whose response is lost is not retried, because it may have been executed',
  async (t) => {
    for (const code of ['unavailable', 'timeout'] as const) {
      const stage = openStage()
      stage.answer = new CodedError(code, 'the connection has ended')
      t.match(await stage.outcome(stage.client.submit(command)), { ms: 0, error: { code } })
      t.same(stage.requests, ['command'])
    }
  },
)

t.test('a command that was never sent is retried', async (t) => {
  const unsent = new CodedError('unavailable', 'it ends', { detail: { isUnsent: true } })
  for (const { isConnected, error } of [
    { isConnected: true, error: unsent },
    { isConnected: false, error: new CodedError('unavailable', 'the leader does not respond') },
  ]) {
    const stage = openStage()
    const { answer } = stage
    stage.isConnected = isConnected
    stage.answer = error
    const submitted = stage.client.submit(command)
    await new Promise(setImmediate)
    stage.answer = answer
    t.match(await stage.outcome(submitted), { value: { id: 'x' } })
    t.same(stage.requests, ['command', 'command'])
  }
})

t.test('a read requests the commit index again if the response is lost', async (t) => {
  const stage = openStage()
  const { answer } = stage
  stage.answer = new CodedError('timeout', 'no answer')
  stage.client.leaderChanged()
  const reading = stage.client.read()
  await new Promise(setImmediate)
  stage.answer = answer
  t.equal((await stage.outcome(reading)).value, view)
  t.same(stage.requests, Array(3).fill('read-index'), "the third asks for the new leader's clock")
  t.same(stage.awaited, [9])
  t.equal(stage.client.isReachable(nodeIdOf(2)), true)
})

t.test('a command is not sent to a silent leader, and the error says what to do', async (t) => {
  const stage = openStage()
  stage.isNear = true
  stage.answer = new CodedError('timeout', 'no answer')
  const { error } = await stage.outcome(stage.client.submit(command))
  t.match(error, {
    code: 'no-leader',
    message: /overloaded or unreachable \(no answer\).*try again/,
  })
  t.notOk(stage.requests.includes('command'))
})

t.test(
  'a read fails immediately after a long time without a leader, unless isPatient is set',
  async (t) => {
    const stage = openStage()
    stage.leader = { type: 'none' }
    stage.pass(60_000)
    const { ms, error } = await stage.outcome(stage.client.read())
    t.match(error, { code: 'no-leader' })
    t.equal(ms, 0)
    t.same(
      stage.client.stale(),
      { view, ageMs: 60_000 },
      'the stale view is available with its age',
    )
    const patient = await stage.outcome(stage.client.read({ isPatient: true }))
    t.ok(patient.ms >= 5_000, `${patient.ms} ms`)
  },
)

t.test('requests that begin after the leader was unplugged go to the next leader', async (t) => {
  const stage = openStage()
  stage.isNear = true
  await stage.client.read()
  stage.pass(1_000)
  stage.unplugged = nodeIdOf(2)
  const both = Promise.all([stage.client.submit(command), stage.client.read()])
  await new Promise(setImmediate)
  stage.leader = { type: 'self' }
  stage.client.leaderChanged()
  t.match(await stage.outcome(both), { value: [{ id: 'here' }, view] })
  t.notOk(stage.requests.includes('command'), 'the old leader cannot execute the command too')
})

t.test('only the first of several commands on a fast network costs an extra request', async (t) => {
  for (const [isNear, extra] of [
    [true, ['read-index']],
    [false, []],
  ] as const) {
    const stage = openStage()
    stage.isNear = isNear
    await stage.client.read()
    stage.pass(1_000)
    await stage.client.submit(command)
    await stage.client.submit(command)
    t.same(stage.requests.slice(1), [...extra, 'command', 'command'], `isNear: ${isNear}`)
  }
})

t.test('a manager that is not ready to lead refuses with the documented error', async (t) => {
  const stage = openStage()
  stage.leader = { type: 'none' }
  for (const { handle } of Object.values(stage.client.handlers.requests)) {
    await t.rejects(async () => handle({} as MemberPeer, { command }), {
      code: 'no-leader',
      message: /^The swarm does not have a leader/,
      detail: { isUntried: true },
    })
  }
})

t.test(
  'a request that is late blames missing managers only if they can be the cause',
  async (t) => {
    const stage = openStage()
    const late = (leader: Leader, facts: DelayFacts): string => {
      Object.assign(stage, { leader, facts })
      t.equal(stage.client.lateError().code, 'no-leader')
      return stage.client.lateError().message
    }
    const only = { voterCount: 1, reachableCount: 1, writeWaitMs: 0 }
    const three = { ...only, voterCount: 3 }
    t.match(late({ type: 'none' }, three), /^The swarm .* too few managers are online/)
    t.match(late(other, three), /^the leader is overloaded or unreachable/)
    t.match(late({ type: 'self' }, three), /too few managers are online/)
    t.match(late({ type: 'self' }, { ...three, voterCount: 2 }), /too few managers are online/)
    t.match(
      late({ type: 'self' }, { ...three, reachableCount: 2 }),
      /are reachable, but they are slow/,
    )
    t.match(late({ type: 'self' }, only), /the only manager is overloaded/)
    t.match(describeDelay(three), /^no quorum of managers \(1 of 3 reachable\)/)
    late({ type: 'none' }, { ...only, writeWaitMs: 5_200 })
    t.has((await stage.outcome(stage.client.submit(command))).error, {
      message:
        'The swarm does not have a leader. The election has not finished, because the only manager is overloaded or has a slow disk, and has waited 5 s for a write; check the load and the disk of that machine.',
    })
  },
)
