// Volumes: folders that outlive containers, by name.
//
//   volumes/NAME/volume.json     what it is: labels, options, whether anybody named it
//   volumes/NAME/_data           what containers see
//
// An empty one is filled with what the image has at its place, at its first use.

import { dirname, join } from 'node:path'
import { CodedError } from '../../../core/base/error.ts'
import type { Labels } from '../../../core/object/meta.ts'
import type { Clock } from '../../base/clock.ts'
import type { DurableFiles } from '../../storage/durable-files.ts'
import { checkShape, type Shape } from './stored-shape.ts'
import { fillVolume, type PlaceInImage } from './volume-fill.ts'

export interface Volume {
  readonly name: string
  readonly createdAtMs: number
  readonly labels: Labels
  /** Of driver `local`: type, device, o, as for mount(8). */
  readonly options: Readonly<Record<string, string>>
  /** Nobody named it: it goes with its container. */
  readonly isAnonymous: boolean
}

export interface VolumeStore {
  /**
   * Makes it unless it is there; on the disk when it resolves. Throws invalid-argument for a name that
   * cannot be one, disk-full.
   */
  readonly ensure: (volume: Volume) => Promise<Volume>
  readonly find: (name: string) => Volume | undefined
  readonly list: () => readonly Volume[]
  /** Where its files are. */
  readonly directoryOf: (name: string) => string
  /** Fills it from the image's folder at that path, if it has nothing yet. */
  readonly fill: (name: string, image: PlaceInImage) => Promise<void>
  /** With all its files. Fine when gone. */
  readonly remove: (name: string) => Promise<void>
  /** Calls back when one has come or gone; returns how to stop that. */
  readonly listen: (listener: () => void) => () => void
}

export interface VolumesOptions {
  readonly directory: string
  readonly files: DurableFiles
  readonly clock: Pick<Clock, 'nowMs'>
}

/** As Docker. */
const namePattern = /^[a-zA-Z0-9][a-zA-Z0-9_.-]{1,254}$/
/** Before the name of one that is being removed: no volume's name begins so. */
const goneMark = '.gone-'
/** Of the file system. */
const nameLengthMax = 255
const openMode = 0o755

export function openVolumes({ directory, files, clock }: VolumesOptions): VolumeStore {
  const { disk } = files
  const pathOf = (name: string): string => join(directory, checkedName(name))
  const gonePathOf = (name: string): string =>
    join(directory, `${goneMark}${name}`.slice(0, nameLengthMax))
  const known = new Map<string, Volume>()
  /** Making and removing of one name come one after the other. */
  const queue = createKeyedQueue()
  const listeners = new Set<() => void>()
  const tell = (): void => {
    for (const listener of [...listeners]) listener()
  }

  /** What is there by that name. Files without a description are somebody's all the same. */
  const look = (name: string): Volume | undefined => {
    const path = join(pathOf(name), 'volume.json')
    const remedy = 'the files of the volume are all there, its labels are not'
    const found = files.read(path, { parse: parseVolume, remedy })
    if (found.type === 'value') return { ...found.value, name }
    const isLeftover =
      found.type === 'absent' && files.list(join(pathOf(name), '_data'))?.length === 0
    if (isLeftover) return undefined
    // As one with a name, so that it goes by a person's word alone.
    const described = { labels: {}, options: {}, isAnonymous: false }
    const volume = { name, createdAtMs: clock.nowMs(), ...described }
    files.writeSoon(path, JSON.stringify(volume))
    return volume
  }
  const make = async (volume: Volume): Promise<Volume> => {
    const path = pathOf(volume.name)
    const found = known.get(volume.name) ?? look(volume.name)
    if (found === undefined) {
      for (const each of [path, join(path, '_data')]) await disk.makeDirectory(each, openMode)
      const named = [dirname(directory), directory].map((each) => disk.syncDirectory(each))
      await Promise.all([files.write(join(path, 'volume.json'), JSON.stringify(volume)), ...named])
    }
    known.set(volume.name, found ?? volume)
    tell()
    return found ?? volume
  }

  for (const name of files.list(directory) ?? []) {
    if (name.startsWith(goneMark)) {
      // What an earlier agent has begun; it is tried again at each start.
      const removed = name.slice(goneMark.length)
      queue.run(removed, () => disk.remove(join(directory, name))).catch(() => undefined)
    }
    const volume = namePattern.test(name) ? look(name) : undefined
    if (volume !== undefined) known.set(name, volume)
  }
  return {
    ensure: async (volume) => {
      // One that is just being removed is made anew.
      const found = queue.isBusy(volume.name) ? undefined : known.get(volume.name)
      return found ?? (await queue.run(volume.name, () => make(volume)))
    },
    find: (name) => known.get(name),
    list: () => [...known.values()],
    directoryOf: (name) => join(pathOf(name), '_data'),
    fill: (name, place) => fillVolume(pathOf(name), place),
    remove: (name) =>
      queue.run(name, async () => {
        if (!known.has(name)) return
        const gone = gonePathOf(name)
        await disk.remove(gone)
        // First out of sight: a loss of power must not leave half of it.
        await disk.rename(pathOf(name), gone)
        known.delete(name)
        tell()
        await disk.syncDirectory(directory)
        await disk.remove(gone)
      }),
    listen: (listener) => {
      listeners.add(listener)
      return () => listeners.delete(listener)
    },
  }
}

const shape: Shape<Volume> = {
  name: 'text',
  createdAtMs: 'number',
  labels: 'record',
  options: 'record',
  isAnonymous: 'flag',
}

function parseVolume(text: string): Volume {
  return checkShape(shape, JSON.parse(text))
}

interface KeyedQueue {
  /** Runs it when all earlier ones of the key are done. */
  readonly run: <T>(key: string, task: () => Promise<T>) => Promise<T>
  readonly isBusy: (key: string) => boolean
}

function createKeyedQueue(): KeyedQueue {
  const last = new Map<string, Promise<unknown>>()
  return {
    run: async (key, task) => {
      const done = (last.get(key) ?? Promise.resolve()).then(task)
      const settled = done.catch(() => undefined)
      last.set(key, settled)
      try {
        return await done
      } finally {
        if (last.get(key) === settled) last.delete(key)
      }
    },
    isBusy: (key) => last.has(key),
  }
}

function checkedName(name: string): string {
  if (namePattern.test(name)) return name
  throw new CodedError(
    'invalid-argument',
    `volume name ${JSON.stringify(name)}: 2 to 255 of [a-zA-Z0-9_.-], the first a letter or digit`,
  )
}
