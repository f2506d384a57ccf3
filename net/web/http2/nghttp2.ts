// Binds nghttp2, which Node exports. The library handles frames, HPACK, stream states, window
// accounting, HTTP message rules (RFC 9113, 8) and some flood limits. No other file in this
// directory handles native addresses.
//
// Most functions are called through the syscall batch, which avoids bigints. Functions that invoke
// callbacks are called directly, because the callbacks use the batch too. The structures are the
// same on x86-64 and arm64 (LP64, little-endian).

import { assert, present } from '../../../core/base/assert.ts'
import { addressOf, bindFunctions, nativeMemory, registerCallback } from '../../native/ffi.ts'
import { Memory } from '../../native/memory.ts'
import { syscallBatch } from '../../native/syscall-batch.ts'
import { type Fields, headBytesMax } from '../message.ts'

/** RFC 9113, 6. */
export const frameTypes = { data: 0, headers: 1, reset: 3, settings: 4, goaway: 7 } as const
/** RFC 9113, 7. */
export const errorCodes = {
  none: 0,
  protocol: 1,
  internal: 2,
  refusedStream: 7,
  cancel: 8,
  enhanceYourCalm: 11,
} as const
/** RFC 9113, 6.5.2. */
export const settingIds = { enablePush: 2, maxConcurrentStreams: 3, maxHeaderListSize: 6 } as const

/**
 * The callbacks that nghttp2 invokes during `receive` and `send`. They must not call `receive`,
 * `send` or `close` on any session.
 */
export interface SessionUser {
  /** If `onFieldsBegin` or `onField` returns false, `receive` fails. */
  readonly onFieldsBegin: (id: number) => boolean
  readonly onField: (name: string, value: string) => boolean
  /** Reports a complete and valid frame. */
  readonly onFrame: (type: number, id: number, isEnd: boolean) => void
  /** Delivers body data, as a view of the bytes that were passed to `receive`. */
  readonly onChunk: (id: number, bytes: Uint8Array) => void
  readonly onClose: (id: number, code: number) => void
  /** Receives nghttp2's explanation of why it is about to end a stream or the connection. */
  readonly onViolation: (message: string) => void
  readonly bodyOf: (id: number) => BodySource | undefined
  /**
   * Receives the frames to send. The bytes are valid only during the call. If this function returns
   * false, `send` produces no more DATA frames.
   */
  readonly onOutput: (bytes: Uint8Array) => boolean
}

/** The source of a stream's outgoing DATA frames. */
export interface BodySource {
  /** The number of bytes that are ready to be sent. */
  readonly size: number
  /** True if no more bytes will be added. */
  readonly isEnded: boolean
  readonly trailers: Fields | undefined
  /** Moves the next `size` bytes into `target`. */
  readonly read: (target: Uint8Array, at: number, size: number) => void
  /**
   * Called when nghttp2 wants to send body data but none is available. nghttp2 does not try again
   * until `resumeBody` is called.
   */
  readonly onDeferred: () => void
}

const END_STREAM = 1
const DATA_FLAG_EOF = 1
const DATA_FLAG_NO_END_STREAM = 2
const DATA_FLAG_NO_COPY = 4
const ERR_DEFERRED = -508n
const ERR_TEMPORAL_CALLBACK_FAILURE = -521
const ERR_PAUSE = -526n
const ERR_CALLBACK_FAILURE = -902
const ERR_FLOODED = -904
const ERR_TOO_MANY_CONTINUATIONS = -905

/** nghttp2_frame_hd: size_t length, int32 stream_id, uint8 type, uint8 flags. */
const frameIdAt = 8
const frameTypeAt = 12
/**
 * The size of struct nghttp2_nv, whose fields are name, value, namelen, valuelen and uint8 flags.
 */
const pairBytes = 40
const frameHeaderBytes = 9

/**
 * The limits for an outgoing head, which leave space for the fields that the proxy adds. A field of
 * an HTTP/1.1 response takes at least 3 bytes. Unused space is never touched, so it costs no memory.
 */
const sentBytesMax = 2 * headBytesMax
const sentFieldsMax = headBytesMax / 2
/**
 * Output is flushed at about this size. The extra space (`outputSlackBytes`) holds one more frame,
 * because nghttp2's frames have at most 16 kB.
 */
const outputBytes = 64 * 1024
const outputSlackBytes = 17 * 1024

/**
 * The nghttp2 functions that cannot run in a syscall batch. One of them has too many arguments, and
 * the others invoke callbacks.
 */
const unbatched = {
  nghttp2_session_mem_recv2: { arguments: ['pointer', 'pointer', 'uint64'], return: 'int32' },
  nghttp2_session_send: { arguments: ['pointer'], return: 'int32' },
  nghttp2_submit_headers: {
    arguments: ['pointer', 'uint8', 'int32', 'pointer', 'pointer', 'uint64', 'pointer'],
    return: 'int32',
  },
} as const

/**
 * The nghttp2 functions that can run in a syscall batch. They never invoke callbacks, and all of
 * their arguments are integers or pointers.
 */
const batched = [
  'nghttp2_option_new',
  'nghttp2_option_set_no_auto_window_update',
  'nghttp2_option_set_max_reserved_remote_streams',
  'nghttp2_option_set_peer_max_concurrent_streams',
  'nghttp2_option_set_max_send_header_block_length',
  'nghttp2_option_set_no_rfc9113_leading_and_trailing_ws_validation',
  'nghttp2_session_callbacks_new',
  'nghttp2_session_callbacks_set_error_callback2',
  'nghttp2_session_callbacks_set_on_begin_headers_callback',
  'nghttp2_session_callbacks_set_on_header_callback',
  'nghttp2_session_callbacks_set_on_invalid_header_callback',
  'nghttp2_session_callbacks_set_on_frame_recv_callback',
  'nghttp2_session_callbacks_set_on_data_chunk_recv_callback',
  'nghttp2_session_callbacks_set_on_stream_close_callback',
  'nghttp2_session_callbacks_set_send_callback2',
  'nghttp2_session_callbacks_set_send_data_callback',
  'nghttp2_session_server_new2',
  'nghttp2_session_client_new2',
  'nghttp2_session_del',
  'nghttp2_session_want_read',
  'nghttp2_session_check_request_allowed',
  'nghttp2_session_get_remote_settings',
  'nghttp2_session_get_remote_window_size',
  'nghttp2_session_get_outbound_queue_size',
  'nghttp2_session_get_stream_local_close',
  'nghttp2_session_set_local_window_size',
  'nghttp2_session_consume',
  'nghttp2_session_resume_data',
  'nghttp2_submit_settings',
  'nghttp2_submit_request2',
  'nghttp2_submit_response2',
  'nghttp2_submit_trailer',
  'nghttp2_submit_rst_stream',
  'nghttp2_submit_goaway',
] as const

// The following state is created once per thread, when the thread loads this module.
const batch = syscallBatch()
const native = nativeMemory()
const direct = bindFunctions(unbatched)
const callees = Object.fromEntries(
  Object.entries(bindFunctions(Object.fromEntries(batched.map((name) => [name, {}])))).map(
    ([name, call]) => [name, Number(call.pointer)],
  ),
) as Readonly<Record<(typeof batched)[number], number>>

const memory = new Memory(
  1024 + sentFieldsMax * pairBytes + sentBytesMax + outputBytes + outputSlackBytes,
)
const texts = Buffer.from(memory.bytes.buffer)
/** Scratch space for output pointers and for settings arguments. */
const argumentAt = memory.take(64)
/** nghttp2_data_provider2: source, read_callback. */
const providerAt = memory.take(16)
const pairsAt = memory.take(sentFieldsMax * pairBytes)
const textsAt = memory.take(sentBytesMax)
const outputAt = memory.take(outputBytes + outputSlackBytes)

/** The state of the current call of `receive` or `send`. */
const call: {
  user: SessionUser | undefined
  session: number
  input: Uint8Array | undefined
  /** The lower 32 bits of the input's address. */
  inputLow: number
  outputEnd: number
  isOutputFull: boolean
  /**
   * An exception from a callback. It is stored here because it must not unwind through nghttp2's
   * stack frames.
   */
  failure: { readonly error: unknown } | undefined
} = {
  user: undefined,
  session: 0,
  input: undefined,
  inputLow: 0,
  outputEnd: outputAt,
  isOutputFull: false,
  failure: undefined,
}
const options = makeOptions()
const callbacks = makeCallbacks()

/** Wraps one nghttp2_session. No method may be called after `close`. */
export class Nghttp2Session {
  readonly #user: SessionUser
  readonly #pointer: bigint
  #address: number

  constructor(side: 'server' | 'client', user: SessionUser) {
    const make =
      side === 'server' ? callees.nghttp2_session_server_new2 : callees.nghttp2_session_client_new2
    this.#user = user
    this.#address = made(batch.call(make, memory.locate(argumentAt), callbacks, 0, options))
    this.#pointer = BigInt(this.#address)
  }

  /**
   * Processes received frames. After a fatal error, returns the error code for GOAWAY, and the
   * caller must then call `close`.
   */
  receive(bytes: Uint8Array): number | undefined {
    const address = addressOf(bytes)
    this.#enter()
    call.input = bytes
    call.inputLow = Number(BigInt.asIntN(32, address))
    const result = direct.nghttp2_session_mem_recv2(this.#pointer, address, BigInt(bytes.length))
    call.input = undefined
    leave()
    if (result >= 0) return undefined
    const isFlood = [ERR_CALLBACK_FAILURE, ERR_FLOODED, ERR_TOO_MANY_CONTINUATIONS].includes(result)
    return isFlood ? errorCodes.enhanceYourCalm : errorCodes.protocol
  }

  /**
   * Passes pending frames to `onOutput`. DATA frames are held back if the output is full. If this
   * returns false, the caller must call `close`.
   */
  send(isOutputFull: boolean): boolean {
    this.#enter()
    call.isOutputFull = isOutputFull
    const result = direct.nghttp2_session_send(this.#pointer)
    if (call.outputEnd > outputAt) passOutput()
    leave()
    return result === 0
  }

  /** Returns false after a connection error, or after a GOAWAY once no stream is left. */
  wantsRead(): boolean {
    return this.#call(callees.nghttp2_session_want_read) !== 0
  }

  /**
   * Reports whether a new request is possible. That requires an unused stream ID and a connection
   * that has not seen a GOAWAY.
   */
  allowsRequest(): boolean {
    return this.#call(callees.nghttp2_session_check_request_allowed) !== 0
  }

  remoteSetting(id: number): number {
    return this.#call(callees.nghttp2_session_get_remote_settings, id) >>> 0
  }

  /**
   * Returns the number of bytes that the connection's flow-control window allows this side to send.
   */
  remoteWindow(): number {
    return this.#call(callees.nghttp2_session_get_remote_window_size)
  }

  /** Reports whether frames other than DATA are waiting to be sent. */
  hasQueuedFrames(): boolean {
    return this.#call(callees.nghttp2_session_get_outbound_queue_size) > 0
  }

  hasSentEnd(id: number): boolean {
    return this.#call(callees.nghttp2_session_get_stream_local_close, id) === 1
  }

  /** Sets the receive window of a stream, or of the connection if `id` is 0. */
  setWindow(id: number, size: number): void {
    this.#call(callees.nghttp2_session_set_local_window_size, 0, id, size)
  }

  /** Marks received bytes as processed, which allows the peer to send that many more. */
  consume(id: number, size: number): void {
    this.#call(callees.nghttp2_session_consume, id, size)
  }

  resumeBody(id: number): void {
    this.#call(callees.nghttp2_session_resume_data, id)
  }

  submitSettings(settings: readonly (readonly [id: number, value: number])[]): void {
    settings.forEach(([id, value], index) => {
      memory.view.setInt32(argumentAt + 8 * index, id, true)
      memory.view.setUint32(argumentAt + 8 * index + 4, value, true)
    })
    this.#call(callees.nghttp2_submit_settings, 0, memory.locate(argumentAt), settings.length)
  }

  /** Queues a request and returns the ID of its stream, or undefined if the head is too large. */
  submitRequest(first: Fields, fields: Fields, hasBody: boolean): number | undefined {
    const count = writePairs(first, fields)
    if (count === undefined) return undefined
    const provider = hasBody ? memory.locate(providerAt) : 0
    const id = this.#call(callees.nghttp2_submit_request2, 0, pairs(), count, provider)
    return id > 0 ? id : undefined
  }

  /**
   * Queues a response head. After a status below 200, another head must follow. Returns false if
   * the head is too large.
   */
  submitResponse(id: number, head: { status: number; fields: Fields; length: number }): boolean {
    const count = writePairs([':status', `${head.status}`], head.fields)
    if (count === undefined) return false
    if (head.status < 200) {
      const [session, list] = [BigInt(this.#open()), memory.address(pairsAt)]
      return direct.nghttp2_submit_headers(session, 0, id, null, list, BigInt(count), null) === 0
    }
    const provider = head.length === 0 ? 0 : memory.locate(providerAt)
    return this.#call(callees.nghttp2_submit_response2, id, pairs(), count, provider) === 0
  }

  submitReset(id: number, code: number): void {
    this.#call(callees.nghttp2_submit_rst_stream, 0, id, code)
  }

  /** Queues a GOAWAY frame. Streams with IDs up to `lastId` continue. */
  submitGoaway(lastId: number): void {
    this.#call(callees.nghttp2_submit_goaway, 0, lastId, errorCodes.none)
  }

  close(): void {
    assert(call.user === undefined, 'no session is closed inside a callback')
    this.#call(callees.nghttp2_session_del)
    this.#address = 0
  }

  #call(callee: number, a = 0, b = 0, c = 0, d = 0): number {
    return batch.call(callee, this.#open(), a, b, c, d)
  }

  #open(): number {
    assert(this.#address !== 0, 'a closed session is not used')
    return this.#address
  }

  #enter(): void {
    assert(call.user === undefined, 'nghttp2 is not entered from its own callbacks')
    call.session = this.#open()
    call.user = this.#user
  }
}

/** Builds a GOAWAY frame without nghttp2, because a failed session cannot produce frames. */
export function goawayFrame(lastId: number, code: number): Uint8Array {
  const frame = Buffer.alloc(frameHeaderBytes + 8)
  frame.writeUInt32BE((8 << 8) | frameTypes.goaway, 0)
  frame.writeUInt32BE(lastId, frameHeaderBytes)
  frame.writeUInt32BE(code, frameHeaderBytes + 4)
  return frame
}

function leave(): void {
  const { failure } = call
  call.user = undefined
  call.failure = undefined
  if (failure !== undefined) throw failure.error
}

/**
 * Checks the result of a constructor function, and returns the pointer that it stored at
 * `argumentAt`.
 */
function made(result: number): number {
  assert(result === 0, 'nghttp2 has memory')
  return Number(memory.view.getBigUint64(argumentAt, true))
}

function pairs(): number {
  return memory.locate(pairsAt)
}

/**
 * Writes the header fields in `first` and `fields` as one array of nghttp2_nv. nghttp2 later copies
 * the array and converts the names to lower case. Returns the number of fields, or undefined if
 * they do not fit.
 */
function writePairs(first: Fields, fields: Fields): number | undefined {
  const total = first.length + fields.length
  if (total > 2 * sentFieldsMax) return undefined
  let at = textsAt
  for (let index = 0; index < total; index++) {
    const text = (index < first.length ? first[index] : fields[index - first.length]) ?? ''
    if (at + text.length > textsAt + sentBytesMax) return undefined
    const slot = pairsAt + (index >> 1) * pairBytes + (index & 1) * 8
    memory.setPointer(slot, at)
    memory.setSize(slot + 16, text.length)
    // For a short string, copying the characters in a loop is faster than calling `Buffer.write`.
    if (text.length > 32) texts.write(text, at, 'latin1')
    else for (let i = 0; i < text.length; i++) texts[at + i] = text.charCodeAt(i)
    at += text.length
  }
  return total / 2
}

function makeOptions(): number {
  const at = made(batch.call(callees.nghttp2_option_new, memory.locate(argumentAt)))
  batch.call(callees.nghttp2_option_set_no_auto_window_update, at, 1)
  batch.call(callees.nghttp2_option_set_max_reserved_remote_streams, at, 0)
  // Only one stream is opened until the peer announces how many concurrent streams it allows. The
  // peer would refuse any excess streams, and a refused request with a body cannot be retried.
  batch.call(callees.nghttp2_option_set_peer_max_concurrent_streams, at, 1)
  // nghttp2 silently drops outgoing headers that exceed this limit, and the stream then hangs. The
  // limit is therefore higher than the size of any headers that `writePairs` accepts.
  batch.call(callees.nghttp2_option_set_max_send_header_block_length, at, 8 * sentBytesMax)
  // FieldBlock removes the blanks around values instead.
  batch.call(callees.nghttp2_option_set_no_rfc9113_leading_and_trailing_ws_validation, at, 1)
  return at
}

/**
 * Registers the callbacks. Converting an argument for JavaScript costs time, so unused arguments
 * are declared as int32, and unused trailing arguments are omitted.
 */
function makeCallbacks(): number {
  const at = made(batch.call(callees.nghttp2_session_callbacks_new, memory.locate(argumentAt)))
  const set = (setter: number, callback: bigint): void => {
    batch.call(setter, at, Number(callback))
  }
  const int = 'int32'
  set(
    callees.nghttp2_session_callbacks_set_on_begin_headers_callback,
    registerCallback({ arguments: [int, 'uint64'], return: int }, onBeginHeaders),
  )
  set(
    callees.nghttp2_session_callbacks_set_on_header_callback,
    registerCallback(
      { arguments: [int, int, 'uint64', int, 'uint64', int], return: int },
      onHeader,
    ),
  )
  set(
    callees.nghttp2_session_callbacks_set_on_frame_recv_callback,
    registerCallback({ arguments: [int, 'uint64'], return: int }, onFrame),
  )
  set(
    callees.nghttp2_session_callbacks_set_on_data_chunk_recv_callback,
    registerCallback({ arguments: [int, int, int, int, int], return: int }, onChunk),
  )
  set(
    callees.nghttp2_session_callbacks_set_on_stream_close_callback,
    registerCallback({ arguments: [int, int, 'uint32'], return: int }, onStreamClose),
  )
  set(
    callees.nghttp2_session_callbacks_set_send_callback2,
    registerCallback({ arguments: [int, 'uint64', int], return: 'int64' }, onSend),
  )
  set(
    callees.nghttp2_session_callbacks_set_send_data_callback,
    registerCallback({ arguments: [], return: int }, () => 0),
  )
  set(
    callees.nghttp2_session_callbacks_set_error_callback2,
    registerCallback({ arguments: [int, int, 'uint64', int], return: int }, onError),
  )
  // Without this callback, nghttp2 would drop a field with invalid characters and accept the rest
  // of the message.
  set(
    callees.nghttp2_session_callbacks_set_on_invalid_header_callback,
    registerCallback({ arguments: [], return: int }, () => ERR_TEMPORAL_CALLBACK_FAILURE),
  )
  const read = registerCallback(
    { arguments: [int, int, int, int, 'uint64'], return: 'int64' },
    onRead,
  )
  memory.view.setBigUint64(providerAt + 8, read, true)
  return at
}

function user(): SessionUser {
  return present(call.user, 'the user of a session')
}

function failed(error: unknown): number {
  call.failure ??= { error }
  return ERR_CALLBACK_FAILURE
}

function onBeginHeaders(_session: number, frame: bigint): number {
  try {
    return user().onFieldsBegin(native.getInt32(frame, frameIdAt)) ? 0 : ERR_CALLBACK_FAILURE
  } catch (error) {
    return failed(error)
  }
}

function onHeader(
  _session: number,
  _frame: number,
  name: bigint,
  _nameSize: number,
  value: bigint,
  valueSize: number,
): number {
  try {
    const goesOn = user().onField(native.toString(name) ?? '', readValue(value, valueSize))
    return goesOn ? 0 : ERR_CALLBACK_FAILURE
  } catch (error) {
    return failed(error)
  }
}

/**
 * Reads a header value, which nghttp2 has zero-terminated. ASCII values are read with the fast
 * UTF-8 decoder, and other values are decoded as latin1.
 */
function readValue(address: bigint, size: number): string {
  const text = native.toString(address) ?? ''
  if (text.length === size && !text.includes('\ufffd')) return text
  return native.toBuffer(address, size, true).toString('latin1')
}

function onFrame(_session: number, frame: bigint): number {
  try {
    const typeAndFlags = native.getInt32(frame, frameTypeAt)
    const isEnd = ((typeAndFlags >> 8) & END_STREAM) !== 0
    user().onFrame(typeAndFlags & 0xff, native.getInt32(frame, frameIdAt), isEnd)
    return 0
  } catch (error) {
    return failed(error)
  }
}

function onChunk(_session: number, _flags: number, id: number, low: number, size: number): number {
  try {
    const at = (low - call.inputLow) | 0
    user().onChunk(id, present(call.input, 'the input').subarray(at, at + size))
    return 0
  } catch (error) {
    return failed(error)
  }
}

function onStreamClose(_session: number, id: number, code: number): number {
  try {
    user().onClose(id, code)
    return 0
  } catch (error) {
    return failed(error)
  }
}

function onError(_session: number, _code: number, message: bigint, size: number): number {
  try {
    user().onViolation(readValue(message, size))
    return 0
  } catch (error) {
    return failed(error)
  }
}

function onSend(_session: number, bytes: bigint, size: number): bigint {
  try {
    assert(size <= outputSlackBytes, 'a frame fits the output')
    batch.call(batch.callees.memcpy, memory.locate(call.outputEnd), Number(bytes), size)
    addOutput(size)
    return BigInt(size)
  } catch (error) {
    return BigInt(failed(error))
  }
}

/**
 * Writes a stream's next DATA frame into the output buffer. The flag NO_COPY tells nghttp2 not to
 * copy the data, so nghttp2 only updates its counters. Its send-data callback then has nothing left
 * to do. Frames are never padded.
 */
function onRead(
  _session: number,
  id: number,
  _buffer: number,
  room: number,
  flags: bigint,
): bigint {
  if (call.isOutputFull) return ERR_PAUSE
  try {
    const body = user().bodyOf(id)
    if (body === undefined || (body.size === 0 && !body.isEnded)) {
      body?.onDeferred()
      return ERR_DEFERRED
    }
    const size = Math.min(room, body.size)
    const isLast = body.isEnded && size === body.size
    const trailers = isLast ? body.trailers : undefined
    if (size > 0 || trailers === undefined) {
      const at = call.outputEnd
      memory.view.setUint32(at, (size << 8) | frameTypes.data)
      memory.view.setUint8(at + 4, isLast && trailers === undefined ? END_STREAM : 0)
      memory.view.setUint32(at + 5, id)
      body.read(memory.bytes, at + frameHeaderBytes, size)
      addOutput(frameHeaderBytes + size)
    }
    if (trailers !== undefined) submitTrailers(id, trailers)
    const ending = DATA_FLAG_EOF | (trailers === undefined ? 0 : DATA_FLAG_NO_END_STREAM)
    native.setUint32(flags, 0, DATA_FLAG_NO_COPY | (isLast ? ending : 0))
    return BigInt(size)
  } catch (error) {
    return BigInt(failed(error))
  }
}

/**
 * Queues the trailers, or resets the stream if the trailers are too large. nghttp2 allows both
 * operations inside the read callback.
 */
function submitTrailers(id: number, trailers: Fields): void {
  const count = writePairs([], trailers)
  if (count === undefined) {
    batch.call(callees.nghttp2_submit_rst_stream, call.session, 0, id, errorCodes.internal)
  } else batch.call(callees.nghttp2_submit_trailer, call.session, id, pairs(), count)
}

function addOutput(size: number): void {
  call.outputEnd += size
  if (call.outputEnd - outputAt >= outputBytes) passOutput()
}

function passOutput(): void {
  const bytes = memory.bytes.subarray(outputAt, call.outputEnd)
  call.outputEnd = outputAt
  if (!user().onOutput(bytes)) call.isOutputFull = true
}
