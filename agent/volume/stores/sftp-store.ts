// Stores a repository on an SFTP server, with version 3 of the protocol (draft-ietf-secsh-filexfer-02)
// and OpenSSH's extensions. The machine's ssh makes the connection, so the keys, known hosts and
// configuration of the agent's user apply.

import { dirname } from 'node:path'
import { CodedError, type ErrorCode, hasCode } from '../../../core/base/error.ts'
import { codeOf } from '../../../core/base/system-faults.ts'
import { sanitizeText } from '../../../core/base/text.ts'
import type { SftpLocation } from '../../../core/object/volume/backup-target.ts'
import { noteBuffer } from '../../../net/native/gc-pressure.ts'
import { connectProgram } from '../../base/child.ts'
import type { Clock } from '../../base/clock.ts'
import type { ByteRange, DirectStore, DiskSize, FileContents, StoredFile } from '../contracts.ts'
import { sliceOf } from './file-contents.ts'
import { BodyReader, encodeString, encodeUint32, RequestChannel } from './request-channel.ts'
import {
  depthMax,
  fileBytesMax,
  filesMax,
  ignoreAbsent,
  type ListedFile,
  pathBelow,
  temporaryNameOf,
  tooLargeFile,
  tooManyFiles,
  withoutTemporaryFiles,
} from './store-files.ts'

const version = 3
// biome-ignore format: the numbers are easier to compare in rows.
const types = {
  init: 1, open: 3, close: 4, read: 5, write: 6, fstat: 8, opendir: 11, readdir: 12, remove: 13,
  mkdir: 14, stat: 17, rename: 18, status: 101, extended: 200,
} as const
const statuses = { ok: 0, end: 1 } as const
const errorCodes: Readonly<Record<number, ErrorCode>> = { 2: 'not-found', 3: 'permission-denied' }
/** The flags of `open`. A new file has WRITE, CREAT and EXCL. */
const openFlags = { read: 0x01, create: 0x2a } as const
const attributeFlags = { size: 1, owner: 2, mode: 4, times: 8, extended: 0x80000000 } as const
/** Every server accepts this much data in one packet. */
const blockBytes = 32 * 1024
/** The number of blocks in flight, which fills the 2 MiB window of OpenSSH. */
const blocksMax = 64
/** Packs are in 256 directories, and listing one takes four round trips. */
const listingsMax = 16

export class SftpStore implements DirectStore {
  wasConnected = false
  readonly #host: string
  readonly #root: string
  readonly #connect: () => RequestChannel
  readonly #exit = Promise.withResolvers<void>()
  #channel: RequestChannel | undefined
  #extensions: Promise<ReadonlySet<string>> | undefined

  constructor(location: SftpLocation, repository: string, clock: Clock) {
    this.#host = location.host
    this.#root = repository === '' ? location.path : pathBelow(location.path, repository)
    // INIT and VERSION have the protocol version in the position of the request ID.
    const options = { bytesMax: 256 * 1024, firstId: version, clock }
    this.#connect = () =>
      new RequestChannel(
        startSsh(location, () => this.#exit.resolve()),
        options,
      )
  }

  get isClosed(): boolean {
    return this.#channel?.isClosed === true
  }

  async read(name: string, range?: ByteRange): Promise<Uint8Array> {
    const path = pathBelow(this.#root, name)
    const opening = [encodeString(path), encodeUint32(openFlags.read), encodeUint32(0)]
    return await this.#withHandle(path, 'open', opening, async (handle) => {
      const { sizeBytes: totalBytes } = readAttributes(await this.#call(path, 'fstat', [handle]))
      const { offset = 0, sizeBytes = totalBytes } = range ?? {}
      if (sizeBytes > fileBytesMax) throw tooLargeFile(path)
      const bytes = Buffer.alloc(Math.max(0, Math.min(sizeBytes, totalBytes - offset)))
      noteBuffer(bytes.length)
      await forEachBlock(bytes.length, async (at, end) => {
        const block = bytes.subarray(at, end)
        for (let filled = 0; filled < block.length; ) {
          const part = [encodeUint64(offset + at + filled), encodeUint32(block.length - filled)]
          const data = await this.#call(path, 'read', [handle, ...part])
          const count = data.rest.length === 0 ? 0 : data.string().copy(block, filled)
          if (count === 0) throw new CodedError('damaged-data', `${path} is truncated`)
          filled += count
        }
      })
      return bytes
    })
  }

  async write(name: string, contents: FileContents): Promise<void> {
    const path = pathBelow(this.#root, name)
    const temporary = temporaryNameOf(path)
    try {
      await this.#upload(temporary, contents).catch(async (error: unknown) => {
        if (!hasCode(error, 'not-found')) throw error
        await this.#makeParents(path)
        await this.#upload(temporary, contents)
      })
      await this.#replace(temporary, path)
    } catch (error) {
      const isFull =
        hasCode(error, 'unavailable') && (await this.#isFull(temporary).catch(() => false))
      await this.#call(path, 'remove', [encodeString(temporary)]).catch(() => undefined)
      if (!isFull) throw error
      throw new CodedError('disk-full', `cannot write ${this.#host}:${path}: the disk is full`)
    }
  }

  async list(directory: string): Promise<readonly StoredFile[]> {
    const files: ListedFile[] = []
    const directories = [directory]
    let entryCount = 0
    const listOne = async (prefix: string): Promise<void> => {
      const path = prefix === '' ? this.#root : pathBelow(this.#root, prefix)
      await this.#withHandle(path, 'opendir', [encodeString(path)], async (handle) => {
        for (;;) {
          const page = await this.#call(path, 'readdir', [handle])
          const count = page.rest.length === 0 ? 0 : page.uint32()
          if (count === 0) return
          entryCount += count
          if (entryCount > filesMax) throw tooManyFiles(path)
          for (let left = count; left > 0; left--) {
            const [entry] = [page.string().toString(), page.string()]
            const { type, ...attributes } = readAttributes(page)
            if (entry === '.' || entry === '..') continue
            const name = pathBelow(prefix, entry)
            if (type === 'file') files.push({ name, ...attributes })
            if (type === 'directory' && name.split('/').length < depthMax) directories.push(name)
          }
        }
      }).catch(ignoreAbsent)
    }
    while (directories.length > 0)
      await Promise.all(directories.splice(0, listingsMax).map(listOne))
    return await withoutTemporaryFiles(files, (name) => this.remove(name))
  }

  async remove(name: string): Promise<void> {
    const path = pathBelow(this.#root, name)
    await this.#call(path, 'remove', [encodeString(path)]).catch(ignoreAbsent)
  }

  async move(from: string, to: string): Promise<void> {
    const [source, path] = [pathBelow(this.#root, from), pathBelow(this.#root, to)]
    await this.#replace(source, path).catch(async () => {
      await this.#call(source, 'stat', [encodeString(source)])
      await this.#makeParents(path)
      // A server without OpenSSH's extension does not replace a file.
      await this.remove(to)
      await this.#replace(source, path)
    })
  }

  async measure(path: string = this.#root): Promise<DiskSize | undefined> {
    const parts = [encodeString(path)]
    const reply = await this.#callExtension(path, 'statvfs@openssh.com', parts).catch(ignoreAbsent)
    // The directory may be new, or a full disk may have had no room for it.
    if (reply === undefined) return dirname(path) === path ? undefined : this.measure(dirname(path))
    const [, bsize = 0, blocks = 0, , bavail = 0] = Array.from({ length: 5 }, () => reply.uint64())
    return { bsize, blocks, bavail }
  }

  async close(): Promise<void> {
    if (this.#channel === undefined) return
    this.#channel.close()
    // If the job's thread ended before ssh, the process would remain as a zombie.
    await this.#exit.promise
  }

  async #replace(source: string, path: string): Promise<void> {
    const names = [encodeString(source), encodeString(path)]
    const isRenamed = await this.#callExtension(path, 'posix-rename@openssh.com', names)
    if (isRenamed === undefined) await this.#call(path, 'rename', names)
  }

  async #upload(path: string, contents: FileContents): Promise<void> {
    const opening = [encodeString(path), encodeUint32(openFlags.create), encodeMode(0o600)]
    await this.#withHandle(path, 'open', opening, async (handle) => {
      await forEachBlock(contents.length, (at, end) => {
        const block = sliceOf(contents, at, end)
        // Copying a block into its packet is cheaper than a second write to ssh.
        noteBuffer(block.length)
        return this.#call(path, 'write', [handle, encodeUint64(at), encodeUint32(end - at), block])
      })
      await this.#callExtension(path, 'fsync@openssh.com', [handle])
    })
  }

  async #makeParents(path: string): Promise<void> {
    for (let end = path.indexOf('/', 1); end > 0; end = path.indexOf('/', end + 1)) {
      const directory = path.slice(0, end)
      const name = encodeString(directory)
      try {
        await this.#call(directory, 'mkdir', [name, encodeMode(0o700)])
      } catch (error) {
        // Version 3 has no status for a directory that exists. A server may refuse to describe the
        // directories above the user's own.
        await this.#call(directory, 'stat', [name]).catch((cause: unknown) => {
          if (hasCode(cause, 'not-found')) throw error
        })
      }
    }
  }

  /** Version 3 has no status for a full disk, so this asks for the free space. */
  async #isFull(path: string): Promise<boolean> {
    const disk = await this.measure(dirname(path))
    return disk !== undefined && disk.bsize * disk.bavail < blockBytes * blocksMax
  }

  async #withHandle<T>(
    path: string,
    type: 'open' | 'opendir',
    parts: readonly Uint8Array[],
    work: (handle: Buffer) => Promise<T>,
  ): Promise<T> {
    const handle = encodeString((await this.#call(path, type, parts)).string())
    return await work(handle).finally(() => this.#call(path, 'close', [handle]))
  }

  async #open(): Promise<{ channel: RequestChannel; extensions: ReadonlySet<string> }> {
    this.#channel ??= this.#connect()
    this.#extensions ??= negotiate(this.#channel)
    const extensions = await this.#extensions
    this.wasConnected = true
    return { channel: this.#channel, extensions }
  }

  /** Returns undefined if the server lacks the extension. */
  async #callExtension(
    path: string,
    name: string,
    parts: readonly Uint8Array[],
  ): Promise<BodyReader | undefined> {
    if (!(await this.#open()).extensions.has(name)) return undefined
    return await this.#call(path, 'extended', [encodeString(name), ...parts])
  }

  /** Returns the body of the response, which is empty for success and for the end of a file. */
  async #call(
    path: string,
    type: keyof typeof types,
    parts: readonly Uint8Array[],
  ): Promise<BodyReader> {
    const response = await (await this.#open()).channel.request(types[type], parts)
    const body = new BodyReader(response.body)
    if (response.type !== types.status) return body
    const status = body.uint32()
    const isEnd = status === statuses.end && type.startsWith('read')
    if (status === statuses.ok || isEnd) return new BodyReader(Buffer.alloc(0))
    const reason = sanitizeText(body.string().toString(), 200)
    const place = `${this.#host}:${path}${path.startsWith('/') ? '' : ' (in the home directory)'}`
    const text = `the SFTP request "${type}" for ${place} failed: ${reason}`
    throw new CodedError(errorCodes[status] ?? 'unavailable', text)
  }
}

function startSsh(
  { user, host, port }: SftpLocation,
  onExit: () => void,
): ReturnType<typeof connectProgram> {
  const options = ['BatchMode=yes', 'ConnectTimeout=30', 'ServerAliveInterval=20']
  const words = [
    ...options.flatMap((option) => ['-o', option]),
    ...(user === undefined ? [] : ['-l', user]),
    ...(port === undefined ? [] : ['-p', port]),
  ]
  let output = ''
  const explain = (reason: unknown): Error => {
    const text =
      codeOf(reason) === 'ENOENT'
        ? 'ssh is not installed on this node: install the OpenSSH client to use an SFTP target'
        : `ssh to ${host} failed (${sanitizeText(output.trim(), 300) || 'no message'}): check that root on this node can run sftp to that host without a prompt`
    return new CodedError('unavailable', text)
  }
  const onErrorOutput = (text: string): void => {
    output = (output + text).slice(-300)
  }
  return connectProgram(['ssh', ...words, '-s', '--', host, 'sftp'], explain, {
    onErrorOutput,
    onExit,
  })
}

/** Starts the session, and returns the names of the server's extensions. */
async function negotiate(channel: RequestChannel): Promise<ReadonlySet<string>> {
  const body = new BodyReader((await channel.request(types.init, [])).body)
  const names = new Set<string>()
  for (; body.rest.length > 0; body.string()) names.add(body.string().toString())
  return names
}

/** Calls `work` for each block of a file, with several calls in flight. */
async function forEachBlock(
  sizeBytes: number,
  work: (start: number, end: number) => Promise<unknown>,
): Promise<void> {
  let next = 0
  const lane = async (): Promise<void> => {
    while (next < sizeBytes) {
      const offset = next
      next += blockBytes
      await work(offset, Math.min(next, sizeBytes))
    }
  }
  await Promise.all(Array.from({ length: blocksMax }, lane)).finally(() => {
    next = sizeBytes
  })
}

function readAttributes(body: BodyReader): Omit<ListedFile, 'name'> & { readonly type: string } {
  const flags = body.uint32()
  const sizeBytes = flags & attributeFlags.size ? body.uint64() : 0
  if (flags & attributeFlags.owner) body.bytes(8)
  const format = flags & attributeFlags.mode ? body.uint32() & 0o170000 : 0o100000
  const modifiedMs = flags & attributeFlags.times ? body.bytes(8).readUInt32BE(4) * 1000 : 0
  for (let left = flags & attributeFlags.extended ? 2 * body.uint32() : 0; left > 0; left--) {
    body.string()
  }
  const type = format === 0o100000 ? 'file' : format === 0o040000 ? 'directory' : 'other'
  return { type, sizeBytes, modifiedMs }
}

function encodeMode(mode: number): Buffer {
  return Buffer.concat([encodeUint32(attributeFlags.mode), encodeUint32(mode)])
}

function encodeUint64(value: number): Buffer {
  return Buffer.concat([encodeUint32(Math.floor(value / 2 ** 32)), encodeUint32(value % 2 ** 32)])
}
