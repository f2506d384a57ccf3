// Simulates several manager state machines, each with its own clock and disk. A message arrives
// after 10 ms of virtual time unless a manager is disconnected. A write takes at least as long, and
// pending writes are lost when a manager is removed.

import { CodedError } from '../../../../core/base/error.ts'
import { asId, type ClusterId, makeId, type NodeId } from '../../../../core/base/id.ts'
import { numberedRandom, type Random } from '../../../../core/base/random.ts'
import type { Command, CommandAnswer } from '../../../../core/command/command.ts'
import {
  type ManagerEffect,
  type ManagerEvent,
  ManagerMachine,
} from '../../../../core/machine/manager.ts'
import { defaultClusterSpec } from '../../../../core/object/defaults.ts'
import { bootstrapState, joinState } from '../../../../core/raft/bootstrap.ts'
import { raftLimits } from '../../../../core/raft/limits.ts'
import { createRaft } from '../../../../core/raft/raft.ts'
import type {
  Entry,
  Message,
  Restored,
  StopReason,
  StorageOperation,
} from '../../../../core/raft/types.ts'
import type { View } from '../../../../core/store/view.ts'
import type { Inbox } from './inbox.ts'

const tickMs = 100
const messageMs = 10
const epoch = { counter: 1, id: 'e', parent: undefined }

/** A simulated manager and the state that tests can inspect. */
export interface Manager {
  readonly id: string
  readonly machine: ManagerMachine
  /** How far the manager's clock is ahead of the test's clock. */
  readonly aheadMs: number
  isCut: boolean
  /** Writes are delayed while the disk is full. */
  isFull: boolean
  /** The manager handles events but gets no ticks, so a deposed leader does not step down. */
  isTimeless: boolean
  stopReason: StopReason | undefined
  tickedAtMs: number
  hardState: Restored['hardState']
  readonly entries: Entry[]
  readonly answers: Map<number, CommandAnswer | CodedError>
  /** The pending disk writes, oldest first. */
  readonly writes: { readonly atMs: number; readonly operation: StorageOperation }[]
  /** The callbacks of pending reads, by request ID. */
  readonly readers: Map<number, (view: View) => void>
}

export class SeveralManagers {
  nowMs = 1_000_000
  /** The additional latency of messages to and from each manager. */
  readonly lineMs = new Map<string, number>()
  /** The additional latency of every disk write. */
  syncMs = 0
  /** Decides whether a message is dropped. */
  isLost: (message: Message) => boolean = () => false
  /** Decides whether two managers can reach each other. */
  isLinked: (from: string, to: string) => boolean = () => true
  /** Called when a leader ends a node's session. */
  onSessionEnded: (nodeId: NodeId) => void = () => {}
  /** Called when a leader sends assignments to a node. */
  onAssign: (effect: Extract<ManagerEffect, { type: 'assign' }>, from: string) => void = () => {}
  readonly #earliestMs: number
  readonly #random: Random = numberedRandom(7)
  readonly #managers = new Map<string, Manager>()
  #queue: { readonly atMs: number; readonly run: () => void }[] = []
  #requestId = 0
  #inbox: Inbox | undefined

  /** Starts a cluster of the given managers. `aheadMs` holds optional clock offsets. */
  constructor(
    ids: readonly string[],
    aheadMs: Readonly<Record<string, number>> = {},
    earliestMs = -Infinity,
  ) {
    this.#earliestMs = earliestMs
    const [first = 'n1', ...others] = ids
    const members = [{ id: first, address: addressOf(first), isVoter: true }]
    const membership = { members, removed: [] }
    this.add(first, { restored: bootstrapState({ membership, epoch }), aheadMs: aheadMs[first] })
    this.advance(3_000)
    this.submit(first, {
      type: 'cluster.init',
      clusterId: makeId<ClusterId>(this.#random),
      spec: defaultClusterSpec,
      key: { publicKey: new Uint8Array(32), privateKey: new Uint8Array(32) },
      joinSecrets: { worker: 'w', manager: 'm' },
      node: {
        id: asId<NodeId>(first),
        keys: { worker: new Uint8Array(32), manager: new Uint8Array(32) },
        address: '10.0.0.1',
        managerAddress: addressOf(first),
        availability: 'active',
      },
      defaultAddressPool: ['10.0.0.0/8'],
      subnetSize: 24,
      dataPathPort: 2377,
    })
    for (const id of others) {
      this.submit(first, joinOf(id))
      this.add(id, { restored: joinState(epoch), aheadMs: aheadMs[id] })
      this.advance(3_000)
    }
  }

  manager(id: string): Manager {
    const found = this.#managers.get(id)
    if (found === undefined) throw new Error(`no manager ${id}`)
    return found
  }

  /** Returns the connected leader that is ready for commands. */
  leader(): Manager {
    const all = [...this.#managers.values()]
    const found = all.find(({ machine, isCut }) => machine.isReady && !isCut)
    if (found === undefined) throw new Error('there is no leader')
    return found
  }

  /** Starts a manager, replacing any earlier manager with the same ID. */
  add(
    id: string,
    how: { readonly restored: Restored; readonly aheadMs?: number | undefined },
  ): void {
    const { restored, aheadMs = 0 } = how
    const machine = new ManagerMachine({
      raft: createRaft(
        { id, heartbeatTicks: 2, electionTicks: 5, limits: raftLimits, random: this.#random },
        restored,
      ),
      random: this.#random,
      earliestMs: this.#earliestMs,
    })
    const manager: Manager = {
      id,
      machine,
      aheadMs,
      isCut: false,
      isFull: false,
      isTimeless: false,
      stopReason: undefined,
      tickedAtMs: this.nowMs,
      hardState: restored.hardState,
      entries: [...restored.entries],
      answers: new Map(),
      writes: [],
      readers: new Map(),
    }
    this.#managers.set(id, manager)
    this.#inbox?.attach(machine)
    this.#step(manager, { type: 'started', nowMs: this.#timeOf(manager) })
  }

  /** Enables alerts on all managers. A disconnected manager can still reach the alert targets. */
  sendAlertsTo(inbox: Inbox): void {
    this.#inbox = inbox
    for (const { machine } of this.#managers.values()) inbox.attach(machine)
  }

  /** Returns the contents of the manager's disk. */
  stored(id: string): Restored {
    const { hardState, entries } = this.manager(id)
    return { hardState, snapshot: undefined, entries: [...entries] }
  }

  remove(id: string): void {
    this.#managers.delete(id)
  }

  /** Submits a command without advancing time. Returns the request ID to pass to `answer`. */
  post(id: string, command: Command): number {
    const requestId = ++this.#requestId
    const manager = this.manager(id)
    this.#step(manager, {
      type: 'submitted',
      nowMs: this.#timeOf(manager),
      requestId,
      command,
    })
    return requestId
  }

  /**
   * Requests a read. On success, `serve` gets an up-to-date view. On failure, `answer` returns the
   * error.
   */
  read(id: string, serve: (view: View) => void): number {
    const requestId = ++this.#requestId
    const manager = this.manager(id)
    manager.readers.set(requestId, serve)
    this.#step(manager, { type: 'readRequested', nowMs: this.#timeOf(manager), requestId })
    return requestId
  }

  /** Marks the manager's disk as full, or as having space again. */
  fill(id: string, isFull: boolean): void {
    const manager = this.manager(id)
    manager.isFull = isFull
    const type = isFull ? 'diskFull' : 'diskFreed'
    this.#step(manager, { type, nowMs: this.#timeOf(manager) })
  }

  /** Delivers an event from a node to the manager immediately. */
  tell(id: string, event: (nowMs: number) => ManagerEvent): void {
    const manager = this.manager(id)
    this.#step(manager, event(this.#timeOf(manager)))
  }

  handOver(id: string): void {
    const manager = this.manager(id)
    this.#step(manager, { type: 'transferRequested', nowMs: this.#timeOf(manager) })
  }

  /** Drops all messages in flight and notifies both managers that their connection was lost. */
  loseConnection(id: string, other: string): void {
    this.#queue = []
    for (const [from, member] of [
      [id, other],
      [other, id],
    ] as const) {
      const manager = this.manager(from)
      this.#step(manager, { type: 'unreachable', nowMs: this.#timeOf(manager), member })
    }
  }

  answer(id: string, requestId: number): CommandAnswer | CodedError | undefined {
    return this.manager(id).answers.get(requestId)
  }

  submit(id: string, command: Command): CommandAnswer {
    const requestId = this.post(id, command)
    this.advance(1_000)
    const answer = this.answer(id, requestId)
    if (answer instanceof CodedError) throw answer
    if (answer === undefined) throw new Error(`${command.type} was not answered`)
    return answer
  }

  advance(ms: number): void {
    const untilMs = this.nowMs + ms
    while (this.nowMs < untilMs) {
      this.nowMs += messageMs
      const due = this.#queue.filter(({ atMs }) => atMs <= this.nowMs)
      this.#queue = this.#queue.filter(({ atMs }) => atMs > this.nowMs)
      for (const { run } of due) run()
      for (const manager of [...this.#managers.values()]) {
        this.#sync(manager)
        this.#tick(manager)
      }
    }
  }

  #tick(manager: Manager): void {
    if (manager.isTimeless) return
    const ticks = Math.floor((this.nowMs - manager.tickedAtMs) / tickMs)
    if (ticks === 0) return
    manager.tickedAtMs += ticks * tickMs
    this.#step(manager, { type: 'ticked', nowMs: this.#timeOf(manager), ticks })
  }

  #lineOf(id: string): number {
    return this.lineMs.get(id) ?? 0
  }

  #timeOf(manager: Manager): number {
    return this.nowMs + manager.aheadMs
  }

  #step(manager: Manager, event: ManagerEvent): void {
    for (const effect of manager.machine.step(event)) this.#carryOut(manager, effect)
  }

  #carryOut(manager: Manager, effect: ManagerEffect): void {
    switch (effect.type) {
      case 'save':
        manager.writes.push({ atMs: this.nowMs + this.syncMs, operation: effect.operation })
        return
      case 'send': {
        const { to, message } = effect.outgoing
        if (manager.isCut || this.isLost(message) || !this.isLinked(manager.id, to)) return
        this.#queue.push({
          atMs: this.nowMs + messageMs + this.#lineOf(manager.id) + this.#lineOf(to),
          run: () => {
            const other = this.#managers.get(to)
            if (other === undefined || other.isCut) return
            const nowMs = this.#timeOf(other)
            this.#step(other, { type: 'received', nowMs, from: manager.id, message })
          },
        })
        return
      }
      case 'tell': {
        const { deliveryId } = effect
        const fault = this.#inbox?.take(effect, this.nowMs)
        this.#queue.push({
          atMs: this.nowMs + messageMs,
          run: () =>
            this.#step(manager, { type: 'told', nowMs: this.#timeOf(manager), deliveryId, fault }),
        })
        return
      }
      case 'answer':
        manager.answers.set(effect.requestId, effect.answer)
        return
      case 'refuse':
        manager.answers.set(effect.requestId, effect.error)
        return
      case 'readReady':
        manager.readers.get(effect.requestId)?.(manager.machine.view)
        manager.readers.delete(effect.requestId)
        return
      case 'assign':
        this.onAssign(effect, manager.id)
        return
      case 'endSession':
        this.onSessionEnded(effect.nodeId)
        return
      case 'stop':
        manager.stopReason = effect.reason
        return
      default:
        return
    }
  }

  /** Completes the writes that are due and notifies the manager. */
  #sync(manager: Manager): void {
    const { writes } = manager
    let last: number | undefined
    while (!manager.isFull && (writes[0]?.atMs ?? Infinity) <= this.nowMs) {
      const { hardState, entries = [], id } = (writes.shift() as (typeof writes)[number]).operation
      if (hardState !== undefined) manager.hardState = hardState
      const from = entries[0]?.index ?? Infinity
      while ((manager.entries.at(-1)?.index ?? 0) >= from) manager.entries.pop()
      manager.entries.push(...entries)
      last = id
    }
    if (last === undefined) return
    this.#step(manager, { type: 'persisted', nowMs: this.#timeOf(manager), operation: last })
  }
}

/** Returns the command that adds a manager to the cluster. */
export function joinOf(id: string): Command {
  return {
    type: 'node.join',
    id: asId<NodeId>(id),
    role: 'manager',
    keys: { worker: new Uint8Array(32).fill(1), manager: new Uint8Array(32).fill(2) },
    managerAddress: addressOf(id),
    address: '10.0.0.2',
    availability: 'active',
  }
}

function addressOf(id: string): string {
  return `${id}.example:2377`
}
