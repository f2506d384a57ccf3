// nghttp2, which Node exports: frames, HPACK, the states of streams, the counting of windows, HTTP's rules for
// messages (RFC 9113, 8) and its own limits on floods. No other file here knows an address.
//
// Its functions are called by the syscall batch, which needs no bigints; but not those that call back, for callbacks
// use the batch too. Structures are the same on x86-64 and arm64 (LP64, little-endian).

import { assert, present } from '../../../core/base/assert.ts'
import { addressOf, bindFunctions, nativeMemory, registerCallback } from '../../native/ffi.ts'
import { Memory } from '../../native/memory.ts'
import { syscallBatch } from '../../native/syscall-batch.ts'
import { type Fields, fieldsMax, headBytesMax } from '../message.ts'

/** RFC 9113, 6. */
export const frameTypes = { data: 0, headers: 1, settings: 4, goaway: 7 } as const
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

/** What nghttp2 tells and asks during `receive` and `send`. Meanwhile nobody calls those or `close`, of any session. */
export interface SessionUser {
  /** False, of these two, makes `receive` fail. */
  readonly onFieldsBegin: (id: number) => boolean
  readonly onField: (name: string, value: string) => boolean
  /** A frame has come whole and is right. */
  readonly onFrame: (type: number, id: number, isEnd: boolean) => void
  /** A part of what `receive` was given. */
  readonly onChunk: (id: number, bytes: Uint8Array) => void
  readonly onClose: (id: number, code: number) => void
  readonly bodyOf: (id: number) => BodySource | undefined
  /** Frames to send, valid only during the call. False: `send` makes no more DATA frames. */
  readonly onOutput: (bytes: Uint8Array) => boolean
}

/** What a stream has to send in DATA frames. */
export interface BodySource {
  /** Bytes that are ready. */
  readonly size: number
  /** No more than those will come. */
  readonly isEnded: boolean
  readonly trailers: Fields | undefined
  /** Moves its next bytes there. */
  readonly read: (target: Uint8Array, at: number, size: number) => void
  /** It has nothing now, and is not asked again before `resumeBody`. */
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
/** nghttp2_nv: name, value, namelen, valuelen, uint8 flags. */
const pairBytes = 40
const frameHeaderBytes = 9

/** Of a head that is sent: one that was read, and what the exchange has added. */
const sentBytesMax = 2 * headBytesMax
const sentFieldsMax = 2 * fieldsMax
/** Frames are gathered up to about this size. nghttp2 makes none of more than 16 kB. */
const outputBytes = 64 * 1024
const outputSlackBytes = 17 * 1024

/** Those that call back, and one that has more arguments than a batch can give. */
const unbatched = {
  nghttp2_session_mem_recv2: { arguments: ['pointer', 'pointer', 'uint64'], return: 'int32' },
  nghttp2_session_send: { arguments: ['pointer'], return: 'int32' },
  nghttp2_submit_headers: {
    arguments: ['pointer', 'uint8', 'int32', 'pointer', 'pointer', 'uint64', 'pointer'],
    return: 'int32',
  },
} as const

/** These never call back. All their arguments are integers or pointers. */
const batched = [
  'nghttp2_option_new',
  'nghttp2_option_set_no_auto_window_update',
  'nghttp2_option_set_max_reserved_remote_streams',
  'nghttp2_option_set_peer_max_concurrent_streams',
  'nghttp2_option_set_max_send_header_block_length',
  'nghttp2_session_callbacks_new',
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

// What follows is made once for a thread, when that loads this file.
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
/** Where a function leaves a pointer, or finds settings. */
const argumentAt = memory.take(64)
/** nghttp2_data_provider2: source, read_callback. */
const providerAt = memory.take(16)
const pairsAt = memory.take(sentFieldsMax * pairBytes)
const textsAt = memory.take(sentBytesMax)
const outputAt = memory.take(outputBytes + outputSlackBytes)

/** The call that is under way. */
const call: {
  user: SessionUser | undefined
  session: number
  input: Uint8Array | undefined
  /** The low half of the input's address. */
  inputLow: number
  outputEnd: number
  isOutputFull: boolean
  /** What a callback has thrown: it must not run through nghttp2's frames. */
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

/** One nghttp2_session. After `close` nothing may be called. */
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

  /** Reads frames. Where only `close` may follow, returns the error code to end the connection with. */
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

  /** Gives `onOutput` what can be sent; where that is full, all but DATA. False: only `close` may follow. */
  send(isOutputFull: boolean): boolean {
    this.#enter()
    call.isOutputFull = isOutputFull
    const result = direct.nghttp2_session_send(this.#pointer)
    if (call.outputEnd > outputAt) passOutput()
    leave()
    return result === 0
  }

  /** False once GOAWAY has passed and no stream is left, or after a connection error. */
  wantsRead(): boolean {
    return this.#call(callees.nghttp2_session_want_read) !== 0
  }

  /** No GOAWAY has passed, and stream ids are left. */
  allowsRequest(): boolean {
    return this.#call(callees.nghttp2_session_check_request_allowed) !== 0
  }

  remoteSetting(id: number): number {
    return this.#call(callees.nghttp2_session_get_remote_settings, id) >>> 0
  }

  /** Bytes that the connection's window lets us send. */
  remoteWindow(): number {
    return this.#call(callees.nghttp2_session_get_remote_window_size)
  }

  /** Others than DATA wait to be sent. */
  hasQueuedFrames(): boolean {
    return this.#call(callees.nghttp2_session_get_outbound_queue_size) > 0
  }

  hasSentEnd(id: number): boolean {
    return this.#call(callees.nghttp2_session_get_stream_local_close, id) === 1
  }

  /** Of a stream, or with id 0 of the connection. */
  setWindow(id: number, size: number): void {
    this.#call(callees.nghttp2_session_set_local_window_size, 0, id, size)
  }

  /** So many bytes have left us: the other side may send as many again. */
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

  /** The id of the new stream; undefined for a head that is too large. */
  submitRequest(first: Fields, fields: Fields, hasBody: boolean): number | undefined {
    const count = writePairs(first, fields)
    if (count === undefined) return undefined
    const provider = hasBody ? memory.locate(providerAt) : 0
    const id = this.#call(callees.nghttp2_submit_request2, 0, pairs(), count, provider)
    return id > 0 ? id : undefined
  }

  /** A status below 200 leaves the stream waiting for another. False for a head that is too large. */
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

  /** Streams up to that one go on. */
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

/** The last frame of a connection. It is made here, for a session that has failed can make none. */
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

/** The pointer that a function has left in `argumentAt`. */
function made(result: number): number {
  assert(result === 0, 'nghttp2 has memory')
  return Number(memory.view.getBigUint64(argumentAt, true))
}

function pairs(): number {
  return memory.locate(pairsAt)
}

/** Lays out both lists as nghttp2_nv, which nghttp2 copies, with names in lower case. Their count, if they fit. */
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
    // For short texts a loop is faster than a call.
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
  // Until the other side has said how many it takes: a request with a body that is refused cannot be sent again.
  batch.call(callees.nghttp2_option_set_peer_max_concurrent_streams, at, 1)
  // Above all that writePairs lets through: nghttp2 would drop such a head, and its stream would wait.
  batch.call(callees.nghttp2_option_set_max_send_header_block_length, at, 2 * sentBytesMax)
  return at
}

/** Each argument costs time: those that are not needed are called int32, or left off at the end. */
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
  // Without this nghttp2 would drop a field with wrong characters, and take the rest.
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

/** nghttp2 ends texts with a zero and has refused those with another. The quick way, UTF-8, is right for ASCII, as in names. */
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
 * Makes the next DATA frame of a stream, straight in the output: with NO_COPY nghttp2 only counts it, before it does
 * anything else, and the callback that should send it has nothing left to do. No frame is ever padded.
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

/** nghttp2 allows both inside the callback that reads a body. */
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
