// Builds the text of alerts. A firing alert uses the sentences of `agent status`, and the other
// texts are defined here.
//
//   edge-3 has been down since 02:58. shop_report.1 is pending until edge-3 returns.
//   edge-3 is up again after 31 min.
//   edge-3 is flapping (failing and recovering repeatedly).
//   edge-3 was down from 02:10 to 02:31. (This alert was delayed: REASON.)

import { present } from '../base/assert.ts'
import type { SecretId } from '../base/id.ts'
import { limits } from '../base/limits.ts'
import { encodeText, sanitizeText } from '../base/text.ts'
import { minuteMs } from '../base/time.ts'
import type { Alert, AlertMessage } from '../object/alert.ts'
import { urlOfWebUi } from '../object/domains/web-ui.ts'
import { splitSlot } from '../object/name-meaning.ts'
import { hasLeft } from '../object/node.ts'
import type { Condition, Conditions } from '../status/condition.ts'
import { conditionFragment } from '../status/condition-link.ts'
import { isGroupId } from '../status/groups.ts'
import { shortId } from '../status/overview.ts'
import { formatAge, formatClock, formatHeadline } from '../status/wording.ts'
import type { View } from '../store/view.ts'
import { ruleOf } from './rules.ts'

/** Identifies the sender of a message, and holds the sender's current time. */
export interface Sender {
  /** An ID that is unique among senders. */
  readonly id: string
  readonly cluster: string
  readonly nowMs: number
  readonly utcOffsetMs: number
}

/**
 * The size limit for the description of one problem. It leaves room in an alert message for the
 * first problem and for a note that explains why the message was delayed.
 */
const sentencesBytesMax = 900
const commandBytesMax = 300
const titleCharactersMax = 200
/** If a message is delayed for longer than this time, it includes the reason for the delay. */
const lateMs = minuteMs

/**
 * Formats a cluster problem with its consequences, followed by the suggested command on a new line.
 */
export function textOf({ message, follows, help, command }: Condition): string {
  // The help text is included only if there is a command for it to explain.
  const advice = command === undefined || help === undefined ? [] : [help]
  const sentences = [message, ...follows.map((each) => each.message), ...advice]
  const text = joinWithin(
    sentences.map((each) => sanitizeText(each, sentencesBytesMax)),
    { separator: ' ', bytesMax: sentencesBytesMax },
  )
  // A command that is too long is omitted, because a truncated command could do harm.
  const isWhole = command !== undefined && encodeText(command).length <= commandBytesMax
  return isWhole ? `${text}\n${sanitizeText(command, commandBytesMax)}` : text
}

/**
 * Builds one message that tells a target about a group of alerts. The alerts changed together, so
 * they have the same `turnMs`.
 */
export function messageOf(
  alerts: readonly Alert[],
  options: {
    readonly view: Pick<View, 'get' | 'named' | 'cluster'>
    readonly sender: Sender
    readonly target: SecretId
    readonly lateReason: string | undefined
  },
): AlertMessage {
  const { view, sender, target, lateReason } = options
  const first = present(alerts[0], 'an alert')
  const said = alerts.map((alert) => {
    const isMissed = alert.missed.includes(target)
    const { title, text } = isMissed ? missedWords(alert, sender) : wordsOf(alert, view)
    const isLate = lateReason !== undefined && (isMissed || sender.nowMs - alert.turnMs > lateMs)
    return {
      title,
      text: isLate ? text.replace(/$/m, () => ` (This alert was delayed: ${lateReason}.)`) : text,
    }
  })
  const state = first.state === 'over' ? 'over' : 'begun'
  return {
    id: `${sender.id}-${first.turnMs}`,
    state,
    cluster: sender.cluster,
    subject: first.subject,
    sinceMs: first.sinceMs,
    ...titleAndText(said),
    isUrgent: state === 'begun' && alerts.some(({ isUrgent }) => isUrgent),
    conditions: alerts.map(({ id }) => id),
    ...linkTo(view, first),
  }
}

function linkTo(
  view: Pick<View, 'get' | 'cluster'>,
  problem: Pick<Alert, 'id' | 'kind' | 'subject' | 'serviceId' | 'nodeId'> | undefined,
): Pick<AlertMessage, 'url'> {
  const webUi = view.cluster()?.webUi
  if (webUi === undefined) return {}
  if (problem === undefined) return { url: urlOfWebUi(webUi) }
  const { id, kind, subject, serviceId = '', nodeId = '' } = problem
  const service = view.get('service', serviceId)?.spec.name
  const node = view.get('node', nodeId) && shortId(nodeId)
  return { url: urlOfWebUi(webUi) + conditionFragment({ id, kind, subject, service, node }) }
}

/** Builds a test alert that lists the current problems, or states that there are none. */
export function statusMessage(
  { conditions, moreCount }: Conditions,
  sender: Sender,
  view: Pick<View, 'get' | 'cluster'>,
): AlertMessage {
  const headline = formatHeadline(conditions.length + moreCount)
  const [first] = conditions
  const texts = first === undefined ? [headline] : conditions.map(textOf)
  return {
    id: `${sender.id}-${sender.nowMs}`,
    cluster: sender.cluster,
    title: `Test alert: ${headline}`,
    state: first === undefined ? 'over' : 'begun',
    subject: first?.subject ?? sender.cluster,
    sinceMs: first?.sinceMs ?? sender.nowMs,
    text: joinWithin(texts, { separator: '\n', bytesMax: limits.alertTextBytesMax, moreCount }),
    isUrgent: conditions.some(({ isUrgent }) => isUrgent),
    conditions: conditions.map(({ id }) => id),
    ...linkTo(view, first),
  }
}

type Words = Pick<AlertMessage, 'title' | 'text'>

function wordsOf(alert: Alert, view: Pick<View, 'get' | 'named'>): Words {
  const { state, sinceMs, goneAtMs = alert.turnMs } = alert
  if (state === 'begun') return alert
  const subject = sentenceSubjectOf(alert)
  if (state === 'flapping') {
    const title = `${subject} is flapping (failing and recovering repeatedly)`
    return { title, text: `${title}. ${alert.text}` }
  }
  const title = `${subject} ${endWords(alert, view)}`
  return { title, text: `${title} after ${formatAge(goneAtMs - sinceMs)}.` }
}

/**
 * Describes how a problem ended. If the user removed or drained the affected object, the text must
 * not claim a recovery.
 */
function endWords(
  { id, kind, subject, nodeId, serviceId }: Alert,
  view: Pick<View, 'get' | 'named'>,
): string {
  if (isGroupId(id)) return 'has ended'
  if (serviceId !== undefined) {
    // The service may have been created again before this message is due.
    const service =
      view.get('service', serviceId) ?? view.named('service', splitSlot(subject).service)
    if (service === undefined) return 'was removed'
  } else if (nodeId !== undefined) {
    const node = view.get('node', nodeId)
    if (node === undefined || hasLeft(node)) return 'was removed'
    if (node.status.state === 'down' && node.spec.availability === 'drain') return 'was drained'
  }
  return ruleOf(kind)?.over ?? 'has recovered'
}

function missedWords(alert: Alert, sender: Sender): Words {
  const { kind, sinceMs, goneAtMs = alert.turnMs } = alert
  const was = isGroupId(alert.id) ? 'lasted' : ruleOf(kind)?.was
  const title = `${sentenceSubjectOf(alert)} ${was ?? 'had a problem'}`
  const [from, to] = [sinceMs, goneAtMs].map((atMs) => formatClock(atMs, sender))
  return { title, text: `${title} from ${from} to ${to}.` }
}

function sentenceSubjectOf({ kind, subject }: Alert): string {
  return ruleOf(kind)?.sentenceSubject ?? subject.replace(/^the /, 'The ')
}

function titleAndText(said: readonly Words[]): Words {
  const title = sanitizeText(said[0]?.title ?? '', titleCharactersMax)
  const texts = said.map(({ text }) => text)
  return {
    title: said.length > 1 ? `${title}, and ${said.length - 1} more` : title,
    text: joinWithin(texts, { separator: '\n', bytesMax: limits.alertTextBytesMax }),
  }
}

/**
 * Joins as many texts as fit, and appends a count of the rest. The first text is truncated if
 * necessary.
 */
function joinWithin(
  [first = '', ...rest]: readonly string[],
  options: { readonly separator: string; readonly bytesMax: number; readonly moreCount?: number },
): string {
  const { separator, bytesMax, moreCount = 0 } = options
  const room = bytesMax - `${separator}and 1000000 more`.length
  let text = first.slice(0, new TextEncoder().encodeInto(first, new Uint8Array(room)).read)
  let leftCount = rest.length + moreCount
  for (const each of rest) {
    if (encodeText(text + separator + each).length > room) break
    text += separator + each
    leftCount--
  }
  return leftCount === 0 ? text : `${text}${separator}and ${leftCount} more`
}
