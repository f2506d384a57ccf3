// A minimal HTTP client for unix sockets, which sends one request and reads the whole response.

import { request as httpRequest } from 'node:http'

export interface Answer {
  readonly status: number
  readonly headers: Readonly<Record<string, string | readonly string[] | undefined>>
  readonly body: string
  readonly bytes: Buffer
}

export interface Ask {
  readonly socket: string
  readonly method?: string
  readonly path: string
  /** Bytes and strings are sent unchanged, and any other value is sent as JSON. */
  readonly body?: unknown
  readonly headers?: Readonly<Record<string, string>>
  readonly timeoutMs?: number
}

/** Sends one request and reads the whole response. Rejects if the socket does not respond. */
export function request(ask: Ask): Promise<Answer> {
  return new Promise((resolve, reject) => {
    const { bytes, type } = encodeBody(ask.body)
    const outgoing = httpRequest(
      {
        socketPath: ask.socket,
        // Connections are not reused, because an idle connection briefly has no listener for
        // ECONNRESET.
        agent: false,
        method: ask.method ?? 'GET',
        path: ask.path,
        headers: { Host: 'engine', ...type, 'Content-Length': bytes.length, ...ask.headers },
        timeout: ask.timeoutMs ?? 30_000,
      },
      (incoming) => {
        const chunks: Buffer[] = []
        incoming.on('data', (chunk: Buffer) => chunks.push(chunk))
        incoming.on('error', reject)
        incoming.on('end', () => {
          const bytes = Buffer.concat(chunks)
          resolve({
            status: incoming.statusCode ?? 0,
            headers: incoming.headers,
            body: bytes.toString(),
            bytes,
          })
        })
      },
    )
    outgoing.on('timeout', () => {
      outgoing.destroy(new Error(`${ask.method ?? 'GET'} ${ask.path}: timed out`))
    })
    outgoing.on('error', reject)
    outgoing.end(bytes)
  })
}

/**
 * Like `request`, but parses the response as JSON. Throws the response's text unless the status is
 * 2xx.
 */
export async function requestJson(ask: Ask): Promise<unknown> {
  const answer = await request(ask)
  if (answer.status < 200 || answer.status > 299) {
    throw new Error(`${ask.method ?? 'GET'} ${ask.path}: ${answer.status} ${answer.body.trim()}`)
  }
  return answer.body === '' ? undefined : JSON.parse(answer.body)
}

function encodeBody(body: unknown): { bytes: Uint8Array; type: Record<string, string> } {
  if (body === undefined) return { bytes: Buffer.alloc(0), type: {} }
  if (body instanceof Uint8Array)
    return { bytes: body, type: { 'Content-Type': 'application/x-tar' } }
  const text = typeof body === 'string' ? body : JSON.stringify(body)
  return { bytes: Buffer.from(text), type: { 'Content-Type': 'application/json' } }
}
