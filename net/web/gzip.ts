// Compresses a response with gzip (RFC 1952).
//
//   gzip header | deflate blocks, ending in a sync flush | ... | final blocks | CRC-32, size
//
// The data that arrives in one loop iteration is compressed and sent at the end of that iteration,
// so a streamed response is never delayed. Each batch is compressed by one synchronous call, with the
// preceding data as its dictionary. Only one compressor (256 kB) therefore exists at any time, no
// matter how many responses are open. Node's zlib streams would need a compressor for each response,
// and they depend on Node's event loop, which rarely runs in the web proxy.

import { acceptsGzip } from '../../core/base/accept-encoding.ts'
import {
  type Fields,
  fieldOf,
  listFieldOf,
  type RequestHead,
  type ResponseHead,
  type ResponseSink,
  unknownLength,
  withoutFields,
} from './message.ts'

/** A smaller body fits in one packet anyway. */
const bodyBytesMin = 1_024
/** A batch of this size is sent without waiting for the end of the loop iteration. */
const batchBytes = 32 * 1024
/** The amount of preceding data that an open response keeps as its dictionary. */
const historyBytes = 8 * 1024
/** Higher levels take much more CPU time, and make text only slightly smaller. */
const level = 4
const gzipHeader = Buffer.from([0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff])
const noBytes = Buffer.alloc(0)

const compressibleType =
  /^(?:text\/(?!event-stream)[^;\s]+|application\/(?!grpc)(?:[^;\s]+\+(?:json|xml|yaml)|(?:x-)?(?:json|ndjson|jsonl|javascript|ecmascript|xml|yaml|toml|wasm|rtf|font-ttf)|vnd\.ms-fontobject)|image\/(?:svg\+xml|bmp|x-icon|vnd\.microsoft\.icon)|font\/(?:ttf|otf))\s*(?:;|$)/i
const noTransform = /\bno-transform\b/i
/** These headers describe the uncompressed bytes. */
const invalidated =
  /^(?:content-(?:length|encoding|md5|digest)|repr-digest|digest|accept-ranges|etag)$/

export class GzipResponse implements ResponseSink {
  readonly #next: ResponseSink
  readonly #soon: (act: () => void) => void
  readonly #isAccepted: boolean
  #isCompressing = false
  /** The head is held until the first batch, which shows whether the whole body is small. */
  #head: ResponseHead | undefined
  #batch: Uint8Array[] = []
  #batchBytes = 0
  #history = noBytes
  #crc = 0
  #sizeBytes = 0
  #isScheduled = false
  /** True if the next sink was full after the previous batch. */
  #wasFull = false

  constructor(next: ResponseSink, request: RequestHead, soon: (act: () => void) => void) {
    const { method, fields } = request
    this.#next = next
    this.#soon = soon
    this.#isAccepted =
      method !== 'HEAD' &&
      acceptsGzip(listFieldOf(fields, 'accept-encoding')) &&
      !noTransform.test(listFieldOf(fields, 'cache-control'))
  }

  head(head: ResponseHead): void {
    if (!dependsOnAcceptEncoding(head)) return this.#next.head(head)
    const varied = { ...head, fields: withVary(head.fields) }
    const isSmall = head.length !== unknownLength && head.length < bodyBytesMin
    if (!this.#isAccepted || isSmall || head.status === 206) return this.#next.head(varied)
    this.#isCompressing = true
    this.#head = varied
    this.#schedule()
  }

  data(bytes: Uint8Array): boolean {
    if (!this.#isCompressing) return this.#next.data(bytes)
    this.#batchBytes += bytes.length
    // Only the next sink knows whether it is still full, and only that sink resumes the task.
    if (this.#batchBytes >= batchBytes || (this.#wasFull && bytes.length > 0)) {
      this.#batch.push(bytes)
      this.#send(false)
      return !this.#wasFull
    }
    this.#batch.push(Buffer.from(bytes))
    this.#schedule()
    return true
  }

  end(trailers?: Fields): void {
    if (this.#head !== undefined && this.#batchBytes < bodyBytesMin) {
      this.#next.head(this.#head)
      if (this.#batchBytes > 0) this.#next.data(Buffer.concat(this.#batch))
    } else if (this.#isCompressing) this.#send(true)
    this.#stop()
    this.#next.end(trailers)
  }

  resume(): void {
    this.#next.resume()
  }

  /** Sends the data so far without the gzip trailer, so that the body is visibly incomplete. */
  abort(): void {
    this.#flush()
    this.#stop()
    this.#next.abort()
  }

  #schedule(): void {
    if (this.#isScheduled) return
    this.#isScheduled = true
    this.#soon(() => {
      this.#isScheduled = false
      this.#flush()
    })
  }

  #flush(): void {
    if (this.#head !== undefined || this.#batchBytes > 0) this.#send(false)
  }

  #stop(): void {
    this.#isCompressing = false
    this.#head = undefined
    this.#batch = []
    this.#batchBytes = 0
    this.#history = noBytes
  }

  #send(isLast: boolean): void {
    const head = this.#head
    const output = this.#compressBatch(isLast)
    this.#head = undefined
    if (head !== undefined) {
      this.#next.head({ ...head, fields: compressedFields(head.fields), length: unknownLength })
      output.unshift(gzipHeader)
    }
    this.#wasFull = !this.#next.data(Buffer.concat(output))
  }

  #compressBatch(isLast: boolean): Buffer[] {
    // The module is loaded on first use, so that it costs no memory while no route is compressed.
    const { constants, crc32, deflateRawSync } = process.getBuiltinModule('node:zlib')
    const dictionary = this.#history
    const all = Buffer.concat([dictionary, ...this.#batch])
    const input = all.subarray(dictionary.length)
    const finishFlush = isLast ? constants.Z_FINISH : constants.Z_SYNC_FLUSH
    const blocks = deflateRawSync(input, { level, finishFlush, dictionary })
    if (input.length > 0) this.#crc = crc32(input, this.#crc)
    this.#sizeBytes += input.length
    this.#batch = []
    this.#batchBytes = 0
    if (!isLast) {
      this.#history = Buffer.from(all.subarray(-historyBytes))
      return [blocks]
    }
    const trailer = Buffer.alloc(8)
    trailer.writeUInt32LE(this.#crc, 0)
    trailer.writeUInt32LE(this.#sizeBytes % 2 ** 32, 4)
    return [blocks, trailer]
  }
}

/** Reports whether the resource of this response could be sent compressed to some client. */
function dependsOnAcceptEncoding({ status, fields }: ResponseHead): boolean {
  if (status < 200 || status === 204) return false
  if (!/^(?:identity)?$/i.test(listFieldOf(fields, 'content-encoding'))) return false
  if (noTransform.test(listFieldOf(fields, 'cache-control'))) return false
  const type = fieldOf(fields, 'content-type')
  // A 304 response usually omits the type, but must repeat Vary (RFC 9110, 15.4.5).
  return type === undefined ? status === 304 : compressibleType.test(type)
}

function withVary(fields: Fields): Fields {
  const isListed = /(?:^|,)\s*(?:\*|accept-encoding)\s*(?:,|$)/i.test(listFieldOf(fields, 'vary'))
  return isListed ? fields : [...fields, 'Vary', 'Accept-Encoding']
}

/**
 * Returns the headers of the compressed response. The ETag becomes weak, because a strong ETag
 * promises identical bytes (RFC 9110, 8.8.1). The task still recognizes it in If-None-Match.
 */
function compressedFields(fields: Fields): Fields {
  const tag = fieldOf(fields, 'etag')
  const kept = withoutFields(fields, (name) => invalidated.test(name))
  if (tag !== undefined) kept.push('ETag', tag.startsWith('W/') ? tag : `W/${tag}`)
  kept.push('Content-Encoding', 'gzip')
  return kept
}
