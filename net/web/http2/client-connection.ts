// Serves an HTTP/2 client connection. Each stream with valid request headers starts an `Exchange`,
// which proxies the request to a task.

import type { ByteStream, ClientConnection } from '../connection.ts'
import { buildResponse, type LocalResponse } from '../local-responses.ts'
import type { Send } from '../message.ts'
import { parseRequestHead } from './field-block.ts'
import { Http2Session } from './session.ts'
import type { Http2Stream } from './stream.ts'

/** Serves a connection. The stream must begin with the client's connection preface. */
export function serveHttp2(stream: ByteStream, send: Send): ClientConnection {
  return new Http2Session(stream, (request, block) => {
    const head = parseRequestHead(block)
    if ('status' in head) {
      answer(request, head, block.method)
      return 0
    }
    request.join(send(head, request))
    return head.length
  })
}

function answer(request: Http2Stream, refusal: LocalResponse, method: string): void {
  const { head, body } = buildResponse(refusal, method)
  request.head(head)
  request.data(body)
  request.end()
}
