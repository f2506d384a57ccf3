// Decides where the certificate of a host name comes from, based on the service's labels and the
// cluster's settings.

import { acceptsPrivateNames, acmeOf } from '../../object/cluster.ts'
import { isPrivateName } from '../../object/domains/host-labels.ts'
import { wildcardFor } from '../../store/certificates.ts'
import { type Host, hostsOf, scopesOfHost } from '../../store/hosts.ts'
import type { View } from '../../store/view.ts'
import { dnsSecretNameOf, isCoveredByDns } from './certificate-dns.ts'

export type CertificateSource =
  | { readonly type: 'off' }
  | { readonly type: 'authority' }
  /**
   * The certificate comes from the internal CA. `isUnprovable` is set for a wildcard name that
   * should use the ACME server, because the http-01 challenge cannot validate it (RFC 8555, 8.3).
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
  const isForAcme = usesAcme(view, { name, https })
  const isProvable = !name.startsWith('*.') || dnsSecretNameOf(view, { name, https }) !== undefined
  if (isForAcme && isProvable) return { type: 'authority' }
  return { type: 'root', isUnprovable: isForAcme }
}

function usesAcme(view: View, { name, https }: Pick<Host, 'name' | 'https'>): boolean {
  if (https.type !== 'auto' && !asksForAcme(https)) return false
  const acme = acmeOf(view.cluster())
  if (!isPrivateName(name)) return acme.directoryUrl !== undefined
  return (asksForAcme(https) || acme.isForPrivateNames === true) && acceptsPrivateNames(acme)
}

/** Reports whether the label explicitly asks for a certificate from the ACME server. */
export function asksForAcme({ type }: Host['https']): boolean {
  return type === 'acme' || type === 'dns'
}

/** Returns advice if only the nodes of a node scope can answer the host name's http-01 challenges. */
export function unreachableChallengeAdvice(view: View, name: string): string | undefined {
  const host = hostsOf(view).get(name)
  if (host === undefined || scopesOfHost(view, host).some(({ type }) => type === 'cluster'))
    return undefined
  if (sourceOf(view, host).type !== 'authority' || dnsSecretNameOf(view, host) !== undefined)
    return undefined
  return `The certificate authority validates ${name} on port 80, where only the nodes of its service answer. If they are behind NAT, set skep.host.https to dns:SECRET for a DNS challenge, to secret:NAME for your own certificate, or to local for the internal CA.`
}

/**
 * Explains how a host name that uses the internal CA can get its certificate from the ACME server.
 * Returns undefined if the labels ask for another source, or if no suitable server is configured
 * and the labels do not ask for one.
 */
export function acmeAdvice(view: View, host: Host): string | undefined {
  if (usesAcme(view, host)) return undefined
  const acme = acmeOf(view.cluster())
  if (asksForAcme(host.https)) {
    const value = host.https.type === 'dns' ? `dns:${host.https.name}` : 'acme'
    const cause =
      acme.directoryUrl === undefined
        ? 'ACME is off'
        : 'private names are never sent to a public certificate authority'
    return `${host.name} uses the internal CA despite skep.host.https=${value}, because ${cause}: select your ACME server with "agent swarm update --acme URL", or remove the label`
  }
  if (host.https.type !== 'auto' || !acceptsPrivateNames(acme)) return undefined
  return `${host.name} does not get its certificate from an ACME server, because it is a private name: to use the ACME server, add the label skep.host.https=acme to its service, or run "agent swarm update --acme-private" for all private names`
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
