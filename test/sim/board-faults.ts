// Simulates one or three complete managers whose dates are stepped, who boot with wrong dates and
// who get new addresses, while a job runs every minute and a client writes. Each fault is repaired
// before the next one begins, and board-checkers.ts judges the result.

import { present } from '../../core/base/assert.ts'
import { numberedRandom } from '../../core/base/random.ts'
import { dayMs, hourMs, minuteMs } from '../../core/base/time.ts'
import type { ServiceSpec } from '../../core/object/service.ts'
import { BoardCheckers } from './board-checkers.ts'
import { Boards } from './boards.ts'
import type { ManagersResult } from './managers.ts'
import { makeDice } from './plan.ts'

const faultsCount = 4
/** The time that the cluster gets to elect a leader, find addresses and compare clocks. */
const settleMs = 12_000

/** No node satisfies the constraint, so a run has no tasks and never delays the next run. */
const job: ServiceSpec = {
  name: 'job',
  labels: { 'skep.schedule': '* * * * *' },
  mode: { type: 'global-job' },
  task: {
    container: { image: 'job' },
    placement: { constraints: ['node.hostname==none'] },
    networks: [],
    forceUpdate: 0,
  },
}

interface Simulation {
  readonly boards: Boards
  readonly checkers: BoardCheckers
  readonly dice: ReturnType<typeof makeDice>
  readonly ids: readonly string[]
  writeCount: number
}

const faults = { stepOne, stepAll, bootOne, bootAll, moveSome } as const

export function runBoards(seed: number, trace?: (line: string) => void): ManagersResult {
  const dice = makeDice(numberedRandom(seed * 7_919 + 3))
  const ids = dice.chance(0.4) ? ['n1'] : ['n1', 'n2', 'n3']
  const counts = new Map<string, number>()
  try {
    const boards = new Boards(ids)
    const checkers = new BoardCheckers(boards)
    const sim: Simulation = { boards, checkers, dice, ids, writeCount: 0 }
    boards.made.post(leaderId(sim), { type: 'service.create', spec: job })
    boards.onStep = () => checkers.checkStep()
    for (let round = 0; round < faultsCount; round++) {
      boards.advance(dice.whole(1, 30_000))
      write(sim)
      const [name, fault] = dice.of(Object.entries(faults))
      counts.set(`boards.${name}`, (counts.get(`boards.${name}`) ?? 0) + 1)
      trace?.(`boards ${boards.made.nowMs} ms: ${name} with ${ids.length} managers`)
      fault(sim)
      boards.advance(settleMs)
      checkers.checkBlame([])
      checkers.checkDates()
      checkers.checkAddresses()
    }
    boards.advance(minuteMs - (boards.trueMs % minuteMs) + 2_000)
    checkers.checkRun()
    counts.set('boards.runs', checkers.runCount)
  } catch (error) {
    if (!(error instanceof Error)) throw error
    return { failure: error.stack ?? error.message, counts }
  }
  return { failure: undefined, counts }
}

function leaderId({ boards }: Simulation): string {
  return present(boards.leader, 'a leader').id
}

function write(sim: Simulation): string {
  const { boards, checkers } = sim
  const name = `w${++sim.writeCount}`
  checkers.noteWrite(name, boards.trueMs)
  const spec = { name, labels: {}, data: new Uint8Array(1) }
  boards.made.post(leaderId(sim), { type: 'config.create', spec })
  boards.advance(1_000)
  return name
}

/** Draws the error of a date. Some errors repeat exactly, like a hardware clock in local time. */
function drawErrorMs({ dice, boards }: Simulation): number {
  const sizeMs = dice.of([3 * minuteMs, 10 * minuteMs, 3 * hourMs, 100 * dayMs, 3_650 * dayMs])
  const errorMs = dice.of([1, -1]) * (sizeMs + dice.of([0, dice.whole(1_000, 59_000)]))
  return dice.chance(0.2) ? minuteMs - boards.trueMs : errorMs
}

/** Steps the date of one board, and may then change the leader. */
function stepOne(sim: Simulation): void {
  const { boards, checkers, dice, ids } = sim
  const id = dice.chance(0.5) ? leaderId(sim) : dice.of(ids)
  boards.setDate(id, drawErrorMs(sim))
  boards.advance(dice.whole(1, 3_000))
  if (dice.chance(0.5)) boards.made.handOver(leaderId(sim))
  boards.advance(settleMs + dice.whole(0, minuteMs))
  write(sim)
  if (ids.length > 1) checkers.checkBlame([id])
  boards.setDate(id, 0)
}

/** Steps all dates, as a wrong time server does. The agents may restart before the correction. */
function stepAll(sim: Simulation): void {
  const { boards, checkers, dice, ids } = sim
  const errorMs = drawErrorMs(sim)
  setDates(sim, errorMs)
  boards.advance(dice.whole(1_000, 90_000))
  write(sim)
  if (dice.chance(0.3)) {
    checkers.noteDowntime()
    boards.reboot(ids, { offMs: 0, errorMs })
    boards.advance(settleMs)
    checkers.allowCatchUp()
  }
  setDates(sim, 0)
}

/** Boots one board with a wrong date, and may then change the leader. */
function bootOne(sim: Simulation): void {
  const { boards, checkers, dice, ids } = sim
  if (ids.length === 1) return bootAll(sim)
  const id = dice.of(ids)
  boards.reboot([id], { offMs: 3_000, errorMs: drawErrorMs(sim) })
  boards.advance(settleMs)
  boards.made.handOver(leaderId(sim))
  boards.advance(settleMs)
  write(sim)
  checkers.checkBlame([id])
  boards.setDate(id, 0)
}

/** Cuts the power of the site. The boards boot with wrong dates, which NTP corrects later. */
function bootAll(sim: Simulation): void {
  const { boards, checkers, dice, ids } = sim
  const offMs = dice.of([5_000, 5 * minuteMs, 7 * hourMs, 40 * dayMs])
  const errorMs = dice.of([-offMs, drawErrorMs(sim), drawErrorMs(sim)])
  const boot = (ms: number): void => {
    checkers.noteDowntime()
    boards.reboot(ids, { offMs: ms, errorMs })
    boards.advance(settleMs + dice.whole(0, 30_000))
  }
  boot(offMs)
  const name = write(sim)
  if (errorMs > 0 && dice.chance(0.3)) {
    checkers.excuseWrite(name)
    boot(0)
  }
  // Only a date that was obviously unset proves that the step reveals real downtime. A step of a
  // few seconds skips no run either.
  if (errorMs < -365 * dayMs || errorMs === -5_000) checkers.allowCatchUp()
  setDates(sim, 0)
}

function setDates({ boards, dice, ids }: Simulation, errorMs: number): void {
  for (const id of ids) {
    boards.setDate(id, errorMs)
    boards.advance(dice.whole(0, 1_000))
  }
}

/** Gives some or all boards new addresses, or lets them exchange their addresses. */
function moveSome({ boards, dice }: Simulation): void {
  const moved = boards.all.filter(() => dice.chance(0.7))
  const taken = moved.map(({ address }) => address)
  const isExchange = dice.chance(0.3)
  for (const [at, { id }] of moved.entries()) {
    const fresh = `10.${dice.whole(0, 255)}.${dice.whole(0, 255)}.${at + 1}:2377`
    boards.move(id, (isExchange ? taken[(at + 1) % taken.length] : undefined) ?? fresh)
    boards.advance(dice.of([0, 0, 200, 2_000]))
  }
  const { leader } = boards
  if (leader !== undefined && dice.chance(0.3)) boards.made.handOver(leader.id)
}
