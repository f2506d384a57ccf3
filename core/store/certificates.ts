// Certificates as nodes need them: what is served for a name, and whether an authority may come and ask.
// No dates are judged here: what the log says is served.

import { equal } from '../base/equal.ts'
import type { Certificate, KeyedChain } from '../object/certificate.ts'
import { wildcardOver } from '../object/host-name.ts'
import { type Host, hostsOf, nodesOfHost } from './hosts.ts'
import type { View } from './view.ts'

export interface ServedCertificate {
  /** PEM, the name's own certificate first. */
  readonly chain: string
  /** PEM. */
  readonly key: string
  /** It is of the cluster's root, and stands in until the one that was asked for has come. */
  readonly isStandIn: boolean
}

/**
 * What nodes serve now for a name; undefined if its HTTPS is off, and in the moment before the first is made. It
 * changes only with `hostsOf`, and with the objects of kind `certificate` whose ids are the name and `wildcardOver(name)`.
 */
export function certificateFor(view: View, name: string): ServedCertificate | undefined {
  const host = hostsOf(view).get(name)
  if (host === undefined || host.https.type === 'off') return undefined
  const own = view.get('certificate', name)
  const wildcard = own?.source === undefined ? wildcardFor(view, host) : undefined
  const certificate = wildcard === undefined ? own : view.get('certificate', wildcard.name)
  const served = certificate === undefined ? undefined : servedOf(certificate)
  if (served === undefined) return undefined
  const isStandIn = served === certificate?.signed && certificate.source !== 'root'
  return { chain: served.chain, key: served.key, isStandIn }
}

/** Which of its certificates is served: the table at the head of core/object/certificate.ts. */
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

/** The wildcard over a name, unless its key would come to nodes that `skep.host.nodes` keeps it from. */
export function wildcardFor(view: View, host: Host): Host | undefined {
  const wildcard = hostsOf(view).get(wildcardOver(host.name))
  if (wildcard === undefined || wildcard === host) return undefined
  const allowed = nodesOfHost(wildcard)
  const isShared = allowed.length === 0 || equal(allowed, nodesOfHost(host))
  return isShared ? wildcard : undefined
}

/** True if the name's certificates come from an authority: nodes answer its http-01 challenges. */
export function isOrdered(view: Pick<View, 'get'>, name: string): boolean {
  return view.get('certificate', name)?.source === 'authority'
}

/** Of the key of the cluster's ACME account; it changes with the object `cluster`. */
export function accountThumbprint(view: Pick<View, 'cluster'>): string | undefined {
  return view.cluster()?.acmeAccount?.thumbprint
}
