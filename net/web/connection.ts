// Defines the interfaces of the web proxy's HTTP connections and of the byte stream beneath them.
// The interfaces are the same for all HTTP versions.

import type { RequestHead, RequestSink, ResponseSink } from './message.ts'

/**
 * A bidirectional byte stream over a socket, with or without TLS. The object that receives the
 * stream's events is called its user. The stream never delivers an event while the user is calling
 * one of the stream's methods.
 */
export interface ByteStream {
  /** Sets the receiver of the stream's events. */
  readonly use: (user: ByteStreamUser) => void
  /**
   * Copies and sends the bytes. Small writes in one event loop iteration are combined. If this
   * returns false, the stream is full, and `onDrain` is called when it has room again.
   */
  readonly write: (bytes: Uint8Array) => boolean
  /** Like `write`, for latin1 text. */
  readonly writeText: (text: string) => boolean
  /** Suspends `onData` and `onEnd` until `resume` is called. */
  readonly pause: () => void
  readonly resume: () => void
  /** Half-closes the stream after all written data has been sent. */
  readonly end: () => void
  /**
   * Closes the stream gracefully after all written data has been sent. No more events are
   * delivered.
   */
  readonly close: () => void
  /** Closes the stream immediately, so that the peer sees a reset. No more events are delivered. */
  readonly reset: () => void
  /** Like `reset`, but the peer first receives all written data (net/balance/linger.ts). */
  readonly resetAfterDelivery: () => void
  /** Runs `act` after all ready descriptors of this event loop iteration have been served. */
  readonly soon: (act: () => void) => void
  /** Returns the monotonic time at the start of this event loop iteration. */
  readonly nowMs: () => number
}

export interface ByteStreamUser {
  /** The bytes are valid only during the call. */
  readonly onData: (bytes: Buffer) => void
  /** The peer has half-closed the stream, and may still be reading. */
  readonly onEnd: () => void
  /** The stream has failed or timed out, and is now closed. The reason is meant for the log. */
  readonly onBreak: (reason: string) => void
  readonly onDrain: () => void
}

/**
 * An HTTP connection with a client. It receives the events of its byte stream and is responsible
 * for closing that stream.
 */
export interface ClientConnection {
  /** True if no request is in progress or partly received. */
  readonly isIdle: boolean
  /**
   * Closes the connection if the client takes too long to send the headers of a request. It is
   * called once a second.
   */
  readonly expire: (nowMs: number) => void
  /**
   * Stops accepting requests, and closes the connection when the current requests have finished.
   */
  readonly retire: () => void
}

/**
 * An HTTP connection to a task on behalf of one client connection. When the connection can no
 * longer be used, it closes its byte stream.
 */
export interface TaskConnection {
  /** True if the connection can accept another request now. */
  readonly hasRoom: boolean
  /** True if no request is in progress. */
  readonly isIdle: boolean
  /** Sends a request. Call this only while `hasRoom` is true. */
  readonly send: (head: RequestHead, response: TaskResponseSink) => RequestSink
  /**
   * Stops accepting requests, and closes the connection when the current requests have finished.
   */
  readonly retire: () => void
}

export interface TaskResponseSink extends Omit<ResponseSink, 'abort'> {
  /** Signals that the task has failed. The reason is logged, and is never shown to the client. */
  readonly abort: (reason: string) => void
  /**
   * Called instead of `abort` if the task guarantees that it has not processed the request
   * (REFUSED_STREAM, GOAWAY; RFC 9113, 8.7).
   */
  readonly refuse: () => void
}
