// Implements `docker cp` and `docker export`, which transfer a container's files as tar archives.
//
// A symbolic link to /etc inside a container must not resolve to the host's /etc. Paths are
// therefore resolved one component at a time, in the same way as when a layer is unpacked
// (runtime/layer-directory.ts).

import { fstatSync, lstatSync, readlinkSync, type Stats } from 'node:fs'
import { posix } from 'node:path'
import { CodedError, hasCode } from '../../../core/base/error.ts'
import { codeOf } from '../../../core/base/system-faults.ts'
import { formatTime } from '../../../core/base/time.ts'
import { mountPoints } from '../../../net/linux/mount-points.ts'
import { drained } from '../../base/drained.ts'
import { type LayerDirectory, partsOf } from '../../containers/images/layer-directory.ts'
import type { LayerWriterOptions } from '../../containers/images/layer-writer.ts'
import { TarReader } from '../../containers/images/tar/tar-reader.ts'
import { isVirtualFileSystem, packTree } from '../../containers/images/tar/tar-tree.ts'
import { tarEnd } from '../../containers/images/tar/tar-writer.ts'
import type { ContainerFileView } from '../../containers/runtime/stopped-files.ts'
import { isOn, param, sendNothing } from '../http/request-context.ts'
import { requireContainer } from './container-find.ts'
import type { EngineRequestContext } from './request-context.ts'

const limits = { bytesMax: Number.POSITIVE_INFINITY, entriesMax: Number.POSITIVE_INFINITY }
/** Copying into a container must leave at least this much free space on the host's disk. */
const freeBytesMin = 256 * 1024 * 1024

interface Place {
  readonly directory: LayerDirectory
  /** The file name, or '' for the root directory. */
  readonly name: string
  readonly stat: Stats
}

/** HEAD /containers/{id}/archive */
export async function statPath(call: EngineRequestContext): Promise<void> {
  const view = await viewOf(call)
  let place: Place | undefined
  try {
    place = open(call, view)
    call.response.setHeader('X-Docker-Container-Path-Stat', describe(place))
    sendNothing(call)
  } finally {
    place?.directory.close()
    view.close()
  }
}

/** GET /containers/{id}/archive */
export async function copyOut(call: EngineRequestContext): Promise<void> {
  const view = await viewOf(call)
  let place: Place | undefined
  try {
    place = open(call, view)
    call.response.setHeader('X-Docker-Container-Path-Stat', describe(place))
    await sendTree(call, place, archiveName(call.query.get('path') ?? ''))
  } finally {
    place?.directory.close()
    view.close()
  }
}

/** GET /containers/{id}/export returns all of the container's files, excluding mounts. */
export async function exportFiles(call: EngineRequestContext): Promise<void> {
  const view = await viewOf(call, { hasMounts: false })
  try {
    const directory = view.enter()
    try {
      await sendTree(call, { directory, name: '' }, '.')
    } finally {
      directory.close()
    }
  } finally {
    view.close()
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

async function sendTree(
  { response }: EngineRequestContext,
  { directory, name }: Pick<Place, 'directory' | 'name'>,
  path: string,
): Promise<void> {
  response.writeHead(200, { 'Content-Type': 'application/x-tar' })
  for (const bytes of packTree(directory, { name, path })) {
    if (response.destroyed) return
    if (!response.write(bytes)) await drained(response)
  }
  response.end(tarEnd)
}

/** PUT /containers/{id}/archive extracts the request body into a directory of the container. */
export async function copyIn(call: EngineRequestContext): Promise<void> {
  const view = await viewOf(call)
  try {
    await writeInto(call, view)
  } catch (error) {
    if (codeOf(error) !== 'EROFS') throw error
    throw new CodedError('conflict', `${call.query.get('path')} is read-only in the container`)
  } finally {
    view.close()
  }
  sendNothing(call)
}

async function writeInto(call: EngineRequestContext, view: ContainerFileView): Promise<void> {
  const path = call.query.get('path') ?? ''
  const place = open(call, view)
  const { stat } = place
  place.directory.close()
  // The destination may also be a symbolic link to a directory.
  if (stat.isSymbolicLink()) open(call, view, `${path}/`).directory.close()
  else if (!stat.isDirectory()) {
    throw new CodedError('bad-request', 'extraction point is not a directory')
  }
  const recorder = {
    rest: () => undefined,
    content: () => undefined,
    markIncomplete: () => undefined,
  }
  const writer = view.write({
    recorder,
    limits: { ...limits, freeBytesMin },
    mayReplace: replacementRule(call),
  })
  const reader = new TarReader({
    entry: (entry) => {
      const target = entry.type === 'hard-link' ? `${path}/${entry.target}` : entry.target
      writer.entry({ ...entry, path: `${path}/${entry.path}`, target })
    },
    content: (bytes) => writer.content(bytes),
  })
  try {
    // Keep the connection open if extraction fails midway, so that the client receives the error.
    const body = call.request.iterator({ destroyOnReturn: false })
    for await (const bytes of body) reader.push(bytes as Buffer)
    reader.finish()
    writer.finish()
  } finally {
    writer.close()
  }
}

/**
 * Returns a function that checks whether an existing file can safely be replaced. A file that is a
 * mount point must not be replaced. The kernel would detach the mount, and the container would no
 * longer see the mounted file.
 */
function replacementRule(
  call: EngineRequestContext,
): NonNullable<LayerWriterOptions['mayReplace']> {
  const { state } = requireContainer(call, param(call))
  const mounts = new Set(state.status === 'running' ? mountPoints(state.pid, 'latin1') : [])
  return (path, there, by) => {
    const shown = `/${partsOf(path).join('/')}`
    if (mounts.has(shown)) {
      throw new CodedError(
        'conflict',
        `${shown} is a mount point in the container: write to the source of the mount instead`,
      )
    }
    const isDirectory = there.isDirectory()
    if (isDirectory === (by === 'directory') || !isOn(call, 'noOverwriteDirNonDir')) return
    const [old, other] = isDirectory
      ? ['directory', 'non-directory']
      : ['non-directory', 'directory']
    throw new CodedError('bad-request', `cannot overwrite ${old} "${shown}" with ${other}`)
  }
}

function viewOf(
  call: EngineRequestContext,
  { hasMounts } = { hasMounts: true },
): Promise<ContainerFileView> {
  const { config } = requireContainer(call, param(call))
  return call.parts.runtime.containers.files(config.id, { hasMounts })
}

function open(
  call: EngineRequestContext,
  view: ContainerFileView,
  path = call.query.get('path') ?? '',
): Place {
  const missing = (): never => {
    throw new CodedError('not-found', `Could not find the file ${path} in container ${param(call)}`)
  }
  const directory = view.enter()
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
    directory.close()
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
