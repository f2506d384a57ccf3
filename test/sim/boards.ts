// Simulates what the agents of managers on small boards do around their state machines. Each board
// has a date that can be wrong, and an address that can change. The boards report both to the
// leader, and ask the leader for the cluster time.

import { asId, type NodeId } from '../../core/base/id.ts'
import { plausibleMsMin } from '../../core/base/time.ts'
import type { NodeDescription } from '../../core/object/node.ts'
import type { ClockReading } from '../../core/object/node-clock.ts'
import { type Manager, SeveralManagers } from '../core/machine/support/several-managers.ts'

/** The true date when the simulated time is 0. */
const originMs = 1_800_000_000_000
/** How long boards on one link need to find each other if neither knows the other's address. */
const searchMs = 5_000
const stepMs = 100

interface Board {
  readonly id: string
  /** How far the board's date is ahead of the true date. */
  errorMs: number
  address: string
  movedAtMs: number
  isOn: boolean
  /** The leader and the term of the board's session. */
  session: string | undefined
}

export class Boards {
  readonly made: SeveralManagers
  readonly all: readonly Board[]
  /** Called after each step of the simulated time. */
  onStep: () => void = () => {}

  constructor(ids: readonly string[]) {
    this.made = new SeveralManagers(ids, {}, plausibleMsMin)
    this.all = ids.map((id) => ({
      id,
      errorMs: 0,
      address: `${id}.example:2377`,
      movedAtMs: -Infinity,
      isOn: true,
      session: undefined,
    }))
    this.made.isLinked = (from, to) => this.#knows(from, to) || this.#knows(to, from)
    this.made.onSessionEnded = (id) => {
      this.#board(id).session = undefined
    }
    for (const { id } of this.all) this.setDate(id, 0)
    this.advance(5_000)
  }

  get trueMs(): number {
    return originMs + this.made.nowMs
  }

  get leader(): Manager | undefined {
    const leaders = this.#running().filter(({ machine }) => machine.isReady)
    return leaders.toSorted((a, b) => b.machine.raft.term - a.machine.raft.term)[0]
  }

  /** Returns the cluster time and the time of day, as a manager knows them. */
  timeOn({ machine, aheadMs }: Manager): ReturnType<Manager['machine']['timeAt']> {
    return machine.timeAt(this.made.nowMs + aheadMs)
  }

  setDate(id: string, errorMs: number): void {
    const board = this.#board(id)
    board.errorMs = errorMs
    const clock = this.#reading(board)
    this.made.tell(id, (nowMs) => ({ type: 'clockRead', nowMs, clock }))
    const { leader } = this
    if (leader === undefined || board.session === undefined) return
    const report = { nodeId: asId<NodeId>(id), reports: [], clock }
    this.made.tell(leader.id, (nowMs) => ({ type: 'reported', nowMs, ...report }))
  }

  /** Gives a board a new address, which closes its connections. */
  move(id: string, address: string): void {
    Object.assign(this.#board(id), { address, movedAtMs: this.made.nowMs, session: undefined })
  }

  /** Cuts the power of these boards, and boots them with the given error of their dates. */
  reboot(ids: readonly string[], how: { readonly offMs: number; readonly errorMs: number }): void {
    const disks = ids.map((id) => ({ id, restored: this.made.stored(id) }))
    for (const id of ids) {
      this.made.remove(id)
      Object.assign(this.#board(id), { isOn: false, session: undefined })
    }
    if (ids.length === this.all.length) this.made.nowMs += how.offMs
    else this.advance(how.offMs)
    for (const { id, restored } of disks) {
      this.#board(id).errorMs = how.errorMs
      this.made.add(id, { restored, aheadMs: originMs + how.errorMs })
      this.#board(id).isOn = true
    }
  }

  advance(ms: number): void {
    for (let leftMs = ms; leftMs > 0; leftMs -= stepMs) {
      this.made.advance(stepMs)
      const { leader } = this
      if (leader !== undefined) {
        for (const board of this.all.filter(({ isOn }) => isOn)) this.#keepSession(board, leader)
      }
      this.onStep()
    }
  }

  #keepSession(board: Board, leader: Manager): void {
    const { made } = this
    const isLocal = board.id === leader.id
    if (!isLocal && !made.isLinked(board.id, leader.id)) return
    const nodeId = asId<NodeId>(board.id)
    const session = `${leader.id}/${leader.machine.raft.term}`
    if (board.session === session) {
      if (!isLocal) made.tell(leader.id, (nowMs) => ({ type: 'heard', nowMs, nodeId }))
      return
    }
    board.session = session
    const told = this.timeOn(leader)
    if (!isLocal) made.tell(board.id, (nowMs) => ({ type: 'leaderClockRead', nowMs, clock: told }))
    made.tell(leader.id, (nowMs) => ({
      type: 'sessionOpened',
      nowMs,
      nodeId,
      incarnation: 'only',
      isLocal,
      description: describe(board.id),
      address: '10.0.0.2',
      reports: [],
      clock: this.#reading(board),
      manager: { key: new Uint8Array(32), address: board.address },
    }))
  }

  /** Reports whether a board has the current address of another board. */
  #knows(id: string, otherId: string): boolean {
    const [board, other] = [this.#board(id), this.#board(otherId)]
    if (!board.isOn || !other.isOn) return false
    if (this.made.nowMs - other.movedAtMs > searchMs) return true
    const { members } = this.made.manager(id).machine.raft.membership
    return members.some((member) => member.id === otherId && member.address === other.address)
  }

  #reading({ errorMs }: Board): ClockReading {
    return { wallMs: this.trueMs + errorMs }
  }

  #running(): readonly Manager[] {
    return this.all.filter(({ isOn }) => isOn).map(({ id }) => this.made.manager(id))
  }

  #board(id: string): Board {
    const board = this.all.find((each) => each.id === id)
    if (board === undefined) throw new Error(`no board ${id}`)
    return board
  }
}

function describe(hostname: string): NodeDescription {
  return {
    hostname,
    platform: { architecture: 'x86_64', os: 'linux' },
    resources: { nanoCpus: 1e9, memoryBytes: 1e9, generic: [] },
    engine: { version: '1', labels: {}, plugins: [] },
    runtime: 'embedded',
    agentVersion: '1',
  }
}
