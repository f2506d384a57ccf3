// Turns commands into log entries, and holds each response until its entry is committed.
//
//   submitted --leader, not ready yet--> queued --.
//       '--ready--------------------------------> run on a draft --changes--> entry --> response
//                                                     '--no changes, or rejected--> pending-reads.ts

import { assert } from '../base/assert.ts'
import { incidentMs } from '../base/bugs.ts'
import { CodedError, reasonOf } from '../base/error.ts'
import type { NodeId } from '../base/id.ts'
import { noLeader } from '../base/no-leader.ts'
import type { Random } from '../base/random.ts'
import { estimateSize } from '../base/size.ts'
import { isStorable } from '../base/storable.ts'
import type { Command, CommandAnswer } from '../command/command.ts'
import { runCommand } from '../command/run.ts'
import { nonVoterIdsOf } from '../dispatch/members.ts'
import { nodeOfMember } from '../object/node.ts'
import type { Entry, RaftRefusal } from '../raft/types.ts'
import type { Change } from '../store/change.ts'
import { watchReads } from '../store/draft.ts'
import type { ControllerRunner } from './controller-runner.ts'
import type { ManagerContext } from './manager-context.ts'
import type { EntryData } from './manager-events.ts'
import type { PendingReads } from './pending-reads.ts'

export interface ProposerOptions {
  readonly random: Random
  readonly reads: PendingReads
  readonly controllers: ControllerRunner
  /** Reports whether the reachable managers would still form a quorum if this node were removed. */
  readonly hasQuorumWithout: (id: NodeId) => boolean
  readonly isDiskFull: () => boolean
  /** Returns the time of day. */
  readonly wallMs: () => number
}

interface PendingAnswer {
  readonly requestId: number
  readonly term: number
  readonly answer: CommandAnswer
}

/** The maximum number of commands that can wait for a new leader to become ready. */
const queuedMax = 1_000

export class Proposer {
  readonly #context: ManagerContext
  readonly #options: ProposerOptions
  /** The pending responses, keyed by the index of the entry that each one waits for. */
  readonly #answers = new Map<number, PendingAnswer>()
  readonly #queued: { readonly requestId: number; readonly command: Command }[] = []
  #lostCount = 0

  constructor(context: ManagerContext, options: ProposerOptions) {
    this.#context = context
    this.#options = options
  }

  /** Counts the internal commands that were lost because leadership was being transferred. */
  get lostCount(): number {
    return this.#lostCount
  }

  submit(requestId: number, command: Command, nowMs: number): void {
    const { raft, isReady, emit } = this.#context
    if (isReady()) return this.#runRequest(requestId, command, nowMs)
    if (raft.role === 'leader' && this.#queued.length < queuedMax) {
      this.#queued.push({ requestId, command })
      return
    }
    emit({ type: 'refuse', requestId, error: noLeader({ isUntried: true }) })
  }

  /** Runs an internal command, which has no client waiting for a response. */
  runOwn(command: Command, nowMs: number): void {
    if (this.#context.isReady()) this.#run(undefined, command, nowMs)
  }

  runQueued(nowMs: number): void {
    for (const { requestId, command } of this.#queued.splice(0)) {
      this.#runRequest(requestId, command, nowMs)
    }
  }

  refuseQueued(): void {
    for (const { requestId } of this.#queued.splice(0)) {
      this.#context.emit({ type: 'refuse', requestId, error: noLeader({ isUntried: true }) })
    }
  }

  /**
   * Appends one log entry and applies its changes to the store's `newest` view, which includes
   * uncommitted changes. Throws if Raft rejects the entry.
   */
  propose(
    changes: readonly Change[],
    nowMs: number,
    { isReport = false }: { readonly isReport?: boolean } = {},
  ): { readonly index: number; readonly term: number } {
    const { raft, store, stepRaft, follow, uncontained } = this.#context
    const data: EntryData = { atMs: nowMs, changes }
    const index = raft.lastIndex + 1
    const entries = [{ data, sizeBytes: estimateSize(data) }]
    const update = stepRaft({ type: 'proposed', entries })
    const refusal = update.refused.find((each) => each.what === 'proposal')
    if (refusal !== undefined) {
      follow(update)
      throw this.#errorOf(refusal)
    }
    return uncontained(() => {
      const accepted = update.accepted[0]
      assert(accepted?.index === index, 'a proposal takes the next index')
      this.#options.controllers.follow(changes, { nowMs, isReport })
      store.propose(index, changes)
      follow(update)
      return accepted
    })
  }

  /** Responds to the request that was waiting for this committed entry. */
  answer(entry: Entry): void {
    const pending = this.#answers.get(entry.index)
    if (pending === undefined) return
    this.#answers.delete(entry.index)
    const { requestId, term, answer } = pending
    const { emit } = this.#context
    if (term === entry.term) emit({ type: 'answer', requestId, answer })
    // A different entry was committed at this log index, so the command was not executed and never
    // will be.
    else emit({ type: 'refuse', requestId, error: noLeader({ isUntried: true }) })
  }

  /**
   * Rejects the requests that wait for log entries up to `index`, because a snapshot has replaced
   * those entries. It is unknown whether the requests took effect.
   */
  refuseUpTo(index: number): void {
    for (const [at, { requestId }] of this.#answers) {
      if (at > index) continue
      this.#answers.delete(at)
      this.#context.emit({ type: 'refuse', requestId, error: noLeader() })
    }
  }

  /** Turns a bug into a refusal. The draft is discarded, so a failed access check grants nothing. */
  #runRequest(requestId: number, command: Command, nowMs: number): void {
    try {
      this.#run(requestId, command, nowMs)
    } catch (cause) {
      const { type } = command.type === 'authored' ? command.command : command
      this.#context.bugs.report(`the command ${type}`, cause, incidentMs)
      const text = `the command was not applied because of a bug in Skep: ${reasonOf(cause)}`
      const detail = { isReported: true }
      this.#refuse(requestId, command, new CodedError('internal', text, { cause, detail }))
    }
  }

  #run(requestId: number | undefined, command: Command, nowMs: number): void {
    const { raft, store } = this.#context
    const { random, reads, hasQuorumWithout } = this.#options
    const draft = store.draft({ index: raft.lastIndex + 1, nowMs })
    const leader = { id: nodeOfMember(raft.id), wallMs: this.#options.wallMs() }
    let isRead = false
    const onRead = (): void => {
      isRead = true
    }
    const answer = outcomeOf(() =>
      runCommand(requestId === undefined ? draft : watchReads(draft, onRead), command, {
        random,
        hasQuorumWithout,
        // Few commands need the list, which costs a pass over all nodes.
        get nonVoterIds() {
          return nonVoterIdsOf(draft, raft.membership)
        },
        leader,
      }),
    )
    if (answer instanceof CodedError) {
      // An error that does not depend on the cluster's state can be returned immediately, without
      // confirming that the state is current.
      if (requestId === undefined || !isRead) this.#refuse(requestId, command, answer)
      else reads.conclude({ type: 'refuse', requestId, error: answer })
      return
    }
    const changes = draft.changes()
    if (changes.length === 0) {
      if (requestId !== undefined) reads.conclude({ type: 'answer', requestId, answer })
      return
    }
    assert(isStorable(changes), 'a command writes only plain data')
    const isReport = command.type === 'tasks.report'
    const placed = outcomeOf(() => this.propose(changes, nowMs, { isReport }))
    if (placed instanceof CodedError) this.#refuse(requestId, command, placed)
    else if (requestId !== undefined) {
      this.#answers.set(placed.index, { requestId, term: placed.term, answer })
    }
  }

  #refuse(requestId: number | undefined, command: Command, error: CodedError): void {
    const { emit, log } = this.#context
    if (requestId === undefined && error.code === 'no-leader') this.#lostCount++
    if (requestId !== undefined) emit({ type: 'refuse', requestId, error })
    else log('warn', 'command.refused', { command: command.type, error: error.message })
  }

  #errorOf({ reason, text }: RaftRefusal): CodedError {
    const { raft } = this.#context
    const isLeaving = reason === 'not-leader' || reason === 'transferring'
    // This manager is giving up leadership because its disk is full. Report the full disk as the
    // error, because the operator must free space if no other manager takes over.
    if (isLeaving && this.#options.isDiskFull()) {
      const help = `the disk of manager ${raft.id} is full, and no other manager has become the leader yet; free some disk space`
      return new CodedError('disk-full', help, { detail: { isUntried: true } })
    }
    if (isLeaving) return noLeader({ isUntried: true })
    return new CodedError(reason === 'disk-full' ? 'disk-full' : 'resource-exhausted', text)
  }
}

/**
 * Runs the function and returns its result. If the function throws a CodedError, returns that error
 * instead.
 */
function outcomeOf<T>(run: () => T): T | CodedError {
  try {
    return run()
  } catch (error) {
    if (error instanceof CodedError) return error
    throw error
  }
}
