// HTTP messages in a form that is independent of the protocol version. Client connections and task
// connections pass them to each other through an exchange.
//
//   client connection --Send--> exchange --Send--> task connection
//        ResponseSink <--------          <-------- calls head, data, end
//   calls data, end   -------->          --------> RequestSink
//
// Strings are latin1, with one character per byte. The connection that parses a message also
// validates it: names are tokens, values contain no CR, LF or NUL, and the body has the announced
// length.

/**
 * Alternating names and values. Names keep their original case. Pseudo-headers and hop-by-hop
 * fields are excluded.
 */
export type Fields = readonly string[]

/**
 * The value of `length` for a body that is delimited by chunks, DATA frames or the end of the
 * connection.
 */
export const unknownLength = -1

export interface RequestHead {
  readonly method: string
  /**
   * The request target. It is either "*" or a path that starts with a slash, followed by the query
   * if there is one.
   */
  readonly target: string
  /** The value of Host or :authority, including the port if one was given. */
  readonly authority: string
  /**
   * The header fields, except Host, Content-Length, Transfer-Encoding, TE, Connection and the
   * fields named in Connection. Cookies are joined into one field.
   */
  readonly fields: Fields
  /** The length of the body in bytes, or unknownLength. `end` is called even if the length is 0. */
  readonly length: number
  /** True if the client sent "TE: trailers", as gRPC clients do. */
  readonly takesTrailers: boolean
  /**
   * The protocol to which an HTTP/1.1 client wants to upgrade, such as "websocket". After status
   * 101, all data in both directions is treated as body data.
   */
  readonly upgrade: string | undefined
}

export interface ResponseHead {
  /**
   * The HTTP status code. A status below 200, other than 101, marks an interim response, so another
   * response head follows.
   */
  readonly status: number
  /** The reason phrase, which may be empty. */
  readonly reason: string
  /**
   * The header fields, except Transfer-Encoding, Connection and the fields named in Connection. One
   * Content-Length field is kept here, because a response to HEAD needs it even though there is no
   * body.
   */
  readonly fields: Fields
  /**
   * The length of the body in bytes, or unknownLength. If the length is 0, the next call is `end`,
   * and there are no trailers.
   */
  readonly length: number
}

/**
 * The interface through which the client side and the task side of a proxied request call each
 * other. The request is over when either side calls `abort` or both have called `end`. Later calls
 * do nothing. During any call, the receiver can call back into the caller.
 */
export interface MessageSink {
  /**
   * Accepts all of the bytes, which are valid only during the call. If it returns false, the sink
   * is full and will call `resume` later.
   */
  readonly data: (bytes: Uint8Array) => boolean
  readonly end: (trailers?: Fields) => void
  /**
   * Signals that the caller is no longer full and can accept data again. The caller had reported
   * that it was full by returning false from its own `data` method.
   */
  readonly resume: () => void
  /**
   * Signals that the caller has failed. The receiver must not treat or forward the failure as a
   * normal end of the message.
   */
  readonly abort: () => void
}

export type RequestSink = MessageSink

export interface ResponseSink extends MessageSink {
  /** True if the response goes to a client that uses HTTP/1.0. */
  readonly isOld?: boolean
  readonly head: (head: ResponseHead) => void
}

/**
 * Starts forwarding a request. No method of `response` is called before this function has returned.
 */
export type Send = (head: RequestHead, response: ResponseSink) => RequestSink

/** The limits for heads and trailers in all HTTP versions. */
export const headBytesMax = 64 * 1024
/**
 * The maximum number of fields from a client. Node's server ignores all fields after the first
 * 1,000, so a larger request could hide the X-Forwarded-* headers that the proxy appends.
 */
export const fieldsMax = 900
/**
 * The limit for all interim (1xx) responses to one request, which flow control does not slow down.
 * Each response counts as at least `interimBytesMin`.
 */
export const interimBytesMax = 1024 * 1024
export const interimBytesMin = 1024
/**
 * The time limit for receiving a head, measured from its first byte or from the start of the
 * connection.
 */
export const headMsMax = 10_000

/** Returns the value of the first field with this name. `name` must be in lower case. */
export function fieldOf(fields: Fields, name: string): string | undefined {
  for (let at = 0; at < fields.length; at += 2) {
    const own = fields[at]
    if (own?.length === name.length && own.toLowerCase() === name) return fields[at + 1]
  }
  return undefined
}

/** Returns the values of all fields with this lower-case name as one comma-separated list. */
export function listFieldOf(fields: Fields, name: string): string {
  return fields.filter((_, at) => at % 2 === 1 && fields[at - 1]?.toLowerCase() === name).join(', ')
}

/** Returns the fields for which `isDropped` is false. The predicate receives lower-case names. */
export function withoutFields(fields: Fields, isDropped: (name: string) => boolean): string[] {
  const kept: string[] = []
  for (let at = 0; at < fields.length; at += 2) {
    const name = fields[at] ?? ''
    if (!isDropped(name.toLowerCase())) kept.push(name, fields[at + 1] ?? '')
  }
  return kept
}
