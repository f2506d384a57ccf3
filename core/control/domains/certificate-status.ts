// Describes the state of a host name's certificate for users. The status never contains a private
// key.

import { unreachable } from '../../base/assert.ts'
import { defined } from '../../base/defined.ts'
import { formatDay, formatHumanDuration, hourMs } from '../../base/time.ts'
import { isOfRoot } from '../../object/cluster.ts'
import type { Certificate, Trouble, Validity } from '../../object/domains/certificate.ts'
import { hasPassword } from '../../object/domains/host-route.ts'
import { nodeName } from '../../object/node.ts'
import { servedOf } from '../../store/certificates.ts'
import { hostsOf } from '../../store/hosts.ts'
import type { View } from '../../store/view.ts'
import { acmeAdvice, asksForAcme, type CertificateSource, sourceOf } from './certificate-source.ts'
import { authorityName } from './certificate-trouble.ts'
import { dueAtMs, resignAtMs } from './certificates.ts'

export interface CertificateStatus {
  /**
   * The CERTIFICATE column of `host ls`, such as "until 2027-03-20", "internal CA, until
   * 2027-12-20", "off" or "not available yet: new.example has no address in DNS".
   */
  readonly summary: string
  /**
   * The full description and suggested fix of the problem that blocks the certificate. Absent if
   * there is no problem.
   */
  readonly trouble?: string
  /**
   * True while the attempt to obtain a certificate is expected to succeed or fail very soon.
   * `service create` waits for the result.
   */
  readonly isPending: boolean
  /**
   * The configured source of the certificate. For a host name that shares a wildcard's certificate,
   * this is the wildcard's source.
   */
  readonly source: 'authority' | 'root' | 'secret' | 'off'
  /** The wildcard whose certificate is also used for this host name. */
  readonly wildcard?: string
  /** The certificate that nodes currently serve. `chain` is in PEM format. */
  readonly served?: Validity & { readonly chain: string; readonly isStandIn: boolean }
  /** The time of the next automatic renewal. */
  readonly renewAtMs?: number
  /** The name of the manager that obtains and renews the certificate. */
  readonly manager?: string
  readonly orderUrl?: string
  /** The last failed attempt. `detail` is the CA's error message, or ''. */
  readonly failure?: Pick<Trouble, 'kind' | 'detail' | 'tries' | 'atMs' | 'nextTryAtMs'>
}

type Words = Pick<CertificateStatus, 'summary' | 'trouble' | 'isPending'>

/**
 * Returns the certificate status of a host name at the wall clock time `nowMs`. A host name that no
 * service uses is `off`.
 */
export function certificateStatus(view: View, name: string, nowMs: number): CertificateStatus {
  const host = hostsOf(view).get(name)
  const source = host === undefined ? ({ type: 'off' } as const) : sourceOf(view, host)
  if (source.type === 'off') return { summary: 'off', isPending: false, source: 'off' }
  if (source.type === 'wildcard')
    return { ...certificateStatus(view, source.name, nowMs), wildcard: source.name }
  const certificate = view.get('certificate', name)
  // The certificate controller has not yet processed the latest change. It will update the
  // certificate in the next Raft log entry.
  if (certificate?.source !== source.type)
    return { ...pending('being created'), source: source.type }
  const words = wordsOf(view, certificate, { source, nowMs })
  const details = detailsOf(view, certificate)
  // Nodes redirect to HTTPS only while the domain has its real certificate.
  const isPlain =
    words.trouble !== undefined &&
    details.served?.isStandIn !== false &&
    host?.routes.some(({ route }) => hasPassword(route))
  const trouble = `${words.trouble}; until then, log in only through https://, because the site also asks for its password over plain HTTP`
  return { ...words, ...(isPlain && { trouble }), source: source.type, ...details }
}

function wordsOf(
  view: View,
  certificate: Certificate,
  {
    source,
    nowMs,
  }: { source: Exclude<CertificateSource, { type: 'off' | 'wildcard' }>; nowMs: number },
): Words {
  switch (source.type) {
    case 'authority':
      return wordsOfOrdered(view, certificate, nowMs)
    case 'secret':
      return wordsOfSupplied(certificate, { secretName: source.name, nowMs })
    case 'root': {
      const { name, signed } = certificate
      if (signed === undefined) return pending('being created')
      const summary = `from the internal CA, until ${formatDay(signed.endMs)}`
      if (!isOfRoot(signed, view.cluster()?.hostRoot)) return { summary, isPending: true }
      if (!source.isUnprovable) {
        const host = hostsOf(view).get(name)
        const trouble = host && asksForAcme(host.https) ? acmeAdvice(view, host) : undefined
        return { summary, ...defined({ trouble }), isPending: false }
      }
      const trouble = `${authorityName(view)} cannot issue a certificate for ${name}, because wildcards cannot be validated over port 80: validate it through DNS with skep.host.https=dns:SECRET, supply a certificate with skep.host.https=secret:NAME, or keep using the internal CA with skep.host.https=local`
      return { summary, trouble, isPending: false }
    }
    default:
      return unreachable(source)
  }
}

function wordsOfOrdered(view: View, certificate: Certificate, nowMs: number): Words {
  const { issued, trouble, attempt, order } = certificate
  const isPending = attempt !== undefined || dueAtMs(view, certificate, nowMs) <= nowMs
  if (trouble === undefined && order?.resumeAtMs !== undefined)
    return { ...wordsOfSlowOrder(view, certificate, { orderedAtMs: order.atMs, nowMs }), isPending }
  if (issued === undefined) {
    if (trouble === undefined) return pending(`being ordered from ${authorityName(view)}`)
    return {
      summary: `not available yet: ${gist(trouble.sentence)}`,
      trouble: trouble.sentence,
      isPending,
    }
  }
  const day = formatDay(issued.endMs)
  // The certificate is not reported as expired while the clock is known to be wrong.
  const isEnded = issued.endMs <= nowMs && trouble?.kind !== 'clock'
  const summary = `${isEnded ? 'expired' : 'until'} ${day}`
  if (trouble === undefined) return { summary, isPending: isEnded }
  const standIn = issued.isEnded === true ? ', so a certificate from the internal CA is served' : ''
  const rest = isEnded
    ? `the certificate expired on ${day}${standIn}`
    : `the certificate is valid until ${day}`
  return {
    summary: `${summary}, not renewed: ${gist(trouble.sentence)}`,
    trouble: `${trouble.sentence}; ${rest}`,
    isPending,
  }
}

/** A slow order becomes a problem after an hour, or when the previous certificate expires. */
function wordsOfSlowOrder(
  view: View,
  { name, issued }: Certificate,
  { orderedAtMs, nowMs }: { orderedAtMs: number; nowMs: number },
): Omit<Words, 'isPending'> {
  const isEnded = issued !== undefined && issued.endMs <= nowMs
  const slow = `${authorityName(view)} is still processing the order`
  const summary =
    issued === undefined
      ? `not available yet: ${slow}`
      : `${isEnded ? 'expired' : 'until'} ${formatDay(issued.endMs)}, ${slow}`
  if (!isEnded && nowMs - orderedAtMs < hourMs) return { summary }
  const span = formatHumanDuration(nowMs - orderedAtMs).toLowerCase()
  const trouble = `${slow} for ${name} after ${span}: the order is checked automatically, and is replaced after a day`
  return { summary, trouble }
}

function wordsOfSupplied(
  { secret, supplied }: Certificate,
  { secretName, nowMs }: { secretName: string; nowMs: number },
): Words {
  if (secret !== undefined && secret.verdict === undefined)
    return pending(`secret ${secretName} is being read`)
  const isEnded = supplied !== undefined && supplied.endMs <= nowMs
  const day = supplied === undefined ? undefined : formatDay(supplied.endMs)
  const have = day === undefined ? undefined : `${isEnded ? 'expired' : 'until'} ${day}`
  const verdict = secret?.verdict ?? { type: 'bad', reason: 'does not exist' }
  if (verdict.type === 'good' && !isEnded) {
    return { summary: `from secret ${secretName}, ${have}`, isPending: false }
  }
  const reason =
    verdict.type === 'bad' ? verdict.reason : `has a certificate that expired on ${day}`
  const fault = `secret ${secretName} ${reason}`
  const summary =
    have === undefined ? `not available yet: ${fault}` : `${have}, not renewed: ${fault}`
  return {
    summary,
    trouble: `${fault}: create it from a valid certificate chain and its key, in PEM format`,
    isPending: false,
  }
}

function pending(what: string): Words {
  return { summary: `not available yet: ${what}`, isPending: true }
}

/** Returns the first clause of a problem description, without the suggested fix. */
function gist(sentence: string): string {
  return /^(?:\([^)]*\)|[^(])*?(?=[:;] |$)/.exec(sentence)?.[0] ?? sentence
}

function detailsOf(view: View, certificate: Certificate): Partial<CertificateStatus> {
  const { source, signed, issued, manager, order, trouble } = certificate
  const served = servedOf(certificate)
  const isStandIn = served === signed && source !== 'root'
  const renewAtMs =
    source === 'root' && signed !== undefined
      ? resignAtMs(signed)
      : source === 'authority'
        ? issued?.renewAtMs
        : undefined
  return {
    ...(served === undefined
      ? {}
      : {
          served: { chain: served.chain, startMs: served.startMs, endMs: served.endMs, isStandIn },
        }),
    ...defined({ renewAtMs }),
    ...(manager === undefined
      ? {}
      : { manager: nodeName(view.get('node', manager.id) ?? manager) }),
    ...(order === undefined ? {} : { orderUrl: order.url }),
    ...(trouble === undefined || source !== 'authority' ? {} : { failure: failureOf(trouble) }),
  }
}

function failureOf({
  kind,
  detail,
  tries,
  atMs,
  nextTryAtMs,
}: Trouble): NonNullable<CertificateStatus['failure']> {
  return { kind, detail, tries, atMs, nextTryAtMs }
}
