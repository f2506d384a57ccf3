// Uses a backup target through another node (SKEP_NODE). This file has both sides of the protocol,
// whose packets are those of request-channel.ts. A request's body is a MessagePack header, followed
// by the file's contents in a write. A response's body is the result or an encoded error.

import type { Duplex } from 'node:stream'
import { CodedError, hasCode, reasonOf } from '../../../core/base/error.ts'
import { count, list, oneOf, optional, struct, text } from '../../../net/wire/check.ts'
import { decode, encode } from '../../../net/wire/codec.ts'
import { decodeError, encodeError } from '../../../net/wire/messages.ts'
import type { MuxStream } from '../../../net/wire/mux-stream.ts'
import type { Clock } from '../../base/clock.ts'
import type { ByteRange, FileContents, Store, StoredFile } from '../contracts.ts'
import { type ReceivedFile, withReceivedFile } from './received-file.ts'
import { encodePacket, encodeString, RequestChannel, readPacketHeader } from './request-channel.ts'
import { fileBytesMax, filesMax } from './store-files.ts'
import { StreamReader } from './stream-reader.ts'

export interface StoreRequest {
  readonly type: 'read' | 'write' | 'list' | 'remove'
  readonly repository: string
  readonly name: string
  readonly range?: ByteRange | undefined
}

const types = { request: 0, result: 1, error: 2 } as const
const headerBytesMax = 4096
const bytesMax = fileBytesMax + headerBytesMax
const listingLimits = { bytesMax, depthMax: 4, itemsMax: 8 * filesMax }

const readRequest = struct<StoreRequest>('request', {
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
  const call = async (request: Omit<StoreRequest, 'repository'>, contents?: FileContents) => {
    const header = encodeString(encode({ ...request, repository }))
    const { type, body } = await channel
      .request(types.request, [header], contents)
      .catch((cause: unknown) => {
        if (!hasCode(cause, 'unavailable', 'timeout')) throw cause
        throw new CodedError(
          cause.code,
          `the node ${node} serves the backup target, and ${cause.message}`,
          { cause },
        )
      })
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

export interface RequestServer {
  readonly spoolDirectory: string
  /** Limits the requests whose contents are held at the same time. */
  readonly inTurn: (work: () => Promise<void>) => Promise<void>
  readonly answer: (request: StoreRequest, file: ReceivedFile) => Promise<FileContents>
}

/** Serves one request at a time, until the stream ends. */
export async function serveRequests(
  stream: Pick<MuxStream, 'write' | 'end' | 'read'>,
  { spoolDirectory, inTurn, answer }: RequestServer,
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
    const respond = async (file: ReceivedFile): Promise<void> => {
      const run = async () => await answer(requestOf(header, length), file)
      const response = await run().then(
        (result) => encodePacket(types.result, id, [], result),
        (cause: unknown) => {
          const error =
            cause instanceof CodedError ? cause : new CodedError('internal', reasonOf(cause))
          return encodePacket(types.error, id, [], encodeError(error))
        },
      )
      for (const piece of response) await stream.write(piece)
    }
    await inTurn(() => withReceivedFile(reader, { length, spoolDirectory }, respond))
  }
  stream.end()
}

function requestOf(header: Uint8Array, length: number): StoreRequest {
  const request = readRequest(decode(header))
  if (request.type === 'write' || length === 0) return request
  throw new CodedError('bad-request', `a request to ${request.type} must not have contents`)
}
