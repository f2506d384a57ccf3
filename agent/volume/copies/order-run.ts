// Carries out one order. This file performs the effects: core/machine/volume/order-steps.ts plans
// the steps, and order-decisions.ts beside it decides how the run continues. A copy repeats its steps
// before each round, because its volumes may have been removed or used without the agent's knowledge.

import { join } from 'node:path'
import { incidentMs, isBug } from '../../../core/base/bugs.ts'
import { CodedError, reasonOf } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import {
  claimObstacle,
  decideAfterRound,
  decideUpdate,
  hasCompleteCopy,
  planFailure,
  primaryToAsk,
  promotionObstacle,
} from '../../../core/machine/volume/order-decisions.ts'
import {
  type CopyState,
  dropReportMs,
  type LocalVolume,
  needsPrimaryCheck,
  planOrder,
  planRestored,
  recordFor,
  type StorageStep,
} from '../../../core/machine/volume/order-steps.ts'
import type { GroupOrder } from '../../../core/object/volume/storage-order.ts'
import { untilAborted, withDeadline } from '../../../net/base/abort.ts'
import { createSemaphore } from '../../../net/base/semaphore.ts'
import type { MuxStream } from '../../../net/wire/mux-stream.ts'
import { removeAll } from '../../base/large-directories.ts'
import type { Progress } from '../contracts.ts'
import { finishRound } from '../sync/rounds.ts'
import type { CopiesContext } from './copies-context.ts'
import { askPrimary } from './primary-check.ts'
import { noteMembers, receivedDirectory, regroup } from './regroup.ts'
import { type CopyExtent, copyExtents, type RoundHeader } from './round-header.ts'
import { type IncomingRound, receiveIntoCopy, unusedSuffix } from './round-receiver.ts'
import { RoundSender } from './round-sender.ts'

/** How long a step waits for containers to stop using the volumes before it reports them. */
const usersWaitMs = 10_000
const usersPollMs = 200
const createMsMax = 30_000

export class OrderRun {
  /** The progress of the rounds that are being sent, by destination. */
  readonly progress = new Map<NodeId, Progress>()
  readonly #context: CopiesContext
  readonly #directory: string
  readonly #closing = new AbortController()
  readonly #mutex = createSemaphore(1)
  readonly #ready: Promise<unknown>
  readonly #ended: Promise<void>
  readonly #isRestored: boolean
  #order: GroupOrder

  /** The run does nothing before `ready` has resolved. */
  constructor(
    context: CopiesContext,
    order: GroupOrder,
    isRestored: boolean,
    ready: Promise<unknown>,
  ) {
    this.#context = context
    this.#directory = join(context.directory, order.id)
    this.#order = order
    this.#isRestored = isRestored
    this.#ready = ready
    this.#ended = ready.then(() => this.#run(this.#closing.signal)).catch(this.#reportBug)
  }

  get order(): GroupOrder {
    return this.#order
  }

  /** Adopts a newer order and returns true, unless the order needs other steps. */
  update(order: GroupOrder, isRestored: boolean): boolean {
    const held = { order: this.#order, isRestored: this.#isRestored }
    const decision = decideUpdate(held, { order, isRestored })
    if (decision === 'replace') return false
    this.#order = order
    if (decision === 'adopt-and-pull') this.#prefetch()
    return true
  }

  /** Answers a stream from the primary. The caller has compared the header with the order. */
  async serve(header: RoundHeader, stream: MuxStream): Promise<void> {
    const [order, { purpose }] = [this.#order, header]
    if (order.type !== 'copy') return
    const signal = AbortSignal.any([this.#closing.signal, stream.signal])
    await untilAborted(this.#ready, signal)
    if (purpose === 'images') await this.#context.access.fetchImages(order.tasks, signal)
    await this.#mutex.run(async () => {
      if (purpose === 'round') return await this.#receive({ order, header, mux: stream })
      await stream.write(Uint8Array.of(copyExtents.indexOf(this.#extent())))
      stream.end()
    }, signal)
  }

  /** Aborts the run, and resolves when it no longer touches the volumes. */
  async close(): Promise<void> {
    this.#closing.abort(new CodedError('unavailable', 'the orders of the destination have changed'))
    await this.#ended
    await this.#mutex.run(async () => undefined, new AbortController().signal)
  }

  readonly #reportBug = (error: unknown): void => {
    const subject = `the copies and backups of volume ${this.#order.names[0]}`
    this.#context.bugs.report(subject, error, incidentMs)
  }

  async #run(signal: AbortSignal): Promise<void> {
    const { clock, log, reports } = this.#context
    for (let count = 1; !signal.aborted; count++) {
      const order = this.#order
      try {
        if ((await this.#mutex.run(() => this.#carryOut(signal), signal)) === 'receive') {
          this.#prefetch()
        }
        return
      } catch (cause) {
        if (signal.aborted) return
        if (isBug(cause)) this.#reportBug(cause)
        const fields = { volumes: order.names.join(' '), reason: reasonOf(cause) }
        log('warn', 'volume.order-failed', fields)
        const plan = planFailure(order, { cause, count })
        for (const { report, isUrgent } of plan.reports) reports.report(report, { isUrgent })
        if (plan.next.type === 'stop') return
        await clock.sleep(plan.next.afterMs, signal).catch(() => undefined)
      }
    }
  }

  /** Plans and performs the steps, and returns the type of the last step. */
  async #carryOut(signal: AbortSignal): Promise<StorageStep['type'] | undefined> {
    const plan = this.#isRestored ? planRestored : planOrder
    await regroup(this.#context, this.#order, signal)
    const steps = plan(this.#order, await this.#inspect(signal))
    for (const step of steps) {
      signal.throwIfAborted()
      if (!('names' in step) || step.names.length > 0) await this.#perform(step, signal)
    }
    return steps.at(-1)?.type
  }

  async #perform(step: StorageStep, signal: AbortSignal): Promise<void> {
    const { access, records, reports, roundsAtMs, clock, log } = this.#context
    const order = this.#order
    switch (step.type) {
      case 'reserve':
        await access.reserve(step.names, step.reason)
        return await this.#waitForUsers(step.names, signal)
      case 'release':
        return await access.reserve(step.names, undefined)
      case 'identify':
        // The rounds report data that is lost.
        for (const name of step.names) await access.identify(name, signal).catch(() => undefined)
        return
      case 'claim':
        return await this.#claim(step, signal)
      case 'set-aside': {
        const names: string[] = []
        for (const name of step.names) {
          // An interrupted step may have moved all files without reporting them.
          const isBegun = (await access.inspect(`${name}_${step.suffix}`, signal)) !== 'absent'
          if (isBegun || (await access.inspect(name, signal)) === 'filled')
            names.push(await access.setAside(name, step, signal))
        }
        if (names.length === 0) return
        log('warn', 'volume.set-aside', { volumes: names.join(' '), cause: step.cause })
        if (step.cause !== 'diverged') return
        const { id, epoch } = order
        return await reports.deliver({ type: 'set-aside', id, epoch, names }, signal)
      }
      case 'remove':
        for (const name of step.names) await access.remove(name, step.permit, signal)
        return
      case 'mark-moved':
        for (const name of step.names) await access.markMoved(name)
        return
      case 'finish-round': {
        const stateDirectory = receivedDirectory(this.#context, order.id)
        const finish = (directories: readonly string[]): Promise<CopyState> =>
          finishRound({ directories, stateDirectory, signal })
        const state = await access.open(order.names, finish, signal)
        return refuseFor(promotionObstacle(order, { state, isOriginal: step.isOriginal }))
      }
      case 'reset-rounds':
        return await removeAll(this.#directory)
      case 'save':
        return await records.save(step.names, step.record, signal)
      case 'report': {
        const atMs = step.report.type === 'sealed' ? roundsAtMs.get(order.id) : undefined
        const age = atMs === undefined ? {} : { ageMs: clock.bootMs() - atMs }
        for (;;) {
          await reports.deliver({ ...step.report, ...age }, signal)
          if (order.type !== 'drop') return
          await clock.sleep(dropReportMs, signal)
        }
      }
      case 'flush':
      case 'send': {
        if (order.type !== 'primary') return
        const run = { order, directory: this.#directory, progress: this.progress, signal }
        const sender = new RoundSender(this.#context, run)
        return await (step.type === 'flush' ? sender.flush(step.toNodeId) : sender.run())
      }
      case 'receive':
        return
      case 'refuse':
        throw new CodedError('forbidden', step.error)
      default:
        return step satisfies never
    }
  }

  async #claim(
    { names, reason, record }: Extract<StorageStep, { type: 'claim' }>,
    signal: AbortSignal,
  ): Promise<void> {
    const { access, records, clock } = this.#context
    const tasks = this.#order.type === 'copy' ? this.#order.tasks : []
    await access.reserve(names, reason)
    try {
      await this.#waitForUsers(names, signal, 0)
      for (const name of names) refuseFor(claimObstacle(name, await access.inspect(name, signal)))
      await records.save(names, record, signal)
    } catch (error) {
      await access.reserve(names, undefined)
      throw error
    }
    // An engine completes an aborted request, so the volume could appear after a drop has missed it.
    await withDeadline({ clock, timeoutMs: createMsMax }, async (deadline) => {
      for (const name of names) {
        await access.create(name, tasks, deadline)
        // A new volume can be bound to a directory that has files. The first round sets them aside.
        if ((await access.inspect(name, deadline)) === 'filled')
          await access.identify(name, deadline)
      }
    })
  }

  async #waitForUsers(
    names: readonly string[],
    signal: AbortSignal,
    limitMs = usersWaitMs,
  ): Promise<void> {
    const { access, clock } = this.#context
    for (let waitedMs = 0; ; waitedMs += usersPollMs) {
      const [user] = await access.users(names, signal)
      if (user === undefined) return
      if (waitedMs >= limitMs) {
        const text = `container ${user} still uses ${names.join(' or ')}; stop that container`
        throw new CodedError('conflict', text)
      }
      await clock.sleep(usersPollMs, signal)
    }
  }

  /** The stream's signal is not used, because a received round is applied even if its sender is gone. */
  async #receive(round: Omit<IncomingRound, 'stateDirectory' | 'signal'>): Promise<void> {
    const { roundsAtMs, clock } = this.#context
    const { signal } = this.#closing
    const startedAtMs = clock.bootMs()
    if ((await this.#carryOut(signal)) !== 'receive') {
      throw new CodedError(
        'unavailable',
        'the destination has not reached a manager since its start',
      )
    }
    await noteMembers(this.#context, round.order, signal)
    const stateDirectory = receivedDirectory(this.#context, round.order.id)
    const wasComplete = this.#isComplete()
    const isReceived = await receiveIntoCopy(this.#context, { ...round, stateDirectory, signal })
    const decision = decideAfterRound({ wasComplete, isComplete: this.#isComplete(), isReceived })
    if (decision === 'record-age') roundsAtMs.set(round.order.id, startedAtMs)
    if (decision === 'plan-again') await this.#carryOut(signal)
  }

  #isComplete(): boolean {
    return hasCompleteCopy(this.#order, this.#context.records.all)
  }

  #extent(): CopyExtent {
    const isHeld = (name: string): boolean =>
      hasCompleteCopy({ ...this.#order, names: [name] }, this.#context.records.all)
    if (this.#isComplete()) return 'all'
    return this.#order.names.some(isHeld) ? 'some' : 'none'
  }

  #inspect(signal: AbortSignal): Promise<readonly LocalVolume[]> {
    const { access, records } = this.#context
    const inspect = async (name: string): Promise<LocalVolume> => {
      const content = await access.inspect(name, signal)
      const isHostDirectory = access.hostPathOf(name) !== undefined
      const isUnmounted = access.lossOf(name) === 'unmounted'
      const identity = access.identityOf(name)
      const isOwnData = identity && identity.nodeId === this.#context.ownId
      const record = recordFor(this.#order, records.all.get(name))
      const volume = { name, content, isHostDirectory, isUnmounted, isOwnData, record }
      const order = this.#order
      if (order.type !== 'drop' || this.#isRestored || !needsPrimaryCheck(order, volume))
        return volume
      const weightBytes = await access.weigh(name, signal)
      const copy = { weightBytes, ...access.factsOf(name) }
      const suffix = await unusedSuffix(this.#context, name, signal)
      const primaryId = primaryToAsk(order, volume, this.#context.ownId)
      const id = copy.identity?.id ?? order.id
      const primary =
        primaryId === undefined
          ? undefined
          : await askPrimary(this.#context, { primaryId, name, id }, signal)
      return { ...volume, drop: { copy, primary, suffix } }
    }
    return Promise.all(this.#order.names.map(inspect))
  }

  /** Pulls the images in advance, so that a failover does not depend on a registry. */
  #prefetch(): void {
    const { access, log } = this.#context
    const { signal } = this.#closing
    if (this.#order.type !== 'copy') return
    access.fetchImages(this.#order.tasks, signal).catch((error: unknown) => {
      if (!signal.aborted) log('warn', 'volume.image-not-pulled', { reason: reasonOf(error) })
    })
  }
}

function refuseFor(obstacle: string | undefined): void {
  if (obstacle !== undefined) throw new CodedError('forbidden', obstacle)
}
