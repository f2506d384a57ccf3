// Implements `container cp`, which copies files between this machine and a container. Files travel
// as tar archives in both directions.
//
//   cp web:/etc/x .     GET archive --> rename --> local files     ("-" writes the archive itself)
//   cp ./x web:/etc     local files --> rename --> PUT archive
//
// As with cp(1), if the destination is an existing directory, the source is copied into that
// directory. Otherwise the copy takes the destination's name.

import { constants } from 'node:os'
import { posix } from 'node:path'
import { hasCode } from '../../../core/base/error.ts'
import { lookUp } from '../../../core/base/look-up.ts'
import { absolutePath } from '../../../core/compose/resolve.ts'
import { fromWindows, toWindows, windowsRootOf } from '../../../core/compose/windows-paths.ts'
import type { ApiClient } from '../api.ts'
import type { CliIo, LocalFile } from '../cli-io.ts'
import { type CommandContext, exitError } from '../command.ts'
import { cut } from '../flags/key-value.ts'
import { writeLine } from '../messages.ts'
import { formatDecimalBytes } from '../output/units.ts'
import { findContainer } from '../tasks/find-container.ts'
import { copyBytes } from './conversation.ts'

interface Place {
  /** The container's name or ID, or undefined for a path on this machine. */
  readonly container?: string
  readonly path: string
}

/** Runs `container cp`. */
export async function copyFiles(context: CommandContext): Promise<undefined> {
  const [from, to] = parsePlaces(context.args, context.io.directory)
  if (from === undefined || to === undefined || from.path === '') {
    throw exitError('source can not be empty', 1)
  }
  if (to.path === '') throw exitError('destination can not be empty', 1)
  if (from.container !== undefined && to.container !== undefined) {
    throw exitError('copying between containers is not supported', 1)
  }
  const name = from.container ?? to.container
  if (name === undefined) throw exitError('must specify at least one container source', 1)
  const isChange = to.container !== undefined
  const archive = pathOf(await findContainer(context, name, { isChange }))
  await (isChange ? copyIn : copyOut)(context, archive, { from, to })
}

/** Parses both arguments by the rules of the system that has `directory`. */
export function parsePlaces(args: readonly string[], directory: string): readonly Place[] {
  return args.map(windowsRootOf(directory) === '' ? parsePlace : parseWindowsPlace)
}

/**
 * Parses an argument such as "web:/etc". A path that starts with "/" or "." is always local, even
 * if it contains a colon.
 */
function parsePlace(text: string): Place {
  const { before, after, isCut } = cut(text, ':')
  return isCut && !/^[/.]/.test(text) ? { container: before, path: after } : { path: text }
}

/**
 * Works like `parsePlace`, but knows drive letters. In "c:/data", c is a container with a one-letter
 * name only if the other argument cannot be the container.
 */
function parseWindowsPlace(text: string, at: number, args: readonly string[]): Place {
  const isLocal = (each: string): boolean =>
    /^([a-z]:)?\\/i.test(each) || parsePlace(each).container === undefined
  const other = args[1 - at] ?? ''
  const isDrive = /^[a-z]:\//i.test(text) && !isLocal(other) && !/^[a-z]:\//i.test(other)
  return isDrive || isLocal(text) ? { path: fromWindows(text) } : parsePlace(text)
}

const pathOf = (container: string): string => `/containers/${encodeURIComponent(container)}/archive`

interface Copy {
  readonly from: Place
  readonly to: Place
}

async function copyOut(
  { api, flags, io }: CommandContext,
  archive: string,
  { from, to }: Copy,
): Promise<void> {
  const isContents = namesContents(from.path)
  const isFollowed = flags.isOn('follow-link') || isInside(from.path)
  const whole = posix.resolve('/', from.path)
  const path = isFollowed ? ((await findInContainer(api, archive, whole))?.path ?? whole) : whole
  const abort = new AbortController()
  const answer = await api.stream('GET', archive, { query: { path }, signal: abort.signal })
  if (to.path === '-') {
    await copyBytes(answer.body, io.stdout)
    return
  }
  const source = { name: posix.basename(whole), isContents, ...statOf(answer.headers) }
  const there = absolutePath(io.directory, to.path)
  const files = await io.localFiles()
  const place = targetOf(source, { path: there, given: to.path, there: files.find(there, true) })
  const counter = counted(answer.body)
  // A signal ends the download instead of the process, so that the partial file is removed.
  const release = io.onSignal((name) => abort.abort(interruption(name)))
  try {
    await files.unpack(counter.bytes, {
      ...place,
      isOwned: flags.isOn('archive'),
      isRoot: path === '/',
    })
  } finally {
    release()
    abort.signal.throwIfAborted()
  }
  report(
    io,
    flags.isOn('quiet'),
    `${formatDecimalBytes(counter.count(), 3)} to ${toWindows(there)}`,
  )
}

/** Returns an error with the exit status that a shell reports for the signal. */
function interruption(signal: string): Error {
  const text = 'the copy was interrupted, so only the complete files were written'
  return exitError(text, 128 + (lookUp({ ...constants.signals }, signal) ?? 0))
}

async function copyIn(
  { api, args, flags, io }: CommandContext,
  archive: string,
  { from, to }: Copy,
): Promise<void> {
  const found = await findInContainer(api, archive, posix.resolve('/', to.path))
  const whole = found?.path ?? posix.resolve('/', to.path)
  const send = async (path: string, stream: AsyncIterable<Uint8Array>): Promise<void> => {
    const copyUIDGID = flags.isOn('archive') ? 'true' : undefined
    await api.stream('PUT', archive, {
      query: { path, noOverwriteDirNonDir: 'true', copyUIDGID },
      headers: { 'content-type': 'application/x-tar' },
      stream,
    })
  }
  if (from.path === '-') {
    if (found?.isDirectory === false) {
      throw exitError(`destination "${args[1]}" must be a directory`, 1)
    }
    return send(whole, io.streamFile('-'))
  }
  const files = await io.localFiles()
  const isContents = namesContents(from.path)
  const here = absolutePath(io.directory, from.path)
  const isFollowed = flags.isOn('follow-link') || isInside(from.path)
  const source = files.find(here, isFollowed)
  if (source === undefined)
    throw exitError(`lstat ${toWindows(here)}: no such file or directory`, 1)
  const place = targetOf(
    { ...source, name: posix.basename(here), isContents },
    { path: whole, given: to.path, there: found },
  )
  const packed = files.pack(here, {
    name: place.name,
    isFollowed,
    isOwned: flags.isOn('archive'),
  })
  const counter = counted(packed)
  await send(place.directory, counter.bytes)
  const shown = `${formatDecimalBytes(counter.count(), 3)} to ${args[1]}`
  report(io, flags.isOn('quiet'), shown)
}

/**
 * Reports whether the path ends in "/.", which means the contents of a directory instead of the
 * directory itself.
 */
function namesContents(path: string): boolean {
  return /(^|\/)\.$/.test(path)
}

/** Reports whether the path ends in "/" or "/.". A symbolic link at such a path is followed. */
function isInside(path: string): boolean {
  return path.endsWith('/') || namesContents(path)
}

/**
 * Returns the directory that receives a copy, and the name of the copy in that directory. The name
 * "." means the directory itself.
 */
export function targetOf(
  source: LocalFile & { readonly name: string; readonly isContents: boolean },
  to: {
    /** The absolute destination path, without a trailing slash. */
    readonly path: string
    /** The destination path as the user typed it. */
    readonly given: string
    readonly there: LocalFile | undefined
  },
): { readonly directory: string; readonly name: string } {
  const asNamed = { directory: posix.dirname(to.path), name: posix.basename(to.path) || '.' }
  if (to.there?.isDirectory === true) {
    const isInside = !(source.isDirectory && source.isContents) && source.name !== ''
    return { directory: to.path, name: isInside ? source.name : '.' }
  }
  if (to.there !== undefined && source.isDirectory) throw exitError('cannot copy directory', 1)
  if (!source.isDirectory && to.given.endsWith('/')) throw exitError('no such directory', 1)
  return asNamed
}

/**
 * Looks up a path in a container, following at most one symbolic link. Returns undefined if the
 * path does not exist.
 */
async function findInContainer(
  api: ApiClient,
  archive: string,
  path: string,
): Promise<(LocalFile & { readonly path: string }) | undefined> {
  const stat = async (at: string) => {
    try {
      return statOf((await api.stream('HEAD', archive, { query: { path: at } })).headers)
    } catch (error) {
      if (hasCode(error, 'not-found')) return undefined
      throw error
    }
  }
  const found = await stat(path)
  if (found === undefined) return undefined
  if (found.linkTarget === '') return { path, isDirectory: found.isDirectory }
  const target = posix.resolve(posix.dirname(path), found.linkTarget)
  return { path: target, isDirectory: (await stat(target))?.isDirectory === true }
}

/** The bit that marks a directory in Go's file mode (os.ModeDir). */
const directoryBit = 2 ** 31

function statOf(headers: Readonly<Record<string, string | undefined>>): {
  readonly isDirectory: boolean
  readonly linkTarget: string
} {
  const text = Buffer.from(headers['x-docker-container-path-stat'] ?? '', 'base64').toString()
  const { mode = 0, linkTarget = '' } = JSON.parse(text || '{}') as {
    readonly mode?: number
    readonly linkTarget?: string
  }
  return { isDirectory: mode >= directoryBit, linkTarget }
}

function counted(source: AsyncIterable<Uint8Array>): {
  readonly bytes: AsyncIterable<Uint8Array>
  readonly count: () => number
} {
  let total = 0
  const bytes = async function* (): AsyncGenerator<Uint8Array> {
    for await (const chunk of source) {
      total += chunk.length
      yield chunk
    }
  }
  return { bytes: bytes(), count: () => total }
}

function report({ stdout, stderr }: CliIo, isQuiet: boolean, text: string): void {
  if (stdout.isTty && !isQuiet) writeLine(stderr, `Successfully copied ${text}`)
}
