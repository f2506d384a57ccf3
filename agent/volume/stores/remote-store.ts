// Uses a backup directory on another node (SKEP_NODE). This file has both sides of the protocol,
// whose packets are those of request-channel.ts. A request's body is a MessagePack header, followed
// by the file's contents in a write. A response's body is the result or an encoded error.

import type { Duplex } from 'node:stream'
import { CodedError, reasonOf } from '../../../core/base/error.ts'
import { count, list, oneOf, optional, struct, text } from '../../../net/wire/check.ts'
import { decode, encode } from '../../../net/wire/codec.ts'
import { decodeError, encodeError } from '../../../net/wire/messages.ts'
import type { MuxStream } from '../../../net/wire/mux-stream.ts'
import type { Clock } from '../../base/clock.ts'
import type { ByteRange, FileContents, Store, StoredFile } from '../contracts.ts'
import { openDirectoryStore } from './directory-store.ts'
import { withReceivedFile } from './received-file.ts'
import { encodePacket, encodeString, RequestChannel, readPacketHeader } from './request-channel.ts'
import { fileBytesMax, filesMax } from './store-files.ts'
import { StreamReader } from './stream-reader.ts'

interface Request {
  readonly type: 'read' | 'write' | 'list' | 'remove'
  readonly repository: string
  readonly name: string
  readonly range?: ByteRange | undefined
}

const types = { request: 0, result: 1, error: 2 } as const
const headerBytesMax = 4096
const bytesMax = fileBytesMax + headerBytesMax
const listingLimits = { bytesMax, depthMax: 4, itemsMax: 8 * filesMax }
const nothing = new Uint8Array(0)

const readRequest = struct<Request>('request', {
  type: oneOf('read', 'write', 'list', 'remove'),
  repository: text(255),
  name: text(255),
  range: optional(struct<ByteRange>('range', { offset: count(), sizeBytes: count() })),
})
const readFiles = list(
  struct<StoredFile>('file', {
    name: text(4096),
    sizeBytes: count(),
    modifiedMs: optional(count()),
  }),
  filesMax,
)

const channels = new WeakMap<Duplex, RequestChannel>()

/** Closing the store leaves the stream open, because other stores may share it. */
export function openRemoteStore(
  { stream, node }: { readonly stream: Duplex; readonly node: string },
  repository: string,
  clock: Clock,
): Store {
  const channel =
    channels.get(stream) ?? new RequestChannel(stream, { bytesMax, firstId: 0, clock })
  channels.set(stream, channel)
  const call = async (request: Omit<Request, 'repository'>, contents?: FileContents) => {
    const header = encodeString(encode({ ...request, repository }))
    const { type, body } = await channel.request(types.request, [header], contents)
    if (type === types.result) return body
    const { code, message, detail } = decodeError(body)
    throw new CodedError(code, `on ${node}, ${message}`, { detail })
  }
  return {
    read: (name, range) => call({ type: 'read', name, range }),
    write: async (name, contents) => void (await call({ type: 'write', name }, contents)),
    list: async (name) =>
      readFiles(decode(await call({ type: 'list', name }), listingLimits), 'files'),
    remove: async (name) => void (await call({ type: 'remove', name })),
    close: async () => undefined,
  }
}

/**
 * Serves the repositories below `root`, one request at a time, until the stream ends. `authorize`
 * runs before each request, and refuses the request if it throws.
 */
export async function serveDirectory(
  { root, spoolDirectory }: { readonly root: string; readonly spoolDirectory: string },
  stream: Pick<MuxStream, 'write' | 'end' | 'read'>,
  authorize: () => void,
): Promise<void> {
  const reader = new StreamReader(() => stream.read())
  while (await reader.hasMore()) {
    const { id, bodyBytes } = await readPacketHeader(reader, Infinity)
    const headerBytes = (await reader.read(4)).readUInt32BE()
    const length = bodyBytes - 4 - headerBytes
    if (length < 0 || headerBytes > headerBytesMax) {
      throw new CodedError(
        'bad-request',
        `a request of ${bodyBytes} bytes announces a header of ${headerBytes} bytes`,
      )
    }
    const header = await reader.read(headerBytes)
    await withReceivedFile(reader, { length, spoolDirectory }, async (fd) => {
      const response = await answer(root, header, { fd, length }, authorize).then(
        (result) => encodePacket(types.result, id, [], result),
        (cause: unknown) => {
          const error =
            cause instanceof CodedError ? cause : new CodedError('internal', reasonOf(cause))
          return encodePacket(types.error, id, [], encodeError(error))
        },
      )
      for (const piece of response) await stream.write(piece)
    })
  }
  stream.end()
}

/** `file` has the contents of a write, and receives those of a read. */
async function answer(
  root: string,
  header: Uint8Array,
  file: Exclude<FileContents, Uint8Array>,
  authorize: () => void,
): Promise<FileContents> {
  authorize()
  const { type, repository, name, range } = readRequest(decode(header))
  if (type !== 'write' && file.length > 0) {
    throw new CodedError('bad-request', `a request to ${type} must not have contents`)
  }
  const store = openDirectoryStore(root, repository)
  if (type === 'read') return { fd: file.fd, length: await store.readInto(file.fd, name, range) }
  if (type === 'list') return encode(await store.list(name))
  await (type === 'write' ? store.write(name, file) : store.remove(name))
  return nothing
}
