// Determines the certificate that the nodes serve for a host name, and whether the nodes must
// respond to ACME challenges for that host name. Validity dates are not checked here, because nodes
// serve whatever the store contains.

import { equal } from '../base/equal.ts'
import { trustedNodesOf } from '../object/cluster.ts'
import type { Certificate, KeyedChain } from '../object/domains/certificate.ts'
import { wildcardOver } from '../object/domains/host-name.ts'
import { mayBeUntrusted } from '../spec/serving-nodes.ts'
import { type Host, hostsOf, nodesOfHost, scopesOfHost } from './hosts.ts'
import type { View } from './view.ts'

export interface ServedCertificate {
  /** The certificate chain in PEM format, with the leaf certificate first. */
  readonly chain: string
  /** The private key in PEM format. */
  readonly key: string
  /**
   * True for a temporary certificate from the internal CA, which is served until the requested
   * certificate arrives.
   */
  readonly isStandIn: boolean
}

/**
 * Returns the certificate to serve for a host name. Returns undefined if HTTPS is off or the first
 * certificate is not ready yet. The result depends only on `hostsOf` and on two `certificate`
 * objects: the object for the host name and the object for `wildcardOver(name)`.
 */
export function certificateFor(view: View, name: string): ServedCertificate | undefined {
  const certificate = certificateOwnerOf(view, name)
  const served = certificate === undefined ? undefined : servedOf(certificate)
  if (served === undefined) return undefined
  const isStandIn = served === certificate?.signed && certificate.source !== 'root'
  return { chain: served.chain, key: served.key, isStandIn }
}

/** Returns the object that has the host name's certificate: its own, or that of a wildcard. */
export function certificateOwnerOf(view: View, name: string): Certificate | undefined {
  const host = hostsOf(view).get(name)
  if (host === undefined || host.https.type === 'off') return undefined
  const own = view.get('certificate', name)
  const wildcard = own?.source === undefined ? wildcardFor(view, host) : undefined
  return wildcard === undefined ? own : view.get('certificate', wildcard.name)
}

/**
 * Selects the certificate to serve, following the table at the top of core/object/domains/certificate.ts.
 */
export function servedOf({
  source,
  issued,
  signed,
  supplied,
}: Certificate): KeyedChain | undefined {
  const valid = issued?.isEnded === true ? undefined : issued
  if (source === 'authority') return valid ?? signed ?? issued
  if (source === 'secret') return supplied ?? valid ?? signed
  return source === 'root' ? (signed ?? valid) : undefined
}

/**
 * Returns the wildcard host name that covers the given host name. Returns undefined if using the
 * wildcard certificate would send its private key to nodes that the label `skep.host.nodes`,
 * a node scope or `--trusted-nodes` excludes.
 */
export function wildcardFor(view: View, host: Host): Host | undefined {
  const wildcard = hostsOf(view).get(wildcardOver(host.name))
  if (wildcard === undefined || wildcard === host) return undefined
  const allowed = nodesOfHost(wildcard)
  const isShared = allowed.length === 0 || equal(allowed, nodesOfHost(host))
  const scopes = scopesOfHost(view, wildcard)
  const trustedNodes = trustedNodesOf(view.cluster()?.spec)
  const isWithin = scopesOfHost(view, host).every((own) =>
    scopes.some(
      (scope) =>
        (scope.type === 'cluster' && !mayBeUntrusted(own, trustedNodes)) ||
        (equal(scope.constraints, own.constraints) &&
          (scope.type === 'cluster' || own.type === 'node')),
    ),
  )
  return isShared && isWithin ? wildcard : undefined
}

/**
 * Reports whether the certificates for a host name come from an ACME server. If so, nodes must
 * respond to that server's http-01 challenges.
 */
export function isOrdered(view: Pick<View, 'get'>, name: string): boolean {
  return view.get('certificate', name)?.source === 'authority'
}

/**
 * Returns the thumbprint of the cluster's ACME account key. It changes only when the `cluster`
 * object changes.
 */
export function accountThumbprint(view: Pick<View, 'cluster'>): string | undefined {
  return view.cluster()?.acmeAccount?.thumbprint
}
