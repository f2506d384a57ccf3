// Implements `AgentFiles`. Managers accept three kinds of streams, which must stay compatible in
// every later release:
//
//   hashes  {sha256}             returns the hashes of the file's blocks
//   blocks  {sha256, indexes}    returns these blocks as one zstd stream
//   copy    {sha256, sizeBytes}  ends when the manager has copied the file from another manager
//
// Nodes open these streams directly, which a worker behind NAT can do too. A worker gets only the
// files that the cluster state names, and has at most one transfer from each manager.

import { stat } from 'node:fs/promises'
import { CodedError, hasCode, reasonOf } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import { agentFileBytesMax } from '../../../core/object/agent-file.ts'
import { turnsMax } from '../../../core/object/upgrade.ts'
import { untilAborted } from '../../../net/base/abort.ts'
import { createSemaphore } from '../../../net/base/semaphore.ts'
import type { MemberPeer } from '../../../net/cluster/connection.ts'
import { count, field, invalid, list, refine, struct, text } from '../../../net/wire/check.ts'
import type { MuxStream } from '../../../net/wire/mux-stream.ts'
import { realDisk } from '../../storage/disk.ts'
import type { FetchAgentFile } from '../contracts.ts'
import { Assembly } from './assembly.ts'
import {
  blockCount,
  type FileIndex,
  hashBytes,
  indexFile,
  packBlocks,
  readBlocks,
  unpackBlocks,
  withFile,
} from './blocks.ts'
import { type Download, download, type FileName, unlessStalled } from './download.ts'
import { FileStore } from './file-store.ts'
import { identify } from './identify.ts'
import { type AgentFilesOptions, fileKinds } from './options.ts'
import { ownPath } from './own-file.ts'

/** Beyond this many transfers to workers, a manager saves memory instead of bytes. */
const thoroughMax = 3
/** How long a manager waits for a node or a client that has stopped reading or sending. */
const waitMsMax = 120_000
/** The number of files for which an upload may have begun without having finished. */
const uploadsMax = 8

const hash = refine(text(64), (value) => {
  if (/^[0-9a-f]{64}$/.test(value)) return value
  throw invalid('sha256', 'is not a SHA-256 hash')
})
const readHash = field('header', 'sha256', hash)
const readName = struct<FileName>('file', { sha256: hash, sizeBytes: count(1, agentFileBytesMax) })

export class FileService {
  readonly #options: AgentFilesOptions
  readonly #store: FileStore
  /** The uploads that have begun. There is no assembly if this manager already has the file. */
  readonly #uploads = new Map<string, { readonly file: FileName; readonly assembly?: Assembly }>()
  /** Every node with a turn has a place, so that slow links hold up no other node. */
  readonly #sending = createSemaphore(turnsMax)
  readonly #sendingTo = new Map<NodeId, MuxStream>()

  constructor(options: AgentFilesOptions) {
    this.#options = options
    this.#store = new FileStore(options, async (file, path, signal) => {
      const basePaths = [ownPath, ...(await this.#store.paths())]
      return this.#assemble({ file, path, basePaths, onProgress: () => undefined, signal })
    })
  }

  open(): Promise<void> {
    return this.#store.open()
  }

  get problem(): string | undefined {
    return this.#store.problem
  }

  refresh(): void {
    this.#store.refresh()
  }

  close(): Promise<void> {
    return this.#store.close()
  }

  readonly fetch: FetchAgentFile = async ({ file, path, basePath, onProgress, signal }) => {
    // A manager uses its own copy, so that it does not download the file twice.
    const copiedBytes = await this.#store.settled(file.sha256, signal)
    if ((await indexIfSame(path, file, signal)) !== undefined) return { receivedBytes: copiedBytes }
    await realDisk.remove(path)
    const basePaths = [this.#store.pathOf(file.sha256), basePath]
    const receivedBytes = await this.#assemble({ file, path, basePaths, onProgress, signal })
    return { receivedBytes: copiedBytes + receivedBytes }
  }

  /** Copies one of the base files if it is the wanted file, and otherwise downloads the file. */
  async #assemble(request: Download): Promise<number> {
    const { file, path, basePaths, signal } = request
    for (const basePath of basePaths) {
      const index = await indexIfSame(basePath, file, signal)
      if (index === undefined) continue
      await (await this.#plan({ index, path, basePaths: [basePath], signal })).finish(signal)
      return 0
    }
    return download(this.#options, request)
  }

  #plan(request: Omit<Download, 'file' | 'onProgress'> & { index: FileIndex }): Promise<Assembly> {
    const { ownId, nameOf, stateDirectory } = this.#options
    const { index, path, basePaths, signal } = request
    const nodeName = nameOf(ownId)
    return Assembly.plan({ index, path, basePaths, stateDirectory, nodeName }, signal)
  }

  async beginUpload(index: FileIndex): Promise<readonly number[]> {
    const file = readName(index)
    if (index.hashes.length !== blockCount(file.sizeBytes) * hashBytes) {
      throw invalid('Hashes', `must have ${hashBytes} bytes for each block of the file`)
    }
    this.#store.keep(file.sha256)
    let assembly: Assembly | undefined
    await this.#store.write(file.sha256, async (path, signal) => {
      if ((await indexIfSame(path, file, signal)) !== undefined) return
      await realDisk.remove(path)
      const basePaths = [ownPath, ...(await this.#store.paths())]
      assembly = await this.#plan({ index, path, basePaths, signal })
    })
    this.#uploads.set(file.sha256, assembly === undefined ? { file } : { file, assembly })
    for (const old of [...this.#uploads.keys()].slice(0, -uploadsMax)) this.#uploads.delete(old)
    return assembly?.missing ?? []
  }

  async finishUpload(sha256: string, body: AsyncIterable<Uint8Array>): Promise<readonly string[]> {
    const upload = this.#uploads.get(sha256)
    if (upload === undefined) {
      throw new CodedError('conflict', 'the upload of this file has not begun; upload it again')
    }
    this.#uploads.delete(sha256)
    const { file, assembly } = upload
    this.#store.keep(sha256)
    await this.#store.write(sha256, async (_path, signal) => {
      await assembly?.receive(unpackBlocks(this.#watched(body, signal)))
      await assembly?.finish(signal, (handle) => identify(handle, 'the uploaded file'))
    })
    this.#store.noteUpload()
    const { ownId, managers } = this.#options
    const others = managers().filter((id) => id !== ownId)
    const warnings = await Promise.all(others.map((id) => this.#requestCopy(id, file)))
    this.#store.keep(sha256)
    return warnings.flat()
  }

  /** Yields the body of an upload until it ends, stalls or is replaced by another upload. */
  async *#watched(
    body: AsyncIterable<Uint8Array>,
    signal: AbortSignal,
  ): AsyncGenerator<Uint8Array> {
    const chunks = body[Symbol.asyncIterator]()
    try {
      for (;;) {
        const next = await this.#unlessStalled(untilAborted(chunks.next(), signal))
        if (next.done === true) return
        yield next.value
      }
    } catch (cause) {
      if (cause instanceof CodedError) throw cause
      const text = `the upload was interrupted: ${reasonOf(cause)}; repeat it to continue`
      throw new CodedError('bad-request', text, { cause })
    } finally {
      // The API must be able to discard the rest of the body before it sends an error.
      chunks.return?.().catch(() => undefined)
    }
  }

  /** Waits for another manager's copy, so that this manager may be lost as soon as it responds. */
  async #requestCopy(manager: NodeId, file: FileName): Promise<readonly string[]> {
    const { peers, nameOf } = this.#options
    try {
      const stream = await peers.openStream(manager, fileKinds.copy, file)
      stream.end()
      await this.#unlessStalled(stream.read()).finally(() => stream.reset())
      return []
    } catch (error) {
      const reason = hasCode(error, 'unimplemented')
        ? 'it runs an older release of Skep'
        : reasonOf(error)
      return [`Manager ${nameOf(manager)} does not have the file yet: ${reason}.`]
    }
  }

  async answer(
    kind: keyof typeof fileKinds,
    { peer, stream }: { readonly peer: MemberPeer; readonly stream: MuxStream },
  ): Promise<void> {
    try {
      if (kind === 'copy') {
        const file = readName(stream.header)
        this.#store.keep(file.sha256)
        await this.#store.obtain(file)
        this.#store.noteUpload()
      } else {
        const index = await this.#permitted(peer, stream)
        if (kind === 'hashes') await stream.write(index.hashes)
        else await this.#sendBlocks(peer, { stream, index })
      }
      stream.end()
    } catch (cause) {
      if (cause instanceof CodedError) throw cause
      const text = `the manager cannot access its stored file: ${reasonOf(cause)}`
      throw new CodedError('unavailable', text, { cause })
    }
  }

  /** Returns the block hashes of the file that a stream asks for, if the node may have it. */
  async #permitted({ role }: MemberPeer, { header, signal }: MuxStream): Promise<FileIndex> {
    const sha256 = readHash(header)
    // Two managers that lack the file must not wait for each other's copies.
    if (role === 'manager') return this.#store.index(sha256)
    const wanted = this.#options.wanted()
    if (wanted === undefined) {
      throw new CodedError('unavailable', 'the manager cannot read the cluster state at the moment')
    }
    if (!wanted.some((file) => file.sha256 === sha256)) {
      throw new CodedError('not-found', 'the file is not part of the upgrade')
    }
    await this.#store.settled(sha256, signal)
    return this.#store.index(sha256)
  }

  async #sendBlocks(
    { nodeId, role }: MemberPeer,
    { stream, index }: { readonly stream: MuxStream; readonly index: FileIndex },
  ): Promise<void> {
    const { sha256, sizeBytes, hashes } = index
    const blocks = blockCount(sizeBytes)
    const indexes = field('header', 'indexes', list(count(0, blocks - 1), blocks))(stream.header)
    if (role === 'worker') {
      this.#sendingTo.get(nodeId)?.reset()
      this.#sendingTo.set(nodeId, stream)
    }
    const isLean = this.#sendingTo.size > thoroughMax
    const send = (): Promise<void> =>
      withFile(this.#store.pathOf(sha256), 'r', async (file) => {
        for await (const bytes of packBlocks(readBlocks(file, { hashes, indexes }), { isLean })) {
          await this.#unlessStalled(stream.write(bytes))
        }
      })
    try {
      await this.#sending.run(send, stream.signal)
    } catch (error) {
      // A node can reset its stream with any error, which says nothing about the file.
      const isDamaged = hasCode(error, 'damaged-data') && stream.failure === undefined
      if (isDamaged) await this.#store.removeDamaged(sha256)
      throw error
    } finally {
      if (this.#sendingTo.get(nodeId) === stream) this.#sendingTo.delete(nodeId)
    }
  }

  #unlessStalled<T>(step: Promise<T>): Promise<T> {
    return unlessStalled(step, { clock: this.#options.clock, timeoutMs: waitMsMax })
  }
}

/** Returns the block hashes of the file at `path` if it is the named file. */
async function indexIfSame(
  path: string,
  file: FileName,
  signal: AbortSignal,
): Promise<FileIndex | undefined> {
  const stats = await stat(path).catch(() => undefined)
  if (stats?.size !== file.sizeBytes) return undefined
  const index = await withFile(path, 'r', (handle) => indexFile(handle, { signal }))
  return index.sha256 === file.sha256 ? index : undefined
}
