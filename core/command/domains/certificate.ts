// Implements the commands for the certificate of one host name: the results that managers report,
// and `host retry`. These commands only record what happened. core/control/domains/certificates.ts decides
// what happens next.

import { parseIp } from '../../base/address.ts'
import { defined } from '../../base/defined.ts'
import { equal } from '../../base/equal.ts'
import { CodedError } from '../../base/error.ts'
import { limits } from '../../base/limits.ts'
import { below } from '../../base/random.ts'
import { sanitizeText } from '../../base/text.ts'
import { dayMs, formatDay, formatTime, hourMs, minuteMs } from '../../base/time.ts'
import { pauseMs, restMs } from '../../control/domains/certificate-pace.ts'
import { acmeAdvice, sourceOf } from '../../control/domains/certificate-source.ts'
import {
  type Failure,
  sortedAddresses,
  troubleAfter,
} from '../../control/domains/certificate-trouble.ts'
import { clockSkewMsMax } from '../../control/domains/certificate-work.ts'
import { acmeOf, type Cluster, isOfRoot } from '../../object/cluster.ts'
import type {
  Certificate,
  IssuedCertificate,
  Order,
  OrderFault,
  SecretFinding,
  Trouble,
  Validity,
} from '../../object/domains/certificate.ts'
import { coversName } from '../../object/domains/host-labels.ts'
import { checkPem, checkUrl } from '../../spec/acme.ts'
import type { Draft } from '../../store/draft.ts'
import { hostsOf } from '../../store/hosts.ts'
import type { AttemptRef, Command, CommandAnswer } from '../command.ts'
import type { CommandContext } from '../context.ts'

type Of<Step extends string> = Extract<Command, { type: `certificate.${Step}` }>
type Attempted = Certificate & Required<Pick<Certificate, 'manager'>>

/**
 * The maximum number of certificate attempts that are retried immediately after a DNS change. Later
 * retries wait for `dnsPauseMs`, because CAs allow only five failures per hour.
 */
const promptTries = 3
const dnsPauseMs = 15 * minuteMs
/** The longest pause before an order that the CA is still processing is polled again. */
const resumeMsMax = 10 * minuteMs
/** ZeroSSL may need a day for an order. An order that takes longer is replaced. */
const processingMsMax = dayMs

/**
 * Stores a new ACME order. It also advances the attempt's step number (`turn`), so that late
 * results of the previous step are rejected. Throws `conflict`.
 */
export function storeOrder(
  draft: Draft,
  command: Of<'ordered'>,
  context: CommandContext,
): CommandAnswer {
  const { url, key, authorityMs } = command
  checkUrl(url, "the order's URL")
  checkPem({ key })
  const certificate = attempted(draft, command)
  if (certificate.order !== undefined)
    throw new CodedError('conflict', `${certificate.name} already has a certificate order`)
  const wallMs = wallMsOf(draft, context)
  const aheadMs = wallMs - (authorityMs ?? wallMs)
  if (Math.abs(aheadMs) > clockSkewMsMax) {
    // Fail the attempt, because the leader's clock differs too much from the CA's clock. The
    // leader's clock decides when a certificate must be renewed. With a wrong clock, each new
    // certificate would be renewed again immediately.
    const managerId = context.leader?.id ?? certificate.manager.id
    return fail(draft, certificate, { fault: { type: 'clock', aheadMs }, managerId, wallMs })
  }
  return put(draft, { ...nextTurn(draft, certificate, wallMs), order: { url, key, atMs: wallMs } })
}

function nextTurn({ index }: Draft, certificate: Attempted, wallMs: number): Certificate {
  return {
    ...certificate,
    manager: { id: certificate.manager.id, sinceMs: wallMs },
    attempt: { turn: index },
  }
}

/**
 * Stores an issued certificate. Throws `conflict` if the attempt is no longer current or has no
 * order.
 */
export function storeIssued(
  draft: Draft,
  command: Of<'issued'>,
  context: CommandContext,
): CommandAnswer {
  const { name, chain, startMs, endMs, renewalId } = command
  checkPem({ chain })
  checkDates(command)
  if (renewalId !== undefined && !/^[\w-]{1,200}\.[\w-]{1,200}$/.test(renewalId)) {
    throw new CodedError(
      'invalid-argument',
      'a certificate ID must consist of two base64url parts (RFC 9773, 4.1)',
    )
  }
  const { attempt: _attempt, trouble: _trouble, order, ...rest } = attempted(draft, command)
  const { directoryUrl } = acmeOf(draft.cluster())
  if (order === undefined || directoryUrl === undefined)
    throw new CodedError('conflict', `${name} has no certificate order`)
  const wallMs = wallMsOf(draft, context)
  const lifeMs = endMs - startMs
  const isHasty = rest.issued !== undefined && wallMs - rest.issued.receivedAtMs < hourMs
  const issued: IssuedCertificate = {
    chain,
    key: order.key,
    startMs,
    endMs,
    directoryUrl,
    receivedAtMs: wallMs,
    renewAtMs: startMs + Math.floor(parseIp(name) === undefined ? (lifeMs * 2) / 3 : lifeMs / 2),
    ...defined({ renewalId }),
    ...(isHasty ? { restUntilMs: wallMs + restMs(command, wallMs) } : {}),
  }
  return put(draft, { ...rest, issued })
}

/** Records a failed attempt. Throws `conflict` if the attempt is no longer current. */
export function storeFailure(
  draft: Draft,
  command: Of<'failed'>,
  context: CommandContext,
): CommandAnswer {
  const { fault } = command
  const certificate = attempted(draft, command)
  const { issued, order, manager } = certificate
  const wallMs = wallMsOf(draft, context)
  if (fault.type === 'unreachable' && fault.isProcessing === true && order !== undefined)
    return resumeLater(draft, { ...certificate, order }, wallMs)
  const cluster = draft.cluster()
  const problem = fault.type === 'problem' ? fault.problem : ''
  const wasReplacing =
    order === undefined && issued?.renewalId !== undefined && issued.isReplaced !== true
  // Retry the order without its `replaces` field. A CA rejects that field if the old certificate
  // was already replaced, is unknown, or belongs to another account (RFC 9773, 5).
  if (
    wasReplacing &&
    ['alreadyReplaced', 'conflict', 'malformed', 'unauthorized'].includes(problem)
  ) {
    return put(draft, {
      ...nextTurn(draft, certificate, wallMs),
      issued: { ...issued, isReplaced: true },
    })
  }
  if (problem === 'accountDoesNotExist' && cluster?.acmeAccount?.url !== undefined) {
    const { key, thumbprint } = cluster.acmeAccount
    draft.put<Cluster>({ ...cluster, acmeAccount: { key, thumbprint } })
  }
  return fail(draft, certificate, { fault, managerId: manager.id, wallMs })
}

/**
 * Ends an attempt without a failure, because the CA is still processing the order. Other host names
 * can then have their attempts until the order is polled again.
 */
function resumeLater(
  draft: Draft,
  certificate: Attempted & { readonly order: Order },
  wallMs: number,
): CommandAnswer {
  const { attempt: _attempt, trouble: _trouble, order, ...rest } = certificate
  const ageMs = Math.abs(wallMs - order.atMs)
  if (ageMs > processingMsMax)
    return fail(draft, certificate, {
      fault: { type: 'order-lost' },
      managerId: rest.manager.id,
      wallMs,
    })
  const wantedMs = Math.min(resumeMsMax, Math.ceil(ageMs / 10))
  const resumeAtMs = wallMs + pauseMs({ fromMs: wallMs, wantedMs, isAsked: false }, rest.issued)
  return put(draft, { ...rest, order: { ...order, resumeAtMs } })
}

function fail(draft: Draft, certificate: Certificate, failure: Failure): CommandAnswer {
  const { attempt: _, order, ...rest } = certificate
  const trouble = troubleAfter(draft, certificate, failure)
  const isKept = order !== undefined && mayOrderSucceed(failure.fault, trouble)
  return put(draft, { ...rest, trouble, ...(isKept ? { order } : {}) })
}

/**
 * Reports whether the order may still succeed. An error from a busy CA does not show whether only
 * the request was rejected or the whole order has failed. Such an order is therefore checked
 * exactly once more.
 */
function mayOrderSucceed(fault: OrderFault, { kind, tries }: Trouble): boolean {
  if (fault.type === 'dns') return fault.detail === undefined
  if (fault.type !== 'problem') return fault.type !== 'order-lost'
  return (
    (kind === 'authority-away' || kind === 'rate-limit') &&
    tries === 1 &&
    fault.addresses === undefined
  )
}

/**
 * Schedules an earlier retry after a DNS change. Does nothing if the addresses are unchanged or no
 * retry is waiting for DNS.
 */
export function storeAddresses(
  draft: Draft,
  command: Of<'resolved'>,
  context: CommandContext,
): CommandAnswer {
  const certificate = certificateOf(draft, command.name)
  const answer = { id: certificate.id, warnings: [] }
  if (certificate.trouble === undefined || certificate.attempt !== undefined) return answer
  const { addresses, ...trouble } = certificate.trouble
  if (addresses === undefined || equal(addresses, sortedAddresses(command.addresses))) return answer
  const soonestMs =
    trouble.tries <= promptTries ? wallMsOf(draft, context) : trouble.atMs + dnsPauseMs
  return put(draft, {
    ...certificate,
    trouble: { ...trouble, nextTryAtMs: Math.min(trouble.nextTryAtMs, soonestMs) },
  })
}

/**
 * Picks a random renewal time in the CA's suggested window (RFC 9773, 4.2). Throws `conflict` if the
 * certificate has been replaced.
 */
export function storeRenewalWindow(
  draft: Draft,
  command: Of<'advised'>,
  { random }: CommandContext,
): CommandAnswer {
  const { startMs, endMs } = command.window
  const window = { startMs, endMs }
  checkDates(window)
  const certificate = certificateOf(draft, command.name)
  const { issued, name } = certificate
  if (issued?.renewalId !== command.renewalId)
    throw new CodedError('conflict', `the certificate of ${name} has been replaced in the meantime`)
  if (issued.isRekeyed || equal(issued.window, window)) return { id: certificate.id, warnings: [] }
  const drawnMs = startMs + Math.floor(((endMs - startMs) * below(random, 1_000)) / 1_000)
  // A tenth of the certificate's lifetime is reserved for retries, regardless of the renewal time
  // that the CA suggests.
  const latestMs = issued.endMs - Math.ceil((issued.endMs - issued.startMs) / 10)
  return put(draft, {
    ...certificate,
    issued: { ...issued, window, renewAtMs: Math.min(drawnMs, latestMs) },
  })
}

/**
 * Stores a certificate from the internal CA. Throws `conflict` unless a certificate with the same
 * validity dates was requested, and the current root has signed it.
 */
export function storeSigned(draft: Draft, command: Of<'signed'>): CommandAnswer {
  const { name, chain, key, startMs, endMs, generation } = command
  checkPem({ chain, key })
  const { signing, ...rest } = certificateOf(draft, name)
  if (!equal(signing, { startMs, endMs }) || !isOfRoot(command, draft.cluster()?.hostRoot))
    throw new CodedError('conflict', `${name} no longer needs this certificate`)
  return put(draft, { ...rest, signed: { chain, key, startMs, endMs, ...defined({ generation }) } })
}

/**
 * Records the result of inspecting a certificate secret. If the secret is unusable, the host name
 * keeps its current certificate. Throws `conflict` unless this secret is awaiting inspection.
 */
export function storeSecretFinding(
  draft: Draft,
  command: Of<'inspected'>,
  context: CommandContext,
): CommandAnswer {
  const { name, secretId: id, finding } = command
  const certificate = certificateOf(draft, name)
  if (certificate.secret?.id !== id || certificate.secret.verdict !== undefined) {
    throw new CodedError(
      'conflict',
      `${name} is no longer waiting for secret ${draft.get('secret', id)?.spec.name ?? id}`,
    )
  }
  const reason = faultOf(finding, { name, wallMs: wallMsOf(draft, context) })
  if (reason !== undefined || finding.type !== 'found') {
    return put(draft, {
      ...certificate,
      secret: { id, verdict: { type: 'bad', reason: sanitizeText(reason ?? '', 300) } },
    })
  }
  const { chain, key, startMs, endMs } = finding
  checkPem({ chain, key })
  return put(draft, {
    ...certificate,
    secret: { id, verdict: { type: 'good' } },
    supplied: { chain, key, startMs, endMs },
  })
}

function faultOf(
  finding: SecretFinding,
  { name, wallMs }: { name: string; wallMs: number },
): string | undefined {
  if (finding.type === 'unusable') return finding.reason
  const { names, chain, key, endMs } = finding
  if (Math.max(chain.length, key.length) > limits.pemCharactersMax) {
    return `has a chain or key of more than ${limits.pemCharactersMax} characters`
  }
  if (!names.some((each) => each.toLowerCase() === name || coversName(each.toLowerCase(), name))) {
    return `has a certificate for ${names.slice(0, 3).join(', ') || 'no name'}${names.length > 3 ? ' and others' : ''}, not for ${name}`
  }
  return endMs <= wallMs ? `has a certificate that expired on ${formatDay(endMs)}` : undefined
}

/**
 * Orders a certificate immediately, even if the current certificate is valid. If the certificate
 * comes from a secret, reads the secret again instead. Throws `not-found`, `failed-precondition` or
 * `resource-exhausted`.
 */
export function retryCertificate(
  draft: Draft,
  { name }: Of<'retry'>,
  context: CommandContext,
): CommandAnswer {
  const host = hostsOf(draft).get(name)
  if (host === undefined)
    throw new CodedError('not-found', `no service uses the host name ${sanitizeText(name, 300)}`)
  const source = sourceOf(draft, host)
  if (source.type === 'wildcard' && draft.get('certificate', source.name)?.source === 'authority')
    return retryCertificate(draft, { type: 'certificate.retry', name: source.name }, context)
  const certificate = draft.get('certificate', name)
  const wallMs = wallMsOf(draft, context)
  if (certificate?.secret !== undefined && certificate.manager !== undefined) {
    const manager = { id: certificate.manager.id, sinceMs: wallMs }
    return put(draft, { ...certificate, manager, secret: { id: certificate.secret.id } })
  }
  if (certificate?.source !== 'authority') {
    throw new CodedError(
      'failed-precondition',
      acmeAdvice(draft, host) ??
        `${name} does not get its certificate from an ACME server, so there is nothing to retry`,
    )
  }
  const { attempt, trouble, issued, order, retriesAtMs = [] } = certificate
  if (attempt !== undefined)
    return { id: certificate.id, warnings: [`A certificate for ${name} is already being ordered.`] }
  const recent = retriesAtMs.filter((atMs) => Math.abs(wallMs - atMs) < hourMs)
  if (recent.length >= limits.retriesPerHourMax) {
    const next = formatTime(Math.min(...recent) + hourMs + minuteMs).slice(11, 16)
    const text = `${name} was retried ${recent.length} times within an hour, and certificate authorities block names that fail more often: try again after ${next} UTC`
    throw new CodedError('resource-exhausted', text)
  }
  const counted = { ...certificate, retriesAtMs: [...recent, wallMs] }
  if (trouble !== undefined)
    return put(draft, { ...counted, trouble: { ...trouble, nextTryAtMs: wallMs } })
  if (order?.resumeAtMs !== undefined)
    return put(draft, { ...counted, order: { ...order, resumeAtMs: wallMs } })
  if (issued === undefined) return put(draft, counted)
  const { restUntilMs: _, ...rested } = issued
  return put(draft, {
    ...counted,
    issued: { ...rested, renewAtMs: Math.min(issued.renewAtMs, wallMs) },
  })
}

/**
 * Returns the certificate, provided that the given attempt is the certificate's current attempt.
 * Otherwise throws `conflict`.
 */
function attempted(draft: Draft, { name, turn }: AttemptRef): Attempted {
  const { manager, ...certificate } = certificateOf(draft, name)
  if (manager !== undefined && certificate.attempt?.turn === turn)
    return { ...certificate, manager }
  throw new CodedError(
    'conflict',
    `attempt ${turn} for ${name} has finished, or another manager has taken it over`,
  )
}

function certificateOf(draft: Draft, name: string): Certificate {
  const certificate = draft.get('certificate', name)
  if (certificate !== undefined) return certificate
  throw new CodedError('conflict', `${sanitizeText(name, 300)} no longer needs a certificate`)
}

function checkDates({ startMs, endMs }: Validity): void {
  if (Number.isFinite(startMs) && Number.isFinite(endMs) && startMs < endMs) return
  throw new CodedError('invalid-argument', `${startMs} to ${endMs} is not a valid time span`)
}

export function wallMsOf(draft: Draft, { leader }: CommandContext): number {
  return leader?.wallMs ?? draft.nowMs
}

function put(draft: Draft, certificate: Certificate): CommandAnswer {
  return { id: draft.put<Certificate>(certificate).id, warnings: [] }
}
