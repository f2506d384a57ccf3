// HTTP messages apart from their version: what client connections (HTTP/1.1, HTTP/2) and task connections (the same)
// say to each other, by way of an exchange.
//
//   client connection --Send--> exchange --Send--> task connection
//        ResponseSink <--------          <-------- calls head, data, end
//   calls data, end   -------->          --------> RequestSink
//
// Texts are bytes, a character for each (latin1). Whoever reads a message has checked it: names are tokens, values have
// no CR, LF or NUL, the body is as long as the head says.

/** Name, value, name, value. Names are spelt as they came; none is a pseudo-header or belongs to one connection alone. */
export type Fields = readonly string[]

/** The length of a body that ends when it ends: chunks, DATA frames, or the end of the connection. */
export const unknownLength = -1

export interface RequestHead {
  readonly method: string
  /** Path and query, beginning with a slash; or "*". */
  readonly target: string
  /** Of the Host field or :authority, with the port if it had one. */
  readonly authority: string
  /** Without Host, Content-Length, Transfer-Encoding, TE, Connection and what that names. Cookies are one field. */
  readonly fields: Fields
  /** Bytes of the body, or unknownLength. With 0 there is none, but `end` is called all the same. */
  readonly length: number
  /** The client has said "TE: trailers", as gRPC does. */
  readonly takesTrailers: boolean
  /** The protocol that an HTTP/1.1 client asks to switch to: "websocket". After status 101 all is body, both ways. */
  readonly upgrade: string | undefined
}

export interface ResponseHead {
  /** Below 200, but for 101, another head follows. */
  readonly status: number
  /** May be empty. */
  readonly reason: string
  /** Without Transfer-Encoding, Connection and what that names. Content-Length stays, once: answers to HEAD have it too. */
  readonly fields: Fields
  /** Bytes that follow, or unknownLength. With 0 nothing does but `end`, without trailers. */
  readonly length: number
}

/**
 * One party of an exchange, as the other sees it. After `abort`, by either, and after both have called `end`, all is
 * over, and further calls do nothing. Any call may lead to calls back before it returns.
 */
export interface MessageSink {
  /** Takes all the bytes, which are valid only during the call. False: it is full, and calls `resume` when it has room. */
  readonly data: (bytes: Uint8Array) => boolean
  readonly end: (trailers?: Fields) => void
  /** The caller, whose `data` has returned false, has room again. */
  readonly resume: () => void
  /** The caller has broken off: to others that must not look like a good end. */
  readonly abort: () => void
}

export type RequestSink = MessageSink

export interface ResponseSink extends MessageSink {
  readonly head: (head: ResponseHead) => void
}

/** Begins an exchange. `response` is not called before this has returned. */
export type Send = (head: RequestHead, response: ResponseSink) => RequestSink

/** Of all heads and trailers, in each version. */
export const headBytesMax = 64 * 1024
export const fieldsMax = 100
/** From its first byte, or from the start of a connection, to its last. */
export const headMsMax = 10_000

/** The value of the first field with this name, which is given in lower case. */
export function fieldOf(fields: Fields, name: string): string | undefined {
  for (let at = 0; at < fields.length; at += 2) {
    const own = fields[at]
    if (own?.length === name.length && own.toLowerCase() === name) return fields[at + 1]
  }
  return undefined
}

/** `isDropped` is asked with names in lower case. */
export function withoutFields(fields: Fields, isDropped: (name: string) => boolean): string[] {
  const kept: string[] = []
  for (let at = 0; at < fields.length; at += 2) {
    const name = fields[at] ?? ''
    if (!isDropped(name.toLowerCase())) kept.push(name, fields[at + 1] ?? '')
  }
  return kept
}
