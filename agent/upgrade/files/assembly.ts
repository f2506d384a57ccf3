// Assembles a file from blocks that arrive over the network and blocks that local files contain.
//
//   PATH.partial  1. the received blocks, each at its position in a sparse file
//                 2. the local blocks
//   PATH          3. renamed when it has the right hash and is on disk
//
// The partial file is its own record of progress, because each block can be checked against its
// hash. Local blocks are added last, so that an interrupted transfer takes little space.

import { constants } from 'node:fs'
import { type FileHandle, stat, statfs } from 'node:fs/promises'
import { dirname } from 'node:path'
import { CodedError, shortReasonOf } from '../../../core/base/error.ts'
import { codeOf } from '../../../core/base/system-faults.ts'
import { formatBytes } from '../../../core/status/wording.ts'
import { exists } from '../../base/async-files.ts'
import { isAbsent, isNoSpace, realDisk } from '../../storage/disk.ts'
import {
  allBlocks,
  blockBytes,
  blockCount,
  type FileIndex,
  hashAt,
  hashOf,
  indexFile,
  readBlock,
  withFile,
} from './blocks.ts'

export interface AssemblyOptions {
  readonly index: FileIndex
  readonly path: string
  /** Files whose blocks may be reused. Missing files are skipped. */
  readonly basePaths: readonly string[]
  /** The file system of this directory keeps `reserveBytes` free. */
  readonly stateDirectory: string
  readonly nodeName: string
}

/** The space that is left for the Raft log and its snapshots. `agent doctor` requires as much. */
export const reserveBytes = 100_000_000
/** A large amount of unwritten data would delay the Raft log's next sync on a slow disk. */
const unsyncedBytesMax = 8 * 1024 * 1024

export const partialSuffix = '.partial'

export function discardPartial(path: string): Promise<void> {
  return realDisk.remove(`${path}${partialSuffix}`)
}

/** One file that is being assembled. It holds nothing open between calls. */
export class Assembly {
  readonly #options: AssemblyOptions
  readonly #missing = new Set<number>()
  /** For each base file, the blocks to copy: their index in the new file and in the base file. */
  readonly #copies = new Map<string, (readonly [to: number, from: number])[]>()

  private constructor(options: AssemblyOptions) {
    this.#options = options
  }

  /** Checks the free space and finds out which blocks are missing. Throws `disk-full`. */
  static async plan(options: AssemblyOptions, signal: AbortSignal): Promise<Assembly> {
    const assembly = new Assembly(options)
    await assembly.#withPartial((partial) => assembly.#findBlocks(partial, signal))
    return assembly
  }

  /** The indexes of the blocks that `receive` expects, in order. */
  get missing(): readonly number[] {
    return [...this.#missing]
  }

  /** Writes the missing blocks. After a failure, the blocks that arrived are no longer missing. */
  async receive(blocks: AsyncIterable<Buffer>): Promise<void> {
    await this.#withPartial(async (partial) => {
      const write = this.#writer(partial)
      for await (const block of blocks) {
        const [at] = this.#missing
        if (at === undefined || !hashOf(block).equals(hashAt(this.#options.index.hashes, at))) {
          throw new CodedError('damaged-data', 'a block of the file does not match its hash')
        }
        await write(at, block)
        this.#missing.delete(at)
      }
    })
    if (this.#missing.size > 0) {
      throw new CodedError('unavailable', 'the transfer ended before the file was complete')
    }
  }

  /**
   * Adds the local blocks, verifies the whole file and moves it into place. If the verification or
   * `check` fails, the partial file is removed.
   */
  async finish(signal: AbortSignal, check?: (file: FileHandle) => Promise<unknown>): Promise<void> {
    const { path, index, nodeName } = this.#options
    await this.#withPartial(async (partial) => {
      const write = this.#writer(partial)
      const buffer = Buffer.allocUnsafe(blockBytes)
      for (const [basePath, copies] of this.#copies) {
        await withFile(basePath, 'r', async (base) => {
          for (const [to, from] of copies) {
            signal.throwIfAborted()
            await write(to, await readBlock(base, from, buffer))
          }
        })
      }
      await partial.truncate(index.sizeBytes)
      await partial.chmod(0o755)
      await partial.sync()
      try {
        if ((await indexFile(partial, { signal })).sha256 !== index.sha256) {
          const text = `the new executable on node ${nodeName} does not match its hash; if this happens again, check that node's disk`
          throw new CodedError('damaged-data', text)
        }
        await check?.(partial)
      } catch (error) {
        if (!signal.aborted) await discardPartial(path)
        throw error
      }
    })
    // The file is closed first, because Linux refuses to execute a file that is open for writing.
    await realDisk.rename(`${path}${partialSuffix}`, path)
    await realDisk.syncDirectory(dirname(path))
  }

  async #findBlocks(partial: FileHandle, signal: AbortSignal): Promise<void> {
    const { index, basePaths } = this.#options
    await this.#checkSpace(partial)
    for (let at = 0; at < blockCount(index.sizeBytes); at += 1) this.#missing.add(at)
    let at = 0
    for await (const block of allBlocks(partial, signal)) {
      if (hashOf(block).equals(hashAt(index.hashes, at))) this.#missing.delete(at)
      at += 1
    }
    const needed = Map.groupBy(this.#missing, (to) => hashAt(index.hashes, to).toString('hex'))
    for (const basePath of basePaths) {
      if (needed.size === 0) return
      const copies: (readonly [number, number])[] = []
      let from = 0
      await withFile(basePath, 'r', async (base) => {
        for await (const block of allBlocks(base, signal)) {
          const key = hashOf(block).toString('hex')
          for (const to of needed.get(key) ?? []) copies.push([to, from])
          needed.delete(key)
          from += 1
        }
      }).catch((error: unknown) => {
        if (!isAbsent(error)) throw error
      })
      for (const [to] of copies) this.#missing.delete(to)
      if (copies.length > 0) this.#copies.set(basePath, copies)
    }
  }

  /** Returns a function that writes a block. Other programs may fill the disk in the meantime. */
  #writer(partial: FileHandle): (at: number, block: Buffer) => Promise<void> {
    let unsyncedBytes = 0
    return async (at, block) => {
      for (let done = 0; done < block.length; ) {
        const rest = block.length - done
        done += (await partial.write(block, done, rest, at * blockBytes + done)).bytesWritten
      }
      unsyncedBytes += block.length
      if (unsyncedBytes < unsyncedBytesMax) return
      unsyncedBytes = 0
      await partial.datasync()
      await this.#checkSpace(partial)
    }
  }

  async #checkSpace(partial: FileHandle): Promise<void> {
    const { neededBytes, freeBytes } = await this.#space()
    const writtenBytes = (await partial.stat()).blocks * 512
    if (freeBytes + writtenBytes < neededBytes)
      throw new CodedError('disk-full', 'the disk is full')
  }

  async #space(): Promise<{ readonly neededBytes: number; readonly freeBytes: number }> {
    const { path, index, stateDirectory } = this.#options
    // A full disk may have had no room for the directory.
    const directory = (await exists(dirname(path))) ? dirname(path) : dirname(dirname(path))
    const { bavail, bsize } = await statfs(directory)
    const isShared = (await stat(directory)).dev === (await stat(stateDirectory)).dev
    return {
      neededBytes: index.sizeBytes + (isShared ? reserveBytes : 0),
      freeBytes: bavail * bsize,
    }
  }

  /** Opens the partial file for `work`, and removes it if the disk turns out to be full. */
  async #withPartial(work: (partial: FileHandle) => Promise<void>): Promise<void> {
    const { path, nodeName } = this.#options
    const flags = constants.O_RDWR | constants.O_CREAT | constants.O_NOFOLLOW
    try {
      if (!(await exists(dirname(path)))) {
        await realDisk.makeDirectory(dirname(path))
        await realDisk.syncDirectory(dirname(dirname(path)))
      }
      await withFile(`${path}${partialSuffix}`, flags, work)
    } catch (cause) {
      const code = codeOf(cause)
      if (code === 'disk-full' || (isNoSpace(cause) && code !== 'EROFS')) {
        await discardPartial(path)
        throw await this.#diskFull(cause)
      }
      if (!(cause instanceof Error && 'syscall' in cause)) throw cause
      const text = `node ${nodeName} cannot write the new executable in ${dirname(path)}: ${shortReasonOf(cause)}`
      throw new CodedError('failed-precondition', text, { cause })
    }
  }

  async #diskFull(cause: unknown): Promise<CodedError> {
    const { path, index, nodeName } = this.#options
    const { neededBytes, freeBytes } = await this.#space()
    const parts = ` (${formatBytes(index.sizeBytes)} for the file and ${formatBytes(reserveBytes)} that must stay free for the node's state)`
    const needed = `${formatBytes(neededBytes)} are needed${neededBytes > index.sizeBytes ? parts : ''}`
    const free =
      freeBytes < neededBytes
        ? `only ${formatBytes(freeBytes)} are free`
        : `writing failed although ${formatBytes(freeBytes)} are free: ${shortReasonOf(cause)}`
    const text = `node ${nodeName} does not have enough disk space for the new executable in ${dirname(path)}: ${needed}, but ${free}; free some space on that node`
    return new CodedError('disk-full', text, { cause })
  }
}
