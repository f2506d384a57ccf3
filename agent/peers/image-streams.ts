// Reads and writes the streams on which nodes transfer images. See node-images.ts for the protocol.

import { Readable, type Transform } from 'node:stream'
import { constants, createZstdCompress, createZstdDecompress } from 'node:zlib'
import { CodedError, hasCode } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { TrafficProfile } from '../../core/object/traffic-profile.ts'
import { noteFileChunk } from '../../net/native/gc-pressure.ts'
import { count, flag, id, list, optional, type Reader, struct, text } from '../../net/wire/check.ts'
import type { MuxStream } from '../../net/wire/mux-stream.ts'
import type { Clock } from '../base/clock.ts'
import { digestOf } from '../base/sha256.ts'

export const imageKind = 'image.fetch'
/** The first byte of a response. */
export const answers = { data: 1, layers: 2, referral: 3, manifests: 4, delta: 5, pull: 6 } as const

export interface ImageHeader {
  readonly image: string
  /** The layers that an archive may omit. */
  readonly layers: readonly string[]
  /** Whether the requester can download single layers. */
  readonly isByLayer?: boolean
  /** Asks only for the image's manifests for this architecture. */
  readonly manifestsFor?: string
  /** Asks a manager to pull the image from its registry, for this architecture or platform. */
  readonly pullFor?: string
  /** The digest of the requested layer, and the first requested byte of its uncompressed archive. */
  readonly layer?: string
  readonly offset?: number
  /** The requester, if it accepts a referral and passes the layer on to other nodes. */
  readonly follower?: NodeId
  /** The port on which the follower accepts other nodes. */
  readonly port?: number
  /** The images from whose layers the requester can apply a delta. */
  readonly held?: readonly HeldImage[]
  /** The bytes after the head of the delta's first segment that the requester has received earlier. */
  readonly skip?: number
}

export interface HeldImage {
  readonly id: string
  /** The result of `proofOf`. */
  readonly proof: string
}

export const heldImagesMax = 16
/** The length of a digest such as "sha256:HEX". */
export const digestBytes = 71

/** Returns a value that only a node with an image's configuration can compute. Unlike the ID, it is sent only to managers. */
export function proofOf(config: Uint8Array): string {
  return digestOf(Buffer.concat([Buffer.from('skep delta '), config])).slice(-32)
}

/** A node that has the image, and the stream on which it has responded. */
export interface ImageOffer {
  readonly nodeId: NodeId
  readonly role: 'manager' | 'worker'
  readonly stream: MuxStream
  /** The stream's first byte, which is one of `answers`. */
  readonly answer: number
  /** The data that arrived together with the stream's first byte. */
  readonly head: Uint8Array
}

/** The delay that a worker may still cause in one download. */
export interface Patience {
  readonly clock: Pick<Clock, 'after' | 'steadyMs'>
  leftMs: number
}

/**
 * The maximum total delay of an image download from a worker. The delay includes the time that the
 * request spends in the worker's queue. It also includes the time that is lost while data arrives
 * more slowly than `bytesPerMsMin`.
 */
export const waitMsMax = 60_000
const bytesPerMsMin = 4
const nameTextMax = 512
/** The limit allows for a configuration or a manifest of 4 MiB in base64. */
export const descriptionBytesMax = 6 * 1024 * 1024
export const layersMax = 2_000
const digestPattern = /^sha256:[a-f0-9]{64}$/
/**
 * On a LAN, slower compression often could not keep up with the network. On a metered link, a layer must
 * not be larger than the registry's gzip file, which level 1 can be.
 */
const compressionLevels = { lan: 1, metered: 3 }
const chunkSize = 128 * 1024

export const readHeader: Reader<ImageHeader> = struct<ImageHeader>('header', {
  image: text(nameTextMax),
  layers: layersIn,
  isByLayer: optional(flag),
  manifestsFor: optional(text(nameTextMax)),
  pullFor: optional(text(32)),
  layer: optional(text(nameTextMax)),
  offset: optional(count()),
  skip: optional(count()),
  follower: optional(id<NodeId>),
  port: optional(count(1, 65_535)),
  held: optional(list(struct('image', { id: text(digestBytes), proof: text(32) }), heldImagesMax)),
})

/** Compresses the content and writes it to the stream. */
export async function send(
  content: AsyncIterable<Uint8Array>,
  stream: Pick<MuxStream, 'write'>,
  profile: TrafficProfile = 'lan',
): Promise<void> {
  const params = { [constants.ZSTD_c_compressionLevel]: compressionLevels[profile] }
  const packer = createZstdCompress({ params, chunkSize })
  for await (const bytes of through(noted(content), packer)) await stream.write(bytes)
}

async function* noted(content: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
  for await (const bytes of content) {
    noteFileChunk(bytes.length)
    yield bytes
  }
}

export function decompressed(content: AsyncIterable<Uint8Array>): AsyncIterable<Uint8Array> {
  return through(content, createZstdDecompress({ chunkSize }))
}

async function* through(
  content: AsyncIterable<Uint8Array>,
  transform: Transform,
): AsyncGenerator<Uint8Array> {
  const source = Readable.from(content, { objectMode: false })
  source.on('error', (error) => transform.destroy(error))
  try {
    yield* source.pipe(transform)
  } finally {
    source.destroy()
    transform.destroy()
  }
}

/** Yields `head` and the rest of the stream. The stream is reset if it exhausts the patience. */
export async function* contentOf(
  { stream, head }: Pick<ImageOffer, 'stream' | 'head'>,
  patience: Patience | undefined,
): AsyncGenerator<Uint8Array, undefined> {
  if (head.length > 0) yield head
  const late = new CodedError('timeout', 'the node offered the image but did not send it in time')
  for (;;) {
    const sinceMs = patience?.clock.steadyMs() ?? 0
    const cancel = patience?.clock.after(Math.max(1, patience.leftMs), () => stream.reset(late))
    const bytes = await stream.read().finally(cancel)
    if (bytes === undefined) return
    if (patience !== undefined) {
      const gainedMs = bytes.length / bytesPerMsMin - (patience.clock.steadyMs() - sinceMs)
      patience.leftMs = Math.min(waitMsMax, patience.leftMs + gainedMs)
    }
    yield bytes
  }
}

/** Reads a description or a list of manifests. Throws `too-large`. */
export async function readText(content: AsyncIterable<Uint8Array>): Promise<string> {
  let all = ''
  for await (const bytes of content) {
    all += Buffer.from(bytes).toString('latin1')
    if (all.length <= descriptionBytesMax) continue
    const text = `a node's response exceeds the limit of ${descriptionBytesMax} bytes`
    throw new CodedError('too-large', text)
  }
  return all
}

function layersIn(value: unknown): readonly string[] {
  if (!Array.isArray(value) || value.length > layersMax) return []
  return value.filter((each) => typeof each === 'string' && digestPattern.test(each))
}

/** Reports whether a request has failed because a manager could not be reached. */
export function isLostManager({ role }: Pick<ImageOffer, 'role'>, error: unknown): boolean {
  const isAnswered = hasCode(
    error,
    'not-found',
    'permission-denied',
    'invalid-argument',
    'not-supported',
    'too-large',
    'engine',
  )
  return role === 'manager' && !isAnswered
}
