// Tracks this node's named volumes for both runtimes, and decides which volumes may be created. It
// is the final safeguard against starting a database on an empty directory.
//
//   listed by the engine, and has files or never had any    present
//   listed, but its files are gone                          missing, unless the same directory was emptied
//   not listed, but its directory has files                 present; registered with the engine again
//   not listed, and the parent directory is gone too        missing, because a disk is not mounted
//   not listed, but the parent directory exists             removed externally or new; needs permission to be created
//
// A small file lists the volumes that tasks have used. Each volume is added to the file before any
// container can write to the volume. Even without managers, the node can therefore distinguish two
// cases: a volume whose disk is missing after a reboot, and a volume that is used for the first
// time. The managers can permit a task to create a volume, and that permission is valid only once.
// A volume is removed from the file only when a user requests this through the agent's socket.
// Unclaimed volumes, which no task has used, are recorded too, because a task may need their data
// later. Users may still remove unclaimed volumes freely.
//
// A volume is identified by its name and the creation time of its directory. The creation time that
// engines report is not used. That value is really the time of the last change, in whole seconds,
// so it could be equal on two nodes.

import { mkdir } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { defined } from '../../core/base/defined.ts'
import { equal } from '../../core/base/equal.ts'
import { CodedError } from '../../core/base/error.ts'
import type { TaskId } from '../../core/base/id.ts'
import { limits } from '../../core/base/limits.ts'
import type { Mount } from '../../core/object/service.ts'
import type { Task } from '../../core/object/task.ts'
import { formatTaskWait, missingVolumeWait } from '../../core/object/task-wait.ts'
import type { Observation } from '../../core/object/volume/data-record.ts'
import type { ListedVolumes } from '../../core/object/volume/listed-volumes.ts'
import type { Reservation } from '../../core/object/volume/reservation.ts'
import { claimsOf, isDirectoryName, type TaskVolume } from '../../core/object/volume/volume.ts'
import { createAsyncQueue } from '../../net/base/async-queue.ts'
import { createSemaphore } from '../../net/base/semaphore.ts'
import type { Clock } from '../base/clock.ts'
import { observeDirectory } from '../base/observe-directory.ts'
import { accessPath } from '../base/path-process.ts'
import { DataKeeper } from './data-keeper.ts'
import { Freezer } from './freezer.ts'
import {
  creationTimeOf,
  inspectDirectory,
  isPresent,
  isRemoved,
  type KnownVolume,
  updatedRecord,
} from './volume-directory.ts'
import { VolumeGate } from './volume-gate.ts'
import type { NamedVolumes } from './volume-list.ts'
import { loadVolumeMemory, type VolumeMemory } from './volume-memory.ts'

/** The volume operations of a runtime. */
export interface VolumeSource {
  /** Lists the named volumes. */
  readonly list: (signal: AbortSignal) => Promise<readonly FoundVolume[]>
  /**
   * Yields once immediately, and then whenever volumes may have changed, until the signal aborts.
   */
  readonly changes: (signal: AbortSignal) => AsyncIterable<void>
  /**
   * Creates the volume, or adopts an existing directory with that name. An existing volume is not
   * an error.
   */
  readonly make: (volume: NewVolume, signal: AbortSignal) => Promise<FoundVolume>
  /** Removes the volume, if it exists. Throws `conflict` while a container uses it. */
  readonly remove: (name: string, signal: AbortSignal) => Promise<void>
}

export interface FoundVolume {
  readonly name: string
  /**
   * The directory whose creation time counts as the volume's creation time. The field is absent or
   * '' if there is no such directory.
   */
  readonly home?: string
  /**
   * The directory that contains the volume's files. The field is absent if the files are mounted
   * only while a container runs.
   */
  readonly directory?: string
  /** The host directory to which the volume's options bind it. */
  readonly device?: string
  /** The name of a label that is meant for Skep. */
  readonly ownLabel?: string
  /**
   * True if the volume's files are not on this node's disks. They are then on the network, in
   * memory, or managed by another volume driver.
   */
  readonly isRemote?: boolean
}

export interface NewVolume {
  readonly name: string
  /** The volume options from the task's mount. */
  readonly volume?: NonNullable<Mount['volume']>
}

export interface VolumeKeeperOptions {
  readonly source: VolumeSource
  /**
   * The file that records which volumes tasks have used. By default, this information is kept only
   * in memory.
   */
  readonly memory?: VolumeMemory
  readonly clock: Clock
}

/** The volumes that a task's container mounts. */
export type PlacedVolumes = ReadonlyMap<string, KnownVolume>

/** The volumes that were found by listing both the engine's volumes and the directories on disk. */
interface Survey {
  readonly listed: ReadonlyMap<string, FoundVolume>
  readonly there: ReadonlySet<string>
  /** The volumes that this node had earlier, but whose disk is not mounted now. */
  readonly missing: readonly string[]
  /** The volumes that tasks have used, and that were removed outside Skep. */
  readonly removed: readonly string[]
}

const retryMs = 2_000
/**
 * The initial delay before the volume directories are checked again. The checks detect that a disk
 * was mounted or that a new volume has received files. The delay doubles after each check.
 */
const lookMsMin = 1_000
const missingLookMsMax = 10_000
const emptyLookMsMax = 10 * 60_000
const saveRetryMsMax = 60_000
/**
 * The maximum number of task IDs that are recorded for each volume. Older IDs are dropped, because
 * those tasks can no longer be on this node.
 */
const tasksMax = 32

export class VolumeKeeper implements NamedVolumes {
  readonly gate: VolumeGate
  readonly freezer: Freezer
  readonly data: DataKeeper
  readonly #options: VolumeKeeperOptions
  readonly #known: Map<string, KnownVolume>
  /**
   * The volumes that the user removed on this node. Tasks may recreate them without permission from
   * the managers.
   */
  readonly #removedByUser: Set<string>
  /**
   * Guards every change of the records. A survey writes back what it has read earlier, so it would
   * undo a concurrent change.
   */
  readonly #mutex = createSemaphore(1)
  #listed: ReadonlyMap<string, FoundVolume> = new Map()
  /**
   * The volumes whose files the current container engine cannot find. Either another engine created
   * them, or the engine's data directory has changed.
   */
  readonly #foreign = new Set<string>()
  /** The creation times of the listed volumes. */
  #creationTimes: ReadonlyMap<string, number> = new Map()
  /** The list that was last reported to a caller. */
  #lastReported: ListedVolumes | undefined
  #importedPath: string | undefined
  #lookMs = lookMsMin
  #isUnsaved = false
  /**
   * Triggers another check of the volume directories. If `isToList` is true, the container engine
   * is also asked for its list of volumes.
   */
  #wake: (isToList: boolean) => void = () => undefined
  #cancelLook: (() => void) | undefined

  constructor(options: VolumeKeeperOptions) {
    const { memory, clock } = options
    const { known, givenUp, data, importedPath } = loadVolumeMemory(memory)
    this.#importedPath = importedPath
    this.data = new DataKeeper({
      records: data,
      observe: (name) => this.#observe(name),
      save: () => this.#save().finally(() => this.#wake(true)),
      clock,
    })
    this.freezer = new Freezer(memory?.frozenPath, clock)
    this.gate = new VolumeGate({
      memory: memory && { ...memory, path: join(dirname(memory.path), 'reserved-volumes.json') },
      onChange: () => this.#wake(true),
    })
    this.#options = options
    this.#known = new Map(known)
    this.#removedByUser = new Set(givenUp)
  }

  async look(signal: AbortSignal): Promise<ListedVolumes> {
    this.#lastReported = this.#format(await this.#mutex.run(() => this.#survey(signal), signal))
    return this.#lastReported
  }

  async *watch(signal: AbortSignal): AsyncIterable<ListedVolumes> {
    const queue = createAsyncQueue({ signal, itemsMax: 1, summary: true })
    this.#wake = queue.push
    void this.#follow(signal)
    this.data.setWatching(true)
    try {
      for await (const isToList of queue) {
        const work = (): Promise<Survey> => (isToList ? this.#survey(signal) : this.#classify())
        // Nothing is reported while the engine is unreachable. When the engine is reachable again,
        // `changes` triggers another check.
        const survey = await this.#mutex.run(work, signal).catch(() => undefined)
        const found = survey && this.#format(survey)
        if (found === undefined || equal(found, this.#lastReported)) continue
        this.#lastReported = found
        yield found
      }
    } finally {
      this.#cancelLook?.()
      this.data.setWatching(false)
    }
  }

  async forget(names: readonly string[]): Promise<void> {
    await this.#mutex.run(() => this.#forget(names), new AbortController().signal)
  }

  async #forget(names: readonly string[]): Promise<void> {
    this.#listed = new Map([...this.#listed].filter(([name]) => !names.includes(name)))
    for (const name of names) {
      await this.data.end(name)
      if (isDirectoryName(name)) continue
      // Deleting and adding the name moves it to the end of the set.
      for (const all of [this.#known, this.#removedByUser, this.#foreign]) all.delete(name)
      this.#removedByUser.add(name)
    }
    const excess = this.#removedByUser.size - limits.volumesPerNodeMax
    for (const name of [...this.#removedByUser].slice(0, Math.max(0, excess)))
      this.#removedByUser.delete(name)
    await this.#save()
    this.#wake(true)
  }

  usedNames(): readonly string[] {
    const claimed = [...this.#known].filter(([, { unclaimed }]) => unclaimed === undefined)
    const filled = [...this.data.records].filter(([, { hadFiles }]) => hadFiles)
    return [...new Set([...claimed, ...filled].map(([name]) => name))]
  }

  reservations(): readonly Reservation[] {
    return this.gate.reservations
  }

  async unreserve(name: string): Promise<void> {
    await this.gate.reserve([name], undefined)
  }

  wasFrozen(id: TaskId): boolean {
    return this.freezer.wasFrozen(id)
  }

  /** Returns a volume, or undefined if the volume does not exist or its disk is missing. */
  async find(name: string, signal: AbortSignal): Promise<FoundVolume | undefined> {
    const { listed, there } = await this.#mutex.run(() => this.#survey(signal), signal)
    return there.has(name) ? listed.get(name) : undefined
  }

  /** Creates a volume that no task has used yet, in place of any missing volume with that name. */
  async create(volume: NewVolume, signal: AbortSignal): Promise<FoundVolume> {
    return await this.#changing(volume.name, signal, async () => {
      const found = await this.#options.source.make(volume, signal)
      if (found.directory === undefined) return found
      // An engine does not repair a listed volume whose directory was deleted.
      if ((await inspectDirectory(found.directory)).type === 'absent')
        await mkdir(found.directory, { recursive: true })
      await this.#sync(found.directory)
      return found
    })
  }

  /** Removes a volume. Tasks may create it again only if a user has removed its primary. */
  async discard(name: string, signal: AbortSignal): Promise<void> {
    const isGivenUp = this.data.isRemovedElsewhere(name)
    await this.#changing(name, signal, () => this.#options.source.remove(name, signal))
    // A late report can make the managers send a task that expects the volume to exist here.
    if (isGivenUp) await this.forget([name])
  }

  async #changing<T>(name: string, signal: AbortSignal, change: () => Promise<T>): Promise<T> {
    return await this.#mutex.run(async () => {
      const result = await change()
      for (const all of [this.#known, this.#removedByUser, this.#foreign]) all.delete(name)
      await this.#save()
      this.#wake(true)
      return result
    }, signal)
  }

  /**
   * Ensures that the task's volumes exist and are recorded. Call this before the task's container
   * is created or started. If a volume is missing, throws `unavailable` with the volume's name and
   * creates nothing.
   */
  async place(task: Task, signal: AbortSignal): Promise<PlacedVolumes> {
    const { volumes = [] } = task
    await this.notice([task], signal)
    const lost = claimsOf(task).find(({ name }) => this.data.records.get(name)?.loss !== undefined)
    if (lost !== undefined)
      throw new CodedError('unavailable', formatTaskWait(missingVolumeWait(lost.name)))
    if (volumes.length === 0) return new Map()
    return await this.#mutex.run(() => this.#place(task, volumes, signal), signal)
  }

  async notice(tasks: readonly Task[], signal: AbortSignal): Promise<void> {
    const names = [...new Set(tasks.flatMap(claimsOf).map(({ name }) => name))]
    const isUnlisted = (name: string): boolean => !isDirectoryName(name) && !this.#listed.has(name)
    if (names.some(isUnlisted)) await this.#mutex.run(() => this.#survey(signal), signal)
    // An engine's own directory needs a second record only when it is copied or backed up.
    const checked = names.filter(
      (name) => this.hostPathOf(name) !== undefined || this.data.records.has(name),
    )
    await Promise.all(checked.map((name) => this.data.check(name)))
  }

  isListed(name: string): boolean {
    return this.#listed.has(name)
  }

  directoryOf(name: string): string | undefined {
    return this.#listed.get(name)?.directory ?? this.#known.get(name)?.folder
  }

  hostPathOf(name: string): string | undefined {
    return isDirectoryName(name) ? name : this.#listed.get(name)?.device
  }

  async #observe(name: string): Promise<Observation> {
    const hostPath = this.hostPathOf(name)
    if (hostPath !== undefined) {
      return await accessPath('observeDirectory', [hostPath]).catch(() => ({ type: 'unreadable' }))
    }
    const path = this.directoryOf(name)
    return path ? await observeDirectory(path) : { type: 'absent' }
  }

  /**
   * Checks the volumes again after the container was created. The check is necessary because the
   * engine silently creates an empty volume in place of a volume that has disappeared. Throws
   * `unavailable` if the engine has replaced a volume in this way since `place` was called.
   */
  async confirm(placed: PlacedVolumes): Promise<void> {
    const others = await this.#replaced(placed)
    if (others[0] !== undefined) throw missingError(others[0])
  }

  /**
   * Removes only the empty volumes that the engine created in place of missing volumes. Call this
   * after removing the container.
   */
  async undo(placed: PlacedVolumes, signal: AbortSignal): Promise<void> {
    for (const name of await this.#replaced(placed)) await this.#options.source.remove(name, signal)
  }

  async #replaced(placed: PlacedVolumes): Promise<readonly string[]> {
    const names: string[] = []
    for (const [name, { folder: directory, folderId: directoryId }] of placed) {
      const observed = await inspectDirectory(directory)
      if (observed.type === 'seen' && observed.directoryId !== directoryId) names.push(name)
    }
    return names
  }

  async #place(
    task: Task,
    volumes: readonly TaskVolume[],
    signal: AbortSignal,
  ): Promise<PlacedVolumes> {
    const { source } = this.#options
    const survey = await this.#survey(signal)
    const { listed, there } = survey
    this.#checkPermission(task.id, { volumes, survey })
    const placed = new Map<string, KnownVolume>()
    for (const { name, isNew } of volumes) {
      if (listed.get(name)?.isRemote === true) continue
      const found =
        listed.get(name) ?? (await source.make({ name, ...mountOf(task, name) }, signal))
      const { directory = '' } = found
      if (there.has(name) && !listed.has(name) && directory !== this.#known.get(name)?.folder) {
        this.#foreign.add(name)
        await source.remove(name, signal)
        throw missingError(name)
      }
      const observed = await inspectDirectory(directory)
      if (!there.has(name)) await this.#sync(directory)
      const known = updatedRecord(this.#known.get(name), directory, observed)
      const isNoted = !isNew || known.tasks.includes(task.id)
      const tasks = [...known.tasks, task.id].slice(-tasksMax)
      placed.set(name, isNoted ? known : { ...known, tasks })
    }
    if (this.#note(placed)) await this.#save()
    this.#lookMs = lookMsMin
    this.#scheduleCheck(lookMsMin)
    return placed
  }

  /**
   * Throws if a volume does not exist and the task has no permission to create it. The error names
   * the first such volume.
   */
  #checkPermission(
    id: TaskId,
    { volumes, survey }: { readonly volumes: readonly TaskVolume[]; readonly survey: Survey },
  ): void {
    const { names, missing } = this.#format(survey)
    const isDiskAway = names.length === 0 && missing.length > 0
    for (const { name, isNew } of volumes) {
      if (survey.there.has(name) || this.#removedByUser.has(name)) continue
      if (!isNew || isDiskAway || missing.includes(name)) throw missingError(name)
      // A task is permitted to create a volume only once. If the task has already created the
      // volume and the volume is now missing, the task fails. The managers do not grant the
      // permission again, so the replacement task waits until the volume is back.
      const isUsed = this.#known.get(name)?.tasks.includes(id) === true
      if (isUsed) throw missingError(name, 'failed-precondition')
    }
  }

  async #survey(signal: AbortSignal): Promise<Survey> {
    const found = await this.#options.source.list(signal)
    const births = found.map(async ({ name, home = '' }) => {
      const birthMs = home === '' ? undefined : await creationTimeOf(home)
      return birthMs === undefined ? [] : [[name, birthMs] as const]
    })
    this.#creationTimes = new Map((await Promise.all(births)).flat())
    const before = [...this.#listed.keys()]
    this.#listed = new Map(found.map((volume) => [volume.name, volume]))
    if (before.some((name) => !this.#listed.has(name))) this.data.reviewSoon()
    await this.#noteUnclaimed()
    return await this.#classify()
  }

  /**
   * Records new or recreated volumes that no task has used. A volume is skipped if the agent cannot
   * access its directory, because the agent could not detect the loss of that volume.
   */
  async #noteUnclaimed(): Promise<void> {
    const found = new Map<string, KnownVolume>()
    for (const { name, directory } of this.#listed.values()) {
      const known = this.#known.get(name)
      const createdAtMs = this.#creationTimes.get(name)
      if (directory === undefined || createdAtMs === undefined) continue
      // The record of a volume that a task has used is never replaced here.
      const { unclaimed } = known ?? {}
      const isAnew = unclaimed !== undefined && unclaimed.createdAtMs !== createdAtMs
      const hasRoom = this.#known.size + found.size < limits.volumesPerNodeMax
      if (!isAnew && (known !== undefined || !hasRoom)) continue
      const observed = await inspectDirectory(directory)
      if (observed.type !== 'seen') continue
      found.set(name, {
        ...updatedRecord(undefined, directory, observed),
        unclaimed: { createdAtMs },
      })
    }
    if (this.#note(found)) this.#saveSoon()
  }

  async #classify(): Promise<Survey> {
    const listed = this.#listed
    const there = new Set(listed.keys())
    const missing: string[] = []
    const removed: string[] = []
    const changed = new Map<string, KnownVolume>()
    let hasEmpty = false
    let isForgotten = false
    for (const [name, known] of this.#known) {
      const directory = listed.get(name)?.directory ?? known.folder
      const observed = await inspectDirectory(directory)
      const isForeign = this.#foreign.has(name) && !listed.has(name)
      if (!isForeign && isPresent(known, { isListed: listed.has(name), observed })) {
        there.add(name)
        const { unclaimed } = known
        const now = {
          ...updatedRecord(known, directory, observed),
          ...defined({ unclaimed }),
        }
        if (!equal(now, known)) changed.set(name, now)
        hasEmpty ||= observed.type === 'seen' && !now.hadFiles && unclaimed === undefined
      } else {
        there.delete(name)
        if (!isRemoved(known, observed)) missing.push(name)
        else if (known.unclaimed === undefined) removed.push(name)
        else isForgotten = this.#known.delete(name)
      }
    }
    const excess = Math.max(0, this.#known.size - limits.volumesPerNodeMax)
    for (const name of removed.slice(0, excess)) this.#known.delete(name)
    if (this.#note(changed) || isForgotten || this.#isUnsaved) this.#saveSoon()
    const mostMs = missing.length > 0 ? missingLookMsMax : emptyLookMsMax
    if (missing.length > 0 || hasEmpty) this.#scheduleCheck(Math.min(this.#lookMs, mostMs))
    this.#lookMs = Math.min(this.#lookMs * 2, mostMs)
    return { listed, there, missing, removed }
  }

  #scheduleCheck(ms: number): void {
    this.#cancelLook?.()
    this.#cancelLook = this.#options.clock.after(ms, () => this.#wake(false))
  }

  /**
   * Builds the report for the managers. Volumes that tasks have used come first, because the list
   * may be truncated.
   */
  #format({ listed, there, missing, removed }: Survey): ListedVolumes {
    const isRemote = (name: string): boolean => listed.get(name)?.isRemote === true
    const isOwn = (known: KnownVolume | undefined): boolean =>
      known !== undefined && known.unclaimed === undefined
    const own = [...there].filter((name) => isOwn(this.#known.get(name)))
    const all = [...new Set([...own, ...this.#removedByUser, ...there])]
    // Omit names that are too long for the managers. Third-party volume drivers may allow such
    // names.
    const cut = (names: readonly string[]): readonly string[] =>
      names
        .filter(({ length }) => length <= limits.volumeNameCharactersMax)
        .slice(0, limits.volumesPerNodeMax)
        .sort()
    const names = cut(all.filter((name) => !isRemote(name)))
    const reserved = this.reservations()
    const data = this.data.reports()
    const deleted = cut(removed.filter((name) => !this.data.isRemoving(name)))
    const givenUp = [...this.#removedByUser].filter((name) => !there.has(name))
    return {
      names,
      present: names.flatMap((name) => {
        if (!there.has(name)) return []
        const createdAtMs = this.#creationTimes.get(name)
        return [{ name, ...defined({ createdAtMs, ownLabel: listed.get(name)?.ownLabel }) }]
      }),
      remote: cut(all.filter(isRemote)),
      missing: missing.toSorted(),
      ...(deleted.length === 0 ? {} : { deleted }),
      ...(givenUp.length === 0 ? {} : { givenUp }),
      ...(data.length === 0 ? {} : { data }),
      ...(reserved.length === 0 ? {} : { reserved }),
    }
  }

  async #follow(signal: AbortSignal): Promise<void> {
    const { source, clock } = this.#options
    while (!signal.aborted) {
      try {
        for await (const _ of source.changes(signal)) this.#wake(true)
      } catch {
        // The executor's event stream already logs that the engine is unreachable.
      }
      await clock.sleep(retryMs, signal).catch(() => undefined)
    }
  }

  /** Updates the records and reports whether they need to be saved. */
  #note(volumes: ReadonlyMap<string, KnownVolume>): boolean {
    let isChanged = false
    for (const [name, known] of volumes) {
      isChanged =
        this.#removedByUser.delete(name) || !equal(known, this.#known.get(name)) || isChanged
      this.#known.set(name, known)
    }
    return isChanged
  }

  #saveSoon(): void {
    const { memory } = this.#options
    this.#isUnsaved = false
    memory?.files.writeSoon(memory.path, this.#text(), () => this.#saveLater())
  }

  /** Lets the next check repeat a failed write, because a full disk may have room by then. */
  #saveLater(): void {
    this.#isUnsaved = true
    this.#scheduleCheck(Math.min(this.#lookMs, saveRetryMsMax))
  }

  async #save(): Promise<void> {
    const { memory } = this.#options
    await memory?.files.write(memory.path, this.#text()).catch((error: unknown) => {
      this.#saveLater()
      throw error
    })
    if (this.#importedPath !== undefined) await memory?.files.remove(this.#importedPath)
    this.#importedPath = undefined
  }

  #text(): string {
    const volumes = Object.fromEntries(this.#known)
    const data = Object.fromEntries(this.data.records)
    return JSON.stringify({ volumes, givenUp: [...this.#removedByUser], data })
  }

  /**
   * Syncs a new volume's directory to disk. Otherwise, after a power failure, the agent's record of
   * the volume could exist without the directory. The volume would then count as missing forever.
   */
  async #sync(directory: string): Promise<void> {
    const { memory } = this.#options
    for (const each of [directory, dirname(directory), dirname(dirname(directory))]) {
      // Errors are ignored. If the agent cannot access a volume's directory, the agent never
      // reports that volume as missing, so the sync is not needed.
      await memory?.files.disk.syncDirectory(each).catch(() => undefined)
    }
  }
}

export function mountOf({ spec }: Task, name: string): Pick<NewVolume, 'volume'> {
  const mounts = spec.container.mounts ?? []
  const { volume } = mounts.find(({ type, source }) => type === 'volume' && source === name) ?? {}
  return volume === undefined ? {} : { volume }
}

/**
 * Returns the error for a missing volume. With the code `unavailable`, the task is retried after
 * the node has reported its volumes again.
 */
function missingError(
  name: string,
  code: 'unavailable' | 'failed-precondition' = 'unavailable',
): CodedError {
  const text = `volume ${name} is missing from this node; check that its disk is mounted, and run "agent status" for the other remedies`
  return new CodedError(code, text)
}
