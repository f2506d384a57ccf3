// Stores volumes, which are named directories that outlive containers.
//
//   volumes/NAME/volume.json     the volume's labels, options and anonymous flag
//   volumes/NAME/_data           the files that containers see
//
// On first use, an empty volume is filled with the image's files at its mount point. A volume with
// options keeps its files on another file system, which drivers/volume-mounts.ts mounts.

import { dirname, join } from 'node:path'
import { CodedError } from '../../../core/base/error.ts'
import type { Labels } from '../../../core/object/meta.ts'
import { createKeyedQueue } from '../../../net/base/keyed-queue.ts'
import type { Clock } from '../../base/clock.ts'
import { isAbsent } from '../../storage/disk.ts'
import type { DurableFiles } from '../../storage/durable-files.ts'
import { hasOptions } from './drivers/volume-options.ts'
import { checkShape, type Shape } from './stored-shape.ts'
import { fillVolume, type PlaceInImage } from './volume-fill.ts'

export interface Volume {
  readonly name: string
  readonly createdAtMs: number
  readonly labels: Labels
  /** The options of the `local` driver (type, device and o), as for mount(8). */
  readonly options: Readonly<Record<string, string>>
  /** Whether the name was generated. An anonymous volume is removed with its container. */
  readonly isAnonymous: boolean
}

export interface VolumeStore {
  /**
   * Creates the volume unless it exists, and resolves when it is on disk. Throws `invalid-argument`
   * for an invalid name, or `disk-full`.
   */
  readonly ensure: (volume: Volume) => Promise<Volume>
  readonly find: (name: string) => Volume | undefined
  readonly list: () => readonly Volume[]
  /** Replaces the options of an existing volume. */
  readonly setOptions: (name: string, options: Volume['options']) => Promise<void>
  /**
   * Returns the directory that contains the volume's files. For a volume with options, this is a
   * mount point, and any access to it blocks if the volume's server does not respond.
   */
  readonly directoryOf: (name: string) => string
  /** Returns the volume's own directory, which exists as long as the volume does. */
  readonly homeOf: (name: string) => string
  /** Copies the image's files into the volume if the volume is empty and has no options. */
  readonly fill: (name: string, image: PlaceInImage) => Promise<void>
  /** Removes the volume and its files, if it exists. A mounted file system keeps its files. */
  readonly remove: (name: string) => Promise<void>
  /**
   * Registers a listener that is called when a volume is created, changed or removed. Returns a
   * function that removes the listener.
   */
  readonly listen: (listener: VolumeListener) => () => void
}

type VolumeListener = (change: 'created' | 'changed' | 'removed', name: string) => void

export interface VolumesOptions {
  readonly directory: string
  readonly files: DurableFiles
  readonly clock: Pick<Clock, 'nowMs'>
}

/** Returns the directory for the mount points of the volumes that are stored in `directory`. */
export function mountsDirectoryOf(directory: string): string {
  return join(dirname(directory), 'mounts')
}

/** Volume names follow the same rule as in Docker. */
const namePattern = /^[a-zA-Z0-9][a-zA-Z0-9_.-]{1,254}$/
/** The prefix for a volume that is being removed. No valid volume name starts with it. */
const goneMark = '.gone-'
/** The file system's limit on the length of a name. */
const nameLengthMax = 255
const openMode = 0o755

export function openVolumes({ directory, files, clock }: VolumesOptions): VolumeStore {
  const { disk } = files
  const pathOf = (name: string): string => join(directory, checkedName(name))
  const gonePathOf = (name: string): string =>
    join(directory, `${goneMark}${name}`.slice(0, nameLengthMax))
  const known = new Map<string, Volume>()
  const isMountable = (name: string): boolean => hasOptions(known.get(name)?.options ?? {})
  /** Serializes the creation and removal of each volume. */
  const queue = createKeyedQueue()
  const listeners = new Set<VolumeListener>()
  const notify: VolumeListener = (change, name) => {
    for (const listener of [...listeners]) listener(change, name)
  }

  /**
   * Reads a volume from disk. A directory that has files but no volume.json still counts as a
   * volume.
   */
  const look = (
    name: string,
    listData = (path: string) => files.list(path),
  ): Volume | undefined => {
    const path = join(pathOf(name), 'volume.json')
    const remedy = "the volume's files are intact, but its labels are lost"
    const found = files.read(path, { parse: parseVolume, remedy })
    if (found.type === 'value') return { ...found.value, name }
    const isLeftover =
      found.type === 'absent' && listData(join(pathOf(name), '_data'))?.length === 0
    if (isLeftover) return undefined
    // A directory without volume.json is treated as a named volume. This choice is the safe one,
    // because named volumes are never removed automatically.
    const described = { labels: {}, options: {}, isAnonymous: false }
    const volume = { name, createdAtMs: clock.nowMs(), ...described }
    files.writeSoon(path, JSON.stringify(volume))
    return volume
  }
  /** Like `look`, after the agent's start. */
  const lookLater = async (name: string): Promise<Volume | undefined> => {
    const names = await disk
      .list(join(pathOf(name), '_data'))
      .catch((error: unknown) => (isAbsent(error) ? [] : undefined))
    await files.preload([join(pathOf(name), 'volume.json')])
    return look(name, () => names)
  }
  const make = async (volume: Volume): Promise<Volume> => {
    const path = pathOf(volume.name)
    const found = known.get(volume.name) ?? (await lookLater(volume.name))
    if (found === undefined) {
      for (const each of [path, join(path, '_data')]) await disk.makeDirectory(each, openMode)
      const named = [dirname(directory), directory].map((each) => disk.syncDirectory(each))
      await Promise.all([files.write(join(path, 'volume.json'), JSON.stringify(volume)), ...named])
    }
    known.set(volume.name, found ?? volume)
    notify(found === undefined ? 'created' : 'changed', volume.name)
    return found ?? volume
  }

  for (const name of files.list(directory) ?? []) {
    if (name.startsWith(goneMark)) {
      // Finish removing a volume that the agent began to remove before it restarted. If this fails,
      // the next startup tries again.
      const removed = name.slice(goneMark.length)
      queue.run(removed, () => disk.remove(join(directory, name))).catch(() => undefined)
    }
    const volume = namePattern.test(name) ? look(name) : undefined
    if (volume !== undefined) known.set(name, volume)
  }
  return {
    ensure: async (volume) => {
      // If the volume is being removed, wait for the removal and then create the volume again.
      const found = queue.isBusy(volume.name) ? undefined : known.get(volume.name)
      return found ?? (await queue.run(volume.name, () => make(volume)))
    },
    find: (name) => known.get(name),
    list: () => [...known.values()],
    setOptions: (name, options) =>
      queue.run(name, async () => {
        const found = known.get(name)
        if (found === undefined) return
        const volume = { ...found, options }
        await files.write(join(pathOf(name), 'volume.json'), JSON.stringify(volume))
        known.set(name, volume)
        notify('changed', name)
      }),
    directoryOf: (name) =>
      isMountable(name) ? join(mountsDirectoryOf(directory), name) : join(pathOf(name), '_data'),
    homeOf: pathOf,
    fill: async (name, place) => {
      if (!isMountable(name)) await fillVolume(pathOf(name), place)
    },
    remove: (name) =>
      queue.run(name, async () => {
        if (!known.has(name)) return
        const gone = gonePathOf(name)
        await disk.remove(gone)
        // The volume is renamed first, so that a power failure cannot leave it partially deleted.
        await disk.rename(pathOf(name), gone)
        known.delete(name)
        notify('removed', name)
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

function checkedName(name: string): string {
  if (namePattern.test(name)) return name
  throw new CodedError(
    'invalid-argument',
    `invalid volume name ${JSON.stringify(name)}: use 2 to 255 characters from [a-zA-Z0-9_.-], starting with a letter or digit`,
  )
}
