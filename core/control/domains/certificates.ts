// The certificate controller creates a `certificate` object for each host name, assigns a manager
// to the object, and decides when an attempt to obtain the certificate begins. certificate-work.ts
// lists the jobs that the assigned manager then runs.
//
// Only this controller decides what is due, using the leader's clock. Agents just act on the stored
// objects. A committed ACME order stays in the object when another manager takes over, so a host
// name never has two orders.

import { parseIp } from '../../base/address.ts'
import { type Bugs, bugRetryMs, fatalBugs } from '../../base/bugs.ts'
import { asId, type CertificateId, type NodeId } from '../../base/id.ts'
import { limits } from '../../base/limits.ts'
import { dayMs, hourMs, minuteMs, plausibleMsMin } from '../../base/time.ts'
import { acmeOf, isOfRoot } from '../../object/cluster.ts'
import type { Certificate, Validity } from '../../object/domains/certificate.ts'
import { type Draft, tryWrite } from '../../store/draft.ts'
import { currentSecret, type Host, hostsOf } from '../../store/hosts.ts'
import { allManagersSupport, isInUse } from '../../store/level.ts'
import type { View } from '../../store/view.ts'
import { dnsWorkOf, followDns } from './certificate-dns.ts'
import { paceTrouble } from './certificate-pace.ts'
import { sourceOf } from './certificate-source.ts'
import { stepTimeoutMs } from './certificate-work.ts'

export interface CertificateContext {
  /** The current time on the leader's wall clock. */
  readonly wallMs: number
  readonly leaderId: NodeId
  /** The managers that the leader can reach, including the leader itself. */
  readonly managers: readonly NodeId[]
  /**
   * Reports whether the manager has the log entry with this index. If this function is absent, all
   * managers are assumed to have the entry.
   */
  readonly hasEntry?: (manager: NodeId, index: number) => boolean
  /**
   * Restricts the controller pass to these host names, which must not include wildcards. If absent,
   * all host names are checked.
   */
  readonly names?: ReadonlySet<string> | undefined
  readonly bugs?: Bugs
}

interface Pass extends CertificateContext {
  readonly draft: Draft
  /** Requests another run of the certificate controller at this wall clock time. */
  readonly wake: (atMs: number) => void
}

/**
 * If the assigned manager responds to Raft but makes no progress on a certificate for this long,
 * another manager takes over.
 */
export const silenceMs = stepTimeoutMs + 30_000
/**
 * The time limit for the assigned manager to store the Raft log entry of a certificate attempt.
 * After this time, another manager takes over the attempt, because the assigned manager's disk may
 * be full or stuck.
 */
const lagMs = 5_000
const rootLifeMs = 365 * dayMs
/**
 * The validity period of a certificate starts this far in the past, so that clients whose clocks
 * are behind accept the certificate.
 */
const backdatedMs = dayMs
/** Apple's clients reject a certificate that is valid for more than 825 days. */
const acceptedLifeMsMax = 825 * dayMs
/** A certificate with a longer life than that is replaced after this time. */
const provisionalMs = 7 * dayMs
/** Let's Encrypt discards an order after a week. */
const orderLifeMs = 7 * dayMs

/**
 * Runs the certificate controller once for the host names. Returns the wall clock time of the next
 * run, or Infinity if no timer is needed.
 */
export function reconcileCertificates(draft: Draft, context: CertificateContext): number {
  if (!isInUse(draft, 'domains') && !allManagersSupport(draft, 'domains')) return Infinity
  let wakeAtMs = Infinity
  const wake = (atMs: number): void => {
    if (atMs > context.wallMs) wakeAtMs = Math.min(wakeAtMs, atMs)
  }
  const pass: Pass = { ...context, draft, wake }
  const [hosts, { names }] = [hostsOf(draft), context]
  const needed = new Set<string>()
  const boundary = { draft, bugs: context.bugs ?? fatalBugs }
  // Wildcards sort first and are therefore processed first. This matters because the host names
  // that a wildcard covers depend on the wildcard's certificate.
  for (const name of names ?? hosts.keys()) {
    const host = hosts.get(name)
    if (host === undefined) continue
    // A host name keeps its certificate if the controller throws.
    needed.add(name)
    const isFollowed = tryWrite(boundary, `the certificate of ${name}`, () => {
      if (!followHost(pass, host)) needed.delete(name)
    })
    if (!isFollowed) wake(context.wallMs + bugRetryMs)
  }
  const isUnused = ({ name, source }: Certificate): boolean =>
    names === undefined || names.has(name) ? !needed.has(name) : source === undefined
  retire(pass, draft.all('certificate').filter(isUnused))
  beginAttempts(pass)
  return wakeAtMs
}

/**
 * Updates the certificate object of a host name. Returns false if the name needs no certificate of
 * its own.
 */
function followHost(pass: Pass, host: Host): boolean {
  const { draft } = pass
  const source = sourceOf(draft, host)
  if (source.type === 'off' || source.type === 'wildcard') return false
  const { name } = host
  const before = draft.get('certificate', name)
  let next: Certificate = before ?? {
    kind: 'certificate',
    id: asId<CertificateId>(name),
    name,
    version: 0,
    createdAtMs: 0,
    updatedAtMs: 0,
  }
  if (next.source !== source.type) next = { ...withoutWork(next), source: source.type }
  if (source.type === 'secret') next = followSecret(pass, next, source.name)
  next = followDns(draft, next, host)
  for (const follow of [followTrouble, followEnd, followRoot, followManager]) {
    next = follow(pass, next)
  }
  if (next !== before) draft.put<Certificate>(next)
  return true
}

/**
 * Clears the state that belongs to the certificate's previous source, such as a secret. A
 * certificate issued by the CA, an open ACME order and a recorded rate limit are kept.
 */
function withoutWork(certificate: Certificate): Certificate {
  const {
    source: _,
    attempt: _attempt,
    dns: _dns,
    secret: _secret,
    supplied: _supplied,
    trouble,
    ...rest
  } = certificate
  return trouble?.kind === 'rate-limit' ? { ...rest, trouble } : rest
}

function followSecret(pass: Pass, certificate: Certificate, secretName: string): Certificate {
  const id = currentSecret(pass.draft, secretName)?.id
  if (id === certificate.secret?.id) return certificate
  const { secret: _, ...rest } = certificate
  return id === undefined ? rest : { ...withNewWork(pass, rest), secret: { id } }
}

/**
 * Clears a renewal failure if the renewal is no longer due. This happens when a clock is corrected
 * or the CA postpones the renewal. Also shortens a pause that an older leader has stored.
 */
function followTrouble({ draft, wallMs }: Pass, certificate: Certificate): Certificate {
  if (certificate.trouble === undefined || certificate.attempt !== undefined) return certificate
  const { trouble: _, ...rest } = certificate
  if (dueAtMs(draft, rest, wallMs) > wallMs) return rest
  const trouble = paceTrouble(certificate.trouble, certificate.issued)
  return trouble === certificate.trouble ? certificate : { ...rest, trouble }
}

/**
 * Marks the certificate of an IP address as expired. Such certificates are valid for six days, so
 * they can expire while the cluster is offline. Nodes stop serving an expired certificate only
 * after a renewal has also failed. If the clock turns out to have been wrong, the certificate is
 * served again.
 */
function followEnd({ wallMs, wake }: Pass, certificate: Certificate): Certificate {
  const { name, issued, trouble } = certificate
  if (issued === undefined || parseIp(name) === undefined) return certificate
  wake(issued.endMs)
  const hasFailed = trouble === undefined ? issued.isEnded === true : trouble.kind !== 'clock'
  const isEnded = issued.endMs <= wallMs && hasFailed
  if (isEnded === (issued.isEnded === true)) return certificate
  const { isEnded: _, ...rest } = issued
  return { ...certificate, issued: isEnded ? { ...rest, isEnded } : rest }
}

/**
 * Requests a certificate from the internal CA if that is the configured source, or if no other
 * certificate is available.
 */
function followRoot(pass: Pass, certificate: Certificate): Certificate {
  const { wallMs, wake } = pass
  const { source, issued, supplied, signed, signing } = certificate
  const hasOther = supplied !== undefined || (issued !== undefined && issued.isEnded !== true)
  if (source !== 'root' && hasOther) {
    const { signed: _signed, signing: _signing, ...rest } = certificate
    return signed === undefined && signing === undefined ? certificate : rest
  }
  const newest = signing ?? signed
  if (newest !== undefined) {
    wake(resignAtMs(newest))
    const signedAtMs = newest.endMs - rootLifeMs
    const isOfFuture = signedAtMs - backdatedMs > wallMs && wallMs >= plausibleMsMin
    if (wallMs < resignAtMs(newest) && !isOfFuture) return followRotation(pass, certificate)
  }
  // A renewal is overdue after downtime, but also if the leader's clock is far ahead. The new
  // certificate then starts when the old one did, so that it is valid in both cases.
  const isOverdue = newest !== undefined && wallMs > resignAtMs(newest) + hourMs
  const dates = {
    startMs: isOverdue ? newest.startMs : wholeSeconds(wallMs - backdatedMs),
    endMs: wholeSeconds(wallMs + rootLifeMs),
  }
  return { ...withNewWork(pass, certificate), signing: dates }
}

/**
 * Requests a new certificate if a previous root has signed the current one. The dates stay the
 * same, so that a rotation does not depend on the leader's clock.
 */
function followRotation(pass: Pass, certificate: Certificate): Certificate {
  const { signed, signing } = certificate
  if (signed === undefined || signing !== undefined) return certificate
  if (isOfRoot(signed, pass.draft.cluster()?.hostRoot)) return certificate
  const { startMs, endMs } = signed
  return { ...withNewWork(pass, certificate), signing: { startMs, endMs } }
}

/**
 * Returns the time at which a certificate from the internal CA is renewed, which is half a year
 * before it expires.
 */
export function resignAtMs({ startMs, endMs }: Validity): number {
  if (endMs - startMs > acceptedLifeMsMax) return endMs - rootLifeMs + provisionalMs
  return endMs - (rootLifeMs + backdatedMs) / 2
}

/**
 * Rounds a time down to whole seconds, and raises any time before 1970 to 1970. X.509 supports
 * neither fractions of a second nor dates before 1950.
 */
function wholeSeconds(ms: number): number {
  return Math.max(0, Math.floor(ms / 1000) * 1000)
}

/**
 * Restarts the progress timeout of the manager that is assigned to the certificate, because that
 * manager has new work.
 */
export function withNewWork(
  { wallMs }: Pick<Pass, 'wallMs'>,
  certificate: Certificate,
): Certificate {
  const { manager } = certificate
  return manager === undefined
    ? certificate
    : { ...certificate, manager: { id: manager.id, sinceMs: wallMs } }
}

/**
 * Reassigns the certificate if necessary. If the assigned manager is unreachable or lagging, the
 * leader takes over, because the leader is known to work. If the assigned manager makes no
 * progress, the next manager in round-robin order takes over.
 */
function followManager(pass: Pass, certificate: Certificate): Certificate {
  const { wallMs, leaderId, managers, hasEntry = () => true, wake } = pass
  const { manager, attempt, signing, secret } = certificate
  if (manager === undefined || !managers.includes(manager.id)) {
    return assignManager(pass, certificate, leaderId)
  }
  const isToRead = secret !== undefined && secret.verdict === undefined
  if (attempt === undefined && signing === undefined && !isToRead) return certificate
  const isLagging = attempt !== undefined && !hasEntry(manager.id, attempt.turn)
  const dnsMs = dnsWorkOf(pass.draft, certificate)?.timeoutMs ?? 0
  const patienceMs = isLagging ? lagMs : silenceMs + dnsMs
  if (Math.abs(wallMs - manager.sinceMs) >= patienceMs) {
    return assignManager(pass, certificate, isLagging ? leaderId : managerAfter(pass, manager.id))
  }
  wake(manager.sinceMs + patienceMs)
  return certificate
}

/**
 * Assigns the certificate to a manager. A running attempt gets a new fencing token (`turn`), so
 * late results from the previous manager are rejected.
 */
function assignManager(
  { draft, wallMs, wake }: Pass,
  certificate: Certificate,
  id: NodeId,
): Certificate {
  wake(wallMs + lagMs)
  const turn = certificate.attempt === undefined ? {} : { attempt: { turn: draft.index } }
  return { ...certificate, manager: { id, sinceMs: wallMs }, ...turn }
}

/** Returns the next manager in round-robin order. */
function managerAfter({ managers, leaderId }: Pass, id: NodeId): NodeId {
  const ring = managers.toSorted()
  return ring.find((each) => each > id) ?? ring[0] ?? leaderId
}

/**
 * Starts the attempts that are due. Host names without a certificate come first, followed by the
 * host names that are most overdue.
 */
function beginAttempts(pass: Pass): void {
  const { draft, wallMs, leaderId, wake } = pass
  const ordered = draft.all('certificate').filter(({ source }) => source === 'authority')
  const idle = ordered.filter(({ attempt }) => attempt === undefined)
  const times = idle.map((certificate) => ({
    certificate,
    atMs: dueAtMs(draft, certificate, wallMs),
  }))
  for (const { atMs } of times) wake(atMs)
  const rank = ({ issued, trouble }: Certificate): number =>
    trouble !== undefined ? 2 : issued !== undefined ? 1 : 0
  const due = times
    .filter(({ atMs }) => atMs <= wallMs)
    .sort(
      (a, b) =>
        rank(a.certificate) - rank(b.certificate) ||
        a.atMs - b.atMs ||
        (a.certificate.id < b.certificate.id ? -1 : 1),
    )
  const room = Math.max(0, limits.ordersAtOnceMax - (ordered.length - idle.length))
  for (const { certificate } of due.slice(0, room)) {
    const failed = certificate.trouble?.managers?.at(-1)
    const id =
      failed === undefined ? (certificate.manager?.id ?? leaderId) : managerAfter(pass, failed.id)
    draft.put<Certificate>(
      assignManager(pass, { ...certificate, attempt: { turn: draft.index } }, id),
    )
  }
}

/**
 * Returns the time at which the next attempt to obtain the certificate is due. A stored delay is
 * ignored if it was computed with a clock that was far ahead of the current time.
 */
export function dueAtMs(
  view: Pick<View, 'cluster'>,
  { issued, trouble, order }: Certificate,
  wallMs: number,
): number {
  if (trouble !== undefined) return trouble.atMs > wallMs + minuteMs ? 0 : trouble.nextTryAtMs
  const resumeAtMs = order?.resumeAtMs ?? 0
  if (order !== undefined) return resumeAtMs > wallMs + hourMs ? 0 : resumeAtMs
  if (issued === undefined) return 0
  if (issued.directoryUrl !== acmeOf(view.cluster()).directoryUrl) return 0
  const { renewAtMs, restUntilMs = 0 } = issued
  return restUntilMs > wallMs + 2 * hourMs ? renewAtMs : Math.max(renewAtMs, restUntilMs)
}

/**
 * Cleans up certificates that no service uses. Data from the CA is kept until that data expires, in
 * case a service uses the host name again.
 */
function retire({ draft, wallMs, wake }: Pass, certificates: readonly Certificate[]): void {
  const byEnd = certificates
    .map((certificate) => ({ certificate, endMs: keptUntilMs(certificate) }))
    .sort((a, b) => b.endMs - a.endMs || (a.certificate.id < b.certificate.id ? -1 : 1))
  for (const [at, { certificate, endMs }] of byEnd.entries()) {
    if (endMs <= wallMs || at >= limits.unusedCertificatesMax) {
      draft.remove('certificate', certificate.id)
      continue
    }
    wake(endMs)
    if (certificate.source === undefined) continue
    const { manager: _, signed: _signed, signing: _signing, ...rest } = withoutWork(certificate)
    draft.put<Certificate>(rest)
  }
}

function keptUntilMs({ issued, order, trouble }: Certificate): number {
  return Math.max(
    issued?.endMs ?? -Infinity,
    order === undefined ? -Infinity : order.atMs + orderLifeMs,
    trouble?.kind === 'rate-limit' ? trouble.nextTryAtMs : -Infinity,
  )
}
