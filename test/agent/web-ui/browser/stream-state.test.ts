// Tests how stream lines change the state of the web UI: the clock, staleness, events and the log.

import t from 'tap'
import { logEntries } from '../../../../agent/web-ui/browser/logs-screen.ts'
import type { EventJson, StreamLine } from '../../../../agent/web-ui/browser/protocol.ts'
import {
  applyLine,
  initialStreamState,
  type StreamState,
  staleReason,
} from '../../../../agent/web-ui/browser/stream-state.ts'

const Cluster = { Name: 'berlin', Scope: 'cluster', AnsweredBy: 'n1', UtcOffsetMs: 0 } as const
const whole: StreamLine = { type: 'overview', value: { NowMs: 5000, IsWhole: true, Cluster } }
const hello: StreamLine = { type: 'hello', machine: 'n1', canRun: true }

/** Returns the state after the given lines. The line at index n arrives at time n. */
function after(...lines: readonly StreamLine[]): StreamState {
  return lines.reduce((known, line, at) => applyLine(known, line, at), initialStreamState)
}

function event(
  what: `${EventJson['Type']} ${string}`,
  Attributes: Record<string, string>,
  atMs = 0,
): StreamLine {
  const [Type, Action = ''] = what.split(' ') as [EventJson['Type'], string]
  return {
    type: 'event',
    value: { Type, Action, Actor: { ID: 'id', Attributes }, time: 0, timeNano: atMs * 1e6 },
  }
}

function log(...lines: readonly (readonly [atMs: number, text: string])[]): StreamLine {
  return {
    type: 'log',
    lines: lines.map(([atMs, text]) => ({ atMs, text, task: 'web.1', node: 'n1' })),
  }
}

t.test(
  'data is stale from a disconnect until the next overview, and keeps its original age',
  async (t) => {
    for (const stop of [
      { type: 'end', message: 'why' },
      { type: 'broken', source: 'overview', message: 'why' },
    ] as const) {
      const lines = [
        hello,
        whole,
        stop,
        { type: 'beat' },
        hello,
        { type: 'begun', source: 'overview' },
      ] as const
      t.equal(staleReason(after(...lines)), 'why')
      t.match(after(...lines), { overview: { Cluster }, heardAtMs: 1, leaderAheadMs: 4999 })
      t.equal(staleReason(after(...lines, whole)), undefined)
    }
  },
)

t.test(
  'a failed usage source clears the usage data without marking the overview as stale',
  async (t) => {
    const value = { AtMs: 0, EveryMs: 2000, Nodes: [], Services: [], Tasks: [], Missed: [] }
    const known = after(
      whole,
      { type: 'usage', value },
      { type: 'broken', source: 'usage', message: 'why' },
    )
    t.same([known.usage, staleReason(known)], [undefined, undefined])
  },
)

t.test(
  "Docker's events are converted to sentences, and uninteresting events are dropped",
  async (t) => {
    const said = (...given: Parameters<typeof event>): string | undefined =>
      after(event(...given)).events[0]?.message
    const name = 'x'
    t.equal(
      said('service update', {
        name,
        'image.old': 'r:5000/web:1@sha256:ab',
        'image.new': 'r:5000/web',
      }),
      'x started updating from web:1 to web',
    )
    t.equal(
      said('service update', { name, 'image.old': 'a:1', 'image.new': 'b:1' }),
      'x started updating from a:1 to b:1',
    )
    t.equal(
      said('service update', { name, 'replicas.old': '2', 'replicas.new': '1' }),
      'x was scaled from 2 to 1 task',
    )
    t.equal(
      said('node update', { name, 'state.old': 'down', 'state.new': 'ready' }),
      'x is ready again',
    )
    t.equal(said('secret create', { name }), 'secret x was created')
    t.equal(said('node update', { name }), undefined)
  },
)

t.test(
  'a repeated event replaces its predecessor, and a reconnected source creates no duplicates',
  async (t) => {
    const failed = (count: number): StreamLine =>
      event(
        'task fail',
        { name: 'web.1', series: 's', message: `web.1 failed ${count} times` },
        count,
      )
    t.same(
      after(failed(1), failed(2)).events.map(({ message }) => message),
      ['web.1 failed 2 times'],
    )
    t.equal(after(log([1, 'a']), { type: 'begun', source: 'logs' }, log([1, 'a'])).log.length, 1)
  },
)

t.test('the log keeps its newest 400 lines, in order of time', async (t) => {
  const { log: kept } = after(
    log(...Array.from({ length: 500 }, (_, at) => [2 * at, 'a'] as const)),
    log([997, 'late'], [0, 'too late']),
  )
  t.same([kept.length, kept[0]?.atMs, kept.at(-2)?.text], [400, 202, 'late'])
})

t.test(
  "a service's events are interleaved with its log lines regardless of the filter",
  async (t) => {
    const started = (service: string, atMs: number): StreamLine =>
      event(
        'task start',
        { name: service, service, series: `${service}${atMs}`, message: 'runs' },
        atMs,
      )
    const known = after(
      log([60_000, 'a.b'], [62_000, 'A\x1b[31m.B'], [63_000, 'axb']),
      started('web', 0),
      started('web', 61_000),
      started('db', 61_000),
    )
    const entries = logEntries(known, { service: 'web', filter: 'a.b' })
    t.same(
      entries.map(({ atMs }) => atMs),
      [60_000, 61_000, 62_000],
    )
  },
)

t.test(
  'the start of an update is listed once, and a later restart is listed separately',
  async (t) => {
    const begun = (atMs: number): StreamLine =>
      event('service update', { name: 'web', 'updatestate.new': 'updating' }, atMs)
    const { events } = after(
      event('service update', { name: 'web', 'image.old': 'a:1', 'image.new': 'a:2' }),
      begun(5),
      begun(60_000),
    )
    t.same(
      events.map(({ message }) => message),
      ['web started updating', 'web started updating from a:1 to a:2'],
    )
  },
)

t.test('events of a container engine are ignored', async (t) => {
  const Actor = { ID: 'id', Attributes: { name: 'web.1.abc', message: 'a label' } }
  const value = {
    Type: 'network',
    Action: 'connect',
    Actor,
    scope: 'local',
    time: 0,
    timeNano: 0,
  } as const
  t.same(after({ type: 'event', value }).events, [])
})
