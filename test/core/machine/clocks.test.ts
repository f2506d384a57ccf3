// Tests how managers treat wrong and stepped clocks. test/sim/board-faults.ts adds random cases.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import { asId, type NodeId } from '../../../core/base/id.ts'
import { dayMs, formatTime, hourMs, minuteMs, plausibleMsMin } from '../../../core/base/time.ts'
import { chooseClock, findWrongClocks, type NodeClock } from '../../../core/machine/node-clocks.ts'
import type { WrongClock } from '../../../core/object/node-clock.ts'
import type { Service } from '../../../core/object/service.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { datedViews } from '../../../core/store/dated-view.ts'
import type { View } from '../../../core/store/view.ts'
import { worker } from '../status/objects.ts'
import { SeveralManagers } from './support/several-managers.ts'

const noonMs = Date.UTC(2027, 0, 10, 12)
const nightMs = noonMs + 15 * hourMs
const decadeMs = 3_650 * dayMs

/** A single manager with a job that runs at 03:00. Its tasks are never created. */
class Board {
  readonly made = new SeveralManagers(['n1'], {}, plausibleMsMin)

  constructor(dateMs = noonMs) {
    this.set(dateMs)
    const task = { container: { image: 'x' }, networks: [], forceUpdate: 0 }
    const labels = { 'skep.schedule': '0 3 * * *' }
    const spec = { name: 'job', labels, mode: { type: 'global-job' }, task } as const
    this.made.submit('n1', { type: 'service.create', spec })
  }

  set(wallMs: number, more: { readonly isSynchronized?: boolean } = {}): void {
    this.made.tell('n1', (nowMs) => ({ type: 'clockRead', nowMs, clock: { wallMs, ...more } }))
    this.made.advance(2_000)
  }

  boot(wallMs: number, more: { readonly isSynchronized?: boolean } = {}): void {
    this.made.add('n1', { restored: this.made.stored('n1') })
    this.set(wallMs, more)
  }

  get view(): View {
    const { machine } = this.made.leader()
    return datedViews(machine.view)(machine.timeAt(this.made.nowMs).timeline)
  }

  get job(): Service {
    return present(this.view.named('service', 'job'), 'the job')
  }

  /** Returns the number of runs and the time of the next run. */
  get plan(): string {
    const { iteration = 0, lastExecutionMs, nextRunMs = 0 } = this.job.job ?? {}
    const count = lastExecutionMs === undefined ? 0 : iteration + 1
    return `${count}, ${formatTime(nextRunMs).slice(0, 16)}`
  }
}

const [tonight, tomorrow] = ['2027-01-11T03:00', '2027-01-12T03:00']
const unsynchronized = { isSynchronized: false }

const stories: Record<string, (board: Board) => string> = {
  'a step over the scheduled time skips the run': (board) => {
    board.set(nightMs + 5 * minuteMs)
    return `0, ${tomorrow}`
  },
  'a step of a few seconds over the scheduled time does not skip the run': (board) => {
    board.set(nightMs - 10_000)
    board.set(nightMs + 5_000)
    return `1, ${tomorrow}`
  },
  'a step back does not repeat a run': (board) => {
    board.set(nightMs - 1_000)
    board.set(nightMs - minuteMs)
    board.made.advance(2 * minuteMs)
    return `1, ${tomorrow}`
  },
  'a run at a false future date does not silence the job': (board) => {
    board.set(nightMs + decadeMs - 1_000)
    board.set(noonMs + minuteMs)
    return `1, ${tonight}`
  },
  'a run that was missed during downtime is made up once': (board) => {
    board.boot(noonMs + 3 * dayMs)
    return '1, 2027-01-14T03:00'
  },
  'a boot in 1970 starts no run': (board) => {
    board.boot(minuteMs)
    board.set(noonMs + hourMs)
    return `0, ${tonight}`
  },
  'the first date after a boot in 1970 reveals a missed run': (board) => {
    board.boot(minuteMs)
    board.set(nightMs + hourMs)
    return `1, ${tomorrow}`
  },
  'NTP reveals a missed run after a boot with the last saved time': (board) => {
    board.boot(noonMs + minuteMs, unsynchronized)
    board.set(nightMs + hourMs, { isSynchronized: true })
    return `1, ${tomorrow}`
  },
  'a boot ten years ahead starts no run': (board) => {
    board.boot(noonMs + decadeMs)
    board.set(noonMs + hourMs)
    return `0, ${tonight}`
  },
  'a hardware clock in local time starts no run if NTP corrects it soon': (board) => {
    board.boot(nightMs + hourMs, unsynchronized)
    board.set(nightMs - 2 * hourMs, { isSynchronized: true })
    board.made.advance(minuteMs)
    return `0, ${tonight}`
  },
  'a missed run is made up even if NTP never responds': (board) => {
    board.boot(nightMs + hourMs, unsynchronized)
    board.made.advance(minuteMs)
    return `1, ${tomorrow}`
  },
  'a run that was missed during a suspend is made up': (board) => {
    board.made.nowMs += 16 * hourMs
    board.made.advance(1_000)
    return `1, ${tomorrow}`
  },
}

for (const [name, play] of Object.entries(stories)) {
  t.test(name, async (t) => {
    const board = new Board()
    const expected = play(board)
    t.equal(board.plan, expected)
  })
}

t.test('a cluster that was created in 1970 gets its dates from the first true date', async (t) => {
  const board = new Board(hourMs)
  board.boot(minuteMs)
  board.set(noonMs)
  t.equal(formatTime(board.job.createdAtMs).slice(0, 16), '2027-01-10T11:59')
  t.equal(board.plan, `0, ${tonight}`)
})

t.test(
  'stored dates in the future end at the recovery, and an update stores no date',
  async (t) => {
    const board = new Board(noonMs + decadeMs)
    board.boot(noonMs + 6 * decadeMs)
    board.made.submit('n1', { type: 'cluster.backedUp' })
    board.boot(noonMs)
    t.equal(board.plan, `0, ${tonight}`)
    const { id, version, spec, createdAtMs } = board.job
    for (const atMs of [createdAtMs, board.view.cluster()?.lastBackupMs ?? 0]) {
      t.ok(Math.abs(atMs - noonMs) < 2 * minuteMs, formatTime(atMs))
    }
    const stored = () => board.made.leader().machine.view.get('service', id)?.createdAtMs
    const before = stored()
    board.made.submit('n1', { type: 'service.update', id, version, spec, rollback: false })
    t.equal(stored(), before)
  },
)

t.test('a recovery from the future leaves the true dates of older objects unchanged', async (t) => {
  const board = new Board()
  const { createdAtMs } = board.job
  board.boot(noonMs + decadeMs)
  board.made.submit('n1', { type: 'cluster.backedUp' })
  board.boot(noonMs + 15_000)
  t.equal(board.job.createdAtMs, createdAtMs)
})

t.test('the successor of a released leader stores how far that leader was ahead', async (t) => {
  const made = new SeveralManagers(['n1', 'n2'], { n1: noonMs + decadeMs, n2: noonMs + decadeMs })
  const clock = { nowMs: made.nowMs + noonMs + decadeMs, wallMs: made.nowMs + noonMs }
  made.tell('n2', (nowMs) => ({ type: 'clockRead', nowMs, clock: { wallMs: clock.wallMs } }))
  made.tell('n2', (nowMs) => ({ type: 'leaderClockRead', nowMs, clock }))
  made.handOver('n1')
  made.advance(5_000)
  t.equal(made.leader().machine.view.cluster()?.timeline?.current.offsetMs, -decadeMs)
})

function clocksOf(text: string): readonly NodeClock[] {
  return text.split(' ').map((word, at) => ({
    nodeId: asId<NodeId>(`n${at + 1}`),
    offsetMs: Number.parseInt(word, 10) * 1_000,
    isSynchronized: word.endsWith('s'),
    isUnset: word.endsWith('u'),
  }))
}

function blame(text: string, before: readonly WrongClock[] = []): readonly WrongClock[] {
  return findWrongClocks(clocksOf(text), { nowMs: 0, offsetMs: 0, before })
}

t.test('the majority, then synchronization, then the present time decide', async (t) => {
  // Each word is an offset in seconds, starting with the leader. "s" is synchronized, "u" is unset.
  const cases: [clocks: string, followed: string | undefined, blamed: string][] = [
    ['0 5 -20', 'n1', ''],
    ['600 0 1', 'n2', 'n1 outvoted'],
    ['600 601 0', 'n1', 'n3 outvoted'],
    ['600 0', 'n2', 'n1 undecided'],
    ['0 600s', 'n2', 'n1 synchronized'],
    ['-9999u -9999u 0', 'n3', 'n1 unset, n2 unset'],
    ['-9999u', undefined, 'n1 unset'],
  ]
  for (const [clocks, followed, blamed] of cases) {
    t.equal(chooseClock(clocksOf(clocks), 0)?.nodeId, followed, clocks)
    const found = blame(clocks).map(({ nodeId, reason }) => `${nodeId} ${reason}`)
    t.equal(found.join(', '), blamed, clocks)
  }
})

t.test('a clock near the limit does not flap', async (t) => {
  const wrong = blame('0 0 31')
  t.equal(blame('0 0 25').length, 0)
  t.equal(blame('0 0 25', wrong).length, 1)
  t.equal(blame('0 0 5', wrong).length, 0)
})

t.test("workers can blame the leader's clock, but cannot change the time of day", async (t) => {
  const board = new Board()
  const { made } = board
  for (const id of ['w1', 'w2']) {
    const nodeId = asId<NodeId>(id)
    const keys = { worker: new Uint8Array(32) }
    const join = { id: nodeId, keys, address: '10.0.0.2', availability: 'drain' } as const
    made.submit('n1', { type: 'node.join', role: 'worker', ...join })
    made.tell('n1', (nowMs) => ({
      type: 'sessionOpened',
      nowMs,
      nodeId,
      incarnation: 'i',
      isLocal: false,
      description: { ...present(worker('w').description, 'a description'), hostname: id },
      address: '10.0.0.2',
      reports: [],
      clock: { wallMs: nightMs },
    }))
  }
  const wrongClocks = made.leader().machine.wrongClocks()
  const { conditions } = conditionsOf(board.view, { nowMs: noonMs, wrongClocks })
  t.same(
    conditions.filter(({ kind }) => kind === 'clock').map(({ message }) => message),
    [
      'n1 has a wrong clock: it is 15 h behind the clocks of most other nodes. Dates and scheduled jobs are wrong until the clock is corrected.',
    ],
  )
  t.equal(board.plan, `0, ${tonight}`)
})
