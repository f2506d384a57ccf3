// Tests the manager host's timers and writes with a single manager, a manual clock and a disk that
// can be stalled.

import t from 'tap'
import type { Clock } from '../../../agent/base/clock.ts'
import { mainThreadLag } from '../../../agent/base/stalls.ts'
import { ManagerHost } from '../../../agent/manager/manager-host.ts'
import { present } from '../../../core/base/assert.ts'
import { numberedRandom } from '../../../core/base/random.ts'
import { ManagerMachine } from '../../../core/machine/manager.ts'
import { trafficProfileLabel } from '../../../core/object/traffic-profile.ts'
import { bootstrapState } from '../../../core/raft/bootstrap.ts'
import { raftLimits } from '../../../core/raft/limits.ts'
import { createRaft } from '../../../core/raft/raft.ts'
import type { StorageOperation } from '../../../core/raft/types.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'
import { initCommand } from '../../support/manager-member.ts'
import { description } from '../worker/description.ts'

interface Stage {
  readonly host: ManagerHost
  /** Advances the clock, firing the timers in order. */
  readonly pass: (ms: number) => void
  /** Returns the number of timers created so far. */
  readonly timersMade: () => number
  /** The times at which timers have fired. */
  readonly wokenAtMs: number[]
  /** The operations that were passed to the storage. */
  readonly saved: StorageOperation[]
  /** While this is set, storage operations never complete. */
  isStuck: boolean
  /** How far the date has been stepped. */
  steppedMs: number
}

async function openStage(): Promise<Stage> {
  const id = nodeIdOf(1)
  const epoch = { counter: 1, id: 'e', parent: undefined }
  const membership = { members: [{ id, address: '127.0.0.1:1', isVoter: true }], removed: [] }
  const random = numberedRandom(1)
  const raft = createRaft(
    { id, heartbeatTicks: 1, electionTicks: 5, limits: raftLimits, random },
    bootstrapState({ membership, epoch }),
  )
  let nowMs = 0
  let made = 0
  const timers = new Set<{ readonly atMs: number; readonly call: () => void }>()
  const clock: Clock = {
    nowMs: () => 1_700_000_000_000 + Math.floor(nowMs) + stage.steppedMs,
    steadyMs: () => nowMs,
    bootMs: () => nowMs,
    sleep: () => Promise.reject(new Error('nobody sleeps here')),
    after: (ms, call) => {
      made++
      const timer = { atMs: nowMs + ms, call }
      timers.add(timer)
      return () => void timers.delete(timer)
    },
    soon: queueMicrotask,
    nextTurn: queueMicrotask,
    randomBytes: (count) => new Uint8Array(count),
  }
  const stage = {
    isStuck: false,
    steppedMs: 0,
    saved: [] as StorageOperation[],
    timersMade: () => made,
    wokenAtMs: [] as number[],
    pass: (ms: number) => {
      const untilMs = nowMs + ms
      for (;;) {
        const [next] = [...timers].sort((a, b) => a.atMs - b.atMs)
        if (next === undefined || next.atMs > untilMs) break
        timers.delete(next)
        nowMs = next.atMs
        stage.wokenAtMs.push(nowMs)
        next.call()
      }
      nowMs = untilMs
    },
  }
  const host = new ManagerHost({
    machine: new ManagerMachine({ raft, random }),
    storage: {
      save: (operation) => {
        stage.saved.push(operation)
        return stage.isStuck ? new Promise(() => {}) : Promise.resolve()
      },
      takeSnapshot: () => Promise.reject(new Error('no snapshots here')),
      readSnapshot: () => {
        throw new Error('no snapshots here')
      },
    },
    clock,
    log: () => {},
    send: () => {},
    assign: () => {},
    endSession: () => {},
    onLeader: () => {},
    onStopped: () => {},
    onFatal: (error) => {
      throw error
    },
  })
  host.start()
  await settled()
  stage.pass(2_000)
  await settled()
  await host.submit(initCommand({ host: '127.0.0.1', port: 1 }))
  return Object.assign(stage, { host })
}

/** Lets all pending promise callbacks run. */
function settled(): Promise<void> {
  return new Promise((resolve) => setImmediate(resolve))
}

const makeConfig = (name: string) =>
  ({
    type: 'config.create',
    spec: { name, labels: {}, data: new Uint8Array(3) },
  }) as const

t.test('each request has its own deadline, although they share one timer', async (t) => {
  const stage = await openStage()
  const { host } = stage
  await host.submit(makeConfig('answered'))
  stage.isStuck = true
  const ended: string[] = []
  const submit = (name: string): Promise<void> =>
    host.submit(makeConfig(name)).then(
      () => void ended.push(`${name} answered`),
      (error: Error & { readonly code?: string }) => void ended.push(`${name} ${error.code}`),
    )
  const first = submit('first')
  stage.pass(4_000)
  const second = submit('second')
  stage.pass(5_990)
  await settled()
  t.same(ended, [])
  stage.pass(20)
  await first
  t.same(ended, ['first timeout'])
  stage.pass(3_970)
  await settled()
  t.same(ended, ['first timeout'])
  stage.pass(30)
  await second
  t.same(ended, ['first timeout', 'second timeout'])
  host.close()
})

t.test('a single manager with a stalled disk blames the disk, and not a quorum', async (t) => {
  const stage = await openStage()
  stage.pass(60_000)
  stage.isStuck = true
  const refused = stage.host.submit(makeConfig('late')).catch((error: unknown) => error)
  await settled()
  stage.pass(10_000)
  t.has(await refused, {
    code: 'timeout',
    message:
      'rpc error: code = DeadlineExceeded desc = context deadline exceeded (config.create was not confirmed within 10 s: the only manager is overloaded or has a slow disk, and has waited 10 s for a write; check the load and the disk of that machine)',
  })
  stage.host.close()
})

t.test('a single manager that gets no CPU reports that it is overloaded', async (t) => {
  const { host, pass } = await openStage()
  const refused = host.submit(makeConfig('late')).catch((error: unknown) => error)
  // Only timers run, so the command is not even started.
  pass(10_000)
  t.match(await refused, { code: /^timeout$/, message: /10 s: the only manager is overloaded; / })
  host.close()
})

t.test('an event that changes no deadline creates no timer', async (t) => {
  const { host, timersMade } = await openStage()
  const before = timersMade()
  for (let event = 0; event < 10; event++) {
    host.dispatch({ type: 'unreachable', nowMs: 1_700_000_002_000, member: 'b' })
  }
  t.equal(timersMade(), before)
  host.close()
})

t.test('concurrent commands are saved in one operation, and each gets its response', async (t) => {
  const { host, saved } = await openStage()
  saved.length = 0
  const names = Array.from({ length: 32 }, (_, at) => `c${at}`)
  const answers = await Promise.all(names.map((name) => host.submit(makeConfig(name))))
  t.same(
    saved.map(({ entries }) => entries?.length),
    [32],
  )
  t.same(
    answers.map(({ id }) => host.view.get('config', id)?.spec.name),
    names,
  )
  host.close()
})

t.test(
  'phaseMs matches the wake-ups, even after the traffic profile changes the tick',
  async (t) => {
    const stage = await openStage()
    const { host } = stage
    const check = (periodMs: number): void => {
      stage.pass(30_123)
      const [before = 0, last = 0] = stage.wokenAtMs.slice(-2)
      // A leader without followers wakes every fifth tick.
      t.same([last - before, last % periodMs], [periodMs, host.phaseMs(5)])
    }
    check(500)
    const { spec, version } = present(host.view.cluster(), 'the cluster')
    const labels = { [trafficProfileLabel]: 'metered' }
    await host.submit({ type: 'cluster.update', version, rotate: {}, spec: { ...spec, labels } })
    check(5_000)
  },
)

t.test('a step of the date changes the time of day, but not the cluster time', async (t) => {
  const stage = await openStage()
  const before = stage.host.time()
  for (const steppedMs of [3e11, -3e11, 0]) {
    stage.steppedMs = steppedMs
    const { nowMs, wallMs } = stage.host.time()
    t.same([nowMs - before.nowMs, wallMs - before.wallMs], [0, steppedMs])
  }
})

t.test('a closed host refuses new requests instead of leaving them unanswered', async (t) => {
  const { host } = await openStage()
  host.close()
  await t.rejects(Promise.race([host.read(), settled()]), { code: 'unavailable' })
  await t.rejects(Promise.race([host.submit(makeConfig('late')), settled()]), {
    code: 'unavailable',
  })
})

t.test('no node is marked down while the event loop is behind', async (t) => {
  const { host, pass } = await openStage()
  const [nodeId, address, keys] = [nodeIdOf(2), '10.0.0.2', { worker: new Uint8Array(32) }]
  await host.submit({
    type: 'node.join',
    id: nodeId,
    role: 'worker',
    keys,
    address,
    availability: 'active',
  })
  host.dispatch({
    type: 'sessionOpened',
    nowMs: 0,
    nodeId,
    incarnation: 'i',
    isLocal: false,
    description,
    address,
    reports: [],
  })
  const stateAfter = async (ms: number) => {
    pass(ms)
    await settled()
    return host.view.get('node', nodeId)?.status.state
  }
  mainThreadLag.tick(2_000, 2_250)
  t.equal(await stateAfter(10_000), 'ready')
  mainThreadLag.tick(12_000, Infinity)
  t.equal(await stateAfter(30_000), 'down')
})
