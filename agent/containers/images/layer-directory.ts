// A way into a folder whose files are not ours, that cannot lead out of it: a layer's, a volume's, a
// container's root. Others may be changing them while we look.
//
// The folder is walked as a cave is: one part of the path after the other, each opened from the one
// before it (never by a whole path), with the thread still in hand (a stack of descriptors). A
// symbolic link is not followed by the kernel but read, and walked as if the folder were the root of
// the world; `..` in it gives thread back, and at the entrance there is no more to give.
//
//   etc/ssl/certs  ->  [root][etc][ssl][certs]     next: etc/ssl/x  keeps [root][etc][ssl]

import {
  closeSync,
  constants,
  fstatSync,
  futimesSync,
  openSync,
  readdirSync,
  readlinkSync,
  readSync,
  rmdirSync,
  type Stats,
  unlinkSync,
} from 'node:fs'
import { CodedError, hasCode } from '../../../core/base/error.ts'
import { codeOf } from '../../../core/base/system-faults.ts'
import { O_PATH } from '../../../net/linux/constants.ts'

const directoryFlags = constants.O_RDONLY | constants.O_DIRECTORY | constants.O_NOFOLLOW
/** Files that are read whole: lists of users. */
const textBytesMax = 4 * 1024 * 1024
/** As the kernel: more of them are a ring. */
const linksMax = 40
/** Each is a descriptor while we are in it; real trees have some twenty. */
const depthMax = 200

interface Step {
  readonly name: string
  readonly fd: number
  /** When it was changed, in seconds: set again when we leave, for what we put into it shall not show. */
  mtime: number | undefined
}

export class LayerDirectory {
  readonly #steps: Step[] = []
  readonly #root: Step
  readonly #isChanged: boolean

  /** `isChanged`: whoever walks puts things there, and folders shall keep their times. */
  constructor(path: string, { isChanged }: { readonly isChanged: boolean }) {
    this.#isChanged = isChanged
    this.#root = this.#open('', path)
  }

  /** The folder that we are in now. */
  get here(): Step {
    return this.#steps.at(-1) ?? this.#root
  }

  /** Its path from the root, without any link in it; '' at the root. */
  get path(): string {
    return this.#steps.map((step) => step.name).join('/')
  }

  /** Where a name in this folder is, for calls of node:fs. */
  place(name: string): Buffer {
    return Buffer.from(`/proc/self/fd/${this.here.fd}/${name}`, 'latin1')
  }

  /**
   * Goes there. A part that is missing is asked of `make`, which makes it or throws. Throws
   * invalid-argument for a part that is no folder, and for rings of links.
   */
  go(parts: readonly string[], make: (name: string) => void): void {
    let same = 0
    while (same < this.#steps.length && this.#steps[same]?.name === parts[same]) same++
    this.#backTo(same)
    const ahead = parts.slice(same)
    let links = 0
    for (let name = ahead.shift(); name !== undefined; name = ahead.shift()) {
      if (name === '..') {
        this.#backTo(Math.max(0, this.#steps.length - 1))
        continue
      }
      const target = this.#enter(name, make)
      if (target === undefined) continue
      if (++links > linksMax) throw refused(`${parts.join('/')}: its symbolic links are a loop`)
      if (target.startsWith('/')) this.#backTo(0)
      ahead.unshift(...partsOf(target))
    }
  }

  /** Goes into a folder of this one; false if there is none of that name, also for a link to one. */
  step(name: string): boolean {
    this.#checkDepth()
    try {
      this.#steps.push(this.#open(name, this.place(name)))
      return true
    } catch (error) {
      if (['ENOENT', 'ENOTDIR', 'ELOOP'].includes(codeOf(error))) return false
      throw error
    }
  }

  /** Back to the root: what was opened may not be there any more. */
  leave(): void {
    this.#backTo(0)
  }

  close(): void {
    this.#backTo(0)
    closeStep(this.#root)
  }

  /** Steps into the folder, or returns where the link of that name points to. */
  #enter(name: string, make: (name: string) => void): string | undefined {
    this.#checkDepth()
    const place = this.place(name)
    for (let isMade = false; ; isMade = true) {
      try {
        this.#steps.push(this.#open(name, place))
        return undefined
      } catch (error) {
        const code = codeOf(error)
        if (code === 'ENOENT' && !isMade) make(name)
        else if (code === 'ENOTDIR' || code === 'ELOOP') return this.#readLink(name)
        else throw error
      }
    }
  }

  #checkDepth(): void {
    if (this.#steps.length < depthMax) return
    throw refused(`${this.path}: more than ${depthMax} folders in each other`)
  }

  #open(name: string, place: string | Buffer): Step {
    const fd = openSync(place, directoryFlags)
    return { name, fd, mtime: this.#isChanged ? fstatSync(fd).mtimeMs / 1000 : undefined }
  }

  #readLink(name: string): string {
    try {
      return readlinkSync(this.place(name), 'latin1')
    } catch (error) {
      if (codeOf(error) !== 'EINVAL') throw error
      throw refused(`${[...this.#steps.map((step) => step.name), name].join('/')} is no folder`)
    }
  }

  #backTo(depth: number): void {
    for (const step of this.#steps.splice(depth).reverse()) closeStep(step)
  }
}

/** What a path leads to, links followed inside the folder; undefined where nothing is. */
export function statBelow(root: string, path: string): Stats | undefined {
  const found = findBelow(root, path)
  if (found === undefined) return undefined
  try {
    return fstatSync(found)
  } finally {
    closeSync(found)
  }
}

/** The text of a file, links followed inside the folder; '' where there is none. Throws too-large. */
export function readTextBelow(root: string, path: string): string {
  const found = findBelow(root, path)
  if (found === undefined) return ''
  try {
    return readText(reopen(found), path)
  } finally {
    closeSync(found)
  }
}

/** The text of the file at a place; '' for anything else. Throws too-large. */
export function readTextAt(place: string): string {
  return readText(openFile(place), place)
}

/**
 * Opens the file at a place to be read; undefined for anything else. A device, which a container may have
 * made, would take the opening alone as a command.
 */
export function openFile(place: string | Buffer): number | undefined {
  let found: number
  try {
    found = openSync(place, O_PATH | constants.O_NOFOLLOW)
  } catch (error) {
    if (codeOf(error) === 'ENOENT') return undefined
    throw error
  }
  try {
    return reopen(found)
  } finally {
    closeSync(found)
  }
}

function reopen(found: number): number | undefined {
  if (!fstatSync(found).isFile()) return undefined
  return openSync(`/proc/self/fd/${found}`, constants.O_RDONLY | constants.O_NONBLOCK)
}

function readText(fd: number | undefined, path: string): string {
  if (fd === undefined) return ''
  try {
    const { size } = fstatSync(fd)
    if (size > textBytesMax) {
      throw new CodedError('too-large', `${path} has ${size} bytes, at most ${textBytesMax}`)
    }
    const bytes = Buffer.alloc(size)
    return bytes.toString('utf8', 0, readSync(fd, bytes, 0, size, 0))
  } finally {
    closeSync(fd)
  }
}

/** Its descriptor, good for its facts alone. */
function findBelow(root: string, path: string): number | undefined {
  const directory = new LayerDirectory(root, { isChanged: false })
  try {
    const ahead = partsOf(Buffer.from(path).toString('latin1'))
    for (let links = 0; links <= linksMax; links++) {
      const name = ahead.at(-1) === '..' ? undefined : ahead.pop()
      directory.go(ahead, missing)
      if (name === undefined) return openSync(`/proc/self/fd/${directory.here.fd}`, O_PATH)
      const found = openSync(directory.place(name), O_PATH | constants.O_NOFOLLOW)
      if (!fstatSync(found).isSymbolicLink()) return found
      closeSync(found)
      const target = readlinkSync(directory.place(name), 'latin1')
      const from = target.startsWith('/') ? [] : partsOf(directory.path)
      ahead.splice(0, ahead.length, ...from, ...partsOf(target))
    }
    return undefined
  } catch (error) {
    // Also what became something else between two looks.
    const isMissing = ['ENOENT', 'ENOTDIR', 'EINVAL'].includes(codeOf(error))
    if (isMissing || hasCode(error, 'invalid-argument', 'not-found')) return undefined
    throw error
  } finally {
    directory.close()
  }
}

function missing(name: string): never {
  throw new CodedError('not-found', `${name} is not there`)
}

/**
 * Removes what is at a place, with all in it; fine when gone. Whatever becomes of its folders meanwhile,
 * nothing else is touched (`rm` of node:fs follows links that take a folder's place). Throws
 * invalid-argument for folders too deep in each other.
 */
export function removeTree(place: string | Buffer, depth = 0): void {
  try {
    return unlinkSync(place)
  } catch (error) {
    if (codeOf(error) === 'ENOENT') return
    if (codeOf(error) !== 'EISDIR') throw error
  }
  if (depth >= depthMax) throw refused(`more than ${depthMax} folders in each other`)
  const fd = openSync(place, directoryFlags)
  try {
    const here = `/proc/self/fd/${fd}`
    for (const name of readdirSync(here, 'latin1')) {
      removeTree(Buffer.from(`${here}/${name}`, 'latin1'), depth + 1)
    }
  } finally {
    closeSync(fd)
  }
  rmdirSync(place)
}

/** The parts of a path, without empty ones and dots; `..` stays. */
export function partsOf(path: string): string[] {
  return path.split('/').filter((part) => part !== '' && part !== '.')
}

function closeStep({ fd, mtime }: Step): void {
  if (mtime !== undefined) futimesSync(fd, mtime, mtime)
  closeSync(fd)
}

function refused(why: string): CodedError {
  return new CodedError('invalid-argument', `the layer cannot be unpacked: ${why}`)
}
