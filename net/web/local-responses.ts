// The HTTP responses that the proxy generates itself. They explain the situation in plain text, and
// never contain markup.

import type { Fields, ResponseHead } from './message.ts'

/** A response with status 502 or 504 cannot be created without a reason for the log. */
export type LocalResponse =
  | (Content & { readonly status: Exclude<keyof typeof reasons, GatewayStatus> })
  | (Content & {
      readonly status: GatewayStatus
      /** What went wrong. The client does not see this text. */
      readonly reason: string
    })

type GatewayStatus = 502 | 504

interface Content {
  /** The body, in ASCII. A newline is appended unless the status is 200. */
  readonly text: string
  readonly fields?: Fields
  /** The default is text/plain. */
  readonly contentType?: string
}

export const busy: LocalResponse = {
  status: 503,
  text: 'too many requests are waiting on this node; try again later',
  fields: ['Retry-After', '1'],
}

const reasons = {
  200: 'OK',
  308: 'Permanent Redirect',
  400: 'Bad Request',
  401: 'Unauthorized',
  403: 'Forbidden',
  404: 'Not Found',
  408: 'Request Timeout',
  421: 'Misdirected Request',
  429: 'Too Many Requests',
  431: 'Request Header Fields Too Large',
  501: 'Not Implemented',
  502: 'Bad Gateway',
  503: 'Service Unavailable',
  504: 'Gateway Timeout',
  505: 'HTTP Version Not Supported',
} as const

/** Builds the head and body of a response. The body is empty for a HEAD request. */
export function buildResponse(
  { status, text, fields = [], contentType = 'text/plain' }: LocalResponse,
  method: string,
): { readonly head: ResponseHead; readonly body: Buffer } {
  const whole = Buffer.from(status === 200 ? text : `${text}\n`, 'latin1')
  const body = method === 'HEAD' ? whole.subarray(0, 0) : whole
  const own = ['Content-Type', contentType, 'X-Content-Type-Options', 'nosniff']
  const date = new Date().toUTCString()
  const all = [...fields, ...own, 'Date', date, 'Content-Length', String(whole.length)]
  return { head: { status, reason: reasons[status], fields: all, length: body.length }, body }
}
