// Downloads the files of one revision into memory. If the server can filter, the first download has
// only the directories, and each file follows when it is read. Directories are parsed only when a
// path leads through them, because a few nested trees can describe billions of paths.

import { CodedError } from '../../../core/base/error.ts'
import type { SourceContext, SourceLocation } from './contracts.ts'
import { type GitObject, hashBytes, packLimits, readPackfile } from './packfile.ts'
import { damaged, type GitServer, serverError, withGitServer } from './protocol.ts'
import { fetchFile } from './read-ref.ts'

export type Entry =
  | { readonly type: 'file'; readonly read: () => Promise<Buffer>; readonly mode: number }
  /** The content of a link is its target. */
  | { readonly type: 'link'; readonly read: () => Promise<Buffer> }
  | { readonly type: 'submodule' }
  | { readonly type: 'directory'; readonly list: () => ReadonlyMap<string, Entry> }

export interface FetchContext extends SourceContext {
  /** Takes over if the later download of a file fails. By default, `read` throws the error. */
  readonly onFailure?: (error: unknown) => Promise<never>
}

type Objects = ReadonlyMap<string, GitObject>

/** The name under which the file of a single file's URL appears. */
export const singleFileName = 'compose.yaml'

const timeoutMs = 300_000
/** Incompressible files grow slightly when they are packed. */
const responseBytesMax = packLimits.unpackedBytesMax + 2 * 2 ** 20

/**
 * Returns the root directory of a revision. Throws a CodedError, which has `detail.isGone` if the
 * server does not have the revision.
 */
export async function fetchCommit(
  { url, files }: SourceLocation,
  revision: string,
  auth: string | undefined,
  context: FetchContext,
): Promise<Entry> {
  const gone = (text: string): Error =>
    new CodedError('not-found', text, { detail: { isGone: true } })
  if (files.length === 0) {
    const { polled, bytes } = await fetchFile(url, auth, context)
    if (polled.revision !== revision) throw gone('the file at the URL has been replaced')
    const entries = new Map([
      [singleFileName, { type: 'file', read: async () => bytes, mode: 0o644 } as const],
    ])
    return { type: 'directory', list: () => entries }
  }
  const login = { url, auth, timeoutMs }
  const objects = await withGitServer(login, context, (server) => {
    const { format, canFilter } = server
    if (revision.length !== 2 * hashBytes[format]) throw gone('the repository has been replaced')
    return download(server, [revision], ['deepen 1', ...(canFilter ? ['filter blob:none'] : [])])
  })
  const fetchBlobs = async (ids: readonly string[]): Promise<Objects> => {
    const blobs = await withGitServer(login, context, (server) => download(server, ids, []))
    // An incomplete response must count as a failed download too.
    for (const id of ids) bytesOf(blobs, id, 'blob')
    return blobs
  }
  return rootOf(
    objects,
    revision,
    batched((ids) => fetchBlobs(ids).catch(context.onFailure)),
  )
}

async function download(
  { fetch, format }: GitServer,
  ids: readonly string[],
  args: readonly string[],
): Promise<Objects> {
  return readPackfile(packfileOf(await fetch(ids, args, responseBytesMax)), format)
}

/** Downloads each object once. The objects that are asked for at the same time share a request. */
function batched(
  fetch: (ids: readonly string[]) => Promise<Objects>,
): (id: string) => Promise<Objects> {
  const downloads = new Map<string, Promise<Objects>>()
  const waiting: string[] = []
  let latest: Promise<Objects> = Promise.resolve(new Map())
  return (id) => {
    const known = downloads.get(id)
    if (known !== undefined) return known
    if (waiting.length === 0) latest = latest.then(() => fetch(waiting.splice(0)))
    waiting.push(id)
    downloads.set(id, latest)
    return latest
  }
}

/** After some lines of text, each payload starts with 1 for data, 2 for progress or 3 for an error. */
export function packfileOf(payloads: Iterable<Buffer>): Buffer {
  const pack = Buffer.allocUnsafe(responseBytesMax)
  let sizeBytes = 0
  for (const payload of payloads) {
    if (payload[0] === 1) sizeBytes += payload.copy(pack, sizeBytes, 1)
    else if (payload[0] === 3) throw serverError(payload.subarray(1))
  }
  return pack.subarray(0, sizeBytes)
}

function bytesOf(objects: Objects, id: string, type: GitObject['type']): Buffer {
  const object = objects.get(id)
  if (object?.type !== type) throw damaged(`the ${type} ${id} is missing`)
  return object.bytes
}

export function rootOf(
  objects: Objects,
  commit: string,
  fetchBlob: (id: string) => Promise<Objects>,
): Entry {
  const trees = new Map<string, ReadonlyMap<string, Entry>>()
  const entryOf = (mode: number, id: string): Entry => {
    const kind = mode & 0o170000
    if (kind === 0o040000) return { type: 'directory', list: () => trees.get(id) ?? readTree(id) }
    if (kind === 0o160000) return { type: 'submodule' }
    const read = async (): Promise<Buffer> =>
      bytesOf(objects.has(id) ? objects : await fetchBlob(id), id, 'blob')
    if (kind === 0o120000) return { type: 'link', read }
    return { type: 'file', read, mode: mode & 0o100 ? 0o755 : 0o644 }
  }
  // A tree is a sequence of: octal mode, space, name, zero byte, binary ID.
  const readTree = (id: string): ReadonlyMap<string, Entry> => {
    const [bytes, entries] = [bytesOf(objects, id, 'tree'), new Map<string, Entry>()]
    for (let at = 0; at < bytes.length; ) {
      const end = bytes.indexOf(0, at)
      const [, mode, name] = /^([0-7]{5,6}) ([^/]+)$/.exec(bytes.toString('utf8', at, end)) ?? []
      at = end + 1 + commit.length / 2
      if (mode === undefined || name === undefined || /^\.\.?$/.test(name) || at > bytes.length) {
        throw damaged(`the tree ${id} is malformed`)
      }
      entries.set(name, entryOf(Number.parseInt(mode, 8), bytes.toString('hex', end + 1, at)))
    }
    trees.set(id, entries)
    return entries
  }
  const [, tree] =
    /^tree ([\da-f]+)\n/.exec(bytesOf(objects, commit, 'commit').toString('latin1', 0, 80)) ?? []
  if (tree === undefined) throw damaged(`the commit ${commit} is malformed`)
  return entryOf(0o040000, tree)
}
