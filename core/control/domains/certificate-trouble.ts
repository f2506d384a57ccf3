// Explains a failed certificate attempt in one sentence, and decides when to retry.
//
//   no-dns                           when DNS changes, and daily
//   wrong-record, old-aaaa           when DNS changes, and as in the next row, because port forwarding may fix it
//   port-closed, refused             after 1, 10, 100 minutes, then daily
//   rate-limit                       at the time that the CA specifies
//   authority-away, clock            after 1 minute, doubling up to an hour, on another manager
//
// certificate-pace.ts shortens these delays as the current certificate approaches its expiry.
//
// DNS is checked only to explain a failure that the CA has reported, because nodes behind NAT do
// not know their correct public address. The CA's error messages are parsed in the formats of
// Boulder and Pebble.

import { formatIp, parseIp } from '../../base/address.ts'
import { unreachable } from '../../base/assert.ts'
import type { NodeId } from '../../base/id.ts'
import { sanitizeText } from '../../base/text.ts'
import {
  dayMs,
  formatHumanDuration,
  formatUtc,
  hourMs,
  minuteMs,
  parseTime,
} from '../../base/time.ts'
import { acmeOf, lacksContact } from '../../object/cluster.ts'
import type {
  Certificate,
  OrderFault,
  Trouble,
  TroubleKind,
} from '../../object/domains/certificate.ts'
import { isPrivateName } from '../../object/domains/host-labels.ts'
import { nodeName } from '../../object/node.ts'
import { outsideHostsOf } from '../../store/outside-addresses.ts'
import type { View } from '../../store/view.ts'
import { paceTrouble } from './certificate-pace.ts'

export interface Failure {
  readonly fault: OrderFault
  /** The manager that observed the failure. */
  readonly managerId: NodeId
  readonly wallMs: number
}

type Problem = Extract<OrderFault, { type: 'problem' }>

interface Diagnosis extends Pick<Trouble, 'kind' | 'sentence' | 'addresses' | 'managers'> {
  /** Returns the delay before the next attempt, given the number of failed attempts. */
  readonly delayMs: (tries: number) => number
}

const detailCharactersMax = 1_000
const reasonCharactersMax = 200
/** The maximum number of node addresses that a message lists. */
const addressesShownMax = 3
/**
 * The longest wait after hitting a CA's rate limit, even if the CA asks for a longer wait. Let's
 * Encrypt's limits span at most a week.
 */
const rateLimitMsMax = 8 * dayMs

const tenfold = (tries: number): number => (tries > 3 ? dayMs : 10 ** (tries - 1) * minuteMs)
const doubling = (tries: number): number => Math.min(hourMs, 2 ** (tries - 1) * minuteMs)
/**
 * A retry schedule whose first retry is immediate. It suits failures that a new ACME order usually
 * fixes.
 */
const atOnceFirst = (tries: number): number => (tries === 1 ? 0 : tenfold(tries - 1))

/** Returns the problem record to store on the certificate after this failure. */
export function troubleAfter(view: View, certificate: Certificate, failure: Failure): Trouble {
  const { fault, wallMs } = failure
  const { delayMs, ...diagnosis } = diagnose(view, certificate, failure)
  const before = certificate.trouble?.kind === diagnosis.kind ? certificate.trouble : undefined
  const tries = (before?.tries ?? 0) + 1
  const trouble = {
    ...diagnosis,
    detail: 'detail' in fault ? sanitizeText(fault.detail, detailCharactersMax) : '',
    tries,
    sinceMs: Math.min(before?.sinceMs ?? wallMs, wallMs),
    atMs: wallMs,
    nextTryAtMs: wallMs + delayMs(tries),
  }
  return paceTrouble(trouble, certificate.issued)
}

/** Returns the name of the CA as it appears in messages. */
export function authorityName(view: Pick<View, 'cluster'>): string {
  const host = authorityHost(view)
  return host.endsWith('.letsencrypt.org') ? 'letsencrypt.org' : host
}

function authorityHost(view: Pick<View, 'cluster'>): string {
  const { directoryUrl = '' } = acmeOf(view.cluster())
  return /^https:\/\/(\[.*?\]|[^/:?]*)/.exec(directoryUrl)?.[1] ?? directoryUrl
}

function diagnose(view: View, certificate: Certificate, failure: Failure): Diagnosis {
  const { fault, managerId } = failure
  const { name } = certificate
  const authority = authorityName(view)
  switch (fault.type) {
    case 'unreachable':
      return diagnoseUnreachable(view, certificate, { id: managerId, reason: fault.reason })
    case 'clock': {
      const span = formatHumanDuration(Math.abs(fault.aheadMs))
      const reason = `${span} ${fault.aheadMs > 0 ? 'ahead of' : 'behind'}`
      const sentence = `the clock of ${managerName(view, managerId)} is ${reason} that of ${authority}: correct the system time`
      return { kind: 'clock', sentence, managers: [{ id: managerId, reason }], delayMs: doubling }
    }
    case 'dns': {
      const sentence = sanitizeText(fault.sentence, detailCharactersMax)
      if (fault.detail !== undefined) return { kind: 'dns-record', sentence, delayMs: tenfold }
      // The CA has counted no failure, and another manager may be able to reach the DNS provider.
      const managers = [{ id: managerId, reason: 'the TXT record was not created' }]
      return { kind: 'dns-provider', sentence, managers, delayMs: doubling }
    }
    case 'order-lost':
      return {
        kind: 'refused',
        sentence: `${authority} discarded the certificate order for ${name}`,
        delayMs: atOnceFirst,
      }
    case 'problem':
      if (fault.problem === 'rateLimited') {
        const wallMs = failure.wallMs
        return (
          pausedName(fault, { authority, name }) ?? rateLimit(fault, { authority, name, wallMs })
        )
      }
      if (fault.problem === 'serverInternal' || fault.problem === 'badNonce') {
        return diagnoseUnreachable(view, certificate, {
          id: managerId,
          reason: fault.detail || fault.problem,
        })
      }
      return (
        contactFault(view, name, fault) ??
        failedChallenge(view, name, fault) ??
        refusal(fault, { authority, name })
      )
    default:
      return unreachable(fault)
  }
}

function diagnoseUnreachable(
  view: View,
  { trouble }: Certificate,
  failed: { id: NodeId; reason: string },
): Diagnosis {
  const before = trouble?.kind === 'authority-away' ? (trouble.managers ?? []) : []
  const managers = [
    ...before.filter(({ id }) => id !== failed.id && view.get('node', id)?.spec.role === 'manager'),
    { id: failed.id, reason: sanitizeText(failed.reason, reasonCharactersMax) },
  ]
  const reasons = managers.map(({ id, reason }) => `${managerName(view, id)}: ${reason}`).sort()
  const sentence = `no manager can reach ${authorityHost(view)} (${reasons.join(', ')})`
  return { kind: 'authority-away', sentence, managers, delayMs: doubling }
}

function managerName(view: View, id: NodeId): string {
  return nodeName(view.get('node', id) ?? { id })
}

/**
 * Diagnoses a block that only a person can end, from a message such as "Your account is temporarily
 * prevented from requesting certificates for ... Please visit: URL".
 */
function pausedName(
  { detail }: Problem,
  { authority, name }: { authority: string; name: string },
): Diagnosis | undefined {
  const link = /temporarily prevented.*?(https:\/\/[!-~]+)/s.exec(detail)?.[1]
  if (link === undefined) return undefined
  const sentence = `${authority} has paused orders for ${name} after too many failed validations: fix the cause, open ${link.slice(0, detailCharactersMax)} to resume orders, and then run "agent host retry ${name}"`
  return { kind: 'refused', sentence, delayMs: tenfold }
}

/**
 * Diagnoses a registration that failed because of the contact address. Servers have no common
 * problem type for a missing address, so the message is examined too.
 */
function contactFault(view: View, name: string, fault: Problem): Diagnosis | undefined {
  const cluster = view.cluster()
  const mentionsContact = /\bcontacts?\b(?! (?:us|our|the|your|support))|\be-?mails?\b/i.test(
    fault.detail.replaceAll(name, ''),
  )
  const isOfContact = /^(?:invalid|unsupported)Contact$/.test(fault.problem) || mentionsContact
  if (!isOfContact || cluster?.acmeAccount?.url !== undefined) return undefined
  const { email, binding } = acmeOf(cluster)
  const cause =
    email === undefined ? 'requires a contact address' : `rejected the contact address ${email}`
  const newKey =
    binding === undefined || lacksContact(acmeOf(cluster))
      ? ''
      : ', and supply a new --acme-eab key if that key was valid for only one request'
  const sentence = `${authorityName(view)} ${cause}: run "agent swarm update --acme-email ADDRESS"${newKey}`
  return { kind: 'refused', sentence, delayMs: tenfold }
}

/**
 * Diagnoses a rate limit from a message such as "too many certificates (5) already issued for ...
 * in the last 168h0m0s, retry after 2026-12-22 04:10:00 UTC: ...".
 */
function rateLimit(
  { detail, retryAfterMs }: Problem,
  { authority, name, wallMs }: { authority: string; name: string; wallMs: number },
): Diagnosis {
  const [, day, time] = /retry after (\S+) (\S+) UTC/.exec(detail) ?? []
  const saidMs = retryAfterMs ?? (parseTime(`${day}T${time}Z`) ?? wallMs + hourMs) - wallMs
  const waitMs = Math.min(rateLimitMsMax, Math.max(minuteMs, saidMs))
  const [, what, count, hours] =
    /too many ([a-z ]{1,40}) \((\d{1,9})\).* in the last (\d{1,5})h/.exec(detail) ?? []
  const limit = what === undefined ? '' : ` (${count} ${what} in ${formatHours(Number(hours))})`
  const until = formatUtc(wallMs + waitMs, 'minute')
  const sentence = `${authority} has rate-limited ${name} until ${until}${limit}; the order is retried automatically`
  return { kind: 'rate-limit', sentence, delayMs: () => waitMs }
}

function formatHours(hours: number): string {
  if (hours === 1) return 'an hour'
  return hours > 24 && hours % 24 === 0 ? `${hours / 24} days` : `${hours} hours`
}

/**
 * Diagnoses a failed ACME challenge. Returns undefined if the problem is not a failed challenge.
 * Also returns undefined if DNS and the node addresses do not explain the failure.
 */
function failedChallenge(view: View, name: string, fault: Problem): Diagnosis | undefined {
  const { problem, detail } = fault
  const isAddress = parseIp(name) !== undefined
  const found = isAddress ? [name] : sortedAddresses(fault.addresses ?? [])
  const ours = nodeAddresses(view)
  const watched = isAddress || fault.addresses === undefined ? {} : { addresses: found }
  const diagnosis = (kind: TroubleKind, sentence: string): Diagnosis => ({
    kind,
    sentence,
    ...watched,
    delayMs: tenfold,
  })
  const isUnknownHere = fault.addresses !== undefined && found.length === 0
  const isUnknownThere = problem === 'dns' && /NXDOMAIN|no valid A/.test(detail)
  if (
    isUnknownThere ||
    (isUnknownHere && (problem === 'dns' || /resolv|no such host/i.test(detail)))
  ) {
    const sentence = `${name} has no address in DNS: add a record that points to a node${formatChoice(ours)}`
    return { ...diagnosis('no-dns', sentence), ...(isUnknownHere ? { delayMs: () => dayMs } : {}) }
  }
  if (!['connection', 'unauthorized', 'incorrectResponse'].includes(problem)) return undefined
  const named = addressIn(detail)
  const foreign = found.filter((address) => !ours.includes(address))
  const old = foreign.find(isV6)
  const isOld =
    named === undefined ? found.some((each) => !isV6(each) && ours.includes(each)) : named === old
  if (old !== undefined && isOld && !found.every(isV6)) {
    const sentence = `${name} also resolves to ${old}, which is not a node of this cluster, and certificate authorities try IPv6 first: correct or remove the AAAA record`
    return diagnosis('old-aaaa', sentence)
  }
  const asked = named ?? foreign[0] ?? found[0]
  // Let's Encrypt reports a secondary validation only if its first location has succeeded.
  const isFiltered = problem === 'connection' || /: (?:403|451)$/.test(detail)
  if (detail.startsWith('During secondary validation') && isFiltered) {
    const sentence = `${authorityName(view)} can reach port 80 of ${asked ?? name} from some countries, but not from all: remove the country filter (geoblocking) for port 80 from your firewall, router or CDN`
    return { kind: 'port-closed', sentence, delayMs: tenfold }
  }
  if (problem === 'connection') {
    const sentence = `${authorityName(view)} cannot reach port 80 of ${asked ?? name} (${connectionFault(detail)}): open it, or forward it to a node`
    const isRight = asked === undefined || ours.includes(asked)
    return isRight
      ? { kind: 'port-closed', sentence, delayMs: tenfold }
      : diagnosis('port-closed', sentence)
  }
  const isOfChallenge =
    fault.addresses !== undefined || named !== undefined || /Non-200/.test(detail)
  if (!isOfChallenge || asked === undefined || ours.includes(asked)) return undefined
  const status = /(?:: |returned )([1-5]\d\d)$/.exec(detail)?.[1]
  const answer =
    status === undefined ? 'sent an incorrect response' : `responded with status ${status}`
  const subject = isAddress ? `${name} is` : `${name} resolves to ${asked}, which is`
  const sentence = `${subject} not a node of this cluster and ${answer}: correct the address, or forward ports 80 and 443 from there`
  return diagnosis('wrong-record', sentence)
}

/** Normalizes, deduplicates and sorts addresses, so that two DNS results can be compared. */
export function sortedAddresses(texts: readonly string[]): readonly string[] {
  const ips = texts.flatMap((text) => parseIp(text) ?? [])
  return [...new Set(ips.map(formatIp))].sort()
}

function nodeAddresses(view: View): readonly string[] {
  const outside = outsideHostsOf(view)
  return sortedAddresses(
    view
      .all('node')
      .flatMap(({ id, status, description }) => [
        ...(outside.get(id) ?? []),
        status.address ?? '',
        ...(description?.network?.addresses ?? []),
      ]),
  )
}

/** Formats a few node addresses for a message, preferring public addresses. */
function formatChoice(addresses: readonly string[]): string {
  const open = addresses.filter((address) => !isPrivateName(address))
  const shown = (open.length > 0 ? open : addresses).toSorted(
    (a, b) => Number(isV6(a)) - Number(isV6(b)),
  )
  return shown.length === 0 ? '' : ` (${shown.slice(0, addressesShownMax).join(', ')})`
}

function isV6(address: string): boolean {
  return address.includes(':')
}

/**
 * Extracts the address that the CA connected to. Boulder writes "ADDRESS: Fetching ...", and Pebble
 * writes "... dial tcp ADDRESS:80: ...".
 */
function addressIn(detail: string): string | undefined {
  const text =
    /^(?:During secondary validation: )?([\da-f.:]+): /.exec(detail) ??
    /dial tcp \[?([\da-f.:]+?)\]?:\d+: /.exec(detail)
  return sortedAddresses([text?.[1] ?? ''])[0]
}

function connectionFault(detail: string): string {
  if (/timeout|timed out|deadline/i.test(detail)) return 'timeout'
  return (
    /connection re(?:fused|set)|no route to host|network unreachable/i
      .exec(detail)?.[0]
      .toLowerCase() ?? 'no response'
  )
}

/** The problem of a name for which Skep has not asked the authority. */
export const reservedName = 'reservedName'

function refusal(
  { problem, detail }: Problem,
  { authority, name }: { authority: string; name: string },
): Diagnosis {
  const words = sanitizeText(detail || problem, reasonCharactersMax)
  const sentence =
    problem === 'externalAccountRequired'
      ? `${authority} requires an external account: supply its key with "agent swarm update --acme URL --acme-eab KID:KEY"`
      : problem === reservedName
        ? words
        : `${authority} rejected ${name}: ${words}`
  return {
    kind: 'refused',
    sentence,
    delayMs: problem === 'accountDoesNotExist' ? atOnceFirst : tenfold,
  }
}
