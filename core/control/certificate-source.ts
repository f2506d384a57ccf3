// Decides where the certificate of a host name comes from, based on the service's labels and the
// cluster's settings.

import { acmeOf } from '../object/cluster.ts'
import { isPrivateName } from '../object/host-labels.ts'
import { wildcardFor } from '../store/certificates.ts'
import type { Host } from '../store/hosts.ts'
import type { View } from '../store/view.ts'
import { dnsSecretNameOf, isCoveredByDns } from './certificate-dns.ts'

export type CertificateSource =
  | { readonly type: 'off' }
  | { readonly type: 'authority' }
  /**
   * The certificate comes from the internal CA. `isUnprovable` is set for a wildcard name in a
   * public domain, which the ACME http-01 challenge cannot validate (RFC 8555, 8.3).
   */
  | { readonly type: 'root'; readonly isUnprovable: boolean }
  | { readonly type: 'secret'; readonly name: string }
  /** The host name shares the certificate of the wildcard `name`. */
  | { readonly type: 'wildcard'; readonly name: string }

export function sourceOf(view: View, host: Host): CertificateSource {
  const own = ownSource(view, host)
  if (own.type === 'off' || own.type === 'secret') return own
  const wildcard = wildcardFor(view, host)
  if (wildcard === undefined) return own
  const { type } = ownSource(view, wildcard)
  if (type === 'authority' && isCoveredByDns(view, { wildcard, host }))
    return { type: 'wildcard', name: wildcard.name }
  const isCovered =
    type === 'secret'
      ? host.https.type === 'auto' && isSupplied(view, { wildcard, host })
      : type === 'root' && own.type === 'root'
  return isCovered ? { type: 'wildcard', name: wildcard.name } : own
}

function ownSource(view: View, { name, https }: Host): CertificateSource {
  if (https.type === 'off' || https.type === 'secret') return https
  if (dnsSecretNameOf(view, { name, https }) !== undefined) return { type: 'authority' }
  const isPublic =
    https.type !== 'local' &&
    !isPrivateName(name) &&
    acmeOf(view.cluster()).directoryUrl !== undefined
  if (isPublic && !name.startsWith('*.')) return { type: 'authority' }
  return { type: 'root', isUnprovable: isPublic }
}

/**
 * Reports whether a host name uses the certificate from the secret of a matching wildcard name.
 * While that secret is still being inspected, a new host name waits for the result, and an existing
 * host name keeps its own certificate.
 */
function isSupplied(view: View, { wildcard, host }: { wildcard: Host; host: Host }): boolean {
  const { supplied, secret } = view.get('certificate', wildcard.name) ?? {}
  if (supplied !== undefined) return true
  const isBeingRead = secret !== undefined && secret.verdict === undefined
  return isBeingRead && view.get('certificate', host.name)?.source === undefined
}
