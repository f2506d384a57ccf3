// Implements CliIo with the files of a revision in memory. The stack commands reach files and
// variables only through CliIo, so no path, link or variable in a repository can lead to the manager's
// disk or environment.

import { CodedError, hasCode } from '../../../core/base/error.ts'
import { limits } from '../../../core/base/limits.ts'
import { isPrivateFile } from '../../../core/compose/file-formats.ts'
import { absolutePath } from '../../../core/compose/resolve.ts'
import type { LocalKind } from '../../../core/compose/service/bind-uses.ts'
import {
  type LocalTree,
  placeholders,
  type TreeFile,
  treeLimits,
} from '../../../core/compose/service/sent-files.ts'
import { isWithin } from '../../../core/object/volume/task-storage.ts'
import { systemClock } from '../../base/clock.ts'
import type { CliIo } from '../../cli/cli-io.ts'
import { writersOf } from '../../cli/output/terminal-text.ts'
import type { Entry } from '../../stack-source/git/fetch-commit.ts'

export interface Checkout {
  readonly root: Entry
  /** The path at which the root appears to the commands. It exists on no disk. */
  readonly directory: string
}

/** Linux follows this many links in one path. */
const linksMax = 40
/** Linux limits the target of a link to this size. */
const linkBytesMax = 4096

export function revisionIo(
  checkout: Checkout,
  env: CliIo['env'],
  write: (text: string | Uint8Array) => void,
): CliIo {
  const refuse = (): never => {
    throw new CodedError('not-supported', "a followed stack can use only its repository's files")
  }
  const ignore = () => () => undefined
  const output = {
    ...writersOf(write),
    drained: async () => undefined,
    isTty: false,
    onResize: ignore,
  }
  return {
    stdout: output,
    stderr: output,
    stdin: {
      isTty: false,
      readAll: refuse,
      readLine: refuse,
      readSecretLine: refuse,
      hasUnread: refuse,
      pipe: refuse,
      setRaw: refuse,
    },
    env,
    directory: checkout.directory,
    now: systemClock.nowMs,
    sleep: (ms, signal) => systemClock.sleep(ms, signal).catch(() => undefined),
    readFile: async (path, sizeBytesMax) => {
      const entry = await find(checkout, path)
      if (entry?.type === 'file') return (await entry.read()).subarray(0, sizeBytesMax)
      const message = `open ${path}: the repository has no such file`
      throw new CodedError('invalid-argument', message, { detail: { isMissing: true } })
    },
    localFiles: async () => ({
      isRepository: true,
      kindAt: async (path) => await kindOf(await find(checkout, path)),
      readTree: (path) =>
        readTree(checkout, path).catch((error: unknown) => {
          if (hasCode(error, 'invalid-argument')) return error.message
          throw error
        }),
      isReplaced: refuse,
      find: refuse,
      pack: refuse,
      unpack: refuse,
    }),
    writeFile: refuse,
    streamFile: refuse,
    saveFile: refuse,
    imageArchives: refuse,
    withTemporaryDirectory: refuse,
    runProgram: refuse,
    showProgram: refuse,
    onInterrupt: ignore,
    onSignal: ignore,
  }
}

/** Returns the file or directory at a path, and follows links that stay inside the repository. */
async function find({ root, directory }: Checkout, path: string): Promise<Entry | undefined> {
  const whole = absolutePath(directory, path)
  if (!isWithin(whole, directory)) return undefined
  const fail = (problem: string): Error => new CodedError('invalid-argument', `${path} ${problem}`)
  const names = whole.slice(directory.length).split('/').reverse()
  const trail = [root]
  let links = 0
  for (let name = names.pop(); name !== undefined; name = names.pop()) {
    const parent = trail.at(-1)
    if (parent?.type !== 'directory') return undefined
    if (name === '..') trail.pop()
    else if (name !== '' && name !== '.') {
      const entry = parent.list().get(name)
      if (entry === undefined) return undefined
      if (entry.type === 'submodule') throw fail('is in a submodule, which Skep does not fetch')
      if (entry.type !== 'link') trail.push(entry)
      else if (++links > linksMax) throw fail(`leads through more than ${linksMax} links`)
      else {
        const target = (await entry.read()).toString('utf8', 0, linkBytesMax)
        if (target.startsWith('/')) trail.length = 0
        else names.push(...target.split('/').reverse())
      }
    }
    if (trail.length === 0) throw fail('is a link that leads out of the repository')
  }
  return trail.at(-1)
}

async function kindOf(entry: Entry | undefined): Promise<LocalKind> {
  if (entry?.type === 'file') return (await entry.read()).length === 0 ? 'empty file' : 'file'
  if (entry?.type !== 'directory') return 'missing'
  return [...entry.list().keys()].every((name) => placeholders.includes(name))
    ? 'empty'
    : 'directory'
}

async function readTree(checkout: Checkout, root: string): Promise<LocalTree | string> {
  const found = new Map<string, Extract<Entry, { type: 'file' }>>()
  const paths = ['']
  for (const path of paths) {
    const entry = await find(checkout, `${root}${path}`)
    if (entry?.type === 'file') found.set(path, entry)
    else if (entry?.type !== 'directory') return `${root}${path} is a broken link`
    else if (paths.length + entry.list().size > treeLimits.entriesMax + 1) {
      return `it has more than ${treeLimits.entriesMax} files and directories`
    } else paths.push(...[...entry.list().keys()].map((name) => `${path}/${name}`))
  }
  const files = await Promise.all(
    [...found].map(async ([path, { read, mode }]): Promise<TreeFile> => {
      const bytes = await read()
      // The mode stays, because the user of the container is unknown. A larger file fits no secret.
      const isPrivate =
        bytes.length < limits.secretBytesMax &&
        isPrivateFile(`${root}${path}`, bytes.toString('latin1'))
      return { path, sizeBytes: bytes.length, mode, uid: 0, gid: 0, isPrivate }
    }),
  )
  const totalBytes = files.reduce((sum, { sizeBytes }) => sum + sizeBytes, 0)
  if (totalBytes <= treeLimits.bytesMax) return { files, emptyDirectories: [] }
  return `it is larger than ${treeLimits.bytesMax / 2 ** 20} MiB`
}
