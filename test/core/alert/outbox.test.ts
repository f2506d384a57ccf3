// Tests when each kind of condition triggers an alert, and the limits on stored alerts and message
// sizes.

import t from 'tap'
import { Outbox } from '../../../core/alert/outbox.ts'
import { limits } from '../../../core/base/limits.ts'
import { encodeText } from '../../../core/base/text.ts'
import type { AlertMessage } from '../../../core/object/alert.ts'
import type { Secret } from '../../../core/object/secret.ts'
import type { Condition, ConditionKind } from '../../../core/status/condition.ts'
import type { View } from '../../../core/store/view.ts'

const phone = {
  id: 's1',
  spec: { name: 'phone', labels: { 'skep.alert': 'ntfy' } },
} as unknown as Secret

function conditionOf(kind: ConditionKind, more: Partial<Condition> = {}): Condition {
  const words = { subject: 'x', title: 'x is bad', message: 'x is bad' }
  return { id: kind, kind, ...words, sinceMs: 0, isUrgent: false, follows: [], ...more }
}

interface Story {
  readonly seconds: number
  readonly at: (second: number) => readonly Condition[]
  readonly moreCount?: number
  /** The state of every node. */
  readonly state?: string
  readonly isDeaf?: boolean
}

/**
 * Runs a scenario in steps of ten seconds, and returns the messages with their times in seconds.
 */
function play({ seconds, at, moreCount = 0, state = 'ready', isDeaf = false }: Story) {
  const node = { status: { state }, spec: {} }
  const view = { get: (_: string, id: string) => (id === '' ? undefined : node) } as unknown as View
  const outbox = new Outbox({ alerts: [], targets: [] })
  const told: [number, AlertMessage | undefined][] = []
  for (let second = 0; second <= seconds; second += 10) {
    const nowMs = second * 1000
    outbox.look({ conditions: at(second), moreCount }, { view, targets: [phone], nowMs })
    for (const each of outbox.take(view, { id: 'c', cluster: 'c', nowMs, utcOffsetMs: 0 })) {
      told.push([second, each.message])
      outbox.settle(each, isDeaf ? { reason: 'timeout', isRefusal: false } : undefined, nowMs)
    }
  }
  return { told, outbox, lines: told.map(([second, message]) => `${second} ${message?.text}`) }
}

const table: Readonly<Record<ConditionKind, readonly string[]>> = {
  node: ['60 x is bad', '900 x is up again after 10 min.'],
  leader: ['120 x is bad', '900 The leader is available again after 10 min.'],
  'task-fails': ['10 x is bad', '900 x is no longer failing after 10 min.'],
  'task-waits': ['60 x is bad', '900 x is no longer pending after 10 min.'],
  update: ['10 x is bad', '900 x no longer has a paused update after 10 min.'],
  disk: ['300 x is bad', '900 x has enough disk space again after 10 min.'],
  port: ['60 x is bad', '900 x is listening on its port again after 10 min.'],
  backup: ['10 x is bad', '900 The last backup is up to date again after 10 min.'],
  certificate: ['10 x is bad', '900 x has a current certificate again after 10 min.'],
  host: ['300 x is bad', '900 x is working again after 10 min.'],
  managers: [],
  machine: [],
  authority: [],
  'alert-target': [],
  agent: [],
}

t.test('each kind of condition has its own delay and its own resolution text', async (t) => {
  for (const [kind, want] of Object.entries(table)) {
    const at = (second: number) => (second < 600 ? [conditionOf(kind as ConditionKind)] : [])
    t.same(play({ seconds: 1_200, at }).lines, want, kind)
  }
})

t.test('a condition whose start time keeps advancing still triggers an alert', async (t) => {
  const at = (second: number) => [conditionOf('port', { sinceMs: second * 1000 })]
  t.same(play({ seconds: 200, at }).lines, ['60 x is bad'])
})

t.test('an alert is not resolved while its condition cannot be observed', async (t) => {
  const disk = conditionOf('disk', { nodeId: 'n1' } as Partial<Condition>)
  const at = (second: number) => (second < 400 ? [disk] : [])
  t.equal(play({ seconds: 900, at }).told.length, 2)
  t.equal(play({ seconds: 900, at, state: 'down' }).told.length, 1, 'its node is down')
  t.equal(
    play({ seconds: 900, at, moreCount: 1 }).told.length,
    1,
    'the condition may be among those omitted from the list',
  )
  const cause = conditionOf('machine', { follows: [disk] })
  const below = (second: number) => [second < 400 ? disk : cause]
  t.equal(
    play({ seconds: 900, at: below }).told.length,
    1,
    'the condition is a consequence of another condition',
  )
})

t.test(
  'a hundred long conditions produce one message within the size limits of ntfy and Discord',
  async (t) => {
    const message = '節'.repeat(2_000)
    const all = Array.from({ length: 100 }, (_, at) =>
      conditionOf('update', { id: `${at}`, message }),
    )
    const { told } = play({ seconds: 60, at: () => all })
    const text = told[0]?.[1]?.text ?? ''
    t.equal(told.length, 1)
    t.match(text, /^(節+\n)+and 98 more$/)
    t.ok(encodeText(text).length <= limits.alertTextBytesMax)
  },
)

t.test('the backlog of an unreachable target is bounded and keeps the newest alerts', async (t) => {
  const at = (second: number) => {
    const sinceMs = second * 1000
    return [0, 10].map((ago) => conditionOf('update', { id: `${second - ago}`, sinceMs }))
  }
  const { alerts } = play({ seconds: 3_000, at, isDeaf: true }).outbox.told
  t.equal(alerts.length, limits.alertsMax)
  t.same(
    [alerts.some(({ id }) => id === '0'), alerts.some(({ id }) => id === '2990')],
    [false, true],
  )
})
