// Checks a service's guards and other middleware labels against the rest of the cluster.

import { CodedError } from '../../base/error.ts'
import type { ServiceId } from '../../base/id.ts'
import { hostRoutesOf } from '../../object/domains/host-labels.ts'
import {
  featuresOf,
  hostAuthLabel,
  middlewareLimits,
  middlewareReaders,
} from '../../object/domains/host-middleware.ts'
import type { HostRoute } from '../../object/domains/host-route.ts'
import { type SecretSpec, versionLabel } from '../../object/secret.ts'
import type { ServiceSpec } from '../../object/service.ts'
import type { Draft } from '../../store/draft.ts'
import { parseHtpasswd, passwordsOf } from '../../store/host-passwords.ts'
import { hostsOf } from '../../store/hosts.ts'
import { requireCapability } from '../../store/level.ts'
import type { View } from '../../store/view.ts'

/**
 * Throws `invalid-argument` if the htpasswd secret is unusable or the settings are too large, and
 * `failed-precondition` if a manager is too old, because it would ignore the labels as the leader.
 * `id` is undefined for a new service.
 */
export function checkMiddleware(draft: Draft, spec: ServiceSpec, id: ServiceId | undefined): void {
  const label = Object.keys(middlewareReaders).find((each) => (spec.labels[each] ?? '') !== '')
  if (label === undefined) return
  const routes = hostRoutesOf(spec.labels)
  const secret = routes[0]?.authSecret
  const passwords = secret === undefined ? undefined : passwordsOf(draft, secret)
  if (passwords?.type === 'fault')
    throw new CodedError('invalid-argument', `label ${hostAuthLabel}: ${passwords.fault}`)
  const others = [...hostsOf(draft).values()]
    .flatMap((host) => host.routes)
    .filter(({ service }) => service.id !== id)
  checkSize(draft, [...others.map(({ route }) => route), ...routes])
  try {
    requireCapability(draft, 'middleware')
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    throw new CodedError(error.code, `label ${label}: ${error.message}`, { cause: error })
  }
}

function checkSize(view: View, routes: readonly HostRoute[]): void {
  const { clusterBytesMax } = middlewareLimits
  let sizeBytes = 0
  for (const route of routes) {
    if (featuresOf(route).length === 0) continue
    const passwords = route.authSecret === undefined ? '' : passwordsOf(view, route.authSecret)
    sizeBytes += JSON.stringify([route, passwords]).length
    if (sizeBytes <= clusterBytesMax) continue
    const text = `the users, allow lists and headers of all routes would exceed the limit of ${clusterBytesMax} bytes, because they count once for each host name and path: shorten them, or replace several host names with a wildcard`
    throw new CodedError('invalid-argument', text)
  }
}

/**
 * Throws `invalid-argument` if a new secret would replace a service's htpasswd file with an
 * unusable one. A stack's new version of a secret takes effect as soon as it is created.
 */
export function checkAuthSecret(view: View, { name, labels, data }: SecretSpec): void {
  const user = view.servicesWithHosts().find(({ spec }) => {
    const secret = hostRoutesOf(spec.labels)[0]?.authSecret
    return secret !== undefined && (secret === name || secret === labels[versionLabel])
  })
  const passwords = user && parseHtpasswd(data)
  if (passwords?.type !== 'fault') return
  const text = `secret ${labels[versionLabel] ?? name} is not a usable htpasswd file for service ${user?.spec.name}, because ${passwords.fault}; correct the file, or create it with "htpasswd -nB USER"`
  throw new CodedError('invalid-argument', text)
}
