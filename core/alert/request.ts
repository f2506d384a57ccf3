// Request: what a target is sent over HTTP, by the value of its label, and what its answer means.

import { encodeBase64 } from '../base/base64.ts'
import { encodeText, shownText } from '../base/text.ts'
import { formatTime } from '../base/time.ts'
import type { AlertMessage, TargetFault } from '../object/alert.ts'
import { fillTemplate, isJson } from '../spec/alert-target.ts'

export interface AlertRequest {
  readonly method: 'GET' | 'POST'
  readonly headers: Readonly<Record<string, string>>
  readonly body?: string
}

const json = { 'Content-Type': 'application/json' }
const plain = { 'Content-Type': 'text/plain; charset=utf-8' }

/** Without a message it is a sign of life. Throws invalid-argument if a template fails on this message. */
export function requestOf(format: string, message: AlertMessage | undefined): AlertRequest {
  if (format === 'alive' || message === undefined) return { method: 'GET', headers: {} }
  if (format === 'ntfy') return ntfyRequest(message)
  if (format === 'webhook') return { method: 'POST', headers: json, body: webhookBody(message) }
  const body = fillTemplate(format, message)
  return { method: 'POST', headers: isJson(body) ? json : plain, body }
}

/** https://docs.ntfy.sh/publish/. "Priority" without the X is HTTP's own (RFC 9218), which proxies change. */
function ntfyRequest({ cluster, title, text, isUrgent }: AlertMessage): AlertRequest {
  const headers = {
    ...plain,
    'X-Title': encodeHeader(shownText(`${cluster}: ${title}`, 400)),
    ...(isUrgent ? { 'X-Priority': 'high' } : {}),
  }
  return { method: 'POST', headers, body: text }
}

/** RFC 2047, which ntfy decodes; so what only looks encoded is encoded too. */
function encodeHeader(text: string): string {
  if (/^[ -~]*$/.test(text) && !text.includes('=?')) return text
  // A word has whole characters (5.3), and is 75 long at most (2): eleven of four bytes fit.
  const words = text.match(/.{1,11}/gsu) ?? []
  return words.map((word) => `=?UTF-8?B?${encodeBase64(encodeText(word))}?=`).join(' ')
}

function webhookBody(message: AlertMessage): string {
  const { id, state, subject, title, cluster, conditions } = message
  return JSON.stringify({
    id,
    state,
    subject,
    message: message.text,
    since: formatTime(message.sinceMs),
    cluster,
    urgent: message.isUrgent,
    title,
    conditions,
  })
}

/** Undefined: it has taken it. Its body is never read: that may repeat the URL. */
export function faultOfStatus(status: number): TargetFault | undefined {
  if (status >= 200 && status < 300) return undefined
  const more = status >= 300 && status < 400 ? ', and no redirect is followed' : ''
  return { reason: `it answers ${status}${more}`, isRefusal: status < 500 }
}
