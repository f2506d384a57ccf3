// Decides which host names are validated with the ACME dns-01 challenge, and with which secret. The
// challenge needs neither an address record nor an open port, and it can validate wildcards.

import { parseIp } from '../../base/address.ts'
import { defined } from '../../base/defined.ts'
import { equal } from '../../base/equal.ts'
import { CodedError } from '../../base/error.ts'
import { acmeOf } from '../../object/cluster.ts'
import type { Certificate } from '../../object/domains/certificate.ts'
import { type DnsSettings, readDnsSettings } from '../../spec/dns-settings.ts'
import { currentSecret, type Host } from '../../store/hosts.ts'
import type { View } from '../../store/view.ts'

/** The input of a dns-01 challenge. It contains credentials, so never log it. */
export type DnsWork = {
  readonly secretName: string
  /** The time that the challenge may take in addition to the usual time limit of a step. */
  readonly timeoutMs: number
} & (
  | { readonly type: 'ready'; readonly settings: DnsSettings }
  /** `reason` completes a sentence that starts with "secret NAME ". */
  | { readonly type: 'unusable'; readonly reason: string }
)

/** The time limit for finding the zone and creating the TXT record. */
export const recordCreationMsMax = 90_000
/** The time limit for removing the TXT record. */
export const recordRemovalMsMax = 20_000

/**
 * Returns the name of the secret with the DNS provider for a host name that uses the ACME server.
 * Returns undefined if the host name uses the http-01 challenge, as every IP address does (RFC
 * 8738, 7).
 */
export function dnsSecretNameOf(
  view: Pick<View, 'cluster'>,
  { name, https }: Pick<Host, 'name' | 'https'>,
): string | undefined {
  if (parseIp(name) !== undefined) return undefined
  return https.type === 'dns' ? https.name : acmeOf(view.cluster()).dnsSecret
}

/**
 * Reports whether a host name shares the ACME certificate of the wildcard that covers it. While the
 * wildcard's first certificate is being ordered, a new host name waits for the result, and an
 * existing host name keeps its own certificate.
 */
export function isCoveredByDns(
  view: View,
  { wildcard, host }: { readonly wildcard: Host; readonly host: Host },
): boolean {
  if (host.https.type === 'local') return false
  const { issued, trouble } = view.get('certificate', wildcard.name) ?? {}
  if (issued !== undefined) return true
  return trouble === undefined && view.get('certificate', host.name)?.source === undefined
}

/**
 * Records which secret the certificate uses. A change ends the running attempt and clears the last
 * failure, so that the next attempt starts immediately. A rate limit still applies.
 */
export function followDns(view: View, certificate: Certificate, host: Host): Certificate {
  const secretName = certificate.source === 'authority' ? dnsSecretNameOf(view, host) : undefined
  const dns =
    secretName === undefined
      ? undefined
      : { secretName, ...defined({ secretId: currentSecret(view, secretName)?.id }) }
  if (equal(dns, certificate.dns)) return certificate
  const { dns: _dns, attempt: _attempt, trouble, ...rest } = certificate
  return { ...rest, ...defined({ dns }), ...(trouble?.kind === 'rate-limit' ? { trouble } : {}) }
}

/** Returns the input of the certificate's dns-01 challenge, or undefined if it uses http-01. */
export function dnsWorkOf(view: View, { dns }: Certificate): DnsWork | undefined {
  if (dns === undefined) return undefined
  const { secretName, secretId } = dns
  const unusable = { type: 'unusable', secretName, timeoutMs: 0 } as const
  const data = secretId === undefined ? undefined : view.get('secret', secretId)?.spec.data
  if (data === undefined)
    return { ...unusable, reason: "does not exist: create it with the DNS provider's credentials" }
  try {
    const settings = readDnsSettings(data)
    const waitMs = settings.fixedWaitMs ?? settings.propagationMs
    return { type: 'ready', secretName, settings, timeoutMs: recordCreationMsMax + waitMs }
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    return { ...unusable, reason: error.message }
  }
}
