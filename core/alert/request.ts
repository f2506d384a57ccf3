// Builds the HTTP request for an alert target, and interprets the response. A label on the target's
// secret selects the request format.

import { encodeBase64 } from '../base/base64.ts'
import { defined } from '../base/defined.ts'
import { encodeText, sanitizeText } from '../base/text.ts'
import { formatTime } from '../base/time.ts'
import type { AlertMessage, DeliveryFailure } from '../object/alert.ts'
import { fillTemplate, isJson } from '../spec/alert-target.ts'

export interface AlertRequest {
  readonly method: 'GET' | 'POST'
  readonly headers: Readonly<Record<string, string>>
  readonly body?: string
}

const json = { 'Content-Type': 'application/json' }
const plain = { 'Content-Type': 'text/plain; charset=utf-8' }

/**
 * Returns the request for a message, or for a heartbeat if there is no message. Throws
 * `invalid-argument` if a template fails.
 */
export function requestOf(format: string, message: AlertMessage | undefined): AlertRequest {
  if (format === 'alive' || message === undefined) return { method: 'GET', headers: {} }
  if (format === 'ntfy') return ntfyRequest(message)
  if (format === 'webhook') return { method: 'POST', headers: json, body: webhookBody(message) }
  if (format === 'slack') return { method: 'POST', headers: json, body: slackBody(message) }
  const body = fillTemplate(format, message)
  return { method: 'POST', headers: isJson(body) ? json : plain, body }
}

/**
 * Builds a request for https://docs.ntfy.sh/publish/. It uses X-Priority because proxies modify
 * HTTP's own Priority header (RFC 9218).
 */
function ntfyRequest({ cluster, title, text, isUrgent, url }: AlertMessage): AlertRequest {
  const headers = {
    ...plain,
    'X-Title': encodeHeader(sanitizeText(`${cluster}: ${title}`, 400)),
    ...(isUrgent ? { 'X-Priority': 'high' } : {}),
    ...defined({ 'X-Click': url }),
  }
  return { method: 'POST', headers, body: text }
}

/**
 * Encodes a header value according to RFC 2047. ntfy decodes every value that looks encoded, so
 * plain text that happens to look encoded must be encoded too.
 */
function encodeHeader(text: string): string {
  if (/^[ -~]*$/.test(text) && !text.includes('=?')) return text
  // An RFC 2047 encoded word must contain whole characters (section 5.3) and is at most 75 bytes
  // long (section 2). In base64, eleven characters of 4 bytes each fit within this limit.
  const words = text.match(/.{1,11}/gsu) ?? []
  return words.map((word) => `=?UTF-8?B?${encodeBase64(encodeText(word))}?=`).join(' ')
}

function webhookBody(message: AlertMessage): string {
  const { id, state, subject, title, cluster, conditions } = message
  return JSON.stringify({
    id,
    state,
    status: state === 'begun' ? 'firing' : 'resolved',
    subject,
    message: message.text,
    since: formatTime(message.sinceMs),
    cluster,
    urgent: message.isUrgent,
    title,
    conditions,
    url: message.url,
  })
}

/**
 * Escapes Slack's control characters, and breaks up the words with which Mattermost notifies a
 * whole channel. An alert can quote the output of any container.
 */
function slackBody({ text, url }: AlertMessage): string {
  const lines = url === undefined ? text : `${text}\n${url}`
  const escaped = lines.replaceAll('&', '&amp;').replaceAll('<', '&lt;').replaceAll('>', '&gt;')
  return JSON.stringify({ text: escaped.replaceAll(/@(?=channel|all|here)/gi, '@\u200b') })
}

/**
 * The statuses with which servers reject one particular body. A web application firewall uses 403
 * or 406, and a script that cannot parse the body causes 500.
 */
const contentStatuses: ReadonlySet<number> = new Set([400, 403, 406, 413, 415, 422, 500])
/** The statuses below 500 that ask the client to try again later. */
const temporaryStatuses: ReadonlySet<number> = new Set([408, 425, 429])

/**
 * Returns the failure for an HTTP response, or undefined on success. The response body is never
 * read, because it may repeat the secret URL.
 */
export function failureOf(status: number, retryAfterMs?: number): DeliveryFailure | undefined {
  if (status >= 200 && status < 300) return undefined
  const more = status >= 300 && status < 400 ? ', and redirects are not followed' : ''
  return {
    reason: `the server responded with HTTP ${status}${more}`,
    isRefusal: status < 500 && !temporaryStatuses.has(status),
    ...(contentStatuses.has(status) ? { mayBeContent: true } : {}),
    ...defined({ retryAfterMs }),
  }
}
