// Sends requests to `agent ui` (see protocol.ts), and stores the key that authenticates them.

import {
  type ErrorBody,
  type KeyRequest,
  type KeyResponse,
  keyHeader,
  loginHeader,
  paths,
} from './protocol.ts'

/**
 * An error response from `agent ui`. Any other error means that the server could not be reached.
 */
export class ResponseError extends Error {
  readonly status: number

  constructor(status: number, message: string) {
    super(message)
    this.status = status
  }
}

export interface RequestOptions {
  readonly query?: Readonly<Record<string, string>>
  /** If a body is given, the request uses POST. */
  readonly body?: object
  readonly signal?: AbortSignal
}

/** `isOffered` is true at the permanent address. `reason` is set once the user must log in there. */
export const login: { isOffered: boolean; reason?: string } = { isOffered: false }

/** Holds the authentication key if the browser has disabled localStorage. */
let unstoredKey: string | undefined

/**
 * Exchanges the secret of a login link for an authentication key, which all tabs of this browser
 * then share.
 */
export async function redeemLink(secret: string): Promise<void> {
  const { key } = await fetchJson<KeyResponse>(paths.key, { body: { secret } satisfies KeyRequest })
  try {
    localStorage.setItem(keyHeader, key)
  } catch {
    unstoredKey = key
  }
}

function currentKey(): string {
  try {
    return unstoredKey ?? localStorage.getItem(keyHeader) ?? ''
  } catch {
    return ''
  }
}

export async function fetchJson<T>(path: string, ask: RequestOptions): Promise<T> {
  return (await request(path, ask)).json()
}

/** Yields the JSON lines of a response as they arrive. */
export async function* fetchLines<T>(path: string, ask: RequestOptions): AsyncGenerator<T> {
  const reader = (await request(path, ask)).body?.pipeThrough(new TextDecoderStream()).getReader()
  let rest = ''
  for (let read = await reader?.read(); read?.done === false; read = await reader?.read()) {
    const lines = (rest + read.value).split('\n')
    rest = lines.pop() ?? ''
    for (const line of lines) {
      ask.signal?.throwIfAborted()
      yield JSON.parse(line)
    }
  }
}

async function request(path: string, { query, body, signal }: RequestOptions): Promise<Response> {
  const response = await fetch(
    query === undefined ? path : `${path}?${new URLSearchParams(query)}`,
    {
      headers: { [keyHeader]: currentKey(), ...(body && { 'content-type': 'application/json' }) },
      signal: signal ?? null,
      cache: 'no-store',
      ...(body && { method: 'POST', body: JSON.stringify(body) }),
    },
  )
  login.isOffered ||= response.headers.has(loginHeader)
  if (response.ok) return response
  const refusal: Partial<ErrorBody> = await response.json().catch(() => ({}))
  if (response.status === 401 && login.isOffered) login.reason ??= refusal.message ?? ''
  throw new ResponseError(response.status, refusal.message ?? explainStatus(response.status))
}

/** Explains a response from the proxy in front of the web UI, whose errors are not JSON. */
function explainStatus(status: number): string {
  return login.isOffered && (status === 404 || status === 421)
    ? 'the web UI is no longer served at this address, and "agent ui status" shows its current address'
    : `the server responded with status ${status}`
}

/** Returns a message for the user that explains why a request failed. */
export function whyFailed(error: unknown): string {
  return error instanceof ResponseError
    ? error.message
    : `${login.isOffered ? 'the manager' : 'agent ui'} is not responding`
}
