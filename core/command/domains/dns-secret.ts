// Checks the secret that configures the ACME dns-01 challenge, before a setting refers to it.

import { CodedError } from '../../base/error.ts'
import type { ServiceId } from '../../base/id.ts'
import { acmeOf } from '../../object/cluster.ts'
import { hostHttpsLabel, hostRoutesOf } from '../../object/domains/host-labels.ts'
import type { Secret } from '../../object/secret.ts'
import type { ServiceSpec } from '../../object/service.ts'
import { readDnsSettings } from '../../spec/dns-settings.ts'
import type { Draft } from '../../store/draft.ts'
import { currentSecret } from '../../store/hosts.ts'
import { requireCapability } from '../../store/level.ts'
import type { View } from '../../store/view.ts'

/**
 * Checks a new or changed label `skep.host.https=dns:NAME`. If a stack later replaces the secret
 * with an invalid version, the certificate's status reports the error instead.
 */
export function checkDnsLabel(
  draft: Draft,
  { labels }: ServiceSpec,
  id: ServiceId | undefined,
): void {
  const https = hostRoutesOf(labels)[0]?.https
  if (https?.type !== 'dns') return
  const before = id === undefined ? undefined : draft.get('service', id)?.spec.labels
  if (before?.[hostHttpsLabel] === labels[hostHttpsLabel]) return
  checkDnsSecret(draft, https.name, `label ${hostHttpsLabel}`)
}

/**
 * Throws `invalid-argument` if the secret is missing or invalid, and `failed-precondition` if a
 * manager's version is too old. The message starts with `setting`.
 */
export function checkDnsSecret(draft: Draft, name: string, setting: string): void {
  const data = currentSecret(draft, name)?.spec.data
  if (data === undefined) {
    const text = `${setting}: secret not found: ${name}; create it from KEY=VALUE lines that set RFC2136_NAMESERVER, CF_DNS_API_TOKEN or HTTPREQ_ENDPOINT, as in "agent secret create ${name} dns.env"`
    throw new CodedError('invalid-argument', text)
  }
  try {
    readDnsSettings(data)
    requireCapability(draft, 'dns-challenge')
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    const subject = error.code === 'invalid-argument' ? `secret ${name} ` : ''
    throw new CodedError(error.code, `${setting}: ${subject}${error.message}`, { cause: error })
  }
}

/** Throws `in-use` if the secret holds the cluster's default DNS provider. */
export function refuseDefaultDnsSecret(view: View, { id, spec }: Secret): void {
  const { dnsSecret } = acmeOf(view.cluster())
  if (dnsSecret === undefined || currentSecret(view, dnsSecret)?.id !== id) return
  const text = `secret '${spec.name}' is in use as the cluster's DNS provider: first select another secret or none with "agent swarm update --acme-dns"`
  throw new CodedError('in-use', text)
}
