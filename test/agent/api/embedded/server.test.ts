// Tests the HTTP behavior and socket permissions of the built-in engine.

import { statSync } from 'node:fs'
import { type IncomingMessage, request } from 'node:http'
import t from 'tap'
import { startEngine } from './engine.ts'

t.test('a client that sends Expect: 100-continue receives 100 Continue', async (t) => {
  const { socketPath, volumes } = await startEngine(t)
  const headers = { Expect: '100-continue', 'Content-Type': 'application/json' }
  const call = request({ socketPath, method: 'POST', path: '/v1.43/volumes/create', headers })
  call.on('continue', () => call.end('{"Name":"db"}'))
  call.flushHeaders()
  const answer = await new Promise<IncomingMessage>((resolve, reject) => {
    call.on('response', resolve).on('error', reject)
  })
  answer.resume()
  t.equal(answer.statusCode, 201)
  t.equal(volumes.find('db')?.isAnonymous, false)
})

t.test('only the owner can access the socket', async (t) => {
  const { socketPath } = await startEngine(t)
  t.equal(statSync(socketPath).mode & 0o777, 0o600)
})
