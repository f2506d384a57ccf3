// An HTTP/2 connection to a task, in cleartext with prior knowledge (h2c; RFC 9113, 3.3), as gRPC
// servers expect.

import { present } from '../../../core/base/assert.ts'
import type { ByteStream, TaskConnection, TaskResponseSink } from '../connection.ts'
import { type Fields, type RequestHead, type RequestSink, unknownLength } from '../message.ts'
import { parseResponseHead } from './field-block.ts'
import { errorCodes } from './nghttp2.ts'
import { Http2Session } from './session.ts'

/**
 * Servers may require a Content-Length for these methods, even if the body is empty (RFC 9110,
 * 8.6).
 */
const methodsWithBody: readonly string[] = ['POST', 'PUT', 'PATCH']

/**
 * Opens the connection. Until the task announces its own limit, the connection accepts up to 100
 * concurrent requests. nghttp2 queues any requests beyond the limit.
 */
export function openHttp2Task(stream: ByteStream): TaskConnection {
  return new Http2Task(new Http2Session(stream))
}

class Http2Task implements TaskConnection {
  readonly #session: Http2Session

  constructor(session: Http2Session) {
    this.#session = session
  }

  get hasRoom(): boolean {
    const { native, isRetired, streamCount, remoteStreamsMax } = this.#session
    return !isRetired && streamCount < remoteStreamsMax && native?.allowsRequest() === true
  }

  get isIdle(): boolean {
    return this.#session.streamCount === 0
  }

  send(head: RequestHead, response: TaskResponseSink): RequestSink {
    const session = this.#session
    const native = present(session.native, 'the connection to a task that has room')
    const id = native.submitRequest(firstFieldsOf(head), head.fields, head.length !== 0)
    if (id === undefined) return unsendable(response)
    // Only the request's method is kept. This saves memory during a long response, which can last
    // for hours.
    const { method } = head
    const stream = session.open(id, (answer, block) => {
      const parsed = parseResponseHead(block, method)
      if (typeof parsed === 'string') {
        answer.fail(errorCodes.protocol, parsed)
        return undefined
      }
      response.head(parsed)
      return block.status < 200 ? undefined : parsed.length
    })
    stream.join(response)
    session.schedule()
    return stream
  }

  retire(): void {
    this.#session.retire()
  }
}

/**
 * Returns a placeholder `RequestSink` for a request whose headers are too large to send. The
 * response is aborted asynchronously, because the response's methods must not be called during
 * `send`.
 */
function unsendable(response: TaskResponseSink): RequestSink {
  const data = (): boolean => {
    response.abort('the request headers are too large for HTTP/2')
    return true
  }
  return { data, end: data, resume: () => undefined, abort: () => undefined }
}

/**
 * Returns the pseudo-headers, followed by the headers that RequestHead stores as separate
 * properties (content-length and te).
 */
function firstFieldsOf({ method, authority, target, length, takesTrailers }: RequestHead): Fields {
  const fields = [':method', method, ':scheme', 'http', ':authority', authority, ':path', target]
  if (length !== unknownLength && (length > 0 || methodsWithBody.includes(method))) {
    fields.push('content-length', `${length}`)
  }
  if (takesTrailers) fields.push('te', 'trailers')
  return fields
}
