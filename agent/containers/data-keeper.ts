// Keeps the identity of the data in this node's volumes and pinned directories, and checks it before
// a task, a copy or a backup uses the data. core/object/volume/data-record.ts makes the decisions,
// and the volume keeper stores the records in its file.

import { equal } from '../../core/base/equal.ts'
import type { NodeId } from '../../core/base/id.ts'
import { limits } from '../../core/base/limits.ts'
import { dayMs, hourMs } from '../../core/base/time.ts'
import type { DataIdentity } from '../../core/object/volume/data-identity.ts'
import {
  checkData,
  type DataRecord,
  followOrder,
  identityToWrite,
  type Observation,
  reportOf,
  withoutData,
} from '../../core/object/volume/data-record.ts'
import type { DataReport } from '../../core/object/volume/data-report.ts'
import { shrinkKeepMs } from '../../core/object/volume/destruction.ts'
import type { GroupOrder } from '../../core/object/volume/storage-order.ts'
import type { Clock } from '../base/clock.ts'

export interface DataKeeperOptions {
  readonly records: Iterable<readonly [string, DataRecord]>
  readonly observe: (name: string) => Promise<Observation>
  /** Stores all records durably, and reports them to the worker. */
  readonly save: () => Promise<void>
  readonly clock: Clock
}

/** A check may start a process, so checks are frequent only while a user may be repairing a loss. */
const checkMsMin = 2_000
const checkMsMax = 60_000

export class DataKeeper {
  readonly #options: DataKeeperOptions
  readonly #records: Map<string, DataRecord>
  /** The names whose data was found at the latest look. */
  readonly #intact = new Set<string>()
  readonly #removals = new Map<string, Promise<unknown>>()
  #orders: readonly GroupOrder[] = []
  #agedAtMs: number
  #lostAtMs: number
  #isWatching = false
  #isUnsaved = false
  /** Volumes may also have been deleted while the agent was not running. */
  #isReviewDue = true
  #cancelReview: (() => void) | undefined

  constructor(options: DataKeeperOptions) {
    this.#options = options
    this.#records = new Map(options.records)
    this.#agedAtMs = options.clock.steadyMs()
    this.#lostAtMs = this.#agedAtMs
  }

  get records(): ReadonlyMap<string, DataRecord> {
    return this.#records
  }

  /** Returns the reports, starting with lost data, because the list may be truncated. */
  reports(): readonly DataReport[] {
    return [...this.#records]
      .flatMap(([name, record]) => reportOf(name, record) ?? [])
      .sort((a, b) => Number(a.loss === undefined) - Number(b.loss === undefined))
      .slice(0, limits.volumesPerNodeMax)
  }

  /** Compares the directory with its record, and records a directory that is seen for the first time. */
  async check(
    name: string,
  ): Promise<{ readonly record: DataRecord; readonly observed: Observation }> {
    const before = this.#records.get(name)
    const observed = await this.#options.observe(name)
    const removal = this.#removals.get(name)
    if (removal !== undefined) return await removal.then(() => this.check(name))
    // The observation may be older than a record that was changed in the meantime.
    if (before !== this.#records.get(name)) return await this.check(name)
    const record = checkData(before ?? { hadFiles: false }, observed, this.#intact.has(name))
    if (observed.type === 'seen' && record.loss === undefined) this.#intact.add(name)
    else this.#intact.delete(name)
    if (record.loss !== before?.loss) this.#lostAtMs = this.#options.clock.steadyMs()
    await this.#putIfPossible(name, record)
    return { record, observed }
  }

  /**
   * Runs `remove`, which deletes a volume at a user's request and records that. Checks of the volume
   * wait meanwhile, because they would take the deletion for a loss.
   */
  async whileRemoving<T>(name: string, remove: () => Promise<T>): Promise<T> {
    while (this.#removals.has(name)) await this.#removals.get(name)
    const removal = remove().finally(() => this.#removals.delete(name))
    this.#removals.set(name, Promise.allSettled([removal]))
    return await removal
  }

  /** Reports whether this node must drop its copy because a user has removed the volume. */
  isRemovedElsewhere(name: string): boolean {
    const order = this.#orderOf(name)
    return order?.type === 'drop' && order.removedNames?.includes(name) === true
  }

  isRemoving(name: string): boolean {
    return this.#removals.has(name)
  }

  /** Records which volumes have copies or backups. The effect on later checks is immediate. */
  follow(orders: readonly GroupOrder[], ownId: NodeId): void {
    this.#orders = orders
    for (const name of new Set([
      ...this.#records.keys(),
      ...orders.flatMap(({ names }) => names),
    ])) {
      const volume = { name, order: this.#orderOf(name), ownId }
      void this.#putIfPossible(name, followOrder(this.#records.get(name), volume))
    }
  }

  /** Returns the identity with which this node writes to data that it has just checked. */
  async identify(name: string, ownId: NodeId): Promise<DataIdentity> {
    const record = this.#records.get(name) ?? { hadFiles: false }
    const randomId = Buffer.from(this.#options.clock.randomBytes(12)).toString('hex')
    const identity = identityToWrite(record, { name, order: this.#orderOf(name), ownId }, randomId)
    await this.#putIfPossible(name, { ...record, identity })
    return identity
  }

  /** Changes a record. Throws `disk-full`. */
  async change(name: string, change: (record: DataRecord) => DataRecord): Promise<void> {
    await this.#put(name, change(this.#records.get(name) ?? { hadFiles: false }))
  }

  /** Ends the identity of the data, so that any files are accepted in its place. Throws `disk-full`. */
  async end(name: string): Promise<void> {
    this.#intact.delete(name)
    await this.change(name, (record) =>
      this.#orderOf(name) ? withoutData(record) : { hadFiles: false },
    )
  }

  /** Starts or stops the periodic checks. A node without protected or lost data needs no timer. */
  setWatching(isWatching: boolean): void {
    this.#isWatching = isWatching
    this.#scheduleReview()
  }

  /** Brings the next periodic check forward, because a volume has disappeared. */
  reviewSoon(): void {
    this.#isReviewDue = true
    this.#scheduleReview()
  }

  #scheduleReview(): void {
    this.#cancelReview?.()
    const watched = [...this.#records.values()].filter(isWatched)
    if (!this.#isWatching || watched.length === 0) return
    const isLost = watched.some(({ loss }) => loss !== undefined)
    const lostMs = isLost ? this.#options.clock.steadyMs() - this.#lostAtMs : Infinity
    const waitMs = this.#isReviewDue ? checkMsMin : Math.min(checkMsMin + lostMs / 30, checkMsMax)
    this.#cancelReview = this.#options.clock.after(waitMs, async () => {
      this.#isReviewDue = false
      const names = [...this.#records].flatMap(([name, record]) => (isWatched(record) ? name : []))
      await Promise.all(names.map((name) => this.#review(name)))
      this.#age()
      this.#scheduleReview()
    })
  }

  async #review(name: string): Promise<void> {
    const { record, observed } = await this.check(name)
    // The user has deleted the data that was set aside.
    const isGone = record.setAside && record.loss === undefined && observed.type === 'absent'
    if (isGone) await this.#putIfPossible(name, { hadFiles: false })
  }

  #age(): void {
    const nowMs = this.#options.clock.steadyMs()
    if (nowMs - this.#agedAtMs < hourMs) return
    this.#agedAtMs = nowMs
    for (const [name, { ageMs, wasReplaced, ...rest }] of this.#records) {
      if (ageMs === undefined || ageMs > shrinkKeepMs) continue
      const aged = { ...rest, ageMs: ageMs + hourMs, ...(wasReplaced && { wasReplaced }) }
      void this.#putIfPossible(name, wasReplaced && ageMs >= dayMs ? rest : aged)
    }
  }

  /** A volume that has passed to another group is still named by the drop order of its old group. */
  #orderOf(name: string): GroupOrder | undefined {
    const orders = this.#orders.filter(({ names }) => names.includes(name))
    return orders.find(({ type }) => type !== 'drop') ?? orders[0]
  }

  /** A full disk must not prevent a start, a move or a backup. The next check saves the record too. */
  async #putIfPossible(name: string, record: DataRecord): Promise<void> {
    await this.#put(name, record).catch(() => undefined)
  }

  async #put(name: string, record: DataRecord): Promise<void> {
    if (equal(record, this.#records.get(name) ?? { hadFiles: false })) {
      if (this.#isUnsaved) await this.#save()
      return
    }
    if (equal(record, { hadFiles: false })) this.#records.delete(name)
    else this.#records.set(name, record)
    if (this.#records.size > limits.volumesPerNodeMax) {
      const [oldest = ''] = [...this.#records].find(([, each]) => !isWatched(each)) ?? []
      this.#records.delete(oldest)
    }
    this.#scheduleReview()
    await this.#save()
  }

  async #save(): Promise<void> {
    this.#isUnsaved = true
    await this.#options.save()
    this.#isUnsaved = false
  }
}

function isWatched({ loss, protection, ageMs }: DataRecord): boolean {
  return loss !== 'moved' && (loss ?? protection ?? ageMs) !== undefined
}
