// Tests that completed requests do not retain memory.

import { IncomingMessage, ServerResponse } from 'node:http'
import { Socket } from 'node:net'
import t from 'tap'
import { sendJson } from '../../../../agent/api/http/request-context.ts'
import { answerRequest, type HttpApi } from '../../../../agent/api/http/request-handler.ts'
import { createRouter } from '../../../../agent/api/http/router.ts'
import { collectGarbage } from '../../../../net/native/garbage.ts'

const bodyBytes = 64 * 1024
const requestsCount = 20

const api: HttpApi<object> = {
  findRoute: createRouter([
    { method: 'POST', path: '/x', handle: async (call) => sendJson(call, 200, [...call.query]) },
  ]),
  shared: {},
  negotiate: async () => '1.44',
  answerUnrouted: async () => {},
  setHeaders: () => {},
  formatError: String,
  logFailure: () => {},
  unreadBodyMsMax: 0,
}

async function answerOne(): Promise<number> {
  const request = Object.assign(new IncomingMessage(new Socket()), { method: 'POST', url: '/x?a' })
  request.push(Buffer.alloc(bodyBytes))
  const response = new ServerResponse(request)
  await answerRequest(api, { request, response })
  return response.statusCode
}

// Retention is measured by the size of the bodies, because a WeakRef to a request survives minor
// collections in any case.
t.test('a completed request is freed by a minor garbage collection', async (t) => {
  t.equal(await answerOne(), 200)
  // Collect twice, because buffers found by one collection count as free only after the next.
  for (const type of ['major', 'major'] as const) collectGarbage(type)
  const beforeBytes = process.memoryUsage().arrayBuffers
  for (let count = 0; count < requestsCount; count++) await answerOne()
  await new Promise(setImmediate)
  for (const type of ['minor', 'minor'] as const) collectGarbage(type)
  const keptCount = Math.round((process.memoryUsage().arrayBuffers - beforeBytes) / bodyBytes)
  t.ok(keptCount < requestsCount / 4, `${keptCount} of ${requestsCount} bodies are kept`)
})
