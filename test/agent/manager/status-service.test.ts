// Tests the leader's report and the limits on the verdicts for workers.

import t from 'tap'
import {
  createStatusService,
  type StatusServiceOptions,
} from '../../../agent/manager/status-service.ts'
import { CodedError } from '../../../core/base/error.ts'
import { manager, service, task, viewOf, worker } from '../../core/status/objects.ts'

const [n1, n2, n3] = [manager('n1'), manager('n2'), worker('n3')]
const verdict = { kinds: [], problemCount: 0, isUrgent: false, transitionCount: 0 }

function open({
  ageMs = 0,
  leaderId = 'n1',
  reply = new CodedError('unimplemented', 'too old'),
} = {}) {
  const sessions = new Map([[n1.id, 'first']])
  const clock = {
    nowMs: 0,
    steadyMs: () => clock.nowMs,
    sleep: async (ms: number) => {
      clock.nowMs += ms
    },
  }
  const web = service('web')
  const machine = {
    isReady: true,
    view: viewOf([n1, n2, n3, web, task(web, {}, { nodeId: n3.id })]),
    raft: { leaderId, membership: { members: [{ id: 'n1', isVoter: true }] } },
    incarnationOf: (id: typeof n1.id) => sessions.get(id),
    sessionAgeMs: () => ageMs,
    isLocked: (id: typeof n1.id) => id === n2.id,
  } as unknown as ReturnType<StatusServiceOptions['machine']>
  const status = createStatusService({
    ownId: n1.id,
    peers: { request: () => Promise.reject(reply) },
    machine: () => machine,
    gateway: () => n2.id,
    judge: async () => verdict,
    clock,
  })
  return { status, sessions, clock }
}

t.test(
  'the leader reports the nodes without a session, and the managers that are locked or have no vote',
  async (t) => {
    t.same(await open().status.leaderReport(), {
      type: 'report',
      awaitedIds: ['n2', 'n3'],
      learnerIds: ['n2'],
      lockedIds: ['n2'],
    })
  },
)

t.test('the leader waits once for each run of an agent that should have containers', async (t) => {
  const { status, sessions, clock } = open()
  const waits: number[] = []
  for (const incarnation of [undefined, 'first', 'first', 'second']) {
    if (incarnation !== undefined) sessions.set(n3.id, incarnation)
    const beforeMs = clock.nowMs
    await status.leaderReport()
    waits.push(clock.nowMs - beforeMs)
  }
  t.same(waits, [0, 1_000, 0, 1_000])
})

t.test('an older agent is told apart from an agent that does not respond', async (t) => {
  const old = open({ leaderId: 'n2' }).status
  t.same(await old.leaderReport(), { type: 'unsupported' })
  t.equal(await old.verdict(), undefined)
  const silent = open({ leaderId: 'n2', reply: new CodedError('timeout', 'no response') }).status
  t.same(await silent.leaderReport(), { type: 'failed' })
  await t.rejects(silent.verdict(), { code: 'timeout' })
})

t.test('a worker that polls too fast is slowed down, and still gets its verdicts', async (t) => {
  const { status, clock } = open()
  const { handle } = status.handlers.requests?.['status.verdict'] ?? {}
  const peer = { nodeId: n3.id } as never
  let answer: unknown
  for (let count = 0; count < 200; count++) answer = await handle?.(peer, {}, {} as never)
  t.same(answer, verdict)
  t.ok(clock.nowMs >= 10_000)
})

t.test('the first report does not wait for a session that has long been open', async (t) => {
  const { status, sessions, clock } = open({ ageMs: 5_000 })
  sessions.set(n3.id, 'first')
  await status.leaderReport()
  t.equal(clock.nowMs, 0)
})
