// Tests when each kind of condition triggers an alert, and the limits on stored alerts and message
// sizes.

import t from 'tap'
import { Outbox } from '../../../core/alert/outbox.ts'
import { failureOf } from '../../../core/alert/request.ts'
import { limits } from '../../../core/base/limits.ts'
import { encodeText } from '../../../core/base/text.ts'
import type { AlertMessage } from '../../../core/object/alert.ts'
import type { Secret } from '../../../core/object/secret.ts'
import type { Condition } from '../../../core/status/condition.ts'
import type { ConditionKind } from '../../../core/status/kinds.ts'
import { findTargetConditions } from '../../../core/status/target-conditions.ts'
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
  readonly uncheckedKinds?: readonly string[]
  /** The state of every node. */
  readonly state?: string
  readonly isDeaf?: boolean
  /** Returns the target's HTTP status and its Retry-After delay. */
  readonly respond?: (text: string, second: number) => readonly [number, number?]
}

/**
 * Runs a scenario in steps of ten seconds, and returns the messages with their times in seconds.
 */
function play({ seconds, at, state = 'ready', isDeaf = false, respond, ...more }: Story) {
  const node = { status: { state }, spec: {} }
  const view = {
    cluster: () => undefined,
    all: () => [],
    get: (_: string, id: string) => (id === '' ? undefined : node),
  } as unknown as View
  const outbox = new Outbox({ alerts: [], targets: [] })
  const told: [number, AlertMessage | undefined][] = []
  for (let second = 0; second <= seconds; second += 10) {
    const nowMs = second * 1000
    outbox.look(
      { conditions: at(second), moreCount: 0, ...more },
      { view, targets: [phone], nowMs },
    )
    for (const each of outbox.take(view, { id: 'c', cluster: 'c', nowMs, utcOffsetMs: 0 })) {
      told.push([second, each.message])
      const [status, retryAfterMs] = respond?.(each.message?.text ?? '', second) ?? [200]
      const timeout = { reason: 'timeout', isRefusal: false }
      outbox.settle(each, isDeaf ? timeout : failureOf(status, retryAfterMs), nowMs)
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
  bug: ['60 x is bad', '900 x is no longer affected by a bug after 10 min.'],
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

/** Three problems that begin ten minutes apart. */
function threeProblems(second: number): readonly Condition[] {
  return ['first', 'second', 'third']
    .map((id, at) => conditionOf('update', { id, title: id, message: id, sinceMs: at * 600_000 }))
    .filter(({ sinceMs }) => sinceMs <= second * 1000)
}

t.test('a rejected alert does not delay later alerts, and is reported as dropped', async (t) => {
  for (const status of [400, 403, 406, 413, 415, 422]) {
    const respond = (text: string) => [text.startsWith('first') ? status : 200] as const
    const { lines, outbox } = play({ seconds: 3_000, at: threeProblems, respond })
    t.same(
      lines.slice(-3).map((line) => line.split(' ', 2).join(' ')),
      ['610 second', '620 first', '1210 third'],
      `status ${status}`,
    )
    const view = { cluster: () => ({ told: outbox.told }), get: () => phone } as unknown as View
    const messagesAt = (nowMs: number) =>
      findTargetConditions(view, { nowMs, utcOffsetMs: 0 }).map(({ message }) => message)
    t.same(messagesAt(3_000_000), [
      `phone did not receive the alert "first" (dropped at 00:10): the server responded with HTTP ${status}`,
    ])
    t.same(messagesAt(90_000_000), [], 'the report ends after a day')
  }
})

t.test('an alert that causes a server error is retried without delaying others', async (t) => {
  const respond = (text: string, second: number) =>
    [text.startsWith('first') && second < 2_000 ? 500 : 200] as const
  const { told } = play({ seconds: 3_000, at: threeProblems, respond })
  const others = told.filter(([, sent]) => sent?.title !== 'first').map(([second]) => second)
  t.same(others, [610, 1_210])
  t.ok((told.at(-1)?.[0] ?? 0) >= 2_000, 'the first alert is delivered in the end')
})

t.test('a target that rejects everything for a while loses no alert', async (t) => {
  for (const status of [400, 401, 403, 404, 429, 500, 503]) {
    for (const fixedAt of [300, 610, 1_210, 2_000]) {
      const respond = (_: string, second: number) => [second < fixedAt ? status : 200] as const
      const { told } = play({ seconds: 4_000, at: threeProblems, respond })
      const accepted = told.filter(([second]) => second >= fixedAt).map(([, sent]) => sent?.title)
      t.same(accepted.sort(), ['first', 'second', 'third'], `status ${status} until ${fixedAt}`)
    }
  }
})

t.test('Retry-After is obeyed for up to an hour', async (t) => {
  const secondsOf = (retryAfterMs: number) => {
    const respond = (_: string, second: number) => [second < 20 ? 429 : 200, retryAfterMs] as const
    const { told } = play({ seconds: 4_000, at: () => threeProblems(0), respond })
    return told.map(([second]) => second)
  }
  t.same(secondsOf(120_000), [10, 130])
  t.same(secondsOf(Infinity), [10, 3_610])
  t.equal(failureOf(429)?.isRefusal, false)
})

t.test('an alert is not resolved while its status check throws', async (t) => {
  const at = (second: number) => (second < 600 ? [conditionOf('task-fails')] : [])
  t.strictSame(play({ seconds: 2_000, at, uncheckedKinds: ['task-fails'] }).lines, ['10 x is bad'])
  t.equal(play({ seconds: 2_000, at, uncheckedKinds: ['disk'] }).lines.length, 2)
})
