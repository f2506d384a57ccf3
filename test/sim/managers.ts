// Simulates complete managers under faults. Clients create, update, remove and read objects while
// leaders are killed, partitioned, run out of disk space or transfer leadership. Every response
// must be linearizable, including rejections.

import { CodedError } from '../../core/base/error.ts'
import { numberedRandom } from '../../core/base/random.ts'
import { type Manager, SeveralManagers } from '../core/machine/support/several-managers.ts'
import { commandOf, ObjectClient, refusalOf, seenOf } from './object-client.ts'
import { type Act, findObjectAnomaly, type ObjectOperation, type Outcome } from './objects.ts'
import { makeDice } from './plan.ts'

export interface ManagersResult {
  readonly failure: string | undefined
  readonly counts: ReadonlyMap<string, number>
}

const ids = ['n1', 'n2', 'n3'] as const
type Id = (typeof ids)[number]

const runMs = 15_000
const stepMs = 10
/**
 * Clients switch to new names at this interval, because a long history for one name is expensive to
 * check.
 */
const namesMs = 1_500
const namesAtOnce = 2
const clientsCount = 5
/** After this time, a client gives up and the outcome of its request is unknown. */
const patienceMs = 2_000

interface Pending {
  readonly name: string
  readonly act: Act
  readonly begin: number
  readonly beganMs: number
  /**
   * The manager that has the request, and the request's ID. It is undefined until a manager accepts
   * the request.
   */
  asked: { readonly manager: Manager; readonly requestId: number } | undefined
  outcome: Outcome | undefined
}

interface Client {
  readonly user: ObjectClient
  pending: Pending | undefined
}

interface Simulation {
  readonly made: SeveralManagers
  readonly dice: ReturnType<typeof makeDice>
  readonly clients: readonly Client[]
  readonly operations: ObjectOperation[]
  readonly counts: Map<string, number>
  /** Scheduled actions that start or end a fault. */
  readonly due: { readonly atMs: number; readonly run: () => void }[]
  readonly down: Set<Id>
  readonly trace: ((line: string) => void) | undefined
  /**
   * A counter that orders the starts and ends of operations that happen at the same virtual time.
   */
  moment: number
}

/** Runs one seed and checks the resulting history. */
export function runManagers(seed: number, trace?: (line: string) => void): ManagersResult {
  const dice = makeDice(numberedRandom(seed * 104_729 + 5))
  const sim: Simulation = {
    made: new SeveralManagers(ids),
    dice,
    operations: [],
    counts: new Map(),
    due: [],
    clients: Array.from({ length: clientsCount }, (_, at) => ({
      user: new ObjectClient(`c${at}`, dice),
      pending: undefined,
    })),
    down: new Set(),
    trace,
    moment: 0,
  }
  const { operations, counts } = sim
  try {
    play(sim)
  } catch (error) {
    // A failed assertion in Skep's code counts as a failure of the seed.
    if (!(error instanceof Error)) throw error
    return { failure: error.stack ?? error.message, counts }
  }
  return { failure: findObjectAnomaly(operations), counts }
}

function play(sim: Simulation): void {
  const { made, dice, clients } = sim
  made.syncMs = dice.of([0, 10, 50, 100])
  const loss = dice.of([0, 0.05, 0.3])
  made.isLost = ({ type }) => type === 'append' && dice.chance(loss)
  const endMs = made.nowMs + runMs
  while (made.nowMs < endMs) {
    if (dice.chance(0.015)) injectFault(sim)
    for (const fault of sim.due.splice(0)) {
      if (fault.atMs <= made.nowMs) fault.run()
      else sim.due.push(fault)
    }
    // All finished operations are recorded before any new operation starts.
    for (const client of clients) pollResponse(sim, client)
    for (const client of clients) if (client.pending?.asked === undefined) ask(sim, client)
    made.advance(stepMs)
  }
  for (const client of clients) finish(sim, client, undefined)
}

function count({ counts }: Simulation, event: string): void {
  counts.set(`managers.${event}`, (counts.get(`managers.${event}`) ?? 0) + 1)
}

/** Starts an operation, or resends an operation that no manager has accepted yet. */
function ask(sim: Simulation, client: Client): void {
  const { made, dice } = sim
  const up = ids.filter((id) => !sim.down.has(id)).map((id) => made.manager(id))
  // A partitioned manager may still believe that it is the leader, and clients may still reach it.
  const leaders = up.filter(({ machine }) => machine.isReady)
  if (leaders.length === 0) return
  const manager = dice.of(leaders)
  client.pending ??= begin(sim, client)
  const { pending } = client
  const { name, act } = pending
  const requestId =
    act.type === 'read'
      ? made.read(manager.id, (view) => {
          const config = view.named('config', name)
          pending.outcome = { seen: config === undefined ? undefined : seenOf(config) }
        })
      : made.post(manager.id, commandOf(name, act))
  pending.asked = { manager, requestId }
}

function begin({ made, dice, ...sim }: Simulation, { user }: Client): Pending {
  const name = `o${Math.floor(made.nowMs / namesMs)}-${dice.whole(1, namesAtOnce)}`
  const act = user.decide(name)
  return {
    name,
    act,
    begin: ++sim.moment,
    beganMs: made.nowMs,
    asked: undefined,
    outcome: undefined,
  }
}

/** Checks whether the client's pending operation has a response. */
function pollResponse(sim: Simulation, client: Client): void {
  const { pending } = client
  if (pending === undefined) return
  const { made } = sim
  if (pending.outcome !== undefined) return finish(sim, client, pending.outcome)
  const isLate = made.nowMs - pending.beganMs > patienceMs
  if (pending.asked === undefined) {
    // The operation was certainly not performed, so it is left out of the history.
    if (isLate) client.pending = undefined
    return
  }
  const { manager, requestId } = pending.asked
  const answer = manager.answers.get(requestId)
  if (answer === undefined) {
    if (isLate || sim.down.has(manager.id as Id)) finish(sim, client, undefined)
  } else if (!(answer instanceof CodedError)) finish(sim, client, 'done')
  else if (refusalOf(answer) !== undefined) finish(sim, client, refusalOf(answer))
  else if (isUntried(answer)) {
    count(sim, 'untried')
    pending.asked = undefined
  } else finish(sim, client, undefined)
}

function isUntried({ code, detail }: CodedError): boolean {
  return detail['isUntried'] === true || code === 'disk-full' || code === 'resource-exhausted'
}

function finish(sim: Simulation, client: Client, outcome: Outcome | undefined): void {
  const { pending } = client
  client.pending = undefined
  if (pending === undefined) return
  const { name, act, begin } = pending
  const end = ++sim.moment
  sim.operations.push({ name, act, outcome, begin, end })
  client.user.learn(name, outcome)
  count(sim, typeof outcome === 'object' ? 'read' : (outcome ?? 'unanswered'))
}

/** Starts a random fault and schedules its end. */
function injectFault(sim: Simulation): void {
  const { made, dice, down, due } = sim
  const up = ids.filter((id) => !down.has(id))
  const leader = up.find((id) => made.manager(id).machine.isReady)
  const id = leader !== undefined && dice.chance(0.7) ? leader : dice.of(up)
  const manager = made.manager(id)
  const later = (run: () => void): void => {
    due.push({ atMs: made.nowMs + dice.of([100, 500, 1_500, 3_000]), run })
  }
  const fault = dice.of([
    'kill',
    'kill',
    'cut',
    'cut',
    'stale',
    'full',
    'hand-over',
    'slow',
  ] as const)
  count(sim, fault)
  sim.trace?.(`managers ${made.nowMs} ms, moment ${sim.moment}: ${fault} ${id}`)
  switch (fault) {
    case 'kill': {
      // Only one manager is killed at a time, because losing two would lose the quorum.
      if (down.size > 0) return
      const restored = made.stored(id)
      made.remove(id)
      down.add(id)
      later(() => {
        made.add(id, { restored })
        down.delete(id)
      })
      return
    }
    case 'cut':
    case 'stale':
      manager.isCut = true
      manager.isTimeless = fault === 'stale'
      later(() => {
        manager.isCut = false
        manager.isTimeless = false
      })
      return
    case 'full':
      made.fill(id, true)
      later(() => {
        if (!down.has(id) && made.manager(id) === manager) made.fill(id, false)
      })
      return
    case 'hand-over':
      made.handOver(id)
      return
    default:
      made.lineMs.set(id, 80)
      later(() => made.lineMs.delete(id))
  }
}
