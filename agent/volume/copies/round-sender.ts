// Decides when a primary sends rounds to its copies and to the destination of a move, and reports
// the results. agent/volume/sync performs each round.

import { readdir } from 'node:fs/promises'
import { join } from 'node:path'
import { defined } from '../../../core/base/defined.ts'
import { equal } from '../../../core/base/equal.ts'
import { CodedError, hasCode, reasonOf } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import { destinationsOf, isRefusal } from '../../../core/machine/volume/order-decisions.ts'
import type { PrimaryOrder } from '../../../core/object/volume/storage-order.ts'
import { untilAborted, within } from '../../../net/base/abort.ts'
import type { MuxStream } from '../../../net/wire/mux-stream.ts'
import { removeAll } from '../../base/large-directories.ts'
import { asDuplex } from '../../peers/stream-duplex.ts'
import type { Progress } from '../contracts.ts'
import { type RoundResult, sendRound } from '../sync/rounds.ts'
import { watchForChange } from './change-watch.ts'
import type { CopiesContext } from './copies-context.ts'
import { type CopyExtent, copyExtents, type RoundHeader, roundKind } from './round-header.ts'

interface SenderRun {
  readonly order: PrimaryOrder
  readonly directory: string
  readonly progress: Map<NodeId, Progress>
  readonly signal: AbortSignal
}

/** A volume is read this often even without events, because writes through mmap cause none. */
const fullScanMs = 15 * 60_000
/** The wait after a round is at least this many times the usual duration, which limits the load. */
const restFactor = 10
const retryMsMin = 1_000
const moveRetryMsMax = 10_000
/** A move stops its tasks after a round that is this short, or hardly shorter than the previous one. */
const shortRoundMs = 1_500
const convergence = 0.75
/**
 * The time that a move's tasks get to stop before another round begins. The flush interrupts such a
 * round, and both nodes must then read all files again while the tasks are down.
 */
const stoppingRestMs = 5 * 60_000

/** A stream's header is limited to 4 KiB, and a list of backups must never cost a last round. */
const headerCharactersMax = 3_000

/** A stopping node waits this long for a copy's node to answer. */
const answerMsMax = 10_000

export class RoundSender {
  readonly #context: CopiesContext
  readonly #run: SenderRun

  constructor(context: CopiesContext, run: SenderRun) {
    this.#context = context
    this.#run = run
  }

  /** Sends rounds to all destinations until the signal aborts. */
  async run(): Promise<void> {
    const { order, directory, signal } = this.#run
    const destinations = destinationsOf(order)
    for (const name of await readdir(directory).catch(() => [])) {
      if (destinations.some((id) => id === name)) continue
      await removeAll(join(directory, name))
    }
    const loops = destinations.map((id) =>
      id === order.move?.toNodeId ? this.#keepMoving(id) : this.#keepCopying(id),
    )
    await Promise.allSettled(loops)
    signal.throwIfAborted()
  }

  /** Sends the last round of a move. No container may be using the volumes. */
  async flush(nodeId: NodeId): Promise<void> {
    await this.#send(nodeId, 'last')
  }

  /**
   * Sends the changes of a node whose tasks have stopped. Returns false if another container still uses
   * the volumes, so that the copy may miss later changes.
   */
  async sendFinal(nodeId: NodeId): Promise<boolean> {
    const { access, queues, clock } = this.#context
    const { order, signal } = this.#run
    const extent = await within({ clock, timeoutMs: answerMsMax }, this.#ask(nodeId, 'state'))
    if (extent === undefined)
      throw new CodedError('timeout', 'the node of the copy does not answer')
    // A first round may take all the remaining time, so it must not delay the short rounds.
    const queue = extent === 'all' ? queues.copies : queues.moves
    const isUnused = (await access.users(order.names, signal)).length === 0
    await queue.run(() => this.#send(nodeId, isUnused ? 'last' : 'routine'), signal)
    return isUnused
  }

  async #keepCopying(nodeId: NodeId): Promise<never> {
    const { access, queues, clock, log } = this.#context
    const { order, signal } = this.#run
    for (let failures = 0, isUrgent = true, lastRestMs = 0; ; ) {
      const changed = new AbortController()
      let startedAtMs = clock.steadyMs()
      const restMs = (): number => restFactor * (clock.steadyMs() - startedAtMs)
      try {
        const { ageMs } = await queues.copies.run(async () => {
          startedAtMs = clock.steadyMs()
          await access.open(order.names, (roots) => watchForChange(roots, changed), signal)
          return await this.#send(nodeId, 'routine')
        }, signal)
        this.#reportCopy(nodeId, ageMs, isUrgent)
        if (isUrgent) log('info', 'volume.copied', { volumes: order.names.join(' '), node: nodeId })
        // One long round may have copied everything or met a stall, so only a second one counts.
        const waitMs = Math.max(order.intervalMs, Math.min(lastRestMs, restMs()))
        lastRestMs = restMs()
        failures = 0
        isUrgent = false
        await clock.sleep(waitMs, signal)
        const awake = AbortSignal.any([changed.signal, signal])
        await clock.sleep(Math.max(0, fullScanMs - waitMs), awake).catch(() => undefined)
      } catch (error) {
        this.#reportFailure(nodeId, error, failures === 0)
        const backoffMs = Math.min(retryMsMin * 2 ** failures++, order.intervalMs)
        // A pause that ran out has cost the containers its whole limit, so it is not retried early.
        const slowMs = Math.max(order.intervalMs, Math.min(restMs(), fullScanMs))
        isUrgent = true
        await clock.sleep(hasCode(error, 'timeout') ? slowMs : backoffMs, signal)
      } finally {
        changed.abort()
      }
    }
  }

  async #keepMoving(nodeId: NodeId): Promise<never> {
    const { queues, reports, clock } = this.#context
    const { order, signal } = this.#run
    for (let failures = 0, previousMs = Infinity, hasImages = false; ; ) {
      try {
        const tookMs = await queues.moves.run(() => this.#precopy(nodeId), signal)
        const isCaughtUp =
          tookMs === undefined || tookMs < shortRoundMs || tookMs > convergence * previousMs
        failures = 0
        previousMs = tookMs ?? Infinity
        if (!isCaughtUp) continue
        const askedAtMs = clock.steadyMs()
        // An unreachable registry delays every request, so repeating it would prevent the move.
        if (!hasImages) await this.#ask(nodeId, 'images')
        hasImages = true
        // Changes have accumulated during a long pull, so another round must precede the stop.
        if (clock.steadyMs() - askedAtMs > Math.max(previousMs, shortRoundMs)) continue
        await reports.deliver({ type: 'caught-up', id: order.id, epoch: order.epoch }, signal)
        await clock.sleep(stoppingRestMs, signal)
      } catch (error) {
        this.#reportFailure(nodeId, error, failures === 0)
        await clock.sleep(Math.min(retryMsMin * 2 ** failures++, moveRetryMsMax), signal)
      }
    }
  }

  /**
   * Sends one round of a move, and returns its duration. Only a complete copy needs a pause, because
   * it must stay usable. If no pause is possible, the result is undefined, and the remaining changes
   * are left for the last round.
   */
  async #precopy(nodeId: NodeId): Promise<number | undefined> {
    const { clock } = this.#context
    if (this.#run.order.pause.type === 'stop' && (await this.#ask(nodeId, 'state')) !== 'none')
      return undefined
    const startedAtMs = clock.steadyMs()
    try {
      const { isComplete, ageMs } = await this.#send(nodeId, 'precopy')
      if (isComplete) this.#reportCopy(nodeId, ageMs, false)
    } catch (error) {
      if (hasCode(error, 'timeout') && (await this.#ask(nodeId, 'state')) !== 'none')
        return undefined
      throw error
    }
    return clock.steadyMs() - startedAtMs
  }

  async #send(nodeId: NodeId, kind: 'routine' | 'precopy' | 'last'): Promise<RoundResult> {
    const { access } = this.#context
    const { order, directory, progress, signal } = this.#run
    const { names } = order
    let isOutdated = false
    const send = async (directories: readonly string[]): Promise<RoundResult> => {
      const identities = await Promise.all(names.map((name) => access.identify(name, signal)))
      const paused = async <T>(work: (signal: AbortSignal) => Promise<T>): Promise<T> => {
        const result = await access.paused({ names, policy: order.pause }, work, signal)
        // The pause may have waited for a restore, and the copy has judged the earlier identity.
        isOutdated = !equal(identities, names.map(access.identityOf))
        if (!isOutdated) return result
        throw new CodedError('unavailable', 'the data was restored or emptied during the update')
      }
      const repositories = kind === 'last' ? names.map(access.repositoriesOf) : undefined
      const marks = names.map(access.damagedTargetsOf)
      const damagedTargets = marks.flat().length > 0 ? marks : undefined
      const backups = [defined({ repositories, damagedTargets }), defined({ damagedTargets })].find(
        (each) => JSON.stringify([names, identities, each]).length <= headerCharactersMax,
      )
      const stream = await this.#open(nodeId, { purpose: 'round', identities, ...backups })
      try {
        return await sendRound({
          directories,
          stateDirectory: join(directory, nodeId),
          stream: asDuplex(stream, new Uint8Array(0)),
          paused: kind === 'last' ? undefined : paused,
          isPrecopy: kind === 'precopy',
          onProgress: (latest) => progress.set(nodeId, latest),
          signal,
        })
      } finally {
        progress.delete(nodeId)
        stream.reset()
      }
    }
    const result = await access.open(names, send, signal).catch((error: unknown) => {
      // The destination has set its copy aside, and a move is abandoned if its last round fails.
      const isSettingAside = kind === 'last' && hasCode(error, 'failed-precondition')
      if (isSettingAside || isOutdated) return access.open(names, send, signal)
      throw error
    })
    // The copy counts only after its node has recorded that it is complete.
    if (result.isComplete && (await this.#ask(nodeId, 'state')) !== 'all') {
      throw new CodedError('unavailable', 'the destination could not record the copy')
    }
    return result
  }

  async #ask(nodeId: NodeId, purpose: 'state' | 'images'): Promise<CopyExtent> {
    const stream = await this.#open(nodeId, { purpose })
    stream.end()
    const answer = await untilAborted(stream.read(), this.#run.signal).finally(() => stream.reset())
    return copyExtents[answer?.[0] ?? 0] ?? 'none'
  }

  #open(
    nodeId: NodeId,
    request: Omit<RoundHeader, 'id' | 'epoch' | 'names' | 'primaryId'>,
  ): Promise<MuxStream> {
    const { streams, ownId } = this.#context
    const { order, signal } = this.#run
    const { id, epoch, names } = order
    const header: RoundHeader = { id, epoch, names, primaryId: ownId, ...request }
    return streams.open(nodeId, { kind: roundKind, header, signal })
  }

  #reportCopy(nodeId: NodeId, ageMs: number, isUrgent: boolean): void {
    const { id, epoch } = this.#run.order
    this.#context.reports.report({ type: 'copied', id, epoch, nodeId, ageMs }, { isUrgent })
  }

  /** Throws instead if the run has been aborted. */
  #reportFailure(nodeId: NodeId, cause: unknown, isFirst: boolean): void {
    const { reports, log } = this.#context
    const { order, signal } = this.#run
    signal.throwIfAborted()
    const { id, epoch, names } = order
    const [error, isRefused] = [reasonOf(cause), isRefusal(cause)]
    const fields = { volumes: names.join(' '), node: nodeId, reason: error }
    if (isFirst) log('warn', 'volume.round-failed', fields)
    const isUrgent = isFirst || isRefused
    reports.report({ type: 'copy-failed', id, epoch, nodeId, error, isRefused }, { isUrgent })
  }
}
