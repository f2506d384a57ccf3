// A simulated cluster, whose members run in virtual time with a simulated network, disks, clocks
// and clients.
//
// Every member runs the real state machine of core/raft. This file acts as the host of all members:
// it sends messages, syncs disks, applies entries to a small key-value store, takes snapshots, and
// runs the checkers after every step.

import { numberedRandom } from '../../core/base/random.ts'
import { bootstrapState, joinState } from '../../core/raft/bootstrap.ts'
import { createRaft } from '../../core/raft/raft.ts'
import type {
  Append,
  Entry,
  Epoch,
  MemberId,
  Membership,
  Message,
  Raft,
  RaftEvent,
  RaftUpdate,
  Restored,
  Snapshot,
} from '../../core/raft/types.ts'
import { type Checkers, checkCommitted, checkLeader, fail, makeCheckers } from './checkers.ts'
import { failRead, retry } from './clients.ts'
import { applyOperation, type Disk, holds, makeDisk, restore } from './disk.ts'
import type { Operation } from './history.ts'
import { loadStore, scheduleWork, startSave, transmit } from './host.ts'
import { makeDice, type Noise, type Plan } from './plan.ts'
import { makeQueue, type Queue } from './queue.ts'

/** The log payload of a write. */
export interface Write {
  readonly key: number
  readonly value: string
}

type Work =
  | { readonly type: 'restore'; readonly snapshot: Snapshot; readonly text: string }
  | { readonly type: 'entry'; readonly entry: Entry }
  | { readonly type: 'read'; readonly context: number; readonly index: number }

/** One process and its disk. The fields from `raft` onwards are lost in a crash. */
export interface Node {
  readonly id: MemberId
  readonly number: number
  readonly disk: Disk
  checkers: Checkers
  /**
   * Whether the member's disk was wiped, rewound or corrupted. Such a member must never count
   * towards a quorum again.
   */
  isLost: boolean
  isStopped: boolean
  raft: Raft | undefined
  /**
   * A counter that changes with each start and crash, so that events of an earlier run can be
   * ignored.
   */
  generation: number
  pausedUntilMs: number
  clock: { startMs: number; startTicks: number; rate: number }
  ticks: number
  wakeAtMs: number
  wakeScheduledMs: number
  store: Map<number, string>
  hash: number
  applied: number
  appliedTerm: number
  work: Work[]
  isWorkScheduled: boolean
  waiting: Map<number, { readonly term: number; readonly client: number; readonly attempt: number }>
  reads: Map<number, { readonly client: number; readonly attempt: number }>
  snapshots: Map<string, string>
  staging: { id: string; text: string } | undefined
  snapshotAt: number
  isDiskFullTold: boolean
}

/**
 * A client performs one operation at a time, and retries an operation that was certainly not
 * performed.
 */
export interface Client {
  readonly number: number
  operation:
    | {
        readonly kind: 'read' | 'write'
        readonly key: number
        readonly value: string
        readonly beginMs: number
        readonly floor: number
        attempt: number
        /**
         * The number of the attempt in flight. If `attempt` is higher, that attempt has been
         * abandoned.
         */
        sent: number
        tries: number
        /**
         * Whether a leader has appended the write. The write may then take effect, whatever
         * response the client gets.
         */
        isAppended: boolean
      }
    | undefined
  count: number
  guess: number
  /** The time at which the current attempt times out. Only one timer is set at a time. */
  deadlineMs: number
  timerMs: number
}

export interface SimEvent {
  readonly kind: 'message' | 'wake' | 'synced' | 'work' | 'client' | 'timeout' | 'start' | 'call'
  readonly node: number
  readonly generation: number
  readonly from: number
  readonly message: Message | undefined
  readonly call: (() => void) | undefined
}

export interface World {
  readonly plan: Plan
  readonly dice: ReturnType<typeof makeDice>
  readonly random: ReturnType<typeof numberedRandom>
  readonly queue: Queue<SimEvent>
  readonly nodes: Node[]
  readonly numberOf: Map<MemberId, number>
  readonly clients: Client[]
  readonly history: Operation[][]
  readonly counts: Map<string, number>
  /** Called for each named event, which lets events trigger faults. */
  onEvent: (event: string, node: number) => void
  /** The message types for which sending counts as an event. */
  watchedSends: Set<string>
  trace: ((line: string) => void) | undefined
  /** The checkers of the current epoch. */
  checkers: Checkers
  epoch: Epoch
  now: number
  noise: Noise
  cutUntil: Float64Array
  anyCutUntilMs: number
  steps: number
  contexts: number
  isHealed: boolean
  areClientsPaused: boolean
  acked: number
  /** The member that the plan has disconnected permanently. */
  cutOff: Node | undefined
}

const nodesMax = 24

export function makeWorld(plan: Plan): World {
  const random = numberedRandom(plan.seed * 7919 + 17)
  const world: World = {
    plan,
    dice: makeDice(random),
    random,
    queue: makeQueue<SimEvent>(),
    nodes: [],
    numberOf: new Map(),
    clients: [],
    history: Array.from({ length: plan.keys }, () => []),
    counts: new Map(),
    onEvent: () => undefined,
    watchedSends: new Set(),
    trace: undefined,
    checkers: makeCheckers(),
    epoch: { counter: 1, id: 'e1', parent: undefined },
    now: 0,
    noise: plan.noise,
    cutUntil: new Float64Array(nodesMax * nodesMax),
    anyCutUntilMs: 0,
    steps: 0,
    contexts: 0,
    isHealed: false,
    areClientsPaused: false,
    acked: 0,
    cutOff: undefined,
  }
  const ids = Array.from({ length: plan.size }, (_, at) => `n${at}`)
  const members = ids.map((id) => ({ id, address: `${id}:1`, isVoter: true }))
  const founding = { membership: { members, removed: [] }, epoch: world.epoch }
  const restored = bootstrapState(founding)
  for (const id of ids) addNode(world, id, restored)
  for (let number = 0; number < plan.clients; number++) {
    world.clients.push({
      number,
      operation: undefined,
      count: 0,
      guess: 0,
      deadlineMs: 0,
      timerMs: 0,
    })
    schedule(world, { kind: 'client', at: world.dice.whole(0, 500), node: number })
  }
  return world
}

export function schedule(
  world: World,
  happening: Pick<SimEvent, 'kind' | 'node'> & Partial<SimEvent> & { readonly at: number },
): void {
  const { kind, at, node } = happening
  world.queue.push(at, {
    kind,
    node,
    generation: happening.generation ?? 0,
    from: happening.from ?? 0,
    message: happening.message,
    call: happening.call,
  })
}

export function count(world: World, event: string, node: number): void {
  world.counts.set(event, (world.counts.get(event) ?? 0) + 1)
  world.onEvent(event, node)
}

export function addNode(world: World, id: MemberId, restored: Restored): Node {
  const node: Node = {
    id,
    number: world.nodes.length,
    disk: makeDisk(restored),
    checkers: world.checkers,
    isLost: false,
    isStopped: false,
    raft: undefined,
    generation: 0,
    pausedUntilMs: 0,
    clock: { startMs: 0, startTicks: 0, rate: world.plan.rates[world.nodes.length % 8] ?? 1 },
    ticks: 0,
    wakeAtMs: Number.POSITIVE_INFINITY,
    wakeScheduledMs: Number.POSITIVE_INFINITY,
    store: new Map(),
    hash: 0,
    applied: 0,
    appliedTerm: 0,
    work: [],
    isWorkScheduled: false,
    waiting: new Map(),
    reads: new Map(),
    snapshots: new Map(),
    staging: undefined,
    snapshotAt: 0,
    isDiskFullTold: false,
  }
  world.nodes.push(node)
  world.numberOf.set(id, node.number)
  startNode(world, node)
  return node
}

/** Adds a joining member, which knows only the epoch. */
export function addJoiner(world: World): Node | undefined {
  if (world.nodes.length >= nodesMax) return undefined
  return addNode(world, `n${world.nodes.length}`, joinState(world.epoch))
}

export function startNode(world: World, node: Node): void {
  if (node.raft !== undefined || node.isStopped) return
  const { plan } = world
  const { heartbeatTicks, electionTicks, limits } = plan
  const { random } = world
  node.generation++
  node.clock = { ...node.clock, startMs: world.now, startTicks: 0 }
  node.ticks = 0
  node.wakeAtMs = Number.POSITIVE_INFINITY
  node.wakeScheduledMs = Number.POSITIVE_INFINITY
  node.store = new Map()
  node.hash = 0
  node.applied = 0
  node.appliedTerm = 0
  node.work = []
  node.isWorkScheduled = false
  node.snapshots = new Map()
  node.staging = undefined
  node.isDiskFullTold = false
  const { file } = node.disk.image
  if (file !== undefined) {
    loadStore(node, file.snapshot, file.text)
    node.snapshots.set(file.snapshot.id, file.text)
  }
  node.snapshotAt = node.applied
  // In a quarter of the runs, every second member has a slow machine's longer timeout.
  const isSlow = plan.seed % 4 === 3 && world.nodes.indexOf(node) % 2 === 0
  const slowTicks = (): number => (isSlow ? electionTicks : 0)
  const config = { id: node.id, heartbeatTicks, electionTicks, slowTicks, limits, random }
  node.raft = createRaft(config, restore(node.disk.image))
  step(world, node, { type: 'started' })
}

/** Crashes the process. The fraction `kept` of its pending writes reaches the disk. */
export function crashNode(world: World, node: Node, kept: number): void {
  if (node.raft === undefined) return
  const { disk } = node
  const survive = Math.floor(disk.queue.length * kept)
  if (survive < disk.queue.length) count(world, 'sim.crash-lost-writes', node.number)
  for (const operation of disk.queue.slice(0, survive)) {
    disk.image = applyOperation(disk, disk.image, operation)
  }
  disk.queue = []
  disk.syncing = 0
  disk.staged = new Map()
  node.raft = undefined
  node.generation++
  node.pausedUntilMs = 0
  node.waiting.clear()
  node.reads.clear()
  world.trace?.(`${world.now.toFixed(2)} ${node.id} crashes, keeps ${survive} writes`)
  count(world, 'sim.crash', node.number)
}

/** Returns the whole ticks on the member's own clock, which may run fast or slow. */
export function ticksNow(world: World, node: Node): number {
  const { startMs, startTicks, rate } = node.clock
  return startTicks + Math.floor(((world.now - startMs) * rate) / world.plan.tickMs)
}

export function setRate(world: World, node: Node, rate: number): void {
  const startTicks = ticksNow(world, node)
  node.clock = { startMs: world.now, startTicks, rate }
}

/** Passes an event and the elapsed time to a member, and performs the resulting effects. */
export function step(world: World, node: Node, event: RaftEvent): RaftUpdate | undefined {
  const { raft } = node
  if (raft === undefined) return undefined
  const ticks = ticksNow(world, node)
  const elapsed = event.type === 'ticked' ? 0 : ticks - node.ticks
  node.ticks = ticks
  const update = raft.step(event, elapsed)
  carryOut(world, node, raft, update, event)
  if (event.type === 'received' && event.message.type === 'append') {
    lookBehindAppend(world, node, { from: event.from, append: event.message })
  }
  return update
}

/**
 * Counts accepted appends that are followed in the member's log by entries that the leader does not
 * have. Acknowledging or committing beyond such an append would be unsafe, and the count shows
 * whether this case ever occurs.
 */
function lookBehindAppend(
  world: World,
  { raft, number }: Node,
  { from, append }: { readonly from: MemberId; readonly append: Append },
): void {
  const { prevIndex, prevTerm, entries, term } = append
  const last = prevIndex + entries.length
  if (raft === undefined || raft.term !== term || raft.lastIndex <= last) return
  if (raft.termAt(last) !== (entries.at(-1)?.term ?? prevTerm)) return
  const leader = world.nodes[world.numberOf.get(from) ?? -1]?.raft
  if (leader?.role !== 'leader' || leader.term !== term) return
  // A message from another epoch is rejected, whatever its term.
  if (leader.epoch.id !== raft.epoch.id) return
  // Entries that the leader has compacted were committed, and cannot be compared here.
  if (raft.lastIndex < leader.firstIndex) return
  if (leader.termAt(raft.lastIndex) === raft.termAt(raft.lastIndex)) return
  count(world, 'sim.append-before-conflict', number)
}

function carryOut(
  world: World,
  node: Node,
  raft: Raft,
  update: RaftUpdate,
  event: RaftEvent,
): void {
  world.steps++
  if (world.trace !== undefined) traceStep(world, node, update, event)
  const { save, send, committed, logRecords } = update
  for (const { event: name } of logRecords) count(world, name, node.number)
  if (save !== undefined) startSave(world, node, save)
  for (const { to, message } of send) transmit(world, node, to, message)
  if (update.restore !== undefined) {
    const text = node.disk.staged.get(update.restore.id)
    if (text === undefined)
      fail('snapshot', `${node.id} installs ${update.restore.id}, which is not staged`)
    node.snapshots.set(update.restore.id, text)
    node.work.push({ type: 'restore', snapshot: update.restore, text })
  }
  if (committed.length > 0) {
    checkCommitted(node.checkers, raft, committed)
    if (raft.role === 'leader') checkDurable(world, raft)
    for (const entry of committed) node.work.push({ type: 'entry', entry })
  }
  for (const { context, index } of update.reads) node.work.push({ type: 'read', context, index })
  for (const refusal of update.refused) {
    if (refusal.what === 'read' && refusal.context !== undefined)
      failRead(world, node, refusal.context, refusal.leaderId)
  }
  if (update.role !== undefined) changeRole(world, node, raft)
  if (update.stopReason !== undefined) stopNode(world, node, update.stopReason.type)
  setWake(world, node, update.wakeTicks)
  if (node.work.length > 0) scheduleWork(world, node)
}

function changeRole(world: World, node: Node, raft: Raft): void {
  if (raft.role === 'leader') checkLeader(node.checkers, raft)
  else if (node.waiting.size > 0) {
    // After the leader steps down, the outcome of its clients' pending writes is unknown.
    for (const { client, attempt } of node.waiting.values())
      retry(world, client, attempt, undefined)
    node.waiting.clear()
  }
}

function stopNode(world: World, node: Node, reason: string): void {
  count(world, `sim.stopped-${reason}`, node.number)
  if (reason === 'superseded') return
  node.isStopped = true
  if (reason === 'outdated') {
    if (!node.isLost)
      fail('incarnation', `${node.id} is rejected as outdated, but its disk is intact`)
  } else if (!isRemoved(node)) {
    fail('removal', `${node.id} learns that it is removed, but it is not`)
  }
}

/** Reports whether a configuration that removes the member was committed in the member's epoch. */
function isRemoved(node: Node): boolean {
  return node.checkers.committed.some(({ data }) => {
    const { removed } = (data ?? {}) as Partial<Membership>
    return removed?.includes(node.id) ?? false
  })
}

/** Checks that the entry that a leader has committed is really on the disks of a majority. */
function checkDurable(world: World, raft: Raft): void {
  const index = raft.commit
  const term = raft.termAt(index)
  if (term === undefined) return
  const voters = raft.membership.members.filter((member) => member.isVoter)
  let holders = 0
  for (const { id } of voters) {
    const disk = world.nodes[world.numberOf.get(id) ?? -1]?.disk
    if (disk === undefined) continue
    if (holds(disk.image, index, term) || holds(disk.ghost, index, term)) holders++
  }
  if (2 * holders <= voters.length) {
    fail('durability', `${raft.id} commits ${index}, durable on ${holders} of ${voters.length}`)
  }
}

/**
 * Records when the member needs its next tick. Only one wake-up is scheduled at a time, as in the
 * real host.
 */
function setWake(world: World, node: Node, ticks: number | undefined): void {
  if (ticks === undefined) {
    node.wakeAtMs = Number.POSITIVE_INFINITY
    return
  }
  const { startMs, startTicks, rate } = node.clock
  // The wake-up is slightly late, so that rounding never makes a tick fire twice.
  node.wakeAtMs = startMs + ((node.ticks + ticks - startTicks) * world.plan.tickMs) / rate + 0.001
  scheduleWake(world, node)
}

function scheduleWake(world: World, node: Node): void {
  if (node.wakeAtMs >= node.wakeScheduledMs) return
  node.wakeScheduledMs = node.wakeAtMs
  const { number, generation } = node
  schedule(world, { kind: 'wake', at: node.wakeAtMs, node: number, generation })
}

export function wake(world: World, node: Node): void {
  // This wake-up is obsolete, because an earlier one has replaced it.
  if (world.now !== node.wakeScheduledMs) return
  node.wakeScheduledMs = Number.POSITIVE_INFINITY
  if (world.now < node.wakeAtMs) {
    if (node.wakeAtMs < Number.POSITIVE_INFINITY) scheduleWake(world, node)
    return
  }
  const ticks = ticksNow(world, node)
  const elapsed = ticks - node.ticks
  step(world, node, { type: 'ticked', ticks: elapsed })
}

function traceStep(world: World, node: Node, update: RaftUpdate, event: RaftEvent): void {
  const { save, role, logRecords, committed } = update
  const what: string[] = logRecords.map(
    (each) => `${each.event.slice(5)} ${JSON.stringify(each.fields).replace(/"/g, '')}`,
  )
  if (save !== undefined) {
    const { entries, hardState, install, compactTo } = save
    const parts = [`save ${save.id}`]
    if (hardState !== undefined) parts.push(`t${hardState.term} v${hardState.votedFor ?? '-'}`)
    if (entries !== undefined) {
      parts.push(entries.map((entry) => `${entry.index}/${entry.term}${entry.type[0]}`).join(' '))
    }
    if (install !== undefined) parts.push(`install ${install.index}`)
    if (compactTo !== undefined) parts.push(`compact ${compactTo}`)
    what.push(parts.join(' '))
  }
  if (committed.length > 0) what.push(`commits ${committed[0]?.index}-${committed.at(-1)?.index}`)
  if (role !== undefined) what.push(`is ${role.role} t${role.term} of ${role.leaderId ?? '-'}`)
  const isQuiet = what.length === 0 && event.type !== 'received'
  if (isQuiet) return
  const given = formatEvent(event)
  world.trace?.(`${world.now.toFixed(2)} ${node.id} ${given}: ${what.join('; ')}`)
}

function formatEvent(event: RaftEvent): string {
  if (event.type !== 'received') return event.type
  const { type, epoch: _epoch, incarnation: _incarnation, ...fields } = event.message
  const text = JSON.stringify(fields, (key, value) =>
    key === 'entries' ? value.length : key === 'snapshot' ? value?.index : value,
  )
  return `<- ${event.from} ${type} ${text.replace(/"/g, '')}`
}
