// Named volumes of this node, for both runtimes: which there are, which are missing, and which may be made. An empty
// folder in the place of a database would be made here, so here is the last word on it.
//
//   in the engine's list, with files, or never had any      it is there
//   in the list, without the files that it had              missing, unless it is the same folder: emptied by its owner
//   not in the list, but its folder has files               it is there again: the engine is told so
//   not in the list, nor is the folder that it was in       missing: a disk is not mounted
//   not in the list, but the folder that it was in is       removed behind the agent, or never there: made with leave
//
// What tasks have had here stands in a small file, written before a container can write to the volume. So a reboot
// without the disk is told from a first start, also without managers; and the leave that a task has from them is good
// for one time. Only a person's word on the agent's own socket takes a name out of that file. Unclaimed volumes, which no
// task has had yet, stand there too, for a task may come to want their data; they go as their owner likes.
//
// A volume is known by its name and by the birth of its folder. What engines call its time of creation is that of the
// last change, in seconds: two nodes that make one for the same service would have the same.

import { dirname } from 'node:path'
import { defined } from '../../core/base/defined.ts'
import { equal } from '../../core/base/equal.ts'
import { CodedError } from '../../core/base/error.ts'
import type { TaskId } from '../../core/base/id.ts'
import { limits } from '../../core/base/limits.ts'
import { list, number, record, text } from '../../core/base/loose-json.ts'
import type { Mount } from '../../core/object/service.ts'
import type { Task } from '../../core/object/task.ts'
import type { TaskVolume } from '../../core/object/volume.ts'
import { createAsyncQueue } from '../../net/base/async-queue.ts'
import { createSemaphore } from '../../net/base/semaphore.ts'
import type { Clock } from '../base/clock.ts'
import type { DurableFiles } from '../storage/durable-files.ts'
import type { ListedVolumes, NamedVolumes } from './executor.ts'
import {
  birthOf,
  isRemoved,
  isThere,
  type KnownVolume,
  lookAt,
  recall,
} from './volume-directory.ts'

/** Volumes as one runtime has them. */
export interface VolumeSource {
  /** Those with a name. */
  readonly list: (signal: AbortSignal) => Promise<readonly FoundVolume[]>
  /** One more each time that some may have come or gone, and at the beginning. Ends when the signal aborts. */
  readonly changes: (signal: AbortSignal) => AsyncIterable<void>
  /** Makes it, or takes over the folder that is there by that name. Fine when it is known. */
  readonly make: (volume: NewVolume, signal: AbortSignal) => Promise<FoundVolume>
  /** Fine when gone. Throws conflict while a container has it. */
  readonly remove: (name: string, signal: AbortSignal) => Promise<void>
}

export interface FoundVolume {
  readonly name: string
  /** The folder that was made with it; absent or '': it has none. */
  readonly home?: string
  /** Where its files are; absent: something is mounted there while a container runs, and only then. */
  readonly directory?: string
  /** Its files are no node's own (the network's, another driver's), or are kept in memory. */
  readonly isRemote?: boolean
}

export interface NewVolume {
  readonly name: string
  /** As the task has asked for it. */
  readonly volume?: NonNullable<Mount['volume']>
}

export interface VolumeKeeperOptions {
  readonly source: VolumeSource
  /** Where what tasks have had is remembered; absent: in memory only. */
  readonly memory?: VolumeMemory
  readonly clock: Clock
}

export interface VolumeMemory {
  readonly path: string
  readonly files: DurableFiles
}

/** The volumes that a task's container is made on. */
export type PlacedVolumes = ReadonlyMap<string, KnownVolume>

/** What the engine's list and the folders say together. */
interface Survey {
  readonly listed: ReadonlyMap<string, FoundVolume>
  readonly there: ReadonlySet<string>
  /** Once here, and on a disk that is not there. */
  readonly missing: readonly string[]
}

const retryMs = 2_000
/** Until the folders are looked at again: a disk may be mounted, a new volume may have files by now. Doubled each time. */
const lookMsMin = 1_000
const missingLookMsMax = 10_000
const emptyLookMsMax = 10 * 60_000
/** Of a volume; only the last ones can still be here. */
const tasksMax = 32

export class VolumeKeeper implements NamedVolumes {
  readonly #options: VolumeKeeperOptions
  readonly #known: Map<string, KnownVolume>
  /** A person has removed them here: made anew where a task needs them, whatever managers have heard. */
  readonly #givenUp: Set<string>
  /** One after the other: two tasks may want the same volume. */
  readonly #turn = createSemaphore(1)
  #listed: ReadonlyMap<string, FoundVolume> = new Map()
  /** Their files are where this engine does not look: another one has made them, or it had another data folder. */
  readonly #foreign = new Set<string>()
  /** When those were made. */
  #births: ReadonlyMap<string, number> = new Map()
  /** What was told last, to whoever has asked. */
  #told: ListedVolumes | undefined
  #lookMs = lookMsMin
  /** True: the engine is to be asked too. */
  #wake: (isToList: boolean) => void = () => undefined
  #cancelLook: (() => void) | undefined

  constructor(options: VolumeKeeperOptions) {
    const { known, givenUp } = load(options.memory)
    this.#options = options
    this.#known = new Map(known)
    this.#givenUp = new Set(givenUp)
  }

  async look(signal: AbortSignal): Promise<ListedVolumes> {
    this.#told = this.#format(await this.#turn.run(() => this.#survey(signal), signal))
    return this.#told
  }

  async *watch(signal: AbortSignal): AsyncIterable<ListedVolumes> {
    const queue = createAsyncQueue({ signal, itemsMax: 1, summary: true })
    this.#wake = queue.push
    void this.#follow(signal)
    try {
      for await (const isToList of queue) {
        const work = (): Promise<Survey> => (isToList ? this.#survey(signal) : this.#judge())
        // An engine that is away says nothing of them; when it is back, `changes` begins anew.
        const survey = await this.#turn.run(work, signal).catch(() => undefined)
        const found = survey && this.#format(survey)
        if (found === undefined || equal(found, this.#told)) continue
        this.#told = found
        yield found
      }
    } finally {
      this.#cancelLook?.()
    }
  }

  async forget(names: readonly string[]): Promise<void> {
    for (const name of names) {
      this.#known.delete(name)
      // The newest come last.
      this.#givenUp.delete(name)
      this.#givenUp.add(name)
    }
    const excess = this.#givenUp.size - limits.volumesPerNodeMax
    for (const name of [...this.#givenUp].slice(0, Math.max(0, excess))) this.#givenUp.delete(name)
    await this.#save()
    this.#wake(true)
  }

  /**
   * Before a container of the task is made or started: its volumes are there and remembered when it resolves. Throws
   * unavailable, with their names, if some are missing; nothing is made then.
   */
  async place(task: Task, signal: AbortSignal): Promise<PlacedVolumes> {
    const { volumes = [] } = task
    if (volumes.length === 0) return new Map()
    return await this.#turn.run(() => this.#place(task, volumes, signal), signal)
  }

  /**
   * After the container was made: an engine that does not find a volume makes an empty one by itself. Throws
   * unavailable if it has done so since `place`.
   */
  async confirm(placed: PlacedVolumes): Promise<void> {
    const others = await this.#replaced(placed)
    if (others[0] !== undefined) throw missingError(others[0])
  }

  /** The container is gone again. So is what the engine has made for it, and nothing else. */
  async undo(placed: PlacedVolumes, signal: AbortSignal): Promise<void> {
    for (const name of await this.#replaced(placed)) await this.#options.source.remove(name, signal)
  }

  async #replaced(placed: PlacedVolumes): Promise<readonly string[]> {
    const names: string[] = []
    for (const [name, { folder: directory, folderId: directoryId }] of placed) {
      const observed = await lookAt(directory)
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
    this.#checkLeave(task.id, { volumes, survey })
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
      const observed = await lookAt(directory)
      if (!there.has(name)) await this.#sync(directory)
      const known = recall(this.#known.get(name), directory, observed)
      const isNoted = !isNew || known.tasks.includes(task.id)
      const tasks = [...known.tasks, task.id].slice(-tasksMax)
      placed.set(name, isNoted ? known : { ...known, tasks })
    }
    if (this.#note(placed)) await this.#save()
    this.#lookMs = lookMsMin
    this.#lookLater(lookMsMin)
    return placed
  }

  /** Throws for the first volume that is not there and may not be made. */
  #checkLeave(
    id: TaskId,
    { volumes, survey }: { readonly volumes: readonly TaskVolume[]; readonly survey: Survey },
  ): void {
    const { names, missing } = this.#format(survey)
    const isDiskAway = names.length === 0 && missing.length > 0
    for (const { name, isNew } of volumes) {
      if (survey.there.has(name) || this.#givenUp.has(name)) continue
      if (!isNew || isDiskAway || missing.includes(name)) throw missingError(name)
      // Managers will not give this leave again, and then the task waits.
      const isUsed = this.#known.get(name)?.tasks.includes(id) === true
      if (isUsed) throw missingError(name, 'failed-precondition')
    }
  }

  // What there is

  async #survey(signal: AbortSignal): Promise<Survey> {
    const found = await this.#options.source.list(signal)
    const births = found.map(async ({ name, home = '' }) => {
      const birthMs = home === '' ? undefined : await birthOf(home)
      return birthMs === undefined ? [] : [[name, birthMs] as const]
    })
    this.#births = new Map((await Promise.all(births)).flat())
    this.#listed = new Map(found.map((volume) => [volume.name, volume]))
    await this.#noteUnclaimed()
    return await this.#judge()
  }

  /** Those that are new, or were made anew. Where folders cannot be seen, nobody can say later that one is missing. */
  async #noteUnclaimed(): Promise<void> {
    const found = new Map<string, KnownVolume>()
    for (const { name, directory } of this.#listed.values()) {
      const known = this.#known.get(name)
      const createdAtMs = this.#births.get(name)
      if (directory === undefined || createdAtMs === undefined) continue
      // What a task has had stays known as it was.
      const { unclaimed } = known ?? {}
      const isAnew = unclaimed !== undefined && unclaimed.createdAtMs !== createdAtMs
      const hasRoom = this.#known.size + found.size < limits.volumesPerNodeMax
      if (!isAnew && (known !== undefined || !hasRoom)) continue
      const observed = await lookAt(directory)
      if (observed.type !== 'seen') continue
      found.set(name, { ...recall(undefined, directory, observed), unclaimed: { createdAtMs } })
    }
    if (this.#note(found)) this.#saveSoon()
  }

  async #judge(): Promise<Survey> {
    const listed = this.#listed
    const there = new Set(listed.keys())
    const missing: string[] = []
    const removed: string[] = []
    const changed = new Map<string, KnownVolume>()
    let hasEmpty = false
    let isForgotten = false
    for (const [name, known] of this.#known) {
      const directory = listed.get(name)?.directory ?? known.folder
      const observed = await lookAt(directory)
      const isForeign = this.#foreign.has(name) && !listed.has(name)
      if (!isForeign && isThere(known, { isListed: listed.has(name), observed })) {
        there.add(name)
        const { unclaimed } = known
        const now = {
          ...recall(known, directory, observed),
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
    if (this.#note(changed) || isForgotten) this.#saveSoon()
    const mostMs = missing.length > 0 ? missingLookMsMax : emptyLookMsMax
    if (missing.length > 0 || hasEmpty) this.#lookLater(Math.min(this.#lookMs, mostMs))
    this.#lookMs = Math.min(this.#lookMs * 2, mostMs)
    return { listed, there, missing }
  }

  #lookLater(ms: number): void {
    this.#cancelLook?.()
    this.#cancelLook = this.#options.clock.after(ms, () => this.#wake(false))
  }

  /** What a task has had comes first: there may be more than managers are told of. */
  #format({ listed, there, missing }: Survey): ListedVolumes {
    const isRemote = (name: string): boolean => listed.get(name)?.isRemote === true
    const isOwn = (known: KnownVolume | undefined): boolean =>
      known !== undefined && known.unclaimed === undefined
    const own = [...there].filter((name) => isOwn(this.#known.get(name)))
    const all = [...new Set([...own, ...this.#givenUp, ...there])]
    // Other drivers may have other bounds.
    const cut = (names: readonly string[]): readonly string[] =>
      names
        .filter(({ length }) => length <= limits.volumeNameCharactersMax)
        .slice(0, limits.volumesPerNodeMax)
        .sort()
    const names = cut(all.filter((name) => !isRemote(name)))
    return {
      names,
      present: names.flatMap((name) => {
        if (!there.has(name)) return []
        const createdAtMs = this.#births.get(name)
        return [{ name, ...defined({ createdAtMs }) }]
      }),
      remote: cut(all.filter(isRemote)),
      missing: missing.toSorted(),
    }
  }

  async #follow(signal: AbortSignal): Promise<void> {
    const { source, clock } = this.#options
    while (!signal.aborted) {
      try {
        for await (const _ of source.changes(signal)) this.#wake(true)
      } catch {
        // The executor's own stream of events says in the log that the engine is away.
      }
      await clock.sleep(retryMs, signal).catch(() => undefined)
    }
  }

  // What is remembered

  /** True if that is to be written down. */
  #note(volumes: ReadonlyMap<string, KnownVolume>): boolean {
    let isChanged = false
    for (const [name, known] of volumes) {
      isChanged = this.#givenUp.delete(name) || !equal(known, this.#known.get(name)) || isChanged
      this.#known.set(name, known)
    }
    return isChanged
  }

  #saveSoon(): void {
    const { memory } = this.#options
    memory?.files.writeSoon(memory.path, this.#text())
  }

  async #save(): Promise<void> {
    const { memory } = this.#options
    await memory?.files.write(memory.path, this.#text())
  }

  #text(): string {
    const volumes = Object.fromEntries(this.#known)
    return JSON.stringify({ volumes, givenUp: [...this.#givenUp] })
  }

  /** A loss of power must not leave a name that is remembered and no folder: it would be missing for ever. */
  async #sync(directory: string): Promise<void> {
    const { memory } = this.#options
    for (const each of [directory, dirname(directory), dirname(dirname(directory))]) {
      // Where the engine's folders are not to be seen, they are not missed either.
      await memory?.files.disk.syncDirectory(each).catch(() => undefined)
    }
  }
}

function mountOf({ spec }: Task, name: string): Pick<NewVolume, 'volume'> {
  const mounts = spec.container.mounts ?? []
  const { volume } = mounts.find(({ type, source }) => type === 'volume' && source === name) ?? {}
  return volume === undefined ? {} : { volume }
}

/** Unavailable: the engine is well, but the task is to be tried again once it has said anew what there is. */
function missingError(
  name: string,
  code: 'unavailable' | 'failed-precondition' = 'unavailable',
): CodedError {
  const text = `volume ${name} was on this node and is not there: mount its disk, or give it up with "agent volume rm -f ${name}"`
  return new CodedError(code, text)
}

function load(memory: VolumeMemory | undefined): {
  readonly known: readonly (readonly [string, KnownVolume])[]
  readonly givenUp: readonly string[]
} {
  const remedy =
    'a volume that is missing now may be made anew, empty: look whether all disks are mounted'
  const found = memory?.files.read(memory.path, { parse, remedy })
  return found?.type === 'value' ? found.value : { known: [], givenUp: [] }
}

function parse(json: string): ReturnType<typeof load> {
  const value = record(JSON.parse(json))
  if (value['volumes'] === undefined) throw new Error('it has no volumes')
  const known = Object.entries(record(value['volumes'])).map(([name, volume]) => {
    const { folder, folderId, rootId, hadFiles, tasks, unclaimed } = record(volume)
    const ids = { folderId: text(folderId), rootId: text(rootId), tasks: list(tasks).map(text) }
    const known = { folder: text(folder), ...ids, hadFiles: hadFiles === true }
    const createdAtMs = number(record(unclaimed)['createdAtMs'])
    return [
      name,
      unclaimed === undefined ? known : { ...known, unclaimed: { createdAtMs } },
    ] as const
  })
  return { known, givenUp: list(value['givenUp']).map(text) }
}
