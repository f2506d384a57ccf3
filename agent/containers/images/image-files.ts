// Looks up paths in the layers of an image without mounting them, following the rules of overlayfs.
// The topmost layer that contains a path wins. A directory shows the entries of all layers, down to
// the first layer in which the directory is marked opaque.
//
// Images are untrusted. This file resolves symbolic links itself, because the kernel would follow
// them out of the image.

import { lstatSync, readdirSync, readlinkSync, type Stats } from 'node:fs'
import { CodedError } from '../../../core/base/error.ts'
import { overlayAttribute } from '../../../net/linux/user-namespace.ts'
import { cString, libc } from '../../../net/native/ffi.ts'
import { readTextAt } from './layer-directory.ts'

/** A file or directory in an image. */
export interface ImageEntry {
  readonly stat: Stats
  /**
   * The entry's path on the host. A directory has one path for each layer that contributes to it,
   * top layer first.
   */
  readonly places: readonly string[]
}

/**
 * The maximum number of symbolic links to follow in one path. As in the kernel, more are treated as
 * a loop.
 */
const linksMax = 40

/**
 * Returns the entry at a path in the image, following links. Returns undefined if the path does not
 * exist.
 */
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
 * Resolves all symbolic links in a path of the image. Path components that do not exist are kept
 * unchanged, so that the caller can create them. Missing components are common, because files such
 * as /etc/resolv.conf are often dangling links.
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
      throw new CodedError('invalid-argument', `${path}: too many levels of symbolic links`)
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

/** Returns the entry with the given name in a directory of the image, without following links. */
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

/** Lists the names in a directory of the image. */
export function namesIn(directories: readonly string[]): readonly string[] {
  const names = new Set(directories.flatMap((directory) => readdirSync(directory)))
  return [...names].filter((name) => entryIn(directories, name) !== undefined)
}

/** Reads a text file from the image, or returns '' if the file does not exist. Throws `too-large`. */
export function readTextInImage(layers: readonly string[], path: string): string {
  const place = findInImage(layers, path)?.places[0]
  if (place === undefined) return ''
  return readTextAt(place)
}

/** Reports whether the entry is a whiteout, which hides a file of a lower layer. */
function isWhiteout(stat: Stats): boolean {
  return stat.isCharacterDevice() && stat.rdev === 0
}

function isOpaque(directory: string): boolean {
  const value = Buffer.alloc(1)
  const name = cString(overlayAttribute('opaque'))
  return libc().lgetxattr(cString(directory), name, value, 1n) === 1n && value.toString() === 'y'
}
