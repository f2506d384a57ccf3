// Tests the messages for failed registry requests, using real errors from Node.

import { once } from 'node:events'
import { get } from 'node:https'
import { type AddressInfo, createServer } from 'node:net'
import t from 'tap'
import { describeRequestError } from '../../../agent/outbound/registry-errors.ts'

t.test("an unrecognized server name is reported without OpenSSL's text", async (t) => {
  // This is the fatal alert unrecognized_name (RFC 8446, 6).
  const alert = Uint8Array.of(21, 3, 3, 0, 2, 2, 112)
  const server = createServer((socket) => socket.once('data', () => socket.end(alert)))
  t.teardown(() => void server.close())
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const url = new URL(`https://127.0.0.1:${(server.address() as AddressInfo).port}/v2/`)
  const [error] = await once(get(url, { agent: false }), 'error')
  t.equal(
    describeRequestError(error, { url, proxy: undefined }),
    `${url.host} resolves to a server that does not recognize this name; check its DNS record`,
  )
})
