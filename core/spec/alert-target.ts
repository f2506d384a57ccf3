// Validates alert targets. A target is a secret that contains a URL. A label on the secret selects
// the message format. The URL is confidential, so error messages never include any part of the URL.

import { parseIp } from '../base/address.ts'
import { CodedError, reasonOf } from '../base/error.ts'
import { limits } from '../base/limits.ts'
import { decodeTextFile } from '../base/text-file.ts'
import { formatTime } from '../base/time.ts'
import { type AlertMessage, alertLabel, isAlertTarget } from '../object/alert.ts'
import type { SecretSpec } from '../object/secret.ts'
import { limitWork } from '../template/expand.ts'
import { makeStruct, plainValue } from '../template/go-print.ts'
import { compileTemplate, runTemplate } from '../template/template.ts'
import { invalid, type Problem } from './problem.ts'

const formats = ['ntfy', 'slack', 'webhook', 'alive']
const example = '{"text":{{json .Message}}}'
const functions = { json: (value: unknown) => JSON.stringify(plainValue(value) ?? null) }

/** A sample message with the characters that break JSON if a template does not escape them. */
const sample: AlertMessage = {
  id: 'id',
  state: 'begun',
  cluster: 'berlin',
  subject: 'web.1',
  sinceMs: 0,
  isUrgent: true,
  title: 'web.1 fails',
  text: 'web.1 has failed: "a\\ b"\nagent',
  conditions: ['id'],
}

/**
 * Returns an error message for an invalid value of the alert label, or undefined if the value is
 * valid.
 */
export function alertLabelFault(value: string): string | undefined {
  if (formats.includes(value)) return undefined
  if (!value.includes('{{')) {
    return `the value must be ${formats.join(', ')}, or a template such as ${example}`
  }
  const max = limits.alertTemplateCharactersMax
  if (value.length > max)
    return `the template has ${value.length} characters, but the limit is ${max}`
  try {
    const over = { ...sample, state: 'over', isUrgent: false } as const
    const bodies = [sample, over].map((message) => fillTemplate(value, message).trim())
    const isBroken = bodies.some((body) => /^(\{|\[\s*[{"])/.test(body) && !isJson(body))
    return isBroken
      ? `the template produces invalid JSON for a message with quotes or line breaks: insert strings as in ${example}`
      : undefined
  } catch (error) {
    const names = Object.keys(fieldsOf(sample)).map((name) => `.${name}`)
    return `${reasonOf(error)}; a template can use ${names.join(' ')} and the function json`
  }
}

/** Renders the request body for a message. Throws `invalid-argument`. */
export function fillTemplate(text: string, message: AlertMessage): string {
  const template = compileTemplate(text, { name: 'alert', functions: Object.keys(functions) })
  const body = runTemplate(template, makeStruct('alert', fieldsOf(message)), {
    functions,
    onWork: limitWork(),
  })
  const max = limits.alertBodyCharactersMax
  if (body.length <= max) return body
  const why = `the template produces ${body.length} characters, but the limit is ${max}`
  throw new CodedError('invalid-argument', why)
}

function fieldsOf(message: AlertMessage): Readonly<Record<string, unknown>> {
  return {
    ID: message.id,
    State: message.state,
    Subject: message.subject,
    Title: message.title,
    Message: message.text,
    Since: formatTime(message.sinceMs),
    Cluster: message.cluster,
    Urgent: message.isUrgent,
    Conditions: message.conditions,
    URL: message.url ?? '',
  }
}

export function isJson(text: string): boolean {
  try {
    JSON.parse(text)
    return true
  } catch {
    return false
  }
}

/**
 * Returns a target's URL without the trailing newline that `echo` and editors add. Returns an empty
 * string if the secret is not text.
 */
export function urlOfTarget({ data }: Pick<SecretSpec, 'data'>): string {
  try {
    return decodeTextFile(data).trim()
  } catch {
    return ''
  }
}

const urlForm =
  /^https?:\/\/(?:(?:[\w.~!$&'()*+,;=:-]|%[\da-f]{2})*@)?(\[[\da-f:.]+\]|[\w.-]+)(?::(\d{1,5}))?([/?][!-~]*)?$/i

/** Matches the hosts of the workflows (Power Automate) that receive the webhooks of Teams. */
const teamsHost = /\.(logic\.azure\.(com|us)|api\.powerplatform\.com)$/i

/** Warns about a target that would accept alerts without showing them. */
export function alertTargetWarnings(spec: SecretSpec): readonly string[] {
  const format = spec.labels[alertLabel] ?? ''
  if (!formats.includes(format) || format === 'alive') return []
  const [, host = ''] = urlForm.exec(urlOfTarget(spec)) ?? []
  if (!teamsHost.test(host)) return []
  return [
    `The alert receiver ${spec.name} looks like a workflow of Microsoft Teams, which accepts every alert but posts only cards. Unless your workflow reads the format ${format}, set ${alertLabel} to the template for Teams in the manual's page on monitoring.`,
  ]
}

/** Validates the content of a secret that is an alert target. */
export function* checkAlertTarget(spec: SecretSpec): Generator<Problem, void, undefined> {
  if (!isAlertTarget(spec)) return
  const max = limits.alertUrlCharactersMax
  const form = spec.data.length > max ? null : urlForm.exec(urlOfTarget(spec))
  const [, host = '', port = '80', path = ''] = form ?? []
  // A URL's host is parsed as an IP address if its last dot-separated part is a number (WHATWG URL,
  // 3.5).
  const isBadIp = /^\[|(^|\.)\d+$/.test(host) && parseIp(host.replace(/^\[|\]$/g, '')) === undefined
  const head = `secret ${spec.name} has the label ${alertLabel}, so it must contain`
  if (form === null || isBadIp || Number(port) > limits.portMax) {
    const text = `${head} one URL and nothing else: http[s]://[USER:PASSWORD@]HOST[:PORT]/PATH, in ASCII without spaces, of ${max} characters at most`
    yield invalid('Spec.Data', text)
  } else if (spec.labels[alertLabel] === 'ntfy' && !/^\/[^?#]/.test(path)) {
    yield invalid('Spec.Data', `${head} the URL of a topic: https://ntfy.sh/TOPIC`)
  }
}
