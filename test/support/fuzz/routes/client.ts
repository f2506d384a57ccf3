// Sends one request on a connection of any kind, and reads a response that may be cut or endless.

import { request } from 'node:http'
import type { Duplex } from 'node:stream'
import type { WireRequest } from './sample.ts'

export interface Client {
  readonly connect: () => Promise<Duplex>
  readonly headers: Readonly<Record<string, string>>
}

export interface Reply {
  /** The status is 0 if there was no response. */
  status: number
  text: string
  cookie?: string | undefined
}

/** How long the client reads a stream after the response's headers. */
const streamMs = 15
const textLengthMax = 1_000_000

/** Returns what has arrived when the response ends or the client gives up. */
export async function send(
  client: Client,
  { method, path, headers, body }: WireRequest,
  { timeoutMs = 60_000, isStream = false } = {},
): Promise<Reply> {
  const connection = await client.connect()
  const reply: Reply = { status: 0, text: '' }
  const { promise, resolve } = Promise.withResolvers<unknown>()
  const timer = setTimeout(resolve, timeoutMs)
  request({
    method,
    path,
    headers: { 'content-length': body.length, ...client.headers, ...headers },
    maxHeaderSize: textLengthMax,
    createConnection: () => connection.on('error', resolve),
  })
    .on('response', (response) => {
      reply.status = response.statusCode ?? 0
      reply.cookie = response.headers['set-cookie']?.[0]?.split(';')[0]
      response.on('error', resolve).on('close', resolve)
      response.on('data', (chunk: Buffer) => {
        if (reply.text.length < textLengthMax) reply.text += chunk
      })
      if (isStream && reply.status === 200) setTimeout(resolve, streamMs)
    })
    .on('upgrade', () => {
      reply.status = 101
      setTimeout(resolve, streamMs)
    })
    .on('error', resolve)
    .end(body)
  await promise
  clearTimeout(timer)
  connection.destroy()
  return reply
}
