// Tests the sockets of outbound requests: which addresses they use, and how many there are.

import { once } from 'node:events'
import { createServer, type ServerResponse } from 'node:http'
import type { AddressInfo } from 'node:net'
import { text } from 'node:stream/consumers'
import t, { type Test } from 'tap'
import {
  type ConnectionPolicy,
  ConnectionPool,
  sendRequest,
} from '../../../agent/outbound/connections.ts'

async function setUp(t: Test, policy: Partial<ConnectionPolicy>) {
  const server = createServer((_, response: ServerResponse) => response.end('hello'))
  let socketCount = 0
  server.on('connection', () => socketCount++)
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const pool = new ConnectionPool(
    { proxies: {} },
    { isKeptAlive: true, idleMsMax: 30_000, ...policy },
  )
  t.teardown(() => {
    pool.close()
    server.close()
  })
  const get = async (host: string): Promise<string> => {
    const url = new URL(`http://${host}:${(server.address() as AddressInfo).port}/`)
    const { signal } = new AbortController()
    const request = { method: 'GET', headers: {}, signal } as const
    return await text(await sendRequest(await pool.get(url, signal), url, request))
  }
  return { get, socketCount: () => socketCount }
}

t.test('every attempt uses one of the addresses that the policy allows', async (t) => {
  const limitedTo = (...addresses: string[]) =>
    setUp(t, { trustOf: async () => ({ isInsecure: true, addresses }) })
  const second = await limitedTo('127.0.0.2', '127.0.0.1')
  t.equal(await second.get('server.invalid'), 'hello')
  const none = await limitedTo('127.0.0.2', '127.0.0.3')
  await t.rejects(none.get('localhost'), { code: 'ECONNREFUSED', address: '127.0.0.2' })
})

t.test('a burst of requests opens no more sockets than the limit', async (t) => {
  const { get, socketCount } = await setUp(t, { socketsMax: 2 })
  const bodies = await Promise.all(Array.from({ length: 20 }, () => get('127.0.0.1')))
  t.same(bodies, Array(20).fill('hello'))
  t.equal(socketCount(), 2)
})
