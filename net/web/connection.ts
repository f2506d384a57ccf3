// What the web thread asks of a connection, whichever version of HTTP it speaks, and what that has below it.

import type { RequestHead, RequestSink, ResponseSink } from './message.ts'

/** Bytes both ways over a socket, with TLS or without. It calls its user only from turns of its own. */
export interface ByteStream {
  /** Who is told from now on. */
  readonly use: (user: ByteStreamUser) => void
  /** Takes a copy of all the bytes; small writes of one turn leave together. False: `onDrain` comes when it has room. */
  readonly write: (bytes: Uint8Array) => boolean
  /** The same for a text with a character for each byte. */
  readonly writeText: (text: string) => boolean
  /** No `onData` and no `onEnd` until `resume`. */
  readonly pause: () => void
  readonly resume: () => void
  /** Says that nothing more will come, after all that was written. */
  readonly end: () => void
  /** Closes in good order, after all that was written. The user hears nothing more. */
  readonly close: () => void
  /** Closes at once, so that the other side hears of a break. The user hears nothing more. */
  readonly reset: () => void
  /** Does something when all that is ready in this turn was served. */
  readonly soon: (act: () => void) => void
  /** Of the steady clock, as of this turn. */
  readonly nowMs: () => number
}

export interface ByteStreamUser {
  /** The bytes are valid only during the call. */
  readonly onData: (bytes: Buffer) => void
  /** The other side has ended in good order; it may still read. */
  readonly onEnd: () => void
  /** It has broken, or was silent for too long, and is closed. */
  readonly onBreak: () => void
  readonly onDrain: () => void
}

/** Speaks to a client. It is its stream's user, and closes it. */
export interface ClientConnection {
  /** No request is under way or begun. */
  readonly isIdle: boolean
  /** Called once a second: ends what has taken too long for its head. */
  readonly expire: (nowMs: number) => void
  /** Takes no more requests, and closes when those under way have ended. */
  readonly retire: () => void
}

/** Speaks to a task, for one client connection. It is its stream's user, and closes it when it is of no more use. */
export interface TaskConnection {
  /** It can take a request now. */
  readonly hasRoom: boolean
  /** No request is under way. */
  readonly isIdle: boolean
  /** Only while it has room. */
  readonly send: (head: RequestHead, response: TaskResponseSink) => RequestSink
  /** Takes no more requests, and closes when those under way have ended. */
  readonly retire: () => void
}

export interface TaskResponseSink extends ResponseSink {
  /** In place of `abort`: the task says that it has not begun the request (REFUSED_STREAM, GOAWAY; RFC 9113, 8.7). */
  readonly refuse: () => void
}
