// Checks the host names of a service against the rest of the cluster. A route (a host name and
// path) belongs to the first service that claims it. The number of routes is limited. A secret that
// a label names must exist for as long as a service uses it.

import { equal } from '../../base/equal.ts'
import { CodedError } from '../../base/error.ts'
import type { ServiceId } from '../../base/id.ts'
import { limits } from '../../base/limits.ts'
import { supports } from '../../object/agent-capability.ts'
import {
  formatRoute,
  hostHttpsLabel,
  hostRoutesOf,
  hostSecretsOf,
} from '../../object/domains/host-labels.ts'
import type { HostRoute } from '../../object/domains/host-route.ts'
import { isReservedByWebUi } from '../../object/domains/web-ui.ts'
import { nodeName } from '../../object/node.ts'
import type { Secret } from '../../object/secret.ts'
import { type ServiceSpec, specsInUse } from '../../object/service.ts'
import { sharedRouteAdvice } from '../../spec/serving-nodes.ts'
import type { Draft } from '../../store/draft.ts'
import {
  agentOwners,
  blockingLabelOf,
  currentSecret,
  findTakenRoute,
  hostsOf,
  type RouteOwner,
} from '../../store/hosts.ts'
import { requireCapability } from '../../store/level.ts'
import type { View } from '../../store/view.ts'
import { checkDnsLabel } from './dns-secret.ts'
import { checkWebPorts } from './host-labels.ts'
import { checkMiddleware } from './host-middleware.ts'

/**
 * Checks the host names of a spec before the spec is stored in a service. `id` is undefined for a
 * new service. Throws `already-exists` if another service already has one of the spec's routes.
 * Throws `invalid-argument` for too many routes or a missing secret, and `failed-precondition` if a
 * manager's version is too old.
 */
export function checkHosts(draft: Draft, spec: ServiceSpec, id: ServiceId | undefined): void {
  checkWebPorts(draft, spec)
  // A spec is never rejected because of invalid Traefik or Caddy labels. Such labels are reported
  // in status messages instead.
  const routes = hostRoutesOf(spec.labels)
  if (routes.length === 0) return
  checkUnreserved(draft, routes, id)
  const taken = findTakenRoute(draft, spec, id)
  if (taken !== undefined) {
    const text = `host ${formatRoute(taken.route)} is already used by service ${taken.service.spec.name}${sharedRouteAdvice(spec.labels)}`
    throw new CodedError('already-exists', text)
  }
  checkHostLimits(draft, routes, id)
  checkDnsLabel(draft, spec, id)
  const secret = hostSecretsOf(spec.labels)[hostHttpsLabel]
  if (secret !== undefined) checkCertificateSecret(draft, secret, `label ${hostHttpsLabel}`)
  checkMiddleware(draft, spec, id)
  requireCapability(draft, 'domains')
}

/** Throws `invalid-argument` if the secret does not exist. The message starts with `setting`. */
export function checkCertificateSecret(view: View, secret: string, setting: string): void {
  if (currentSecret(view, secret) !== undefined) return
  const text = `${setting}: secret not found: ${secret}; create it from the certificate chain and the key, as in "cat fullchain.pem key.pem | agent secret create ${secret} -"`
  throw new CodedError('invalid-argument', text)
}

/** A service that already has a reserved name can still be updated. `status` reports its route. */
function checkUnreserved(
  view: View,
  routes: readonly HostRoute[],
  id: ServiceId | undefined,
): void {
  const webUi = view.cluster()?.webUi
  const had = hostRoutesOf((id && view.get('service', id)?.spec.labels) || {})
  for (const route of routes) {
    const label = blockingLabelOf(view, route)
    if (label === undefined || had.some((each) => blockingLabelOf(view, each) === label)) continue
    const text = `host ${route.name} is the domain through which workers reach the managers, and the label ${label} would disconnect them: remove that label, or use another name`
    throw new CodedError('invalid-argument', text)
  }
  const claimed = routes.find(
    ({ name }) => isReservedByWebUi(webUi, name) && had.every((route) => route.name !== name),
  )
  if (webUi === undefined || claimed === undefined) return
  const why = claimed.name === webUi.domain ? 'is' : `covers ${webUi.domain}, which is`
  const text = `host ${claimed.name} ${why} the address of the web UI: use another name, or ask an administrator to move the web UI with "agent ui enable DOMAIN"`
  throw new CodedError('already-exists', text)
}

function checkHostLimits(
  view: View,
  wanted: readonly HostRoute[],
  id: ServiceId | undefined,
): void {
  const present = [...hostsOf(view).values()].flatMap(({ routes }) => routes)
  const others = present.filter(({ service }) => service.id !== id).map(({ route }) => route)
  const all = [...others, ...wanted]
  const counts = [
    ['host names', new Set(all.map(({ name }) => name)).size, limits.hostNamesMax],
    ['paths under host names', all.length, limits.hostRoutesMax],
  ] as const
  for (const [what, count, most] of counts) {
    if (count <= most) continue
    const text = `the cluster would have ${count} ${what}, but the limit is ${most}: remove some ("agent host ls" lists them), or replace several with a wildcard`
    throw new CodedError('invalid-argument', text)
  }
}

/** Returns warnings about host name labels that will not work as the user expects. */
export function hostWarnings(view: View, spec: ServiceSpec): readonly string[] {
  if (hostRoutesOf(spec.labels).length === 0) return []
  const outdated = view.all('node').filter((node) => node.description && !supports(node, 'domains'))
  const warnings = overrideWarnings(view, spec)
  if (outdated.length === 0) return warnings
  const names = outdated.map(nodeName).sort().join(', ')
  return [
    ...warnings,
    `The agent on ${names} does not support host names. Until it is upgraded, it serves no host names and gets no new tasks of ${spec.name}.`,
  ]
}

/** Warns if a shorter path turns HTTPS off for the service, or overrides the mode that it has chosen. */
function overrideWarnings(view: View, { labels }: ServiceSpec): readonly string[] {
  const overridden = hostRoutesOf(labels).filter(({ name, https }) => {
    const actual = hostsOf(view).get(name)?.https ?? https
    return https.type === 'auto' ? actual.type === 'off' : !equal(actual, https)
  })
  return [...new Set(overridden.map(({ name }) => name))].map(
    (name) =>
      `The HTTPS setting of this service does not apply to ${name}, because the service with the shortest path sets ${hostHttpsLabel} for the whole domain. Run "agent host ls" to see the setting.`,
  )
}

/**
 * Returns the names of the services that take their certificate, their DNS provider or their users
 * from this secret, now or after a possible rollback.
 */
export function hostSecretUsers(view: View, secret: Secret): readonly string[] {
  const usesIt = ({ labels }: RouteOwner['spec']): boolean =>
    Object.values(hostSecretsOf(labels)).some((name) => currentSecret(view, name)?.id === secret.id)
  const users = view.all('service').filter((service) => specsInUse(service).some(usesIt))
  return [...users, ...agentOwners(view).filter(({ spec }) => usesIt(spec))].map(
    ({ spec }) => spec.name,
  )
}
