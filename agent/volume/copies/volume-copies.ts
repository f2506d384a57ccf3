// Keeps one run for each of this node's orders, replaces a run when its order changes, and passes
// incoming rounds to the run of their group.

import { readdir } from 'node:fs/promises'
import { join } from 'node:path'
import { equal } from '../../../core/base/equal.ts'
import { CodedError, reasonOf } from '../../../core/base/error.ts'
import type { NodeId, VolumeGroupId } from '../../../core/base/id.ts'
import { planUnordered } from '../../../core/machine/volume/order-steps.ts'
import type { GroupOrder, GroupReport } from '../../../core/object/volume/storage-order.ts'
import { createSemaphore } from '../../../net/base/semaphore.ts'
import type { MemberPeer } from '../../../net/cluster/connection.ts'
import type { MuxStream } from '../../../net/wire/mux-stream.ts'
import { removeAll } from '../../base/large-directories.ts'
import type { Progress } from '../contracts.ts'
import type { CopiesContext, CopiesOptions } from './copies-context.ts'
import { sendFinalRounds } from './final-rounds.ts'
import { OrderRun } from './order-run.ts'
import { answerCheck } from './primary-check.ts'
import { checkRoundSender, readRoundHeader } from './round-header.ts'
import { VolumeRecords } from './volume-records.ts'

/** A round may arrive before its order, because the two nodes get their orders independently. */
const orderWaitMs = 5_000
const orderPollMs = 50

export class VolumeCopies {
  readonly #context: CopiesContext
  readonly #runs = new Map<VolumeGroupId, OrderRun>()
  readonly #closing = new AbortController()
  /** Settles when all replaced runs have ended. New runs wait for it, as they may share volumes. */
  #settled: Promise<unknown> = Promise.resolve()

  constructor(options: CopiesOptions) {
    const { files, recordsPath } = options
    const queues = {
      copies: createSemaphore(1),
      moves: createSemaphore(1),
      checks: createSemaphore(1),
      regroups: createSemaphore(1),
    }
    const records = new VolumeRecords(files, recordsPath)
    this.#context = { ...options, queues, records, roundsAtMs: new Map() }
  }

  /** The primary's run for the volume `changed` is replaced in any case, and so begins a round. */
  assign(
    all: readonly GroupOrder[],
    { isRestored }: { readonly isRestored: boolean },
    changed = '',
  ): void {
    if (this.#closing.signal.aborted) return
    // A volume that has passed to another group must not be deleted together with its old group.
    const kept = new Set(all.flatMap(({ type, names }) => (type === 'drop' ? [] : names)))
    const orders = all.map((order) =>
      order.type === 'drop'
        ? { ...order, names: order.names.filter((name) => !kept.has(name)) }
        : order,
    )
    const ending = [this.#settled]
    for (const [id, run] of this.#runs) {
      const order = orders.find((each) => each.id === id)
      const isChanged = order?.type === 'primary' && order.names.includes(changed)
      if (order !== undefined && !isChanged && run.update(order, isRestored)) continue
      if (order?.type !== 'copy') this.#context.roundsAtMs.delete(id)
      ending.push(run.close())
      this.#runs.delete(id)
    }
    this.#settled = Promise.all(ending).then(async () => {
      if (!isRestored) await this.#forgetUnordered(orders)
    })
    for (const order of orders.filter(({ id }) => !this.#runs.has(id))) {
      this.#runs.set(order.id, new OrderRun(this.#context, order, isRestored, this.#settled))
    }
  }

  async serve(peer: MemberPeer, stream: MuxStream): Promise<void> {
    // A manager that relays the stream has already checked the sender.
    if (peer.role !== 'manager') await checkRoundSender(peer, stream.header)
    const header = readRoundHeader(stream.header)
    for (let waitedMs = 0; waitedMs < orderWaitMs; waitedMs += orderPollMs) {
      const run = this.#runs.get(header.id)
      const order = run?.order
      if (run !== undefined && order?.type === 'copy' && !order.isPromoting) {
        const isSame = order.epoch === header.epoch && equal(order.names, header.names)
        if (isSame && order.primaryId === header.primaryId) return await run.serve(header, stream)
      }
      await this.#context.clock.sleep(orderPollMs, stream.signal)
    }
    const text = 'the managers have not ordered the destination to accept this copy'
    throw new CodedError('permission-denied', text)
  }

  async answerCheck(stream: MuxStream): Promise<void> {
    await answerCheck(this.#context, stream)
  }

  progress(id: VolumeGroupId, toNodeId: NodeId): Progress | undefined {
    return this.#runs.get(id)?.progress.get(toNodeId)
  }

  async close(): Promise<void> {
    this.#closing.abort()
    await Promise.all([this.#settled, ...[...this.#runs.values()].map((run) => run.close())])
  }

  /** Updates the copies of a node whose tasks have stopped. Call this in place of `assign`. */
  sendFinalRounds(
    orders: readonly GroupOrder[],
    signal: AbortSignal,
  ): Promise<readonly GroupReport[]> {
    return sendFinalRounds(this.#context, orders, signal)
  }

  /** Lifts the reservations of all recorded volumes. */
  async release(): Promise<void> {
    const { access, records } = this.#context
    await access.reserve([...records.all.keys()], undefined)
  }

  async #forgetUnordered(orders: readonly GroupOrder[]): Promise<void> {
    const { access, records, directory, log } = this.#context
    const { signal } = this.#closing
    const ordered = new Set(orders.flatMap(({ names }) => names))
    try {
      for (const [name, record] of records.all) {
        if (ordered.has(name)) continue
        const content = await access.inspect(name, signal)
        for (const step of planUnordered({ name, content, record })) {
          if (step.type === 'release') await access.reserve(step.names, undefined)
          if (step.type === 'save') await records.save(step.names, step.record, signal)
        }
      }
      const used = new Set<string>(orders.map(({ id }) => id))
      for (const { groupId } of records.all.values()) used.add(groupId)
      for (const id of await readdir(directory).catch(() => [])) {
        if (!used.has(id)) await removeAll(join(directory, id))
      }
    } catch (error) {
      if (!signal.aborted) log('warn', 'volume.not-released', { reason: reasonOf(error) })
    }
  }
}
