// Reads and writes the framing of HTTP/1.1 message bodies (RFC 9112, 6 and 7). A chunked body has
// these states:
//
//   size [;extensions] CRLF --> data --> CRLF --> size ...          size 0 --> trailers --> ended

import type { ByteStream } from '../connection.ts'
import { quote } from '../failure-log.ts'
import { type Fields, headBytesMax } from '../message.ts'
import { formatFields, readResponseTrailers, readTrailers } from './head.ts'
import { HeadCollector } from './head-collector.ts'

/**
 * How a body is delimited: by a length in bytes, by chunked encoding, or by the end of the
 * connection.
 */
export type Framing = number | 'chunked' | 'until-end'

const sizeLineBytesMax = 4_096
/**
 * Chunk extensions are never forwarded, so their syntax matters only where it could hide the end of
 * the line. In a request, they must contain no control characters and no unclosed quotes.
 */
const sizeLines = {
  request:
    /^0{0,16}([\da-fA-F]{1,13})[ \t]*(?:;(?:[\t !#-~\x80-\xff]|"(?:[\t !#-[\]-~\x80-\xff]|\\[\t -~\x80-\xff])*")*)?\r\n$/,
  response: /^0{0,16}([\da-fA-F]{1,13})[ \t]*(?:;[^\r\n]*)?\r\n$/,
} as const

export class BodyReader {
  state: 'size' | 'data' | 'data-end' | 'trailers' | 'ended' | 'bad' = 'ended'
  /** What is wrong with the body, which is set in the state `bad`. */
  fault = ''
  readonly #kind: keyof typeof sizeLines
  #trailers: Fields | undefined
  #isChunked = false
  #left = 0
  #line = ''
  #collector: HeadCollector | undefined

  constructor(kind: keyof typeof sizeLines) {
    this.#kind = kind
  }

  get isOver(): boolean {
    return this.state === 'ended' || this.state === 'bad'
  }

  /** True for a body that ends when the connection closes. */
  get isOpenEnded(): boolean {
    return this.#left === Infinity
  }

  begin(framing: Framing): void {
    this.#isChunked = framing === 'chunked'
    this.#left = typeof framing === 'number' ? framing : framing === 'chunked' ? 0 : Infinity
    this.state = this.#isChunked ? 'size' : this.#left === 0 ? 'ended' : 'data'
  }

  /**
   * Returns the trailers, or undefined if there were none. Call this once after the body has ended.
   */
  takeTrailers(): Fields | undefined {
    const trailers = this.#trailers
    this.#trailers = undefined
    return trailers
  }

  /** Reads until the body ends or the bytes run out, and returns the offset that it has reached. */
  read(bytes: Buffer, from: number, onData: (piece: Buffer) => void): number {
    let at = from
    while (at < bytes.length && !this.isOver) {
      if (this.state === 'trailers') at = this.#readTrailers(bytes, at)
      else if (this.state !== 'data') at = this.#readLine(bytes, at)
      else {
        const start = at
        at = Math.min(bytes.length, at + this.#left)
        this.#left -= at - start
        if (this.#left === 0) this.state = this.#isChunked ? 'data-end' : 'ended'
        onData(at - start === bytes.length ? bytes : bytes.subarray(start, at))
      }
    }
    return at
  }

  #readLine(bytes: Buffer, from: number): number {
    const lf = bytes.indexOf(0x0a, from)
    const to = lf < 0 ? bytes.length : lf + 1
    const isSize = this.state === 'size'
    if (this.#line.length + to - from > (isSize ? sizeLineBytesMax : 2)) {
      const end = Math.min(to, from + sizeLineBytesMax)
      this.#failAt(this.#line + bytes.toString('latin1', from, end))
      return to
    }
    const line = this.#line + bytes.toString('latin1', from, to)
    this.#line = lf < 0 ? line : ''
    if (lf < 0) return to
    if (isSize) this.#takeSize(line)
    else if (line === '\r\n') this.state = 'size'
    else this.#failAt(line)
    return to
  }

  #takeSize(line: string): void {
    const digits = sizeLines[this.#kind].exec(line)?.[1]
    if (digits === undefined) return this.#failAt(line)
    this.#left = Number.parseInt(digits, 16)
    this.state = this.#left === 0 ? 'trailers' : 'data'
  }

  #readTrailers(bytes: Buffer, from: number): number {
    this.#collector ??= new HeadCollector()
    const end = this.#collector.take(bytes, from)
    if (end === 'too-long') this.#fail(`the trailers exceed the limit of ${headBytesMax} bytes`)
    if (typeof end !== 'number') return bytes.length
    const text = this.#collector.takeText()
    this.state = 'ended'
    if (text === '\r\n') return end
    const trailers = this.#kind === 'request' ? readTrailers(text) : readResponseTrailers(text)
    if (typeof trailers !== 'object') this.#fail(trailers ?? 'the trailers are invalid')
    else if (trailers.length > 0) this.#trailers = trailers
    return end
  }

  #failAt(line: string): void {
    const what = this.state === 'size' ? 'the invalid size line' : 'a chunk that is followed by'
    this.#fail(`the chunked body has ${what} ${quote(line)}`)
  }

  #fail(fault: string): void {
    this.state = 'bad'
    this.fault = fault
  }
}

/** Writes one chunk. Returns false if the stream is full. */
export function writeChunk(stream: ByteStream, bytes: Uint8Array): boolean {
  // An empty chunk would mark the end of the body.
  if (bytes.length === 0) return true
  stream.writeText(`${bytes.length.toString(16)}\r\n`)
  stream.write(bytes)
  return stream.writeText('\r\n')
}

export function writeLastChunk(stream: ByteStream, trailers: Fields = []): void {
  stream.writeText(`0\r\n${formatFields(trailers)}\r\n`)
}
