// The child process of file-jobs.ts. It may block, because nothing else runs in it.
//
// A symbolic link to /etc inside a container must not resolve to the host's /etc. Paths are
// therefore resolved one component at a time, in the same way as when a layer is unpacked
// (images/layer-directory.ts).

import { fstatSync, lstatSync, readlinkSync, type Stats, statfsSync, writeSync } from 'node:fs'
import { posix } from 'node:path'
import { pipeline } from 'node:stream/promises'
import { present } from '../../../core/base/assert.ts'
import { CodedError, hasCode, reasonOf } from '../../../core/base/error.ts'
import { codeOf } from '../../../core/base/system-faults.ts'
import { formatTime } from '../../../core/base/time.ts'
import { partsOf } from '../../base/confined-path.ts'
import { ImageFiles } from '../images/image-files.ts'
import { LayerDirectory } from '../images/layer-directory.ts'
import { LayerWriter, type LayerWriterOptions } from '../images/layer-writer.ts'
import { TarReader } from '../images/tar/tar-reader.ts'
import { isVirtualFileSystem, packTree } from '../images/tar/tar-tree.ts'
import { copyMissing } from './drivers/mounted-fill.ts'
import type { FileJob, FileJobReport } from './file-jobs.ts'

type Extraction = Extract<FileJob, { readonly type: 'extract' }>

const root = '/proc/self/fd/3/.'
const reportFd = 4
const limits = { bytesMax: Number.POSITIVE_INFINITY, entriesMax: Number.POSITIVE_INFINITY }
/** Copying into a container must leave the smaller of these amounts free on the host's disk. */
const freeMin = { share: 0.05, bytes: 256 * 1024 * 1024 } as const

interface Place {
  readonly directory: LayerDirectory
  /** The file name, or '' for the root directory. */
  readonly name: string
  readonly stat: Stats
}

/** Runs the job that is given in JSON, and returns the exit code. */
export async function serveFileJob(json: string): Promise<number> {
  try {
    await run(JSON.parse(json))
    report({ type: 'done' })
  } catch (error) {
    const message = reasonOf(error)
    if (error instanceof CodedError) report({ type: 'coded-error', code: error.code, message })
    else report({ type: 'system-error', code: codeOf(error), message })
  }
  return 0
}

function report(message: FileJobReport): void {
  writeSync(reportFd, `${JSON.stringify(message)}\n`)
}

async function run(job: FileJob): Promise<void> {
  switch (job.type) {
    case 'stat':
      return report({ type: 'found', stat: describe(open(job)) })
    case 'pack':
      return await sendTree(open(job), archiveName(job.path))
    case 'export':
      return await sendTree(open({ container: '', path: '/' }), '.')
    case 'extract':
      return await extract(job)
    case 'fill': {
      const source = await new ImageFiles(job.layers).find(job.source)
      return await copyMissing(present(source, "the image's directory"), job.path)
    }
    default:
      return job satisfies never
  }
}

/**
 * Returns the name of the archive's top-level entry, in latin1. Clients replace this name with the
 * destination name. The name is the last component of the requested path, even if that component is
 * a symbolic link. The path "x/." means the contents of directory x rather than x itself. For the
 * root directory, the name is empty.
 */
function archiveName(path: string): string {
  if (/(^|\/)\.$/.test(path)) return '.'
  return Buffer.from(posix.basename(posix.normalize(`/${path}`))).toString('latin1')
}

async function sendTree(place: Place, path: string): Promise<void> {
  report({ type: 'found', stat: describe(place) })
  await pipeline(packTree(place.directory, { name: place.name, path }), process.stdout, {
    end: false,
  })
}

async function extract(job: Extraction): Promise<void> {
  const { container, path } = job
  const { stat } = open(job)
  // The destination may also be a symbolic link to a directory.
  if (stat.isSymbolicLink()) open({ container, path: `${path}/` })
  else if (!stat.isDirectory()) {
    throw new CodedError('bad-request', 'extraction point is not a directory')
  }
  const recorder = {
    rest: () => undefined,
    content: () => undefined,
    markIncomplete: () => undefined,
  }
  const { blocks, bsize } = statfsSync(root)
  const freeBytesMin = Math.min(freeMin.bytes, Math.floor(blocks * bsize * freeMin.share))
  const writer = new LayerWriter(root, {
    recorder,
    limits: { ...limits, freeBytesMin },
    isAtomic: true,
    mayReplace: replacementRule(job),
  })
  const reader = new TarReader({
    entry: (entry) => {
      const target = entry.type === 'hard-link' ? `${path}/${entry.target}` : entry.target
      writer.entry({ ...entry, path: `${path}/${entry.path}`, target })
    },
    content: (bytes) => writer.content(bytes),
  })
  try {
    for await (const bytes of process.stdin) reader.push(bytes)
    reader.finish()
    writer.finish()
  } catch (error) {
    if (!hasCode(error, 'disk-full') && !['ENOSPC', 'EDQUOT'].includes(codeOf(error))) throw error
    const text = `not enough space for the copy at ${path} in container ${container}, where ${freeBytesMin} bytes of the node's disk must remain free; free some space there, or copy less`
    throw new CodedError('disk-full', text)
  } finally {
    writer.close()
  }
}

/**
 * Returns a function that checks whether an existing file can safely be replaced. A file that is a
 * mount point must not be replaced. The kernel would detach the mount, and the container would no
 * longer see the mounted file.
 */
function replacementRule({
  mounts,
  mayChangeType,
}: Extraction): NonNullable<LayerWriterOptions['mayReplace']> {
  return (path, there, by) => {
    const shown = `/${partsOf(path).join('/')}`
    if (mounts.includes(shown)) {
      throw new CodedError(
        'conflict',
        `${shown} is a mount point in the container: write to the source of the mount instead`,
      )
    }
    const isDirectory = there.isDirectory()
    if (isDirectory === (by === 'directory') || mayChangeType) return
    const [old, other] = isDirectory
      ? ['directory', 'non-directory']
      : ['non-directory', 'directory']
    throw new CodedError('bad-request', `cannot overwrite ${old} "${shown}" with ${other}`)
  }
}

function open({ container, path }: { readonly container: string; readonly path: string }): Place {
  const missing = (): never => {
    throw new CodedError('not-found', `Could not find the file ${path} in container ${container}`)
  }
  const directory = new LayerDirectory(root, { isChanged: false })
  try {
    const parts = partsOf(Buffer.from(path).toString('latin1'))
    // If the path has a trailing slash and its last component is a symbolic link, the link is
    // followed.
    const name = path.endsWith('/') || parts.at(-1) === '..' ? '' : (parts.pop() ?? '')
    directory.go(parts, missing)
    if (name !== '' && isVirtualFileSystem(directory)) missing()
    const stat =
      name === ''
        ? fstatSync(directory.here.fd)
        : lstatSync(directory.place(name), { throwIfNoEntry: false })
    return { directory, name, stat: stat ?? missing() }
  } catch (error) {
    throw hasCode(error, 'invalid-argument') ? missing() : error
  }
}

function describe({ directory, name, stat }: Place): string {
  const linkTarget = stat.isSymbolicLink() ? readlinkSync(directory.place(name)) : ''
  // Docker uses Go's FileMode, in which the file type is stored in the high bits.
  const kind = stat.isDirectory() ? 2 ** 31 : stat.isSymbolicLink() ? 2 ** 27 : 0
  const mode = kind + (stat.mode & 0o777)
  const mtime = formatTime(stat.mtimeMs)
  const text = { name: name || '/', size: stat.size, mode, mtime, linkTarget }
  return Buffer.from(JSON.stringify(text)).toString('base64')
}
