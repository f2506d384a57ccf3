// Certificates: the controller that gives each host name its object `certificate`, names the manager that works for it,
// and says when an attempt begins. What that manager then does is in certificate-work.ts.
//
// Only the leader's clock says what is due, and only here: agents do what the objects say. An order that is
// committed stays in its object whoever is named next, so that a name never has two.

import { parseIp } from '../base/address.ts'
import { asId, type CertificateId, type NodeId } from '../base/id.ts'
import { limits } from '../base/limits.ts'
import { dayMs, hourMs, minuteMs } from '../base/time.ts'
import type { Certificate, Validity } from '../object/certificate.ts'
import { acmeOf } from '../object/cluster.ts'
import { levelOfKind } from '../object/object.ts'
import type { Draft } from '../store/draft.ts'
import { type Host, hostSecret, hostsOf } from '../store/hosts.ts'
import { isKnownToAll, levelInUse } from '../store/level.ts'
import type { View } from '../store/view.ts'
import { sourceOf } from './certificate-source.ts'
import { stepTimeoutMs } from './certificate-work.ts'

export interface CertificateContext {
  /** By the leader's wall clock. */
  readonly wallMs: number
  readonly leaderId: NodeId
  /** The managers that answer the leader, itself among them. */
  readonly managers: readonly NodeId[]
  /** True if that manager has the entry of this index in its log. Absent: all have. */
  readonly hasEntry?: (manager: NodeId, index: number) => boolean
  /** Only these may need anything, and none is a wildcard. Absent: all may. */
  readonly names?: ReadonlySet<string> | undefined
}

interface Pass extends CertificateContext {
  readonly draft: Draft
  /** Look again then, by the wall clock. */
  readonly wake: (atMs: number) => void
}

/** A manager that answers Raft and makes no step for so long loses its work. */
export const silenceMs = stepTimeoutMs + 30_000
/** So does one that has not taken the entry with its attempt by then: its disk is full, or hangs. */
const lagMs = 5_000
const rootLifeMs = 365 * dayMs
/** For devices whose clocks are late. */
const backdatedMs = dayMs
/** 2026-01-01: a clock that shows less has not been set. */
const plausibleMsMin = 1_767_225_600_000
/** Let's Encrypt forgets an order after a week. */
const orderLifeMs = 7 * dayMs

/** One pass over the names. Returns when to look at them again, by the wall clock; Infinity: not by time. */
export function keepCertificates(draft: Draft, context: CertificateContext): number {
  const level = levelOfKind.certificate
  if (levelInUse(draft) < level && !isKnownToAll(draft, level)) return Infinity
  let wakeAtMs = Infinity
  const wake = (atMs: number): void => {
    if (atMs > context.wallMs) wakeAtMs = Math.min(wakeAtMs, atMs)
  }
  const pass: Pass = { ...context, draft, wake }
  const [hosts, { names }] = [hostsOf(draft), context]
  const needed = new Set<string>()
  // Wildcards come first by their names: those under them depend on what they have.
  for (const name of names ?? hosts.keys()) {
    const host = hosts.get(name)
    if (host !== undefined && followHost(pass, host)) needed.add(name)
  }
  const isUnused = ({ name, source }: Certificate): boolean =>
    names === undefined || names.has(name) ? !needed.has(name) : source === undefined
  retire(pass, draft.all('certificate').filter(isUnused))
  beginAttempts(pass)
  return wakeAtMs
}

/** False if the name needs no certificate of its own. */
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
  for (const follow of [followTrouble, followEnd, followRoot, followManager]) {
    next = follow(pass, next)
  }
  if (next !== before) draft.put<Certificate>(next)
  return true
}

/** What outlasts a change of the source: what an authority has given or has in hand, and its limit. */
function withoutWork(certificate: Certificate): Certificate {
  const {
    source: _,
    attempt: _attempt,
    secret: _secret,
    supplied: _supplied,
    trouble,
    ...rest
  } = certificate
  return trouble?.kind === 'rate-limit' ? { ...rest, trouble } : rest
}

function followSecret(pass: Pass, certificate: Certificate, secretName: string): Certificate {
  const id = hostSecret(pass.draft, secretName)?.id
  if (id === certificate.secret?.id) return certificate
  const { secret: _, ...rest } = certificate
  return id === undefined ? rest : { ...withNewWork(pass, rest), secret: { id } }
}

/** A renewal that has failed is no trouble once it is not due: a clock was wrong, or the authority has put it off. */
function followTrouble({ draft, wallMs }: Pass, certificate: Certificate): Certificate {
  if (certificate.trouble === undefined || certificate.attempt !== undefined) return certificate
  const { trouble: _, ...rest } = certificate
  return dueAtMs(draft, rest, wallMs) > wallMs ? rest : certificate
}

/**
 * The certificate of an address lasts six days, so a site that is offline outlives it. It is given up only when a
 * renewal has failed too, and is served again if the clock was wrong.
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

/** Has the root sign one where it is the source, or nothing else is there. */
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
    const isOfFuture = newest.startMs > wallMs && wallMs >= plausibleMsMin
    if (wallMs < resignAtMs(newest) && !isOfFuture) return certificate
  }
  const dates = {
    startMs: wholeSeconds(wallMs - backdatedMs),
    endMs: wholeSeconds(wallMs + rootLifeMs),
  }
  return { ...withNewWork(pass, certificate), signing: dates }
}

/** When a certificate of the root is made anew: at half of its life. */
export function resignAtMs({ startMs, endMs }: Validity): number {
  return Math.floor((startMs + endMs) / 2)
}

/** X.509 knows no less, and nothing before 1950. */
function wholeSeconds(ms: number): number {
  return Math.max(0, Math.floor(ms / 1000) * 1000)
}

/** Its manager has time from now on. */
function withNewWork({ wallMs }: Pass, certificate: Certificate): Certificate {
  const { manager } = certificate
  return manager === undefined
    ? certificate
    : { ...certificate, manager: { id: manager.id, sinceMs: wallMs } }
}

/** The leader takes the place of one that is gone, for it is known to work; the next in turn that of a silent one. */
function followManager(pass: Pass, certificate: Certificate): Certificate {
  const { wallMs, leaderId, managers, hasEntry = () => true, wake } = pass
  const { manager, attempt, signing, secret } = certificate
  if (manager === undefined || !managers.includes(manager.id)) {
    return handTo(pass, certificate, leaderId)
  }
  const isToRead = secret !== undefined && secret.verdict === undefined
  if (attempt === undefined && signing === undefined && !isToRead) return certificate
  const isLagging = attempt !== undefined && !hasEntry(manager.id, attempt.turn)
  const patienceMs = isLagging ? lagMs : silenceMs
  if (Math.abs(wallMs - manager.sinceMs) >= patienceMs) {
    return handTo(pass, certificate, isLagging ? leaderId : managerAfter(pass, manager.id))
  }
  wake(manager.sinceMs + patienceMs)
  return certificate
}

/** An attempt gets a new turn: what the one before still says of it is refused. */
function handTo({ draft, wallMs, wake }: Pass, certificate: Certificate, id: NodeId): Certificate {
  wake(wallMs + lagMs)
  const turn = certificate.attempt === undefined ? {} : { attempt: { turn: draft.index } }
  return { ...certificate, manager: { id, sinceMs: wallMs }, ...turn }
}

/** Round robin. */
function managerAfter({ managers, leaderId }: Pass, id: NodeId): NodeId {
  const ring = managers.toSorted()
  return ring.find((each) => each > id) ?? ring[0] ?? leaderId
}

/** Names without a certificate first, then by how long they are due. */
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
    draft.put<Certificate>(handTo(pass, { ...certificate, attempt: { turn: draft.index } }, id))
  }
}

/** When the next attempt is to begin. A wait that was set by a clock far ahead of this one does not count. */
export function dueAtMs(
  view: Pick<View, 'cluster'>,
  { issued, trouble, order }: Certificate,
  wallMs: number,
): number {
  if (trouble !== undefined) return trouble.atMs > wallMs + minuteMs ? 0 : trouble.nextTryAtMs
  if (issued === undefined || order !== undefined) return 0
  if (issued.directoryUrl !== acmeOf(view.cluster()).directoryUrl) return 0
  const { renewAtMs, restUntilMs = 0 } = issued
  return restUntilMs > wallMs + 2 * hourMs ? renewAtMs : Math.max(renewAtMs, restUntilMs)
}

/** Keeps of those that no service needs what a service that comes back would have to ask an authority for. */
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
