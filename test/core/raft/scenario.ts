// Runs text scenarios on a small Raft cluster whose clocks, network and disks advance only on
// command.
//
// In a scenario file, a line that starts with # is a comment. A block of commands ends with a line
// of dashes, and the lines up to the next empty line are the expected output.
//
//   cluster a b c               bootstrap a cluster of these voters and start them
//   member a log=1,1,4 term=7   start one of `voters` with log entries of the given terms
//   voters a b c                set the initial voters for `member` commands
//   limits entriesKept=0        set limits for the members that are started afterwards
//   slow a 30                   add ticks to the election timeout of a slow machine
//   join d                      start a process that knows only the epoch
//   tick a 10                   advance one member's clock (election 10-19 ticks, heartbeat 1)
//   elect a                     make the others forget their leader, then tick a until it campaigns
//   settle                      deliver all messages and sync all disks until the cluster is idle
//   deliver [a->b] [type]       deliver the matching messages once, in order
//   drop, hold [a->b] [type]    drop the matching messages, or delay them until `release`
//   cut a->b, heal              drop all messages in this direction (also a->* and *->a), or stop that
//   disk a manual|auto          a manual disk completes writes only on `sync a`
//   sync a [n]                  complete the n oldest storage operations, or all of them
//   crash a, start a            crash a member, which loses its unsynced writes, or restart it
//   wipe a, backup a, rewind a  erase the disk, back it up, or restore the backup
//   resume a                    restore the backup without starting a new incarnation
//   twin a x                    start a second process x with a copy of the disk and the ID of a
//   recover a                   crash a, and start it as the only member of a new epoch
//   propose a text              read a 7        transfer a [b]      snapshot a
//   change a add|promote|demote|remove|address d
//   full a, freed a             report that the disk is full, or that it has space again
//   state, log, messages        print the members, their logs, or the messages in flight

import { numberedRandom } from '../../../core/base/random.ts'
import { bootstrapState, joinState, recoverState } from '../../../core/raft/bootstrap.ts'
import { type RaftLimits, raftLimits } from '../../../core/raft/limits.ts'
import { createRaft } from '../../../core/raft/raft.ts'
import type {
  Entry,
  Incarnation,
  MembershipChange,
  Message,
  Outgoing,
  Promises,
  Raft,
  RaftEvent,
  RaftUpdate,
  Restored,
  Snapshot,
} from '../../../core/raft/types.ts'
import { applyOperation, type Disk, makeDisk, restore } from '../../sim/disk.ts'

interface Actor {
  readonly name: string
  readonly id: string
  readonly disk: Disk
  isManual: boolean
  raft: Raft | undefined
  staging: string
  texts: Map<string, string>
  applied: string[]
  /** The random seed of the member's current incarnation. */
  drawnFrom: number
  appliedIndex: number
}

interface Packet {
  readonly from: string
  readonly to: string
  readonly message: Message
}

interface Stage {
  readonly actors: Map<string, Actor>
  readonly lines: string[]
  inFlight: Packet[]
  held: Packet[]
  cuts: Set<string>
  limits: RaftLimits
  readonly slowTicks: Map<string, number>
  voters: string[]
  nonce: number
  changes: number
}

const epoch = { counter: 1, id: 'e1', parent: undefined }

/** Runs a scenario and returns its text with the actual output in place of the expected output. */
export function playScenario(text: string): string {
  const stage: Stage = {
    actors: new Map(),
    lines: [],
    inFlight: [],
    held: [],
    cuts: new Set(),
    limits: raftLimits,
    slowTicks: new Map(),
    voters: [],
    nonce: 0,
    changes: 0,
  }
  const result: string[] = []
  let isOutput = false
  for (const line of text.split('\n')) {
    if (isOutput && line !== '') continue
    if (isOutput) {
      result.push(...stage.lines.splice(0), '')
      isOutput = false
      continue
    }
    result.push(line)
    if (line.startsWith('----')) isOutput = true
    else if (line !== '' && !line.startsWith('#')) obey(stage, line)
  }
  if (isOutput) result.push(...stage.lines.splice(0), '')
  return `${result.join('\n').trimEnd()}\n`
}

function obey(stage: Stage, line: string): void {
  const [command = '', ...words] = line.trim().split(/\s+/)
  const run = commands[command]
  if (run === undefined) throw new Error(`unknown command: ${line}`)
  run(stage, words)
}

function actorOf(stage: Stage, name: string | undefined): Actor {
  const actor = stage.actors.get(name ?? '')
  if (actor === undefined) throw new Error(`no member ${name}`)
  return actor
}

const commands: Readonly<Record<string, (stage: Stage, words: readonly string[]) => void>> = {
  cluster: (stage, words) => {
    stage.voters = [...words]
    for (const name of words) addActor(stage, { name, id: name, restored: founding(stage) })
  },
  voters: (stage, words) => {
    stage.voters = [...words]
  },
  member: (stage, [name = '', ...words]) => {
    const restored = madeUp(stage, words)
    addActor(stage, { name, id: name, restored })
  },
  limits: (stage, words) => {
    const pairs = words.map((word) => word.split('=')).map(([key, value]) => [key, Number(value)])
    stage.limits = { ...stage.limits, ...Object.fromEntries(pairs) }
  },
  slow: (stage, [name = '', ticks]) => void stage.slowTicks.set(name, Number(ticks)),
  join: (stage, [name = '']) => {
    addActor(stage, { name, id: name, restored: joinState(epoch) })
  },
  tick: (stage, [name, ticks]) => {
    step(stage, actorOf(stage, name), { type: 'ticked', ticks: Number(ticks ?? 1) })
  },
  elect: (stage, [name]) => elect(stage, actorOf(stage, name)),
  settle: (stage) => settle(stage),
  deliver: (stage, words) => {
    for (const packet of take(stage, words)) hand(stage, packet)
  },
  drop: (stage, words) => {
    stage.lines.push(`${take(stage, words).length} dropped`)
  },
  hold: (stage, words) => {
    const packets = take(stage, words)
    stage.held.push(...packets)
    stage.lines.push(`${packets.length} held`)
  },
  release: (stage) => {
    stage.inFlight.push(...stage.held.splice(0))
  },
  cut: (stage, words) => {
    for (const word of words) stage.cuts.add(word)
  },
  heal: (stage) => stage.cuts.clear(),
  disk: (stage, [name, mode]) => {
    actorOf(stage, name).isManual = mode === 'manual'
  },
  sync: (stage, [name, count]) => {
    sync(stage, actorOf(stage, name), Number(count ?? Number.POSITIVE_INFINITY))
  },
  crash: (stage, [name]) => crash(actorOf(stage, name)),
  start: (stage, [name]) => start(stage, actorOf(stage, name)),
  wipe: (stage, [name]) => {
    const actor = actorOf(stage, name)
    crash(actor)
    actor.disk.image = makeDisk(joinState(epoch)).image
    start(stage, actor)
  },
  backup: (stage, [name]) => {
    const actor = actorOf(stage, name)
    actor.disk.backup = { ...actor.disk.image, entries: [...actor.disk.image.entries] }
  },
  rewind: (stage, [name]) => {
    const actor = actorOf(stage, name)
    crash(actor)
    if (actor.disk.backup !== undefined) actor.disk.image = actor.disk.backup
    start(stage, actor)
  },
  resume: (stage, [name]) => {
    const actor = actorOf(stage, name)
    crash(actor)
    const { backup } = actor.disk
    if (backup === undefined) throw new Error(`${name} has no backup to resume`)
    // The state is reset to just before that incarnation started, and the same seed then produces
    // the same nonce.
    const { hardState } = backup
    const [incarnation = joinState(epoch).hardState.incarnation, ...starts] = hardState.starts
    actor.disk.image = { ...backup, hardState: { ...hardState, incarnation, starts } }
    start(stage, actor, actor.drawnFrom)
  },
  twin: (stage, [name, other = '']) => {
    const { id, disk } = actorOf(stage, name)
    addActor(stage, { name: other, id, restored: restore(disk.image) })
  },
  recover: (stage, [name]) => {
    const actor = actorOf(stage, name)
    crash(actor)
    const recovery = { id: actor.id, address: `${actor.id}:1`, epochId: 'e2' }
    const { hardState, entries } = recoverState(restore(actor.disk.image), recovery)
    actor.disk.image = { ...actor.disk.image, hardState, entries, commit: hardState.commit }
    start(stage, actor)
  },
  propose: (stage, [name, text]) => {
    const entries = [{ data: text, sizeBytes: 10 }]
    step(stage, actorOf(stage, name), { type: 'proposed', entries })
  },
  read: (stage, [name, context]) => {
    step(stage, actorOf(stage, name), { type: 'readRequested', context: Number(context) })
  },
  transfer: (stage, [name, to]) => {
    const event = { type: 'transferRequested' } as const
    step(stage, actorOf(stage, name), to === undefined ? event : { ...event, to })
  },
  change: (stage, [name, kind, id = '']) => {
    const change = makeChange(stage, kind ?? '', id)
    step(stage, actorOf(stage, name), { type: 'membershipProposed', change })
  },
  snapshot: (stage, [name]) => takeSnapshot(stage, actorOf(stage, name)),
  unreachable: (stage, [name, member = '']) => {
    step(stage, actorOf(stage, name), { type: 'unreachable', member })
  },
  full: (stage, [name]) => {
    actorOf(stage, name).isManual = true
    step(stage, actorOf(stage, name), { type: 'diskFull' })
  },
  freed: (stage, [name]) => {
    actorOf(stage, name).isManual = false
    step(stage, actorOf(stage, name), { type: 'diskFreed' })
    sync(stage, actorOf(stage, name), Number.POSITIVE_INFINITY)
  },
  state: (stage, words) => {
    for (const actor of stage.actors.values()) {
      if (words.length === 0 || words.includes(actor.name)) printState(stage, actor)
    }
  },
  log: (stage, words) => {
    for (const actor of stage.actors.values()) {
      if (words.length === 0 || words.includes(actor.name)) printLog(stage, actor)
    }
  },
  messages: (stage) => {
    for (const { from, to, message } of stage.inFlight) {
      stage.lines.push(`${from}->${to} ${formatMessage(message)}`)
    }
  },
}

function founding(stage: Stage): Restored {
  const members = stage.voters.map((id) => ({ id, address: `${id}:1`, isVoter: true }))
  return bootstrapState({ membership: { members, removed: [] }, epoch })
}

/**
 * Returns the state of a founding member whose log has entries of the given terms after the initial
 * configuration.
 */
function madeUp(stage: Stage, words: readonly string[]): Restored {
  const given = Object.fromEntries(words.map((word) => word.split('=')))
  const { hardState, entries } = founding(stage)
  const terms = String(given['log'] ?? '')
    .split(',')
    .filter((term) => term !== '')
    .map(Number)
  const rest = terms.map((term, at): Entry => {
    const index = at + 2
    return { type: 'normal', index, term, sizeBytes: 10, data: `${index}/${term}` }
  })
  const term = Number(given['term'] ?? terms.at(-1) ?? 1)
  return { hardState: { ...hardState, term }, snapshot: undefined, entries: [...entries, ...rest] }
}

function addActor(stage: Stage, made: { name: string; id: string; restored: Restored }): void {
  const { name, id, restored } = made
  const actor: Actor = {
    name,
    id,
    disk: makeDisk(restored),
    isManual: false,
    raft: undefined,
    staging: '',
    texts: new Map(),
    applied: [],
    drawnFrom: 0,
    appliedIndex: 0,
  }
  stage.actors.set(name, actor)
  start(stage, actor)
}

function start(stage: Stage, actor: Actor, drawnFrom = ++stage.nonce): void {
  const restored = restore(actor.disk.image)
  actor.appliedIndex = restored.snapshot?.index ?? 0
  actor.drawnFrom = drawnFrom
  const random = numberedRandom(drawnFrom)
  const config = {
    id: actor.id,
    heartbeatTicks: 1,
    electionTicks: 10,
    slowTicks: () => stage.slowTicks.get(actor.name) ?? 0,
    limits: stage.limits,
    random,
  }
  actor.raft = createRaft(config, restored)
  step(stage, actor, { type: 'started' })
}

function crash(actor: Actor): void {
  actor.raft = undefined
  actor.disk.queue = []
  actor.staging = ''
}

function step(stage: Stage, actor: Actor, event: RaftEvent): void {
  if (actor.raft === undefined) return
  const update = actor.raft.step(event)
  print(stage, actor, update)
  carryOut(stage, actor, update)
}

function carryOut(stage: Stage, actor: Actor, update: RaftUpdate): void {
  const { save, send, restore: restored, committed } = update
  if (save !== undefined) {
    const { chunk, install } = save
    if (chunk !== undefined) actor.staging = (chunk.offset === 0 ? '' : actor.staging) + chunk.data
    if (install !== undefined && restored !== undefined) {
      actor.texts.set(install.id, actor.staging)
      actor.disk.staged.set(install.id, actor.staging)
    }
    actor.disk.queue.push(save)
  }
  for (const outgoing of send) transmit(stage, actor, outgoing)
  if (restored !== undefined) actor.appliedIndex = restored.index
  if (committed.length > 0) actor.appliedIndex = committed.at(-1)?.index ?? 0
  if (save !== undefined && !actor.isManual) sync(stage, actor, Number.POSITIVE_INFINITY)
}

function sync(stage: Stage, actor: Actor, count: number): void {
  const done = actor.disk.queue.splice(0, count)
  for (const operation of done) {
    actor.disk.image = applyOperation(actor.disk, actor.disk.image, operation)
  }
  const last = done.at(-1)
  if (last !== undefined) step(stage, actor, { type: 'persisted', operation: last.id })
}

function transmit(stage: Stage, actor: Actor, { to, message }: Outgoing): void {
  for (const way of [`${actor.name}->${to}`, `${actor.name}->*`, `*->${to}`]) {
    if (stage.cuts.has(way)) return
  }
  let filled = message
  if (message.type === 'snapshotChunk') {
    const { offset, sizeBytes, snapshotId } = message
    const text = actor.texts.get(snapshotId) ?? actor.disk.image.file?.text ?? ''
    filled = { ...message, data: text.slice(offset, offset + sizeBytes) }
  }
  stage.inFlight.push({ from: actor.name, to, message: filled })
}

function take(stage: Stage, words: readonly string[]): Packet[] {
  const way = words.find((word) => word.includes('->'))
  const type = words.find((word) => !word.includes('->'))
  const [from, to] = way?.split('->') ?? ['*', '*']
  const isWanted = (packet: Packet): boolean =>
    (from === '*' || packet.from === from) &&
    (to === '*' || packet.to === to) &&
    (type === undefined || packet.message.type === type)
  const packets = stage.inFlight.filter(isWanted)
  stage.inFlight = stage.inFlight.filter((packet) => !isWanted(packet))
  return packets
}

function hand(stage: Stage, { from, to, message }: Packet): void {
  const actor = stage.actors.get(to)
  const sender = stage.actors.get(from)?.id ?? from
  if (actor !== undefined) step(stage, actor, { type: 'received', from: sender, message })
}

function settle(stage: Stage): void {
  for (let round = 0; round < 200; round++) {
    const packets = stage.inFlight.splice(0)
    if (packets.length === 0) return
    for (const packet of packets) hand(stage, packet)
  }
  throw new Error('the members never come to rest')
}

/**
 * Makes the other members forget their leader without campaigning, and then makes this member
 * campaign.
 */
function elect(stage: Stage, actor: Actor): void {
  for (const other of stage.actors.values()) {
    if (other !== actor && other.raft?.role !== 'leader') {
      step(stage, other, { type: 'ticked', ticks: 9 })
      step(stage, other, { type: 'ticked', ticks: 1 })
    }
  }
  const silent = stage.inFlight.splice(0)
  for (const packet of silent) if (packet.from === actor.name) stage.inFlight.push(packet)
  for (let ticks = 0; ticks < 20 && actor.raft?.role === 'follower'; ticks++) {
    step(stage, actor, { type: 'ticked', ticks: 1 })
  }
  settle(stage)
}

function takeSnapshot(stage: Stage, actor: Actor): void {
  const { raft } = actor
  if (raft === undefined) return
  const head = raft.snapshotHead(actor.appliedIndex)
  const text = `state-at-${head.index}`
  const snapshot: Snapshot = { ...head, id: text, sizeBytes: text.length }
  actor.texts.set(text, text)
  actor.disk.image = { ...actor.disk.image, file: { snapshot, text } }
  step(stage, actor, { type: 'snapshotTaken', snapshot })
}

function makeChange(stage: Stage, kind: string, id: string): MembershipChange {
  stage.changes++
  if (kind === 'add') return { type: 'addLearner', id, address: `${id}:1` }
  if (kind === 'address') return { type: 'changeAddress', id, address: `${id}:${stage.changes}` }
  if (kind === 'promote' || kind === 'demote' || kind === 'remove') return { type: kind, id }
  throw new Error(`unknown change ${kind}`)
}

const shown = new Set([
  'raft.truncated',
  'raft.membership-rolled-back',
  'raft.snapshot-sending',
  'raft.snapshot-installed',
  'raft.transfer-failed',
  'raft.disk-stalled',
  'raft.member-forgot',
  'raft.campaign-lost',
  'raft.quorum-lost',
])

function print(stage: Stage, actor: Actor, update: RaftUpdate): void {
  const say = (text: string): void => void stage.lines.push(`${actor.name}: ${text}`)
  for (const { event, fields } of update.logRecords) {
    if (!shown.has(event)) continue
    const { term: _term, ...rest } = fields
    const details = Object.entries(rest).map(([key, value]) => ` ${key}=${value}`)
    say(`${event.slice(5)}${details.join('')}`)
  }
  const { role, stopReason, committed, accepted, refused, reads } = update
  for (const { reason } of refused) say(`refused: ${reason}`)
  for (const { index, term } of accepted) {
    say(`accepted ${index}/${term}`)
  }
  if (role !== undefined)
    say(`${role.role} in term ${role.term}, leader ${role.leaderId ?? 'none'}`)
  if (stopReason !== undefined) say(`stop reason: ${stopReason.type}`)
  if (committed.length > 0) say(`commits ${committed.map(formatEntry).join(' ')}`)
  for (const { context, index } of reads) say(`read ${context} at ${index}`)
}

function formatEntry(entry: Entry): string {
  const { index, term, type } = entry
  if (type === 'noop') return `${index}/${term}:noop`
  if (type === 'normal') return `${index}/${term}:${entry.data}`
  const members = entry.data.members.map(({ id, isVoter }) => (isVoter ? id : `(${id})`))
  return `${index}/${term}:{${members.join(' ')}}`
}

function printState(stage: Stage, actor: Actor): void {
  const { raft } = actor
  if (raft === undefined) {
    stage.lines.push(`${actor.name}: down`)
    return
  }
  const { role, term, leaderId, firstIndex, lastIndex, commit, votedFor } = raft
  const vote = votedFor === undefined ? '' : ` voted ${votedFor}`
  stage.lines.push(
    `${actor.name}: ${role} term ${term}${vote} leader ${leaderId ?? 'none'} log ${firstIndex}-${lastIndex} commit ${commit}`,
  )
  for (const follower of raft.followers) {
    const { id, state, match, next } = follower
    stage.lines.push(`   ${id}: ${state} match ${match} next ${next}`)
  }
}

function printLog(stage: Stage, actor: Actor): void {
  const { raft } = actor
  if (raft === undefined) return
  const entries: string[] = []
  for (let index = raft.firstIndex; index <= raft.lastIndex; index++) {
    const entry = raft.entryAt(index)
    if (entry !== undefined) entries.push(formatEntry(entry))
  }
  const durable = actor.disk.image.entries.at(-1)?.index ?? actor.disk.image.file?.snapshot.index
  stage.lines.push(
    `${actor.name}: ${entries.join(' ')} (durable ${durable ?? 0}, commit ${raft.commit})`,
  )
}

function formatMessage(message: Message): string {
  const { type, term, epoch: _epoch, incarnation: _incarnation, ...rest } = message
  const fields = Object.entries(rest).flatMap(([key, value]) => {
    if (key === 'entries') return [`entries=${(value as Entry[]).map(formatEntry).join(',')}`]
    if (key === 'promises') return formatPromises(value as Promises)
    if (key === 'starts') return [`starts=${(value as Incarnation[]).map(formatStart).join(',')}`]
    if (key === 'snapshot' || key === 'epochHere' || key === 'about') return []
    return [`${key}=${String(value)}`]
  })
  return `${type} t${term} ${fields.join(' ')}`
}

function formatPromises(promises: Promises): readonly string[] {
  const rows = Object.entries(promises).map(([id, { term, index }]) => `${id}:${index}/${term}`)
  return rows.length === 0 ? [] : [`promises=${rows.join(',')}`]
}

function formatStart({ counter, foundIndex, foundTerm }: Incarnation): string {
  return `${counter}:${foundIndex}/${foundTerm}`
}
