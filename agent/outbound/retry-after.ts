// Parses the Retry-After header of an HTTP response (RFC 9110, 10.2.3).

interface Headers {
  readonly 'retry-after'?: string | undefined
  readonly date?: string | undefined
}

/**
 * Returns the delay that a server asks for. The header holds either seconds or a date. A date is
 * compared with the server's own Date header, because the local clock may be wrong.
 */
export function retryAfterMsOf(headers: Headers): number | undefined {
  const value = headers['retry-after'] ?? ''
  const serverMs = headers.date?.endsWith(' GMT') === true ? Date.parse(headers.date) : Number.NaN
  const ms = /^\d+$/.test(value) ? Number(value) * 1000 : Date.parse(value) - serverMs
  return Number.isNaN(ms) ? undefined : Math.max(0, ms)
}
