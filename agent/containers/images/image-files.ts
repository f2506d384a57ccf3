// Image files: what a container will see at a path, found in the layers of its image without mounting
// them. Panes of glass that lie on each other: the topmost one that has something there counts, and
// a folder shows the names of all panes, down to one that is painted black (opaque).
//
// Images are not to be trusted: links are read and followed here, inside the image, never by the
// kernel, which would leave it.

import { lstatSync, readdirSync, readlinkSync, type Stats } from 'node:fs'
import { CodedError } from '../../../core/base/error.ts'
import { overlayAttribute } from '../../../net/linux/user-namespace.ts'
import { cString, libc } from '../../../net/native/ffi.ts'
import { readTextAt } from './layer-directory.ts'

/** Something in an image. */
export interface ImageEntry {
  readonly stat: Stats
  /** Where it is on this host; of a folder, all folders that show through, the top one first. */
  readonly places: readonly string[]
}

/** As the kernel: more links are a ring. */
const linksMax = 40

/** What is at a path of the image; links are followed. Undefined where nothing is. */
export function findInImage(layers: readonly string[], path: string): ImageEntry | undefined {
  const ahead = partsOf(path)
  const root: ImageEntry | undefined = rootOf(layers)
  const trail: ImageEntry[] = root === undefined ? [] : [root]
  let links = 0
  for (let name = ahead.shift(); name !== undefined; name = ahead.shift()) {
    if (name === '..') {
      if (trail.length > 1) trail.pop()
      continue
    }
    const found = entryIn(trail.at(-1)?.places ?? [], name)
    if (found === undefined) return undefined
    if (!found.stat.isSymbolicLink()) {
      if (ahead.length > 0 && !found.stat.isDirectory()) return undefined
      trail.push(found)
      continue
    }
    if (++links > linksMax) return undefined
    const target = readlinkSync(found.places[0] ?? '')
    if (target.startsWith('/')) trail.splice(1)
    ahead.unshift(...partsOf(target))
  }
  return trail.at(-1)
}

/**
 * Where a path of the image leads in the end, as a path without links. What is not there yet is taken
 * as written, so that it can be made: a link to nowhere is common (/etc/resolv.conf).
 */
export function resolveInImage(layers: readonly string[], path: string): string {
  const ahead = partsOf(path)
  const trail: string[] = []
  let links = 0
  for (let name = ahead.shift(); name !== undefined; name = ahead.shift()) {
    if (name === '..') {
      trail.pop()
      continue
    }
    const directories = findInImage(layers, trail.join('/'))?.places ?? []
    const found = entryIn(directories, name)
    if (found?.stat.isSymbolicLink() !== true) {
      trail.push(name)
      continue
    }
    if (++links > linksMax)
      throw new CodedError('invalid-argument', `${path}: symbolic links in a loop`)
    const target = readlinkSync(found.places[0] ?? '')
    if (target.startsWith('/')) trail.splice(0)
    ahead.unshift(...partsOf(target))
  }
  return `/${trail.join('/')}`
}

function rootOf(layers: readonly string[]): ImageEntry | undefined {
  const [top] = layers
  return top === undefined ? undefined : { stat: lstatSync(top), places: layers }
}

function partsOf(path: string): string[] {
  return path.split('/').filter((part) => part !== '' && part !== '.')
}

/** What is there under the name in a folder of the image; links are not followed. */
export function entryIn(directories: readonly string[], name: string): ImageEntry | undefined {
  const places: string[] = []
  let stat: Stats | undefined
  for (const directory of directories) {
    const place = `${directory}/${name}`
    const found = lstatSync(place, { throwIfNoEntry: false })
    if (found === undefined) continue
    if (isWhiteout(found)) break
    if (!found.isDirectory()) {
      if (stat === undefined) return { stat: found, places: [place] }
      break
    }
    stat ??= found
    places.push(place)
    if (isOpaque(place)) break
  }
  return stat === undefined ? undefined : { stat, places }
}

/** Names in a folder of the image. */
export function namesIn(directories: readonly string[]): readonly string[] {
  const names = new Set(directories.flatMap((directory) => readdirSync(directory)))
  return [...names].filter((name) => entryIn(directories, name) !== undefined)
}

/** A text file of the image; '' where there is none. Throws too-large. */
export function readTextInImage(layers: readonly string[], path: string): string {
  const place = findInImage(layers, path)?.places[0]
  if (place === undefined) return ''
  return readTextAt(place)
}

/** A name that the layers below have, and this one takes away. */
function isWhiteout(stat: Stats): boolean {
  return stat.isCharacterDevice() && stat.rdev === 0
}

function isOpaque(directory: string): boolean {
  const value = Buffer.alloc(1)
  const name = cString(overlayAttribute('opaque'))
  return libc().lgetxattr(cString(directory), name, value, 1n) === 1n && value.toString() === 'y'
}
